use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_types::Epoch;
use tokio::time::timeout;

use super::{JobError, Jobs};
use crate::server::state::ServerState;

impl<N: Net, H: Host> Jobs<N, H> {
    /// Stops or resumes the writes of a primary that stays one. Commits that are in flight end as
    /// always: `super_read_only=ON` waits for them, and succeeds when there are none.
    pub(super) async fn limit_writes(
        &self,
        state: &mut ServerState<N, H>,
        epoch: Epoch,
        stop: bool,
    ) -> Result<(), JobError> {
        let lock_wait_s = self.context.config.timing.demote_bound.as_secs().max(1) as u32;
        let bound = self.context.config.timing.demote_bound + Duration::from_secs(1);
        // Also of one that is aborted: whatever comes next sets the server as it needs it.
        let stopped = &self.server.writes_stopped;
        stopped.send_replace(stop.then_some(epoch));
        let limit = async {
            let session = state.session().await?;
            if stop {
                self.stop_writes(session, lock_wait_s).await?;
            } else if !self.server.is_closed_in(epoch) {
                // As at a promotion: whatever is written waits for its ACK.
                session.verify_semi_sync_source().await?;
                self.still_ours(epoch)?;
                session.set_writable().await?;
            }
            Ok::<_, JobError>(())
        };
        timeout(bound, limit)
            .await
            .map_err(|_| JobError::Failed(format!("no answer within {bound:?}")))??;
        match stop {
            true => tracing::warn!("the primary takes no writes: its log is near its budget"),
            false => tracing::info!("the primary takes writes again"),
        }
        Ok(())
    }
}
