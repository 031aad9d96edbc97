//! The job that makes the primary read-only while the Raft log is near its disk budget, and
//! writable again afterwards (protocol 3.9).

use std::time::Duration;

use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_types::Epoch;
use tokio::time::timeout;

use super::{JobError, JobRunner};
use crate::core::server::state::MysqldProcessAndSessions;

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Stops or resumes writes on the primary without demoting it. In-flight commits finish
    /// normally, because `super_read_only=ON` waits for them.
    pub(super) async fn limit_writes(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        epoch: Epoch,
        stop: bool,
    ) -> Result<(), JobError> {
        let lock_wait_s = self.context.config.timing.demote_bound.as_secs().max(1) as u32;
        let time_limit = self.context.config.timing.demote_bound + Duration::from_secs(1);
        // Recorded first, so it also holds if this job is cancelled. The next job configures mysqld
        // as it needs.
        self.server.writability.set_log_full(epoch, stop);
        let limit = async {
            let session = state.session().await?;
            match stop {
                true => self.stop_writes(session, lock_wait_s).await,
                // The end of another writer has more steps than fit into this job, and `follow` retries them.
                false if self.server.writability.has_other_writer() => Ok(()),
                false => self.try_enable_writes(session, epoch).await,
            }
        };
        timeout(time_limit, limit)
            .await
            .map_err(|_| JobError::NoResponse(time_limit))??;
        match stop {
            true => tracing::warn!(
                "the primary is now read-only because the Raft log is near its \
                 disk budget"
            ),
            false => tracing::info!("the primary accepts writes again"),
        }
        Ok(())
    }
}
