//! Checks of this node's own Raft directory before it acts on a leader's request (protocol 3.7).

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use quorate_wire::v1;
use tonic::Status;

use crate::candidacy::OLD_COPY;
use crate::codec;
use crate::fatal::FatalError;
use crate::panics::tell;
use crate::peer::server::{Service, illegal, stopped};

impl Service {
    /// Rejects a leadership transfer unless this node may campaign. The transfer might otherwise be
    /// meant for the node's previous Raft directory.
    pub(super) async fn check_member(&self) -> Result<(), Status> {
        let candidacy = self.candidacy;
        let may = self
            .raft
            .with_raft_state(move |state| candidacy.may_stand(state));
        match may.await.map_err(stopped)? {
            true => Ok(()),
            false => Err(Status::unavailable(
                "this node's Raft log does not list it as a member yet",
            )),
        }
    }

    /// Checks whether the leader's `vote` proves that this node's Raft directory is a stale copy,
    /// and if so disables elections.
    ///
    /// If the node has already elected itself as the sole voter, Raft is shut down with a fatal
    /// error, because only a process restart discards that leadership.
    pub(super) async fn check_copy(&self, vote: Option<&v1::Vote>) -> Result<(), Status> {
        let vote = codec::vote_from_wire(vote.copied()).map_err(illegal)?;
        let candidacy = self.candidacy;
        let metrics = self.raft.metrics();
        if !candidacy.is_old_copy(&metrics.borrow_watched().membership_config, &vote) {
            return Ok(());
        }
        let look = self.raft.with_raft_state(move |state| {
            let is_old = candidacy.is_old_copy(state.membership_state.effective(), &vote);
            (is_old, state.server_state)
        });
        let (is_old, state) = look.await.map_err(stopped)?;
        if !is_old {
            return Ok(());
        }
        self.raft.runtime_config().elect(false);
        if state != ServerState::Leader {
            return Ok(());
        }
        tracing::error!(leader = vote.leader_id.node_id, "{OLD_COPY}");
        tell(&self.to_fatal, FatalError::OldFolder);
        let _ = self.raft.shutdown().await;
        Err(Status::unavailable(OLD_COPY))
    }
}
