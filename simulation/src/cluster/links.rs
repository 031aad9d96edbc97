//! Network faults between nodes: partitions, withheld messages, latency and message loss.

use std::time::Duration;

use quorate_types::NodeId;

use super::Cluster;
use crate::network::sidecar_host;

/// Maximum latency of a healthy link between two nodes.
pub(super) const LATENCY_MAX: Duration = Duration::from_millis(3);
/// Latency within one machine, and between a client and a node.
pub(super) const LATENCY_NEAR: Duration = Duration::from_micros(100);

/// Returns every unordered pair of nodes.
pub(super) fn pairs(nodes: &[NodeId]) -> Vec<(NodeId, NodeId)> {
    let after = |at: usize| nodes[at + 1..].iter().copied();
    let pairs = nodes.iter().enumerate();
    pairs
        .flat_map(|(at, a)| after(at).map(move |b| (*a, b)))
        .collect()
}

/// Sets a fixed one-way latency between two nodes. Zero selects a random latency as within one data
/// center.
pub(super) fn set_distance(sim: &turmoil::Sim<'_>, a: NodeId, b: NodeId, distance: Duration) {
    let (a, b) = (sidecar_host(a), sidecar_host(b));
    match distance.is_zero() {
        true => sim.set_link_max_message_latency(a, b, LATENCY_MAX),
        false => sim.set_link_latency(a, b, distance),
    }
}

/// Gives two hosts the latency of processes on the same machine.
pub(super) fn set_near(sim: &turmoil::Sim<'_>, a: &str, b: &str) {
    sim.set_link_latency(a, b, LATENCY_NEAR);
}

impl Cluster {
    /// Partitions the sidecars of two nodes from each other, in both directions.
    pub fn cut(&mut self, a: NodeId, b: NodeId) {
        self.note(&format!("FAULT partition n{a} from n{b}"));
        self.sim.partition(sidecar_host(a), sidecar_host(b));
    }

    /// Drops all messages from node `from` to node `to`. The opposite direction is unaffected.
    pub fn cut_one_way(&mut self, from: NodeId, to: NodeId) {
        self.note(&format!("FAULT drop messages from n{from} to n{to}"));
        self.sim
            .partition_oneway(sidecar_host(from), sidecar_host(to));
    }

    /// Partitions a node from all other nodes.
    pub fn isolate(&mut self, node: NodeId) {
        for other in self.others(node) {
            self.cut(node, other);
        }
    }

    /// Withholds all messages between two nodes. [`Cluster::join`] delivers them.
    pub fn hold(&mut self, a: NodeId, b: NodeId) {
        self.note(&format!("FAULT withhold messages between n{a} and n{b}"));
        self.sim.hold(sidecar_host(a), sidecar_host(b));
    }

    /// Delays each message between two nodes by a random time of up to `max_latency`.
    pub fn slow_link(&mut self, a: NodeId, b: NodeId, longest: Duration) {
        self.note(&format!("FAULT latency of up to {longest:?} between n{a} and n{b}"));
        self.sim
            .set_link_max_message_latency(sidecar_host(a), sidecar_host(b), longest);
    }

    /// Drops one in `one_in` messages between two nodes, on average. There is no retransmission, so
    /// a loss makes its connection unusable.
    pub fn lossy_link(&mut self, a: NodeId, b: NodeId, one_in: u64) {
        self.note(&format!(
            "FAULT drop one message in {one_in} between n{a} and n{b}"
        ));
        self.sim
            .set_link_fail_rate(sidecar_host(a), sidecar_host(b), 1.0 / one_in as f64);
    }

    /// Heals the link between two nodes: ends partitions, added latency and message loss, and
    /// delivers withheld messages.
    pub fn join(&mut self, a: NodeId, b: NodeId) {
        self.note(&format!("HEAL restore the link between n{a} and n{b}"));
        let distance = self.world.with(|state| state.setup.distance);
        set_distance(&self.sim, a, b, distance);
        let (a, b) = (sidecar_host(a), sidecar_host(b));
        self.sim.release(a.as_str(), b.as_str());
        self.sim.repair(a.as_str(), b.as_str());
        self.sim.set_link_fail_rate(a, b, 0.0);
    }

    /// Heals the links between all nodes, as [`Cluster::join`] does for one link.
    pub fn join_all(&mut self) {
        for (a, b) in pairs(&self.nodes()) {
            self.join(a, b);
        }
    }
}
