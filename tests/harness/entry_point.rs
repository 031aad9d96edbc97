//! Chooses whether a test's applications connect to the nodes or to a standalone proxy.

use std::hash::{DefaultHasher, Hash, Hasher};

use quorate_config::Config;

use crate::seed::configured_seed;
use crate::{Cluster, NodeProcess, free_ports};

const ENTRY_VARIABLE: &str = "QUORATE_ENTRY";

/// The process that listens on the application ports of a test cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EntryPoint {
    #[default]
    Nodes,
    /// One proxy has the application ports of all nodes, and their certificate. It survives the loss of any node.
    StandaloneProxy,
}

/// A function of a node's ports that the trust boundary denies to a standalone proxy. The manual lists the same ones.
#[derive(Clone, Copy, Debug)]
pub enum NodeOnlyFeature {
    /// A stolen proxy key must not occupy the connections that are reserved for administrators.
    ReservedLogins,
    /// Migrating such a session needs the account's unsalted hash, which would allow offline guessing.
    NativePasswordMigration,
}

impl EntryPoint {
    /// Returns the entry point in `QUORATE_ENTRY`, or else one that `QUORATE_SEED` chooses for this test, or else the nodes.
    ///
    /// # Panics
    /// If a variable is invalid.
    #[must_use]
    pub fn for_test(name: &str) -> Self {
        let uses_proxy = match std::env::var(ENTRY_VARIABLE).as_deref() {
            Ok("node") => false,
            Ok("proxy") => true,
            Ok(other) => panic!("{ENTRY_VARIABLE} must be `node` or `proxy`, but is `{other}`"),
            Err(_) => configured_seed().is_some_and(|seed| {
                let mut hasher = DefaultHasher::new();
                (seed, name).hash(&mut hasher);
                hasher.finish() % 2 == 1
            }),
        };
        if uses_proxy {
            println!("repeat with {ENTRY_VARIABLE}=proxy");
            return Self::StandaloneProxy;
        }
        Self::Nodes
    }
}

impl From<NodeOnlyFeature> for EntryPoint {
    fn from(feature: NodeOnlyFeature) -> Self {
        println!("connecting to the nodes, because of {feature:?}");
        Self::Nodes
    }
}

impl Cluster {
    /// Moves the nodes' application ports elsewhere, and starts a proxy on the original ones. No node may be running.
    pub(crate) async fn start_entry_proxy(&mut self) {
        let mut ports: [Vec<u16>; 3] = Default::default();
        let mut identity = None;
        for node in self.nodes.values() {
            let config = Config::load(&node.config()).expect("load the config file");
            let listen = config.listen;
            let own = [
                Some(listen.read_write),
                Some(listen.read_only),
                listen.read_write_split,
            ];
            for (ports, address) in ports.iter_mut().zip(own) {
                let port = address.and_then(|address| address.port());
                ports.extend(port.inspect(|port| release_port(node, *port)));
            }
            identity = config.applications.cert.zip(config.applications.key);
        }
        let proxy = self
            .spawn_proxy_with(&self.binary, &self.ids(), ports, identity)
            .await;
        self.entry_proxy = Some(Box::new(proxy));
    }
}

fn release_port(node: &NodeProcess, port: u16) {
    let config = std::fs::read_to_string(node.config()).expect("read the config file");
    let config = config.replacen(
        &format!(":{port}\""),
        &format!(":{}\"", free_ports(1)[0]),
        1,
    );
    std::fs::write(node.config(), config).expect("write the config file");
}
