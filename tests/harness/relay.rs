//! The links between the nodes, on which tests reset, stall or delay connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_net::{TcpRelay, TrafficMode};
use quorate_types::NodeId;

use crate::machines::{Machines, Packets};
use crate::node_process::NodePorts;
use crate::packet_filter::{PacketDirection, PacketFilter};
use crate::ports::free_ports;

/// Starts a relay on a free loopback port that forwards to the loopback port `target`.
pub async fn start_relay(target: u16) -> TcpRelay {
    loop {
        // Binding can fail if another process is probing the same port right now.
        if let Ok(relay) = TcpRelay::bind(free_ports(1)[0], target).await {
            return relay;
        }
    }
}

/// The network links between all nodes. Each ordered pair of nodes has two relays, through which
/// the first node connects to the second node's gRPC port and gate. Separate machines have no
/// relays, and their router drops packets instead.
#[derive(Clone, Debug, Default)]
pub struct PeerLinks {
    relays: Arc<BTreeMap<(NodeId, NodeId), [TcpRelay; 2]>>,
    filter: Option<PacketFilter>,
    machines: Option<Machines>,
}

impl PeerLinks {
    /// Starts the relays between all nodes in `ports`.
    pub(crate) async fn start(ports: &BTreeMap<NodeId, NodePorts>) -> Self {
        let mut relays = BTreeMap::new();
        for from in ports.keys() {
            for (to, target_ports) in ports.iter().filter(|(to, _)| *to != from) {
                let grpc = start_relay(target_ports.grpc).await;
                let gate = start_relay(target_ports.gate).await;
                relays.insert((*from, *to), [grpc, gate]);
            }
        }
        Self {
            relays: Arc::new(relays),
            ..Self::default()
        }
    }

    pub(crate) fn on_machines(machines: Machines) -> Self {
        Self {
            machines: Some(machines),
            ..Self::default()
        }
    }

    /// Returns the machines, if each node has its own.
    #[must_use]
    pub fn machines(&self) -> Option<&Machines> {
        self.machines.as_ref()
    }

    /// Returns the gRPC and gate relay ports through which `from` reaches `to`, or `None` if it
    /// connects directly.
    pub(crate) fn relay_ports(&self, from: NodeId, to: NodeId) -> Option<[u16; 2]> {
        let relays = self.relays.get(&(from, to))?;
        Some(relays.each_ref().map(|relay| relay.port))
    }

    /// Makes cut and stalled links drop packets with `filter` from now on. Neither side then sees a
    /// reset, and no data is buffered in a relay.
    pub fn use_packet_filter(&mut self, filter: PacketFilter) {
        self.filter = Some(filter);
    }

    /// Returns all relays between two nodes, each with a flag that is true if `a` is the connecting
    /// side.
    fn between(&self, a: NodeId, b: NodeId) -> impl Iterator<Item = (bool, &TcpRelay)> {
        let pair = move |from, to| self.relays.get(&(from, to)).into_iter().flatten();
        pair(a, b)
            .map(|relay| (true, relay))
            .chain(pair(b, a).map(|relay| (false, relay)))
    }

    /// Cuts all connections between two nodes, or restores the link if `cut` is false.
    pub fn cut(&self, a: NodeId, b: NodeId, cut: bool) {
        if let Some(machines) = &self.machines {
            return machines.set_dropped(&[machines.link(a, b), machines.link(b, a)], cut);
        }
        self.cut_each(self.between(a, b).map(|(_, relay)| relay), cut);
    }

    /// Cuts only the connections from one node to another's gate, or restores them.
    pub fn cut_gate(&self, from: NodeId, to: NodeId, cut: bool) {
        self.relays[&(from, to)][1].cut(cut);
    }

    /// Cuts a node off from all other nodes, or reconnects it if `cut` is false.
    pub fn isolate(&self, node: NodeId, cut: bool) {
        if let Some(machines) = &self.machines {
            let links = |peer| [machines.link(node, peer), machines.link(peer, node)];
            let links: Vec<_> = machines.nodes().into_iter().flat_map(links).collect();
            return machines.set_dropped(&links, cut);
        }
        self.cut_each(self.relays_of(node), cut);
    }

    /// Cuts each relay of `node` as soon as it would forward `text`, in which backticks are left out.
    ///
    /// Without TLS, Raft entries contain the text of DDL statements. The other nodes therefore receive the log only up
    /// to the statement that contains `text`.
    pub fn cut_at_text(&self, node: NodeId, text: &'static str) {
        for relay in self.relays_of(node) {
            relay.cut_at_text(Some(text));
        }
    }

    /// Returns whether any relay of `node` is cut.
    #[must_use]
    pub fn has_cut_relay(&self, node: NodeId) -> bool {
        self.relays_of(node).any(TcpRelay::is_cut)
    }

    /// Returns all relays from and to `node`.
    fn relays_of(&self, node: NodeId) -> impl Iterator<Item = &TcpRelay> {
        let pairs = self.relays.iter();
        let pairs = pairs.filter(move |((from, to), _)| *from == node || *to == node);
        pairs.flat_map(|(_, relays)| relays)
    }

    fn cut_each<'a>(&self, relays: impl Iterator<Item = &'a TcpRelay>, cut: bool) {
        match &self.filter {
            Some(filter) => {
                filter.set_dropped(relays.map(|relay| (PacketDirection::Both, relay.port)), cut)
            }
            None => relays.for_each(|relay| relay.cut(cut)),
        }
    }

    /// Sets the mode for traffic from `from` to `to`, regardless of which node opened the
    /// connection.
    pub fn set_traffic(&self, from: NodeId, to: NodeId, mode: TrafficMode) {
        let is_stalled = mode == TrafficMode::Hold;
        if let Some(machines) = &self.machines {
            let all = machines.link(from, to);
            let some = Packets {
                percent: Some(10),
                ..all
            };
            machines.set_dropped(&[some], matches!(mode, TrafficMode::Delay(_)));
            return machines.set_dropped(&[all], is_stalled);
        }
        let relay_mode = if is_stalled && self.filter.is_some() {
            TrafficMode::Pass
        } else {
            mode
        };
        let mut packets = Vec::new();
        for (from_is_client, relay) in self.between(from, to) {
            let (forward, backward) = relay.traffic();
            match from_is_client {
                true => relay.set_traffic(relay_mode, backward),
                false => relay.set_traffic(forward, relay_mode),
            }
            let direction = match from_is_client {
                true => PacketDirection::ToPort,
                false => PacketDirection::FromPort,
            };
            packets.push((direction, relay.port));
        }
        if let Some(filter) = &self.filter {
            filter.set_dropped(packets, is_stalled);
        }
    }

    /// Removes all network faults.
    pub fn heal(&self) {
        for relay in self.relays.values().flatten() {
            relay.cut_at_text(None);
            relay.cut(false);
            relay.set_traffic(TrafficMode::Pass, TrafficMode::Pass);
        }
        if let Some(filter) = &self.filter {
            filter.clear();
        }
        if let Some(machines) = &self.machines {
            machines.heal();
        }
    }
}
