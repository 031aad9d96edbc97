//! TCP relays between the nodes, which let tests reset, stall or delay connections.

#![expect(
    clippy::disallowed_types,
    reason = "the relay is test infrastructure and never runs in the simulation"
)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::node_process::Ports;
use crate::packet_filter::{PacketFilter, Way};
use crate::ports::free_ports;

/// How a relay treats the traffic in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flow {
    #[default]
    Pass,
    /// Traffic stalls but the connection stays open, as if a router were dropping packets.
    Hold,
    Delay(Duration),
}

#[derive(Clone, Copy, Debug, Default)]
struct Mode {
    /// If true, existing and new connections are reset.
    cut: bool,
    /// The mode for traffic from the connecting side to the target.
    forth: Flow,
    /// The mode for traffic from the target to the connecting side.
    back: Flow,
}

/// A TCP relay that forwards connections from its own port to a target port, and can inject faults.
#[derive(Clone, Debug)]
pub struct Relay {
    pub port: u16,
    mode: watch::Sender<Mode>,
}

impl Relay {
    /// Starts a relay on a free loopback port that forwards to the loopback port `target`.
    pub async fn start(target: u16) -> Self {
        let (port, listener) = loop {
            let port = free_ports(1)[0];
            // Binding can fail if another process is probing the same port right now.
            if let Ok(listener) = TcpListener::bind(("127.0.0.1", port)).await {
                break (port, listener);
            }
        };
        let mode = watch::Sender::new(Mode::default());
        let modes = mode.clone();
        tokio::spawn(async move {
            while let Ok((dialler, _)) = listener.accept().await {
                tokio::spawn(serve(dialler, target, modes.subscribe()));
            }
        });
        Self { port, mode }
    }

    /// Starts or stops resetting all connections.
    pub fn cut(&self, cut: bool) {
        self.mode.send_modify(|mode| mode.cut = cut);
    }

    /// Sets the traffic modes towards the target and back from it.
    pub fn flow(&self, forth: Flow, back: Flow) {
        self.mode
            .send_modify(|mode| (mode.forth, mode.back) = (forth, back));
    }
}

async fn serve(dialler: TcpStream, target: u16, mut modes: watch::Receiver<Mode>) {
    let reset = |stream: &TcpStream| {
        // Close with RST instead of FIN, as if the peer's host had disappeared.
        let _ = stream.set_zero_linger();
    };
    if modes.borrow().cut {
        reset(&dialler);
        return;
    }
    let Ok(target) = TcpStream::connect(("127.0.0.1", target)).await else {
        reset(&dialler);
        return;
    };
    let _ = (dialler.set_nodelay(true), target.set_nodelay(true));
    let mut cut = modes.clone();
    let (mut dialler, mut target) = (dialler, target);
    {
        let (dialler_read, dialler_write) = dialler.split();
        let (target_read, target_write) = target.split();
        let mut back_modes = modes.clone();
        tokio::select! {
            () = pump(dialler_read, target_write, &mut modes, |mode| mode.forth) => {}
            () = pump(target_read, dialler_write, &mut back_modes, |mode| mode.back) => {}
            _ = cut.wait_for(|mode| mode.cut) => {}
        }
    }
    if cut.borrow().cut {
        reset(&dialler);
        reset(&target);
    }
}

/// Copies one direction of a connection, applying the traffic mode that `flow` selects.
async fn pump(
    mut from: impl tokio::io::AsyncRead + Unpin,
    mut to: impl tokio::io::AsyncWrite + Unpin,
    modes: &mut watch::Receiver<Mode>,
    flow: impl Fn(&Mode) -> Flow,
) {
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        // Bytes that were already in flight when the link was stalled are held back too.
        let Ok(mode) = modes
            .wait_for(|mode| flow(mode) != Flow::Hold)
            .await
            .map(|mode| *mode)
        else {
            break;
        };
        if let Flow::Delay(delay) = flow(&mode) {
            tokio::time::sleep(delay).await;
        }
        // Drop all bytes that arrive after a cut, even if this task has not been notified yet.
        // Tests that cut a link and then write rely on this.
        if modes.borrow().cut {
            return;
        }
        if to.write_all(&buffer[..count]).await.is_err() {
            break;
        }
    }
    let _ = to.shutdown().await;
}

/// The network links between all nodes. Each ordered pair of nodes has two relays, through which
/// the first node connects to the second node's gRPC port and gate.
#[derive(Clone, Debug, Default)]
pub struct Links {
    relays: Arc<BTreeMap<(NodeId, NodeId), [Relay; 2]>>,
    filter: Option<PacketFilter>,
}

