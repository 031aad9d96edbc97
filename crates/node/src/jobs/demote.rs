use std::time::Duration;

use quorate_mysqld::{Host, Session, on_a_replica};
use quorate_net::Net;
use quorate_types::{GtidSet, Rule};
use tokio::time::timeout;

use super::{JobError, Jobs};
use crate::server::state::ServerState;

/// Another server is primary by then, and one that only has no time is not broken.
const STEP_MAX: Duration = Duration::from_secs(30);

/// How long what was answered too early may take to be accepted.
const SALVAGE_MAX: Duration = Duration::from_secs(2);
/// How much of it may pass until no commit is on its way any more. No variable can be set while the
/// server switches semi-sync off, which takes up to a second.
const SALVAGE_END_MAX: Duration = Duration::from_millis(1_500);
const SALVAGE_LOOK: Duration = Duration::from_millis(10);

impl<N: Net, H: Host> Jobs<N, H> {
    /// Waits until everything that was executed is accepted, for a bounded time: clients may have
    /// been told of it.
    pub(super) async fn salvage(&self, state: &mut ServerState<N, H>) -> Result<(), JobError> {
        self.doing("waiting until the log has what was answered");
        let salvage = async {
            // Nothing holds commits up any more. What sessions of the closed gate commit in the
            // engine after the last look only a clone can take back.
            let end = async {
                let session = state.session().await?;
                self.stop_writes(session, 1).await
            };
            if !matches!(timeout(SALVAGE_END_MAX, end).await, Ok(Ok(()))) {
                tracing::warn!("commits may still be on their way when the server is killed");
            }
            let session = state.session().await?;
            while !self
                .context
                .accepted()
                .contains_set(&session.gtid_executed().await?)
            {
                tokio::time::sleep(SALVAGE_LOOK).await;
            }
            Ok::<_, JobError>(())
        };
        timeout(SALVAGE_MAX, salvage).await.unwrap_or_else(|_| {
            tracing::error!("commits were answered that the log does not have: they are lost");
            Ok(())
        })
    }

    /// `super_read_only=ON`; only its success proves that no commit is in flight (A9).
    pub(super) async fn end_writes(&self, state: &mut ServerState<N, H>) -> Result<(), JobError> {
        self.doing("ending writes");
        if !Rule::WritesEndBeforeTheEpoch.holds() {
            return Ok(());
        }
        let lock_wait_s = self.context.config.timing.demote_bound.as_secs().max(1) as u32;
        let bound = self.context.config.timing.demote_bound + Duration::from_secs(1);
        let end = async {
            let session = state.session().await?;
            self.stop_writes(session, lock_wait_s).await
        };
        timeout(bound, end)
            .await
            .map_err(|_| JobError::Failed("super_read_only=ON took too long".to_owned()))?
    }

    /// Of clients, and of a source: `super_read_only` does not hold an applier up.
    pub(super) async fn stop_writes(
        &self,
        session: &mut Session,
        lock_wait_s: u32,
    ) -> Result<(), JobError> {
        if self.server.closed.borrow().is_some() {
            session.stop_following().await?;
        }
        Ok(session.set_read_only(lock_wait_s).await?)
    }

    /// The rest of a demotion, after the end of the epoch was applied.
    pub(super) async fn demote(&self, state: &mut ServerState<N, H>) -> Result<(), JobError> {
        self.doing("becoming a replica");
        let feed = self.server.feed.clone();
        let accepted = self.context.accepted();
        let revert = async {
            let session = state.session().await?;
            within(&session.gtid_executed().await?, &accepted)?;
            if Rule::ReplicasDoNotWait.holds() {
                session.disable_semi_sync_source().await?;
            }
            within(&session.gtid_executed().await?, &accepted)?;
            let stream = self.server.replica_mode.stream();
            let settings = on_a_replica(&self.context.latest.settings.borrow());
            session.take_over_shared(&settings).await?;
            Ok::<_, JobError>(session.start_replication(&feed, stream).await?)
        };
        let late = |_| JobError::Failed("becoming a replica took too long".to_owned());
        timeout(STEP_MAX, revert).await.map_err(late)??;
        // Its connection was the primary's replica until now.
        state.capture = None;
        self.doing("");
        Ok(())
    }
}

fn within(executed: &GtidSet, accepted: &GtidSet) -> Result<(), JobError> {
    if accepted.contains_set(executed) {
        return Ok(());
    }
    let more = executed.difference(accepted);
    Err(JobError::Failed(format!(
        "it executed transactions that were not accepted: {more}"
    )))
}
