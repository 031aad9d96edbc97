//! The job that stops mysqld when the node shuts down (protocol 4.5).

use std::time::Duration;

use quorate_mysqld::{Host, Signal, signal_and_wait};
use quorate_net::Net;
use tokio::time::timeout;

use super::{JobError, JobRunner};
use crate::core::server::state::MysqldProcessAndSessions;

/// How long mysqld may take to confirm that it is a replica. Without that it is killed, which costs a crash recovery.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Stops mysqld without restarting it. SIGTERM is sent only if mysqld confirms that it is a
    /// read-only replica. Otherwise it gets SIGKILL, because a graceful shutdown would acknowledge
    /// commits that were never accepted (A2).
    pub(super) async fn stop_server(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        clean: bool,
    ) -> Result<(), JobError> {
        self.set_progress("stopping mysqld");
        // An interrupted clone may have left its temporary mysqld running.
        if let Err(error) = super::clone::clean_up_clone_dirs(&state.host).await {
            tracing::warn!(
                error = %quorate_types::error_chain(&error),
                "failed to clean up an interrupted clone"
            );
        }
        let safe = clean && self.is_safe_replica(state).await;
        if let (true, Some(process)) = (safe, state.process()) {
            state.running.send_replace(None);
            self.prepare_shutdown(state).await;
            state.drop_sessions();
            let stalled = signal_and_wait(&state.host, &process, Signal::Terminate).await?;
            self.context.shared.stalled_shutdown.send_replace(stalled);
            return Ok(());
        }
        Ok(state.kill().await?)
    }

    /// Ends what a shutdown would wait for: ten seconds for open sessions, even idle ones, and a minute for the rest
    /// of a transaction that the applier has begun.
    async fn prepare_shutdown(&self, state: &mut MysqldProcessAndSessions<N, H>) {
        let prepare = async {
            let session = state.session().await.ok()?;
            session.kill_other_sessions(&[]).await.ok()?;
            // Only the shutdown interrupts a wait for disk space, and `STOP REPLICA` would block it.
            if !session.is_relay_log_full().await.ok()? {
                session.stop_replication_and_reset().await.ok()?;
            }
            Some(())
        };
        // If this fails, the shutdown only takes longer.
        let _ = timeout(QUERY_TIMEOUT, prepare).await;
    }

    async fn is_safe_replica(&self, state: &mut MysqldProcessAndSessions<N, H>) -> bool {
        let query = async { state.session().await.ok()?.is_safe_replica().await.ok() };
        timeout(CONFIRMATION_TIMEOUT, query).await == Ok(Some(true))
    }
}
