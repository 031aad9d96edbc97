//! Creates the directories and config files of a test cluster's nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_config::Secrets;
use quorate_types::NodeId;

use crate::certificates::{generate_certs, load_node_tls, port_tls_section};
use crate::entry_point::EntryPoint;
use crate::node_process::{NodePorts, NodeProcess};
use crate::options::ClusterOptions;
use crate::relay::PeerLinks;

/// A spelling of the loopback address that Quorate treats as a non-loopback address.
const DISGUISED_LOOPBACK: &str = "127.1";

/// The inputs that all nodes of a cluster share when their directories and config files are
/// created.
#[derive(Clone, Copy)]
pub(crate) struct ClusterLayout<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) binary: &'a str,
    pub(crate) options: &'a ClusterOptions,
}

impl ClusterLayout<'_> {
    /// Generates the secrets file with the account passwords, and certificates next to it if the
    /// test uses TLS.
    pub(crate) fn generate_secrets(self) {
        if self.adds_port_certificate() {
            generate_certs(&self.port_certs_dir(), self.binary, 1);
        }
        if self.options.certs {
            return generate_certs(&self.certs_dir(), self.binary, self.options.nodes);
        }
        let secrets = Secrets::generate().expect("failed to generate secrets");
        secrets
            .save(&self.secrets_path())
            .expect("failed to write the secrets file");
    }

    pub(crate) fn certs_dir(self) -> PathBuf {
        self.dir.join("certs")
    }

    fn port_certs_dir(self) -> PathBuf {
        self.dir.join("port-certs")
    }

    fn adds_port_certificate(self) -> bool {
        self.options.port_certificate && !self.options.config.contains("\ncert = ")
    }

    /// Returns the test's own sections, with the certificate for the application ports.
    fn extra_sections(self) -> String {
        const HEADER: &str = "[applications]\n";
        let config = &self.options.config;
        let section = port_tls_section(&self.port_certs_dir());
        match (self.adds_port_certificate(), config.contains(HEADER)) {
            (false, _) => config.clone(),
            (true, true) => config.replacen(HEADER, &section, 1),
            (true, false) => format!("{config}\n{section}"),
        }
    }

    fn secrets_path(self) -> PathBuf {
        let dir = match self.options.certs {
            true => self.certs_dir(),
            false => self.dir.to_owned(),
        };
        dir.join("secrets.toml")
    }

    /// Creates a node's directory and config file. The config lists all other nodes in `ports` as
    /// peers.
    pub(crate) fn create_node(
        self,
        id: NodeId,
        ports: &BTreeMap<NodeId, NodePorts>,
        links: &PeerLinks,
    ) -> NodeProcess {
        let dir = self.dir.join(format!("n{id}"));
        std::fs::create_dir_all(&dir).expect("failed to create the node's directory");
        let mut node = NodeProcess::new(id, dir, ports[&id], PathBuf::from(self.binary));
        node.environment.clone_from(&self.options.environment);
        if self.options.certs {
            node.tls = Some(load_node_tls(&self.certs_dir(), id));
        }
        self.write_config(&node, ports, links);
        if self.options.proxies || self.options.entry == EntryPoint::StandaloneProxy {
            self.add_proxy_port(&node);
        }
        node
    }

    /// Writes a node's config file, replacing any existing one.
    pub(crate) fn write_config(
        self,
        node: &NodeProcess,
        ports: &BTreeMap<NodeId, NodePorts>,
        links: &PeerLinks,
    ) {
        let text = self.render_config(node, ports, links);
        std::fs::write(node.config(), text).expect("failed to write the config file");
    }

    fn render_config(
        self,
        node: &NodeProcess,
        ports: &BTreeMap<NodeId, NodePorts>,
        links: &PeerLinks,
    ) -> String {
        let peers = ports.iter().filter(|(peer, _)| **peer != node.id);
        let peers: String = peers
            .map(|(peer, peer_ports)| {
                peer_section(*peer, peer_ports, links.relay_ports(node.id, *peer))
            })
            .collect();
        let timing = format!("[timing]\n{}\n", self.options.timing);
        [
            self.top_level_keys(node),
            self.listen_section(&node.ports),
            self.mysqld_section(node),
            peers,
            self.tls_section(node.id),
            timing,
            self.extra_sections(),
        ]
        .join("\n")
    }

    fn is_witness(self, id: NodeId) -> bool {
        self.options.witness == Some(id.0)
    }

    fn top_level_keys(self, node: &NodeProcess) -> String {
        let witness = match self.is_witness(node.id) {
            true => "witness = true\n",
            false => "",
        };
        format!(
            "node = {}\ndir = {:?}\nsecrets = {:?}\n{witness}",
            node.id,
            node.dir,
            self.secrets_path()
        )
    }

    fn listen_section(self, ports: &NodePorts) -> String {
        let host = match self.options.certs {
            true => DISGUISED_LOOPBACK,
            false => "127.0.0.1",
        };
        format!(
            "[listen]\nread_write = \"127.0.0.1:{}\"\nread_only = \"127.0.0.1:{}\"\n\
             feed = \"{host}:{}\"\ngrpc = \"127.0.0.1:{}\"\nhttp = \"{host}:{}\"\n\
             gate = \"127.0.0.1:{}\"\n",
            ports.read_write, ports.read_only, ports.feed, ports.grpc, ports.http, ports.gate,
        )
    }

    fn mysqld_section(self, node: &NodeProcess) -> String {
        if self.is_witness(node.id) {
            return String::new();
        }
        let ClusterOptions {
            buffer_pool,
            mysqld_extra,
            mysqld_config,
            ..
        } = self.options;
        let port = node.ports.mysql;
        format!(
            "[mysqld]\nport = {port}\nbuffer_pool = {buffer_pool:?}\nextra = {mysqld_extra:?}\n\
             {mysqld_config}"
        )
    }

    fn tls_section(self, id: NodeId) -> String {
        if !self.options.certs {
            return String::new();
        }
        let file = |name: String| self.certs_dir().join(name);
        format!(
            "[tls]\nca = {:?}\ncert = {:?}\nkey = {:?}\n",
            file("ca.pem".to_owned()),
            file(format!("node-{id}.pem")),
            file(format!("node-{id}-key.pem")),
        )
    }
}

