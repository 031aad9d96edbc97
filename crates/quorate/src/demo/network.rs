//! The relays through which the demo's nodes reach each other, so that a partition needs no root access.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use quorate_net::TcpRelay;

use super::{NodePorts, PortKind};

#[derive(Default)]
pub(super) struct DemoNetwork {
    /// For each ordered pair of nodes, the relays from the first to the gRPC port and the gate of the second.
    relays: BTreeMap<(u16, u16), [TcpRelay; 2]>,
    partitioned: BTreeSet<u16>,
}

impl DemoNetwork {
    pub(super) async fn start(base: u16, ids: &[u16]) -> anyhow::Result<Self> {
        let mut network = Self::default();
        for from in ids {
            for to in ids.iter().filter(|to| *to != from) {
                let bind = async |purpose| {
                    let relay = TcpRelay::bind(0, NodePorts::for_node(base, *to).number(purpose));
                    relay
                        .await
                        .context("failed to start a relay between the nodes")
                };
                let pair = [bind(PortKind::Grpc).await?, bind(PortKind::Gate).await?];
                network.relays.insert((*from, *to), pair);
            }
        }
        Ok(network)
    }

    /// Returns the ports through which `from` reaches the gRPC port and the gate of `to`.
    pub(super) fn ports(&self, from: u16, to: u16) -> Option<[u16; 2]> {
        Some(
            self.relays
                .get(&(from, to))?
                .each_ref()
                .map(|relay| relay.port),
        )
    }

    /// Cuts a node off from all others, or reconnects it.
    pub(super) fn set_partitioned(&mut self, id: u16, is_partitioned: bool) {
        match is_partitioned {
            true => self.partitioned.insert(id),
            false => self.partitioned.remove(&id),
        };
        for ((from, to), pair) in &self.relays {
            for relay in pair {
                relay.set_partitioned(
                    self.partitioned.contains(from) || self.partitioned.contains(to),
                );
            }
        }
    }
}
