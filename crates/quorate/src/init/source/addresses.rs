//! Finds the IPv4 addresses of the nodes and of the existing server, as the other machines see them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use quorate_client::files::hosts::NodeIdHostAndRole;
use quorate_net::{Net, TokioNet};
use serde::{Deserialize, Serialize};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The addresses that decide which accounts can log in to the cluster.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct AccountAddresses {
    /// The addresses of all nodes with a server, unless one is unknown.
    pub(super) servers: Option<Vec<Ipv4Addr>>,
    pub(super) source: Option<Ipv4Addr>,
}

#[derive(Default)]
pub(in crate::init) struct MachineAddresses {
    pub(in crate::init) nodes: BTreeMap<u64, Ipv4Addr>,
    pub(super) for_accounts: AccountAddresses,
    /// The node on the existing server's machine, if there is one.
    pub(in crate::init) source_node: Option<u64>,
    /// The addresses of the machine that runs the command.
    pub(super) own: Vec<IpAddr>,
}

pub(super) async fn resolve(host: &str) -> Option<Ipv4Addr> {
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((host, 0))).await;
    found.ok()?.ok()?.find_map(|address| as_v4(address.ip()))
}

fn as_v4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Returns the address of this machine that is most similar to that of another node.
fn own_address(nodes: &[Ipv4Addr]) -> Option<Ipv4Addr> {
    let own = TokioNet.interface_addresses().into_iter().filter_map(as_v4);
    let distance = |own: &Ipv4Addr| {
        let others = nodes.iter().filter(|other| !other.is_loopback());
        others.map(|other| other.to_bits() ^ own.to_bits()).min()
    };
    own.filter(|own| !own.is_loopback()).min_by_key(distance)
}

impl MachineAddresses {
    /// `source_host` is the host through which the server was reached, and `source_name` the name that it reports.
    pub(super) async fn find(
        machines: &[NodeIdHostAndRole],
        source_host: &str,
        source_name: &str,
    ) -> Self {
        let mut resolved = BTreeMap::new();
        for machine in machines {
            let address = resolve(&machine.host.to_string()).await;
            resolved.extend(address.map(|address| (machine.id, address)));
        }
        // A machine's own name often resolves to a loopback address.
        let own = own_address(&Vec::from_iter(resolved.values().copied()));
        let as_remote = |address: Ipv4Addr| {
            if address.is_loopback() {
                own
            } else {
                Some(address)
            }
        };
        let nodes = resolved.into_iter();
        let nodes: BTreeMap<_, _> = nodes
            .filter_map(|(id, it)| Some((id, as_remote(it)?)))
            .collect();
        let source = resolve(source_host).await.and_then(as_remote);
        let label = |name: &str| name.split('.').next().map(str::to_ascii_lowercase);
        let by_address = machines
            .iter()
            .find(|it| source.is_some() && nodes.get(&it.id) == source.as_ref());
        let by_name = || {
            machines
                .iter()
                .find(|it| label(&it.host.to_string()) == label(source_name))
        };
        let source_node = by_address.or_else(by_name).map(|machine| machine.id);
        let servers = machines.iter().filter(|machine| !machine.witness);
        Self {
            for_accounts: AccountAddresses {
                servers: servers
                    .map(|machine| nodes.get(&machine.id).copied())
                    .collect(),
                source: source_node
                    .and_then(|id| nodes.get(&id).copied())
                    .or(source),
            },
            nodes,
            source_node,
            own: TokioNet.interface_addresses(),
        }
    }

    pub(in crate::init) fn is_this_machine(&self, machine: &NodeIdHostAndRole) -> bool {
        self.nodes
            .get(&machine.id)
            .is_some_and(|&it| self.own.contains(&it.into()))
    }

    pub(super) fn is_source_local(&self) -> bool {
        self.for_accounts
            .source
            .is_some_and(|it| self.own.contains(&it.into()))
    }

    /// Returns a node's address if it is known, and otherwise its name.
    pub(in crate::init) fn host_of(&self, machine: &NodeIdHostAndRole) -> String {
        let address = self.nodes.get(&machine.id);
        address.map_or_else(|| machine.host.bracketed(), Ipv4Addr::to_string)
    }
}
