//! Resolves node ids to network addresses. The configuration file lists the initial peers, and the
//! Raft log lists those that moved or joined later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_config::Config;
use quorate_consensus::AppliedState;
use quorate_net::Endpoint;
use quorate_types::{Members, NodeId, Standing};
use tokio::sync::watch;

/// The known gRPC and gate addresses of every node.
///
/// The configuration alone would omit nodes that were added later. The log alone could lock out a
/// cluster whose nodes all moved while it was down, because no quorum could form to record the new
/// addresses. Both are therefore tried in rotation until one responds.
pub(crate) struct AddressBook {
    config: Arc<Config>,
    state: OnceLock<watch::Receiver<Arc<AppliedState>>>,
    /// For each node, how often the address was rotated because the current one did not respond.
    rotations: Mutex<BTreeMap<NodeId, usize>>,
    /// The address of each node's shared channel, and whether the node is responding there. While it is, Raft must dial the
    /// same address, because nothing would rotate it again.
    channels: Mutex<BTreeMap<NodeId, (Endpoint, bool)>>,
    /// Leader addresses that other nodes reported. A node that was offline may know only an
    /// outdated address. Initially, the recorded members that the configuration does not list.
    hints: Mutex<BTreeMap<NodeId, Endpoint>>,
}

impl AddressBook {
    pub(crate) fn new(config: Arc<Config>) -> Arc<Self> {
        let recorded = config
            .recorded_peers()
            .into_iter()
            .filter(|(id, _)| !config.peers.contains_key(id));
        Arc::new(Self {
            hints: Mutex::new(recorded.map(|(id, peer)| (id, peer.grpc)).collect()),
            config,
            state: OnceLock::new(),
            rotations: Mutex::default(),
            channels: Mutex::default(),
        })
    }

    /// Starts using the member addresses in the Raft log, in addition to the configured ones.
    pub(crate) fn track_members(&self, state: watch::Receiver<Arc<AppliedState>>) {
        // A node has only one log, so later calls can be ignored.
        let _ = self.state.set(state);
    }

