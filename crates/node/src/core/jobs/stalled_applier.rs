//! Bounds the wait for the applier of an adopted server, which may never stop.
//!
//! `STOP REPLICA` waits for the applier's threads, and the health monitor does not watch them during a repair.

use quorate_mysqld::{AdminSession, Host};
use quorate_net::Net;
use quorate_types::error_chain;
use tokio::time::{Instant, sleep};

use super::{JobError, JobRunner};
use crate::core::server::applier::kill_blockers;
use crate::core::server::stall_detector::{
    ApplierStallRecoveryStep, SAMPLE_INTERVAL, StallDetector, lock_wait_max,
};

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Awaits `work` for as long as the applier works. A stall that the end of the blocking sessions does not resolve
    /// fails the job, so that the next repair restarts mysqld.
    pub(super) async fn unless_applier_stalls<T>(
        &self,
        work: impl Future<Output = Result<T, JobError>>,
    ) -> Result<T, JobError> {
        tokio::select! {
            biased;
            result = work => result,
            state = self.wait_for_stall() => Err(JobError::ApplierStalled(state)),
        }
    }

    /// Returns the wait state of the applier once only a restart of mysqld can help.
    async fn wait_for_stall(&self) -> String {
        let mut detector = StallDetector::default();
        let mut session = None;
        loop {
            sleep(SAMPLE_INTERVAL).await;
            match self.sample_applier(&mut session, &mut detector).await {
                Ok(Some(state)) => return state,
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(error = %error_chain(&error), "failed to sample the applier");
                }
            }
        }
    }

    async fn sample_applier(
        &self,
        cached: &mut Option<AdminSession>,
        detector: &mut StallDetector,
    ) -> Result<Option<String>, JobError> {
        let mut session = self.server.reuse_or_connect(cached.take()).await?;
        let applied = session.gtid_executed().await?.count();
        // The transaction that keeps the applier from stopping is outstanding.
        let repair = match detector.on_progress(applied, 1, Instant::now()) {
            true => {
                let max_lag = self.context.config.read_only.max_lag;
                let limit = lock_wait_max(&self.context.cluster_view(), max_lag);
                detector.on_sample(&session.applier_activity().await?, limit)
            }
            false => None,
        };
        match repair {
            None => {}
            Some(ApplierStallRecoveryStep::KillBlockers) => kill_blockers(&mut session).await?,
            Some(_) => return Ok(detector.stall().map(str::to_owned)),
        }
        *cached = Some(session);
        Ok(None)
    }
}
