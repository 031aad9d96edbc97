//! Network faults between nodes: partitions, withheld messages, latency and message loss.

use std::time::Duration;

use quorate_types::NodeId;

use super::Cluster;
use crate::network::sidecar_host;

/// Maximum latency of a healthy link between two nodes.
pub(super) const LATENCY_MAX: Duration = Duration::from_millis(3);
/// Latency within one machine, and between a client and a node.
pub(super) const LOCAL_LATENCY: Duration = Duration::from_micros(100);

/// Returns every unordered pair of nodes.
pub(super) fn pairs(nodes: &[NodeId]) -> Vec<(NodeId, NodeId)> {
    let after = |index: usize| nodes[index + 1..].iter().copied();
    let pairs = nodes.iter().enumerate();
    pairs
        .flat_map(|(index, a)| after(index).map(move |b| (*a, b)))
        .collect()
}

/// Sets a fixed one-way latency between two nodes. Zero selects a random latency as within one data
/// center.
pub(super) fn set_node_latency(sim: &turmoil::Sim<'_>, a: NodeId, b: NodeId, latency: Duration) {
    let (a, b) = (sidecar_host(a), sidecar_host(b));
    match latency.is_zero() {
        true => sim.set_link_max_message_latency(a, b, LATENCY_MAX),
        false => sim.set_link_latency(a, b, latency),
    }
}

/// Gives two hosts the latency of processes on the same machine.
pub(super) fn set_local_latency(sim: &turmoil::Sim<'_>, a: &str, b: &str) {
    sim.set_link_latency(a, b, LOCAL_LATENCY);
}

impl Cluster {
    /// Partitions the sidecars of two nodes from each other, in both directions.
    pub fn partition(&mut self, a: NodeId, b: NodeId) {
        self.record(&format!("FAULT partition n{a} from n{b}"));
        self.sim.partition(sidecar_host(a), sidecar_host(b));
    }

    /// Drops all messages from node `from` to node `to`. The opposite direction is unaffected.
    pub fn cut_one_way(&mut self, from: NodeId, to: NodeId) {
        self.record(&format!("FAULT drop messages from n{from} to n{to}"));
        self.sim
            .partition_oneway(sidecar_host(from), sidecar_host(to));
    }

    /// Partitions a node from all other nodes.
    pub fn isolate(&mut self, node: NodeId) {
        for other in self.others(node) {
            self.partition(node, other);
        }
    }

    /// Withholds all messages between two nodes. [`Cluster::heal_link`] delivers them.
    pub fn withhold_messages(&mut self, a: NodeId, b: NodeId) {
        self.record(&format!("FAULT withhold messages between n{a} and n{b}"));
        self.sim.hold(sidecar_host(a), sidecar_host(b));
    }

    /// Delays each message between two nodes by a random time of up to `max_latency`.
    pub fn slow_link(&mut self, a: NodeId, b: NodeId, max_latency: Duration) {
        self.record(&format!(
            "FAULT latency of up to {max_latency:?} between n{a} and n{b}"
        ));
        self.sim
            .set_link_max_message_latency(sidecar_host(a), sidecar_host(b), max_latency);
    }

    /// Drops one in `one_in` messages between two nodes, on average. There is no retransmission, so
    /// a loss makes its connection unusable.
    pub fn lossy_link(&mut self, a: NodeId, b: NodeId, one_in: u64) {
        self.record(&format!(
            "FAULT drop one message in {one_in} between n{a} and n{b}"
        ));
        self.sim
            .set_link_fail_rate(sidecar_host(a), sidecar_host(b), 1.0 / one_in as f64);
    }

    /// Drops the messages between two nodes that are larger than `bytes_max`, as a link with too small an MTU does.
    /// Such a message blocks its connection until [`Cluster::heal_link`].
    pub fn drop_large_messages(&mut self, a: NodeId, b: NodeId, bytes_max: usize) {
        self.record(&format!(
            "FAULT drop messages above {bytes_max} bytes between n{a} and n{b}"
        ));
        self.set_message_limit(a, b, Some(bytes_max));
    }

    fn set_message_limit(&self, a: NodeId, b: NodeId, bytes_max: Option<usize>) {
        for (from, to) in [(a, b), (b, a)] {
            let net = self.world.with(|state| state.nets[&from].clone());
            net.set_message_limit(self.sim.lookup(sidecar_host(to)), bytes_max);
        }
    }

    /// Resets the connections that `from` opens to `to`, as a firewall may. Those in the other direction keep working.
    pub fn reset_connections(&mut self, from: NodeId, to: NodeId) {
        self.record(&format!(
            "FAULT reset the connections from n{from} to n{to}"
        ));
        self.set_resetting(from, to, true);
    }

    fn set_resetting(&self, from: NodeId, to: NodeId, resets: bool) {
        let net = self.world.with(|state| state.nets[&from].clone());
        net.set_resetting(self.sim.lookup(sidecar_host(to)), resets);
    }

    /// Heals the link between two nodes: ends partitions, added latency and message loss, and
    /// delivers withheld messages.
    pub fn heal_link(&mut self, a: NodeId, b: NodeId) {
        self.record(&format!("HEAL restore the link between n{a} and n{b}"));
        let latency = self.world.with(|state| {
            *state
                .latencies
                .get(&(a.min(b), a.max(b)))
                .unwrap_or(&state.setup.distance)
        });
        set_node_latency(&self.sim, a, b, latency);
        self.set_message_limit(a, b, None);
        self.set_resetting(a, b, false);
        self.set_resetting(b, a, false);
        let (a, b) = (sidecar_host(a), sidecar_host(b));
        self.sim.release(a.as_str(), b.as_str());
        self.sim.repair(a.as_str(), b.as_str());
        self.sim.set_link_fail_rate(a, b, 0.0);
    }

    /// Gives each link a lasting round-trip time, which must not be zero.
    pub(crate) fn set_round_trips(&mut self, round_trip: impl Fn(NodeId, NodeId) -> Duration) {
        let links = pairs(&self.nodes()).into_iter();
        let latencies = links.map(|(a, b)| ((a, b), round_trip(a, b) / 2)).collect();
        self.world.with(|state| state.latencies = latencies);
        self.join_all();
    }

    /// Heals the links between all nodes, as [`Cluster::heal_link`] does for one link.
    pub fn join_all(&mut self) {
        for (a, b) in pairs(&self.nodes()) {
            self.heal_link(a, b);
        }
    }
}
