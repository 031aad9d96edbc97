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

use crate::fatal::FatalRaftError;
use crate::fatal::LogWriteError;
use crate::panics::report_fatal;
use crate::peer::{PeerConnectionPurpose, RaftNetwork};
use crate::raft_dir_state::RaftDirIntegrity;
use crate::shutdown::ShutdownFlag;
use crate::state_machine::Raft;
use crate::timer_grid::TimerGrid;
use crate::types::NodeAddress;

/// Interval at which the node persists its uptime and reports it to its peers. Restoring a disk
/// image that is less than one tick old may go undetected.
const UPTIME_TICK: Duration = Duration::from_millis(500);
/// Timeout for a peer's response to a `GateRequest` request.
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a directory that was copied while in use waits for the other nodes to elect a leader.
/// If they have the complete log, they do so within this time, and the copy is not needed.
const ELECTION_WAIT: Duration = Duration::from_secs(5);

/// Task that counts the uptime of the Raft directory, reports it to the peers, and learns from them
/// whether the directory is stale.
pub(crate) struct RaftDirMonitor {
    pub(crate) raft: Raft,
    pub(crate) network: RaftNetwork,
    /// Configured peers, which may know this Raft directory even if its log does not list them.
    pub(crate) peers: BTreeSet<NodeId>,
    pub(crate) timers: TimerGrid,
    pub(crate) state: Arc<watch::Sender<RaftDirIntegrity>>,
    pub(crate) fatal_tx: watch::Sender<Option<FatalRaftError>>,
}

/// The other nodes, according to this node's log and configuration.
struct KnownPeers {
    all: Vec<(NodeId, NodeAddress)>,
    voters: BTreeSet<NodeId>,
}

impl RaftDirMonitor {
    pub(crate) fn spawn(self, stopping: &ShutdownFlag) {
        stopping.spawn(async move {
            // An error means that the log or Raft has stopped, which other tasks report.
            let _ = tokio::try_join!(self.count_uptime(), self.poll_peers());
        });
    }

    async fn count_uptime(&self) -> Result<(), LogWriteError> {
        loop {
            tokio::time::sleep(UPTIME_TICK).await;
            self.network.peers.tick().await?;
        }
    }

    async fn poll_peers(&self) -> Result<(), LogWriteError> {
        let mut confirmed = BTreeSet::new();
        let mut confirmed_since = None;
        loop {
            let others = self.other_nodes().await?;
            let requests = others.all.iter().map(|(node, address)| async {
                // Accept any incarnation of the peer: this node's log may be too old to list the
                // current one.
                let any_incarnation = NodeAddress {
                    incarnation: Incarnation::default(),
                    ..address.clone()
                };
                let client = self.network.client_for(
                    *node,
                    &any_incarnation,
                    PeerConnectionPurpose::Control,
                );
                let response = client.hello(HELLO_TIMEOUT).await.ok()?;
                Some((*node, address.incarnation, response))
            });
            for (node, incarnation, response) in join_all(requests).await.into_iter().flatten() {
                if response.forgotten {
                    self.mark_stale(node).await?;
                } else if confirms_current(&response, incarnation) {
                    confirmed.insert(node);
                }
                // The cluster has a leader without this node, and so has everything that this
                // directory may be missing.
                if response.leads && *self.state.borrow() >= RaftDirIntegrity::CopiedWhileInUse {
                    report_fatal(&self.fatal_tx, FatalRaftError::StaleRaftDir);
                    return Ok(());
                }
            }
            let state = *self.state.borrow();
            let is_copy = [
                RaftDirIntegrity::CopiedAfterShutdown,
                RaftDirIntegrity::CopiedWhileInUse,
            ]
            .contains(&state);
            if is_copy && has_enough_confirmations(&others.voters, &confirmed) {
                // No peer can know about acknowledgements within one tick after the copy was taken,
                // so give the other nodes time to elect a leader first.
                let since = *confirmed_since.get_or_insert_with(Instant::now);
                if state == RaftDirIntegrity::CopiedWhileInUse && since.elapsed() < ELECTION_WAIT {
                    tokio::time::sleep(UPTIME_TICK).await;
                    continue;
                }
                self.network
                    .peers
                    .persist_dir_state(RaftDirIntegrity::Intact)
                    .await?;
                self.state.send_replace(RaftDirIntegrity::Intact);
                tracing::info!(
                    "the Raft directory is a copy, but its peers know of no newer \
                     state; resuming participation in Raft"
                );
            }
            tokio::time::sleep_until(self.timers.round(Instant::now(), UPTIME_TICK)).await;
        }
    }

    /// Marks the Raft directory as stale. The state is persisted, because the peer that detected it
    /// may be unreachable after a restart.
    async fn mark_stale(&self, detected_by: NodeId) -> Result<(), LogWriteError> {
        if *self.state.borrow() == RaftDirIntegrity::Stale {
            return Ok(());
        }
        tracing::error!(
            peer = %detected_by,
            "the Raft directory was restored from a stale copy; this node is excluded from Raft \
             until it rejoins the cluster"
        );
        self.state.send_replace(RaftDirIntegrity::Stale);
        self.network
            .peers
            .persist_dir_state(RaftDirIntegrity::Stale)
            .await
    }

    async fn other_nodes(&self) -> Result<KnownPeers, LogWriteError> {
        let own_id = self.network.peers.node();
        let peers = self.peers.clone();
        let query = self.raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective();
            let nodes = membership.nodes();
            let mut all: Vec<_> = nodes
                .map(|(id, node)| (NodeId(*id), node.clone()))
                .collect();
            let unlisted = peers
                .iter()
                .filter(|peer| membership.get_node(&peer.0).is_none());
            all.extend(unlisted.map(|peer| (*peer, NodeAddress::default())));
            all.retain(|(node, _)| *node != own_id);
            let voters = membership
                .voter_ids()
                .map(NodeId)
                .filter(|node| *node != own_id);
            KnownPeers {
                all,
                voters: voters.collect(),
            }
        });
        query.await.map_err(|_| LogWriteError::Closed)
    }
}

/// Returns whether the response confirms that this node's directory is current, and comes from the
/// peer's registered incarnation `member`. Only that incarnation has received this node's earlier
/// reports.
fn confirms_current(response: &HelloResponse, member: Incarnation) -> bool {
    let incarnation = response.peer.as_ref().map(|peer| peer.incarnation);
    response.vouches && incarnation == Some(member.0)
}

/// Returns whether enough other voters have confirmed this directory: every quorum that includes
/// this node must contain one of them. A sole voter needs no confirmation.
fn has_enough_confirmations(others: &BTreeSet<NodeId>, confirmed: &BTreeSet<NodeId>) -> bool {
    let voters = others.len() + 1;
    let quorum = voters / 2 + 1;
    let needed = (voters - quorum + 1).min(others.len());
    others.intersection(confirmed).count() >= needed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_needs_confirmation_from_every_quorum() {
        let nodes = |count: usize| (2..2 + count as u64).map(NodeId).collect::<BTreeSet<_>>();
        for (others, needed) in [(0, 0), (1, 1), (2, 2), (3, 2), (4, 3), (6, 4)] {
            for confirmed in 0..=others {
                let enough = has_enough_confirmations(&nodes(others), &nodes(confirmed));
                assert_eq!(enough, confirmed >= needed, "{confirmed} of {others}");
            }
        }
        let non_members = BTreeSet::from([NodeId(8), NodeId(9)]);
        assert!(!has_enough_confirmations(&nodes(2), &non_members));
    }
}
