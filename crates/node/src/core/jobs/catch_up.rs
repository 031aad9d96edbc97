//! Waits until a replica has executed a set of accepted transactions, and keeps its replication running meanwhile.
//!
//! The health monitor restarts replication only between jobs, so a job that depends on the applier
//! does that itself.

use std::time::Duration;

use quorate_mysqld::{AdminSession, Host};
use quorate_net::Net;
use quorate_role::MysqldJobId;
use quorate_types::GtidSet;
use tokio::time::{Instant, timeout};

use super::promote::{PROMOTION_STEP_TIMEOUT, step_timeout};
use super::{JobAbortReason, JobError, JobRunner};

/// Timeout of one `WAIT_FOR_EXECUTED_GTID_SET` call.
const POLL_TIMEOUT_S: f64 = 0.1;
/// Interval between attempts to unblock an applier that makes no progress.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long the applier may keep failing on one transaction. A shared setting that arrives late can
/// still fix the error.
pub(super) const APPLIER_ERROR_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of waiting for the applier.
#[derive(Debug)]
pub(super) enum ApplierCatchUpResult {
    Complete,
    /// The applier keeps failing with this error, and no workaround is left.
    Blocked {
        error: String,
    },
}

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Waits until the server has executed `accepted`. A server that cannot apply a transaction does not become the
    /// primary, and is not killed either.
    pub(super) async fn catch_up_for_promotion(
        &self,
        session: &mut AdminSession,
        id: MysqldJobId,
        accepted: &GtidSet,
    ) -> Result<(), JobError> {
        match self
            .catch_up(session, accepted, APPLIER_ERROR_TIMEOUT, Some(id))
            .await?
        {
            ApplierCatchUpResult::Complete => Ok(()),
            ApplierCatchUpResult::Blocked { error } => Err(JobAbortReason::ApplierBlocked {
                applier_error: error,
            }
            .into()),
        }
    }

    /// Waits without a time limit while the applier runs, and for `error_timeout` while it fails.
    /// Progress is reported to role control for `promotion`.
    pub(super) async fn catch_up(
        &self,
        session: &mut AdminSession,
        accepted: &GtidSet,
        error_timeout: Duration,
        promotion: Option<MysqldJobId>,
    ) -> Result<ApplierCatchUpResult, JobError> {
        let sql = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{accepted}', {POLL_TIMEOUT_S})");
        self.server.feed_pace.hurry();
        let mut missing = u64::MAX;
        let mut next_retry = Instant::now();
        let mut failing_since = None;
        loop {
            let wait = session.run("wait for the accepted transactions", &sql);
            let reached = timeout(PROMOTION_STEP_TIMEOUT, wait)
                .await
                .map_err(|_| step_timeout("waiting for the applier to catch up"))??;
            if reached.scalar().as_deref() == Some("0") {
                return Ok(ApplierCatchUpResult::Complete);
            }
            let status = session.replication_status().await?;
            let remaining = accepted.difference(&status.executed).count();
            if remaining < missing {
                (missing, next_retry, failing_since) =
                    (remaining, Instant::now() + RETRY_INTERVAL, None);
                if let Some(id) = promotion {
                    self.report_promotion_progress(id).await;
                }
            }
            let has_failed = status.applier_stopped && !status.apply_error.is_empty();
            if has_failed && self.server.retry_with_workaround(session, &status).await? {
                failing_since = None;
                continue;
            }
            if has_failed
                && failing_since.get_or_insert_with(Instant::now).elapsed() >= error_timeout
            {
                return Ok(ApplierCatchUpResult::Blocked {
                    error: status.apply_error,
                });
            }
            if Instant::now() < next_retry {
                continue;
            }
            next_retry = Instant::now() + RETRY_INTERVAL;
            // The applier may be waiting for a reader's lock. A promotion closes these sessions anyway.
            session.kill_client_sessions().await?;
            let activity = session.applier_activity().await?;
            if let Some(deadlock) = session.find_xa_deadlock(&activity).await? {
                session.interrupt_applier(deadlock).await?;
            }
            if status.receiver_stopped {
                session.start_receiver(&self.server.feed).await?;
            }
            if status.applier_stopped {
                session.start_applier().await?;
            }
        }
    }
}
