//! The members that a node last knew of, kept outside its Raft directory.
//!
//! `[peers]` need not be updated when nodes are replaced, so all its entries can be outdated. A node that has lost its
//! Raft log finds the cluster through this file.

use std::collections::BTreeMap;

use quorate_types::{Members, NodeId, Standing};

use crate::{Config, PeerConfig};

/// Each line has a node's id, its gRPC address and the address of its gate.
const FILE: &str = "members.txt";

impl Config {
    /// Replaces the recorded members.
    pub fn record_members(&self, members: &Members) -> std::io::Result<()> {
        let current = members
            .iter()
            .filter(|(_, member)| member.standing != Standing::Removed);
        let lines: Vec<_> = current
            .map(|(id, member)| format!("{id} {} {}\n", member.address, member.gate_address))
            .collect();
        quorate_mysqld::replace_file(&self.dir, FILE, "members.new", lines.concat().as_bytes())
    }

    /// Returns the recorded members except this node. For those that `[peers]` lists, its addresses apply.
    #[must_use]
    pub fn recorded_peers(&self) -> BTreeMap<NodeId, PeerConfig> {
        let text = std::fs::read_to_string(self.dir.join(FILE)).unwrap_or_default();
        let parse = |line: &str| {
            let mut words = line.split(' ');
            let id = NodeId(words.next()?.parse().ok()?);
            let recorded = PeerConfig {
                grpc: words.next()?.parse().ok()?,
                gate: words.next()?.parse().ok()?,
                dial: None,
            };
            let peer = self.peers.get(&id).cloned().unwrap_or(recorded);
            (id != self.node && (self.tls.is_some() || peer.grpc.is_local())).then_some((id, peer))
        };
        text.lines().filter_map(parse).collect()
    }

    /// Returns this configuration with the recorded members added to its peers.
    #[must_use]
    pub fn with_recorded_peers(&self) -> Self {
        let mut config = self.clone();
        config.peers.extend(self.recorded_peers());
        config
    }
}
