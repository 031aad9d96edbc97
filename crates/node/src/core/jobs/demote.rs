//! Jobs that turn the primary into a replica (protocol 4.4), and the job that salvages commits
//! which bypassed the log (protocol 4.2).

use std::time::Duration;

use quorate_mysqld::{AdminSession, Host, is_unlogged_setting, with_replica_overrides};
use quorate_net::Net;
use quorate_types::{GtidSet, Rule};
use tokio::time::timeout;

use super::promote::step_timeout;
use super::{JobError, JobRunner};
use crate::core::server::state::MysqldProcessAndSessions;

/// The timeout for becoming a replica. It is generous, because another server is already the
/// primary and a slow server is not a broken one.
const DEMOTE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for the log to accept commits that were acknowledged to clients too early.
const SALVAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// The part of `SALVAGE_TIMEOUT` that may be spent waiting for in-flight commits. No variable can be
/// set while mysqld turns semi-sync off, which takes up to a second.
const SALVAGE_STOP_TIMEOUT: Duration = Duration::from_millis(1_500);
const SALVAGE_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Waits, with a timeout, until the log has accepted everything that mysqld executed. Used when
    /// commits bypassed the log, because clients may already have received an OK for them.
    pub(super) async fn salvage(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
    ) -> Result<(), JobError> {
        self.set_progress("waiting for acknowledged commits to reach the log");
        let salvage = async {
            // Commits no longer wait for an ACK, so stop writes first. Anything that the sessions
            // of the closed gate commit after the last check can be undone only by a clone.
            let stop = async {
                let session = state.session().await?;
                self.stop_writes(session, 1).await
            };
            if !matches!(timeout(SALVAGE_STOP_TIMEOUT, stop).await, Ok(Ok(()))) {
                tracing::warn!(
                    "failed to stop writes; commits may still be in flight when mysqld \
                     is killed"
                );
            }
            let session = state.session().await?;
            while !self
                .context
                .accepted()
                .contains_set(&session.gtid_executed().await?)
            {
                tokio::time::sleep(SALVAGE_POLL_INTERVAL).await;
            }
            Ok::<_, JobError>(())
        };
        timeout(SALVAGE_TIMEOUT, salvage).await.unwrap_or_else(|_| {
            tracing::error!(
                "commits that were acknowledged to clients did not reach the log and \
                 are lost"
            );
            Ok(())
        })
    }

    /// Sets `super_read_only=ON`. Only the success of that statement proves that no commit is in
    /// flight (A9).
    pub(super) async fn end_writes(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
    ) -> Result<(), JobError> {
        self.set_progress("stopping writes");
        if !Rule::WritesEndBeforeTheEpoch.holds() {
            return Ok(());
        }
        let lock_wait_s = self.context.config.timing.demote_bound.as_secs().max(1) as u32;
        let time_limit = self.context.config.timing.demote_bound + Duration::from_secs(1);
        let stop = async {
            let session = state.session().await?;
            self.stop_writes(session, lock_wait_s).await
        };
        timeout(time_limit, stop)
            .await
            .map_err(|_| step_timeout("setting super_read_only=ON"))?
    }

    /// Stops the writes of clients and of replication from an external source. The latter is
    /// stopped separately, because `super_read_only` does not block an applier.
    pub(super) async fn stop_writes(
        &self,
        session: &mut AdminSession,
        lock_wait_s: u32,
    ) -> Result<(), JobError> {
        if self.server.writability.has_other_writer() {
            session.stop_following().await?;
        }
        Ok(session.set_read_only(lock_wait_s).await?)
    }

    /// Completes a demotion once the end of the epoch has been applied: turns semi-sync off and
    /// starts replication.
    pub(super) async fn demote(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
    ) -> Result<(), JobError> {
        self.set_progress("demoting to replica");
        let accepted = self.context.accepted();
        let revert = async {
            let session = state.session().await?;
            ensure_all_accepted(&session.gtid_executed().await?, &accepted)?;
            // The failure of this job restarts mysqld, which makes the table usable again. Check
            // while semi-sync is on, because a restarted node does not adopt such a server.
            if let Some(table) = session.find_stale_tablespace().await? {
                return Err(JobError::StaleTablespace(table));
            }
            if Rule::ReplicasDoNotWait.holds() {
                session.disable_semi_sync_source().await?;
            }
            ensure_all_accepted(&session.gtid_executed().await?, &accepted)?;
            let mut settings = with_replica_overrides(&self.context.shared.settings.borrow());
            // The feed relies on the present values of these, so they change only between its statements.
            settings.retain(|name, _| !is_unlogged_setting(name));
            session.apply_shared_settings(&settings).await?;
            Ok::<_, JobError>(self.server.start_replication(session).await?)
        };
        let timed_out = |_| step_timeout("demoting to replica");
        timeout(DEMOTE_TIMEOUT, revert).await.map_err(timed_out)??;
        // Capture was this server's semi-sync replica, which is no longer needed.
        state.capture = None;
        self.set_progress("");
        Ok(())
    }
}

fn ensure_all_accepted(executed: &GtidSet, accepted: &GtidSet) -> Result<(), JobError> {
    if accepted.contains_set(executed) {
        return Ok(());
    }
    let unaccepted = executed.difference(accepted);
    Err(JobError::UnacceptedAtDemotion(unaccepted))
}