impl Links {
    /// Starts the relays between all nodes in `ports`.
    pub(crate) async fn start(ports: &BTreeMap<NodeId, Ports>) -> Self {
        let mut relays = BTreeMap::new();
        for from in ports.keys() {
            for (to, theirs) in ports.iter().filter(|(to, _)| *to != from) {
                let grpc = Relay::start(theirs.grpc).await;
                let gate = Relay::start(theirs.gate).await;
                relays.insert((*from, *to), [grpc, gate]);
            }
        }
        Self {
            relays: Arc::new(relays),
            filter: None,
        }
    }

    /// Returns the gRPC and gate relay ports through which `from` reaches `to`, or `None` if it
    /// connects directly.
    pub(crate) fn dialled(&self, from: NodeId, to: NodeId) -> Option<[u16; 2]> {
        let relays = self.relays.get(&(from, to))?;
        Some(relays.each_ref().map(|relay| relay.port))
    }

    /// Makes cut and stalled links drop packets with `filter` from now on. Neither side then sees a
    /// reset, and no data is buffered in a relay.
    pub fn lose_packets(&mut self, filter: PacketFilter) {
        self.filter = Some(filter);
    }

    /// Returns all relays between two nodes, each with a flag that is true if `a` is the connecting
    /// side.
    fn between(&self, a: NodeId, b: NodeId) -> impl Iterator<Item = (bool, &Relay)> {
        let pair = move |from, to| self.relays.get(&(from, to)).into_iter().flatten();
        pair(a, b)
            .map(|relay| (true, relay))
            .chain(pair(b, a).map(|relay| (false, relay)))
    }

    /// Cuts all connections between two nodes, or restores the link if `cut` is false.
    pub fn cut(&self, a: NodeId, b: NodeId, cut: bool) {
        self.cut_each(self.between(a, b).map(|(_, relay)| relay), cut);
    }

    /// Cuts a node off from all other nodes, or reconnects it if `cut` is false.
    pub fn isolate(&self, node: NodeId, cut: bool) {
        let ends_there = |(from, to): &(NodeId, NodeId)| *from == node || *to == node;
        let pairs = self.relays.iter().filter(|(pair, _)| ends_there(pair));
        self.cut_each(pairs.flat_map(|(_, relays)| relays), cut);
    }

    fn cut_each<'a>(&self, relays: impl Iterator<Item = &'a Relay>, cut: bool) {
        match &self.filter {
            Some(filter) => filter.lose(relays.map(|relay| (Way::Both, relay.port)), cut),
            None => relays.for_each(|relay| relay.cut(cut)),
        }
    }

    /// Sets the mode for traffic from `from` to `to`, regardless of which node opened the
    /// connection.
    pub fn flow(&self, from: NodeId, to: NodeId, flow: Flow) {
        let is_lost = flow == Flow::Hold;
        let in_relay = if is_lost && self.filter.is_some() {
            Flow::Pass
        } else {
            flow
        };
        let mut packets = Vec::new();
        for (dialled_by_from, relay) in self.between(from, to) {
            relay.mode.send_modify(|mode| match dialled_by_from {
                true => mode.forth = in_relay,
                false => mode.back = in_relay,
            });
            let way = match dialled_by_from {
                true => Way::Forth,
                false => Way::Back,
            };
            packets.push((way, relay.port));
        }
        if let Some(filter) = &self.filter {
            filter.lose(packets, is_lost);
        }
    }

    /// Removes all network faults.
    pub fn heal(&self) {
        for relay in self.relays.values().flatten() {
            relay.cut(false);
            relay.flow(Flow::Pass, Flow::Pass);
        }
        if let Some(filter) = &self.filter {
            filter.lose_nothing();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    /// Sends data over a link and returns what arrives. If `cut` is true, the link is cut first,
    /// without notifying the forwarding task.
    async fn arrives(cut: bool) -> Vec<u8> {
        let (mut dialler, from) = duplex(64);
        let (to, mut target) = duplex(64);
        let mode = watch::Sender::new(Mode::default());
        let mut modes = mode.subscribe();
        mode.send_modify(|mode| mode.cut = cut);
        dialler.write_all(b"a row").await.expect("failed to write to the in-memory pipe");
        drop(dialler);
        pump(from, to, &mut modes, |mode| mode.forth).await;
        let mut arrived = Vec::new();
        let read = target.read_to_end(&mut arrived).await;
        read.expect("failed to read the forwarded data");
        arrived
    }

    #[tokio::test]
    async fn nothing_passes_a_link_once_it_is_cut() {
        assert_eq!(arrives(false).await, b"a row");
        assert_eq!(arrives(true).await, b"");
    }
}
