//! Detects whether this node's Raft directory has lost votes or entries that the node acknowledged
//! (protocol 3.7).
//!
//! A node cannot determine by itself what a restored directory is missing. Its peers can, because
//! every node regularly reports its start history and uptime to them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_types::{Incarnation, NodeId};
use quorate_wire::v1::HelloResponse;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::fatal::FatalError;
use crate::fatal::WriteError;
use crate::folder_state::FolderState;
use crate::machine::Raft;
use crate::panics::tell;
use crate::peer::{Line, Network};
use crate::types::NodeAddress;

/// Interval at which the node persists its uptime and reports it to its peers. Restoring a disk
/// image that is less than one tick old may go undetected.
const TICK: Duration = Duration::from_millis(500);
/// Timeout for a peer's response to a `Hello` request.
const ANSWER_MAX: Duration = Duration::from_millis(500);
/// How long a directory that was copied while in use waits for the other nodes to elect a leader.
/// If they have the complete log, they do so within this time, and the copy is not needed.
const LEADER_MAX: Duration = Duration::from_secs(5);

/// Task that counts the uptime of the Raft directory, reports it to the peers, and learns from them
/// whether the directory is stale.
pub(crate) struct Folder {
    pub(crate) raft: Raft,
    pub(crate) network: Network,
    /// Configured peers, which may know this Raft directory even if its log does not list them.
    pub(crate) peers: BTreeSet<NodeId>,
    pub(crate) state: Arc<watch::Sender<FolderState>>,
    pub(crate) to_fatal: watch::Sender<Option<FatalError>>,
}

/// The other nodes, according to this node's log and configuration.
struct Others {
    all: Vec<(NodeId, NodeAddress)>,
    voters: BTreeSet<NodeId>,
}

impl Folder {
    pub(crate) fn spawn(self) {
        tokio::spawn(async move {
            // An error means that the log or Raft has stopped, which other tasks report.
            let _ = tokio::try_join!(self.count(), self.ask());
        });
    }

    async fn count(&self) -> Result<(), WriteError> {
        loop {
            tokio::time::sleep(TICK).await;
            self.network.peers.tick().await?;
        }
    }

    async fn ask(&self) -> Result<(), WriteError> {
        let mut vouched = BTreeSet::new();
        let mut enough_since = None;
        loop {
            let others = self.others().await?;
            let asked = others.all.iter().map(|(node, address)| async {
                // Accept any incarnation of the peer: this node's log may be too old to list the
                // current one.
                let anybody = NodeAddress {
                    incarnation: Incarnation::default(),
                    ..address.clone()
                };
                let link = self.network.link(*node, &anybody, Line::Control);
                let answer = link.hello(ANSWER_MAX).await.ok()?;
                Some((*node, address.incarnation, answer))
            });
            for (node, incarnation, answer) in join_all(asked).await.into_iter().flatten() {
                if answer.forgotten {
                    self.on_old(node).await?;
                } else if vouches(&answer, incarnation) {
                    vouched.insert(node);
                }
                // The cluster has a leader without this node, and so has everything that this
                // directory may be missing.
                if answer.leads && *self.state.borrow() >= FolderState::Copied {
                    tell(&self.to_fatal, FatalError::OldFolder);
                    return Ok(());
                }
            }
            let state = *self.state.borrow();
            let is_copy = [FolderState::Moved, FolderState::Copied].contains(&state);
            if is_copy && is_enough(&others.voters, &vouched) {
                // No peer can know about acknowledgements within one tick after the copy was taken,
                // so give the other nodes time to elect a leader first.
                let since = *enough_since.get_or_insert_with(Instant::now);
                if state == FolderState::Copied && since.elapsed() < LEADER_MAX {
                    tokio::time::sleep(TICK).await;
                    continue;
                }
                self.network.peers.keep(FolderState::Whole).await?;
                self.state.send_replace(FolderState::Whole);
                tracing::info!("the Raft directory is a copy, but its peers know of no newer \
                     state; resuming participation in Raft");
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// Marks the Raft directory as stale. The state is persisted, because the peer that detected it
    /// may be unreachable after a restart.
    async fn on_old(&self, by: NodeId) -> Result<(), WriteError> {
        if *self.state.borrow() == FolderState::Old {
            return Ok(());
        }
        tracing::error!(
            peer = %by,
            "the Raft directory was restored from a stale copy; this node is excluded from Raft \
             until it rejoins the cluster"
        );
        self.state.send_replace(FolderState::Old);
        // If this node is the leader, its followers must stop following it.
        self.raft.runtime_config().heartbeat(false);
        self.network.peers.keep(FolderState::Old).await
    }

    async fn others(&self) -> Result<Others, WriteError> {
        let own = self.network.peers.node();
        let peers = self.peers.clone();
        let look = self.raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective();
            let nodes = membership.nodes();
            let mut all: Vec<_> = nodes
                .map(|(id, node)| (NodeId(*id), node.clone()))
                .collect();
            let unnamed = peers
                .iter()
                .filter(|peer| membership.get_node(&peer.0).is_none());
            all.extend(unnamed.map(|peer| (*peer, NodeAddress::default())));
            all.retain(|(node, _)| *node != own);
            let voters = membership
                .voter_ids()
                .map(NodeId)
                .filter(|node| *node != own);
            Others {
                all,
                voters: voters.collect(),
            }
        });
        look.await.map_err(|_| WriteError::Closed)
    }
}

/// Returns whether the response confirms that this node's directory is current, and comes from the
/// peer's registered incarnation `member`. Only that incarnation has received this node's earlier
/// reports.
fn vouches(answer: &HelloResponse, member: Incarnation) -> bool {
    let folder = answer.peer.as_ref().map(|peer| peer.incarnation);
    answer.vouches && folder == Some(member.0)
}

/// Returns whether enough other voters have confirmed this directory: every quorum that includes
/// this node must contain one of them. A sole voter needs no confirmation.
fn is_enough(others: &BTreeSet<NodeId>, vouched: &BTreeSet<NodeId>) -> bool {
    let voters = others.len() + 1;
    let quorum = voters / 2 + 1;
    let needed = (voters - quorum + 1).min(others.len());
    others.intersection(vouched).count() >= needed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_vouched_for_by_one_of_each_quorum_that_it_was_part_of() {
        let nodes = |count: usize| (2..2 + count as u64).map(NodeId).collect::<BTreeSet<_>>();
        for (others, needed) in [(0, 0), (1, 1), (2, 2), (3, 2), (4, 3), (6, 4)] {
            for vouched in 0..=others {
                let enough = is_enough(&nodes(others), &nodes(vouched));
                assert_eq!(enough, vouched >= needed, "{vouched} of {others}");
            }
        }
        let strangers = BTreeSet::from([NodeId(8), NodeId(9)]);
        assert!(!is_enough(&nodes(2), &strangers));
    }
}