/// Returns the `[peers.N]` config section. If `relays` is set, the node dials those ports instead
/// of the peer's.
fn peer_section(peer: NodeId, ports: &NodePorts, relays: Option<[u16; 2]>) -> String {
    let dial = relays.map_or_else(String::new, |[grpc, gate]| {
        format!("dial = {{ grpc = \"127.0.0.1:{grpc}\", gate = \"127.0.0.1:{gate}\" }}\n")
    });
    format!(
        "[peers.{peer}]\ngrpc = \"127.0.0.1:{}\"\ngate = \"127.0.0.1:{}\"\n{dial}",
        ports.grpc, ports.gate,
    )
}

#[cfg(test)]
mod tests {
    use quorate_config::Config;

    use super::*;

    /// Generates the config of node `id` in a three-node cluster, and parses it with Quorate's
    /// parser.
    async fn parsed_config(options: &ClusterOptions, id: u64) -> Config {
        let layout = ClusterLayout {
            dir: Path::new("story"),
            binary: "quorate",
            options,
        };
        let ports: BTreeMap<_, _> = (1..=3).map(|id| (NodeId(id), NodePorts::free())).collect();
        let links = PeerLinks::start(&ports).await;
        let dir = PathBuf::from("story/n");
        let node = NodeProcess::new(NodeId(id), dir, ports[&NodeId(id)], PathBuf::new());
        let text = layout.render_config(&node, &ports, &links);
        let config = Config::parse(&text, Path::new("/"));
        config.unwrap_or_else(|errors| panic!("invalid config: {errors:?}\n{text}"))
    }

    #[tokio::test]
    async fn generates_valid_config_for_all_node_kinds() {
        let plain = parsed_config(&ClusterOptions::default(), 1).await;
        assert_eq!(plain.node, NodeId(1));
        assert_eq!(plain.peers.len(), 2);
        let options = ClusterOptions {
            witness: Some(3),
            certs: true,
            ..ClusterOptions::with_slow_clones()
        };
        assert!(parsed_config(&options, 2).await.tls.is_some());
        assert!(parsed_config(&options, 3).await.witness);
    }
}