    /// Returns the ids of all other nodes that are members or configured peers, except removed
    /// ones.
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        let members = self.members();
        let hints = self.hints.lock();
        // Without a log, the recorded members may be the only nodes that still exist.
        let hinted = hints.keys().filter(|_| members.is_empty());
        let listed = members
            .keys()
            .chain(self.config.peers.keys())
            .chain(hinted)
            .copied();
        let is_removed = |node: &NodeId| {
            let member = members.get(node);
            member.is_some_and(|member| member.standing == Standing::Removed)
        };
        listed
            .filter(|node| *node != self.config.node && !is_removed(node))
            .collect()
    }

    /// Returns the address to dial for a node's Raft and admin services.
    pub(crate) fn grpc(&self, node: NodeId) -> Option<Endpoint> {
        let peer = self.config.peers.get(&node);
        let dial_override = peer.and_then(|peer| peer.dial.as_ref()?.grpc.clone());
        if dial_override.is_some() {
            return dial_override;
        }
        let members = self.members();
        let member = members.get(&node).map(|member| member.address.as_str());
        let member = member.and_then(|address| self.parse_usable(address));
        let configured = peer.map(|peer| peer.grpc.clone());
        let hint = self.hints.lock().get(&node).cloned();
        let mut candidates: Vec<Endpoint> = Vec::new();
        for candidate in [hint, configured, member].into_iter().flatten() {
            if !candidates.contains(&candidate) {
                candidates.push(candidate);
            }
        }
        if let Some((address, true)) = self.channels.lock().get(&node)
            && candidates.contains(address)
        {
            return Some(address.clone());
        }
        let rotation = self
            .rotations
            .lock()
            .get(&node)
            .copied()
            .unwrap_or_default();
        let count = candidates.len().max(1);
        candidates.into_iter().nth(rotation % count)
    }

    /// Like [`Self::grpc`], for a new connection of the shared channel to `node`.
    pub(crate) fn grpc_for_channel(&self, node: NodeId) -> Option<Endpoint> {
        let address = self.grpc(node)?;
        self.channels.lock().insert(node, (address.clone(), false));
        Some(address)
    }

    /// Records whether `node` responds on the shared channel.
    pub(crate) fn set_responding(&self, node: NodeId, is_responding: bool) {
        if let Some((_, state)) = self.channels.lock().get_mut(&node) {
            *state = is_responding;
        }
    }

    /// Records an address for `node` that another node reported. A new address is tried first.
    pub(crate) fn add_hint(&self, node: NodeId, address: &str) {
        if let Some(endpoint) = self.parse_usable(address) {
            let mut hints = self.hints.lock();
            if hints.insert(node, endpoint.clone()) != Some(endpoint) {
                self.rotations.lock().remove(&node);
            }
        }
    }

    /// Returns the address to dial for a node's gate. The address in the log takes precedence over
    /// the configured `gate`, because a node that has moved reports its new address to the leader.
    pub(crate) fn gate(&self, node: NodeId) -> Option<Endpoint> {
        let peer = self.config.peers.get(&node);
        let dial_override = peer.and_then(|peer| peer.dial.as_ref()?.gate.clone());
        let members = self.members();
        let member = members
            .get(&node)
            .map(|member| member.gate_address.as_str());
        dial_override
            .or_else(|| member.and_then(|address| self.parse_usable(address)))
            .or_else(|| peer.map(|peer| peer.gate.clone()))
    }

    /// Switches to the next gRPC address of a node that does not respond, if it has more than one.
    pub(crate) fn rotate_address(&self, node: NodeId) {
        self.set_responding(node, false);
        *self.rotations.lock().entry(node).or_default() += 1;
    }

    /// Returns the address of a node's admin service for display, or an empty string if it is
    /// unknown.
    pub(crate) fn display_address(&self, node: NodeId) -> String {
        if node == self.config.node {
            return self.config.advertised.grpc.to_string();
        }
        let endpoint = self.grpc(node);
        endpoint.map(|to| to.to_string()).unwrap_or_default()
    }

    fn members(&self) -> Arc<Members> {
        let state = self.state.get();
        state.map_or_else(Arc::default, |state| state.borrow().members.clone())
    }

    /// Parses an address that a node reported. Returns `None` if other nodes cannot dial it, or if
    /// it is remote and TLS is off, since nothing would authenticate the peer.
    fn parse_usable(&self, address: &str) -> Option<Endpoint> {
        let endpoint: Endpoint = address.parse().ok()?;
        let allowed = self.config.tls.is_some() || endpoint.is_local();
        (allowed && endpoint.is_advertisable()).then_some(endpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::VALID_CONFIG;

    const THIRD: &str = r#"
[peers.3]
grpc = "127.0.0.1:7033"
gate = "127.0.0.1:7036"
dial = { grpc = "127.0.0.1:1", gate = "127.0.0.1:2" }
"#;

    fn tcp(port: u16) -> Option<Endpoint> {
        Some(Endpoint::Tcp(format!("127.0.0.1:{port}")))
    }

    /// Builds an applied state whose members have the given addresses.
    fn members_at(addresses: &BTreeMap<u64, &str>) -> Arc<AppliedState> {
        let member = |address: &&str| quorate_types::Member {
            address: (*address).to_owned(),
            gate_address: (*address).to_owned(),
            ..quorate_types::Member::default()
        };
        let members: Members = addresses
            .iter()
            .map(|(node, address)| (NodeId(*node), member(address)))
            .collect();
        Arc::new(AppliedState {
            members: Arc::new(members),
            ..AppliedState::default()
        })
    }

    #[test]
    fn rotates_through_configured_logged_and_hinted_addresses() {
        let text =
            format!("{VALID_CONFIG}{THIRD}").replace("dial = { grpc = \"127.0.0.1:9001\" }\n", "");
        let config = Config::parse(&text, std::path::Path::new("/nowhere")).unwrap();
        let book = AddressBook::new(Arc::new(config));
        assert_eq!(book.grpc(NodeId(2)), tcp(7023));
        assert_eq!(book.grpc(NodeId(4)), None);
        let addresses = BTreeMap::from([
            (2, "127.0.0.1:8023"),
            (3, "127.0.0.1:8033"),
            (4, "127.0.0.1:8043"),
            (5, "0.0.0.0:8053"),
            (6, "10.0.0.6:8063"),
        ]);
        let (_sender, state) = watch::channel(members_at(&addresses));
        book.track_members(state);
        assert_eq!(book.grpc(NodeId(2)), tcp(7023));
        book.rotate_address(NodeId(2));
        assert_eq!(book.grpc(NodeId(2)), tcp(8023));
        book.rotate_address(NodeId(2));
        assert_eq!(book.grpc(NodeId(2)), tcp(7023));
        assert_eq!(book.gate(NodeId(2)), tcp(8023));
        // A response that arrives after a rotation brings its address back.
        assert_eq!(book.grpc_for_channel(NodeId(2)), tcp(7023));
        book.rotate_address(NodeId(2));
        book.set_responding(NodeId(2), true);
        assert_eq!(book.grpc(NodeId(2)), tcp(7023));
        book.rotate_address(NodeId(2));
        // A node that was offline learns the leader's address from its peers.
        book.add_hint(NodeId(2), "127.0.0.1:9023");
        assert_eq!(book.grpc(NodeId(2)), tcp(9023));
        book.add_hint(NodeId(3), "127.0.0.1:9033");
        // A configured `dial` address, such as a relay, is never bypassed.
        book.rotate_address(NodeId(3));
        assert_eq!(
            (book.grpc(NodeId(3)), book.gate(NodeId(3))),
            (tcp(1), tcp(2))
        );
        assert_eq!(book.grpc(NodeId(4)), tcp(8043));
        // Addresses that cannot be dialed, and remote addresses without TLS, are ignored.
        assert_eq!(book.grpc(NodeId(5)), None);
        assert_eq!(book.grpc(NodeId(6)), None);
        let nodes: Vec<u64> = book.nodes().into_iter().map(|node| node.0).collect();
        assert_eq!(nodes, [2, 3, 4, 5, 6]);
    }
}
