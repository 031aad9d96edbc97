//! Read-only accessors for the current state and the statistics of the simulated cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::AppliedState;
use quorate_node::Probe;
use quorate_types::{GtidSet, Incarnation, NodeId, Standing};

use super::Cluster;
use crate::history::Counts;
use crate::invariants::ClusterInvariantChecker;
use crate::mysqld::{Engine, Machine};

/// Coverage counters: how often a run reached situations that are rare, but that the simulation
/// must exercise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RareEventCounts {
    /// Number of purges of the Raft log.
    pub purges: u64,
    /// Number of Raft snapshots that nodes installed.
    pub snapshots: u64,
    /// Number of completed clones of a mysqld.
    pub clones: u64,
    /// Number of successful membership changes.
    pub changes: u64,
    /// Number of fragmented transactions that were observed while only some of their fragments were
    /// applied.
    pub in_parts: u64,
    /// Number of inserts that were interrupted by the loss of a lease or epoch, and whose row the
    /// client then did not find.
    pub missing: u64,
}

impl Cluster {
    /// Returns the simulated time since the cluster was created.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.sim.elapsed()
    }

    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        self.world.nodes()
    }

    /// Returns all nodes except the given one. For the primary, these are its replicas.
    #[must_use]
    pub fn others(&self, excluded: NodeId) -> Vec<NodeId> {
        let nodes = self.nodes().into_iter();
        nodes.filter(|node| *node != excluded).collect()
    }

    /// Returns the current primary, which is the node whose gate lets writes through.
    #[must_use]
    pub fn primary(&self) -> Option<NodeId> {
        self.oracle.serving()
    }

    /// Returns a handle for inspecting a node's sidecar, or `None` if the sidecar is not running.
    #[must_use]
    pub fn probe(&self, node: NodeId) -> Option<Probe> {
        self.world.with(|state| state.probes.get(&node).cloned())
    }

    fn probes(&self) -> impl Iterator<Item = Probe> {
        let nodes = self.nodes().into_iter();
        nodes.filter_map(|node| self.probe(node))
    }

    /// Returns a copy of the data of a node's mysqld, or `None` if it has no data directory.
    #[must_use]
    pub fn data(&self, node: NodeId) -> Option<Engine> {
        self.machine(node).engine()
    }

    pub(crate) fn machine(&self, node: NodeId) -> Machine {
        self.world.with(|state| state.machines[&node].clone())
    }

    /// Returns the applied state of the running node with the highest applied index.
    pub(super) fn newest_state(&self) -> Arc<AppliedState> {
        let states = self.probes().map(|probe| probe.applied_state());
        states.max_by_key(|state| state.index()).unwrap_or_default()
    }

    /// Returns the union of the accepted sets of all running nodes.
    pub(super) fn accepted(&self) -> GtidSet {
        let mut accepted = GtidSet::new();
        for probe in self.probes() {
            accepted.union(&probe.applied_state().accepted);
        }
        accepted
    }

    /// Returns whether a node's mysqld has executed a transaction that no running node has
    /// accepted.
    #[must_use]
    pub fn is_errant(&self, node: NodeId) -> bool {
        let data = self.data(node);
        data.is_some_and(|data| !self.accepted().contains_set(&data.executed))
    }

    /// Returns whether any running node sees an open clone permit.
    pub(super) fn is_cloning(&self) -> bool {
        let mut states = self.probes().map(|probe| probe.applied_state());
        states.any(|state| state.permits.current().is_some())
    }

    /// Returns a node's membership status (voter, learner or removed), according to the most
    /// up-to-date node.
    #[must_use]
    pub fn standing(&self, node: NodeId) -> Option<Standing> {
        let newest = self.newest_state();
        newest.members.get(&node).map(|member| member.standing)
    }

    /// Returns the voters with a server that the operator wants most as the primary.
    #[must_use]
    pub fn preferred(&self) -> Vec<NodeId> {
        let newest = self.newest_state();
        let servers = || {
            newest
                .members
                .iter()
                .filter(|(_, it)| it.standing == Standing::Voter && !it.witness)
        };
        let best = servers()
            .map(|(_, member)| member.placement.preference())
            .max();
        let preferred = servers().filter(|(_, member)| Some(member.placement.preference()) == best);
        preferred.map(|(id, _)| *id).collect()
    }

    #[must_use]
    pub fn has_preferred_primary(&self) -> bool {
        self.primary()
            .is_some_and(|primary| self.preferred().contains(&primary))
    }

    /// Returns the id of a node's Raft directory, as registered in the cluster membership.
    #[must_use]
    pub fn incarnation(&self, node: NodeId) -> Option<Incarnation> {
        let newest = self.newest_state();
        newest.members.get(&node).map(|member| member.incarnation)
    }

    /// Returns whether every node is a running voter, and sees all other nodes as voters.
    #[must_use]
    pub fn all_vote(&self) -> bool {
        let nodes = self.nodes();
        let sees_all_voters = |probe: Probe| probe.raft().voters.len() == nodes.len();
        nodes.iter().all(|node| {
            self.standing(*node) == Some(Standing::Voter)
                && self.probe(*node).is_some_and(sees_all_voters)
        })
    }

    /// Returns the invariant checker, which also records the periods without a primary.
    #[must_use]
    pub fn oracle(&self) -> &ClusterInvariantChecker {
        &self.oracle
    }

    /// Returns the number of client requests so far, by outcome.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.world.with(|state| state.history.counts())
    }

    /// Returns the number of writes with an unknown outcome, by reason, for clients that rely on
    /// session migration.
    #[must_use]
    pub fn unknown_reasons(&self) -> BTreeMap<String, u64> {
        self.world.with(|state| state.history.unknown_why.clone())
    }

    /// Returns the number of Raft snapshots that a node has installed.
    #[must_use]
    pub fn snapshots(&self, node: NodeId) -> u64 {
        self.log_disk(node).snapshots()
    }

    /// Returns how often a node's mysqld was cloned from another server.
    #[must_use]
    pub fn clones(&self, node: NodeId) -> u64 {
        self.machine(node).clones()
    }

    /// Returns the counters of rare events, such as purges and clones.
    #[must_use]
    pub fn rare(&self) -> RareEventCounts {
        let nodes = self.nodes();
        RareEventCounts {
            purges: self.oracle.purges(),
            snapshots: nodes.iter().map(|node| self.snapshots(*node)).sum(),
            clones: nodes.iter().map(|node| self.clones(*node)).sum(),
            changes: self.world.with(|state| state.membership_changes),
            in_parts: self.oracle.fragmented_count(),
            missing: self.world.with(|state| state.history.missing.len() as u64),
        }
    }

    /// Returns the event trace so far, one line per event. The same seed produces the same trace.
    #[must_use]
    pub fn trace(&self) -> Vec<String> {
        self.world.with(|state| state.trace.clone())
    }

    /// Returns one line per node with its current state, for failure reports.
    #[must_use]
    pub fn describe(&self) -> Vec<String> {
        let nodes = self.nodes().into_iter();
        nodes.map(|node| self.describe_node(node)).collect()
    }

    fn describe_node(&self, node: NodeId) -> String {
        let sidecar = match self.probe(node) {
            Some(probe) => {
                let (raft, state) = (probe.raft(), probe.applied_state());
                format!(
                    "{:?} term {} leader {:?} applied {:?} epoch {:?} primary {:?} accepted {}",
                    raft.state,
                    raft.term,
                    raft.leader.map(|leader| leader.node.0),
                    state.last.map(|last| last.index.0),
                    state.epoch.map(|epoch| epoch.to_string()),
                    state.primary.map(|node| node.0),
                    state.accepted
                )
            }
            None => {
                let exit_reason = self.world.with(|state| state.exited.get(&node).cloned());
                format!(
                    "sidecar is not running ({})",
                    exit_reason.unwrap_or_default()
                )
            }
        };
        let server = self.data(node).map_or_else(String::new, |data| {
            format!("; mysqld executed {}", data.executed)
        });
        format!("n{node}: {sidecar}{server}")
    }
}
