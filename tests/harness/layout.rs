//! Creates the directories and config files of a test cluster's nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_node::config::Secrets;
use quorate_types::NodeId;

use crate::certificates::{make_certs, member_tls};
use crate::node_process::{NodeProcess, Ports};
use crate::options::Options;
use crate::relay::Links;

/// A spelling of the loopback address that Quorate treats as a non-loopback address.
const AS_IF_BEYOND: &str = "127.1";

/// The inputs that all nodes of a cluster share when their directories and config files are
/// created.
#[derive(Clone, Copy)]
pub(crate) struct Layout<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) program: &'a str,
    pub(crate) options: &'a Options,
}

impl Layout<'_> {
    /// Generates the secrets file with the account passwords, and certificates next to it if the
    /// test uses TLS.
    pub(crate) fn make_secrets(self) {
        if self.options.certs {
            return make_certs(&self.certs(), self.program, self.options.nodes);
        }
        let drawn = Secrets::generate().expect("failed to generate secrets");
        drawn.save(&self.secrets()).expect("failed to write the secrets file");
    }

    fn certs(self) -> PathBuf {
        self.dir.join("certs")
    }

    fn secrets(self) -> PathBuf {
        let folder = match self.options.certs {
            true => self.certs(),
            false => self.dir.to_owned(),
        };
        folder.join("secrets.toml")
    }

    /// Creates a node's directory and config file. The config lists all other nodes in `ports` as
    /// peers.
    pub(crate) fn make_node(
        self,
        id: NodeId,
        ports: &BTreeMap<NodeId, Ports>,
        links: &Links,
    ) -> NodeProcess {
        let dir = self.dir.join(format!("n{id}"));
        std::fs::create_dir_all(&dir).expect("failed to create the node's directory");
        let mut node = NodeProcess::new(id, dir, ports[&id], PathBuf::from(self.program));
        node.environment.clone_from(&self.options.environment);
        if self.options.certs {
            node.tls = Some(member_tls(&self.certs(), id));
        }
        self.configure(&node, ports, links);
        node
    }

    /// Writes a node's config file, replacing any existing one.
    pub(crate) fn configure(
        self,
        node: &NodeProcess,
        ports: &BTreeMap<NodeId, Ports>,
        links: &Links,
    ) {
        let text = self.configuration(node, ports, links);
        std::fs::write(node.config(), text).expect("failed to write the config file");
    }

    fn configuration(
        self,
        node: &NodeProcess,
        ports: &BTreeMap<NodeId, Ports>,
        links: &Links,
    ) -> String {
        let peers = ports.iter().filter(|(peer, _)| **peer != node.id);
        let peers: String = peers
            .map(|(peer, theirs)| peer_section(*peer, theirs, links.dialled(node.id, *peer)))
            .collect();
        let timing = format!("[timing]\n{}\n", self.options.timing);
        [
            self.head(node),
            self.listen_section(&node.ports),
            self.mysqld_section(node),
            peers,
            self.tls_section(node.id),
            timing,
            self.options.config.clone(),
        ]
        .join("\n")
    }

    fn is_witness(self, id: NodeId) -> bool {
        self.options.witness == Some(id.0)
    }

    fn head(self, node: &NodeProcess) -> String {
        let witness = match self.is_witness(node.id) {
            true => "witness = true\n",
            false => "",
        };
        format!(
            "node = {}\ndir = {:?}\nsecrets = {:?}\n{witness}",
            node.id,
            node.dir,
            self.secrets()
        )
    }

    fn listen_section(self, own: &Ports) -> String {
        let host = match self.options.certs {
            true => AS_IF_BEYOND,
            false => "127.0.0.1",
        };
        format!(
            "[listen]\nread_write = \"127.0.0.1:{}\"\nread_only = \"127.0.0.1:{}\"\n\
             feed = \"{host}:{}\"\ngrpc = \"127.0.0.1:{}\"\nhttp = \"{host}:{}\"\n\
             gate = \"127.0.0.1:{}\"\n",
            own.read_write, own.read_only, own.feed, own.grpc, own.http, own.gate,
        )
    }

    fn mysqld_section(self, node: &NodeProcess) -> String {
        if self.is_witness(node.id) {
            return String::new();
        }
        let Options {
            buffer_pool,
            mysqld_extra,
            mysqld_lines,
            ..
        } = self.options;
        let port = node.ports.mysql;
        format!(
            "[mysqld]\nport = {port}\nbuffer_pool = {buffer_pool:?}\nextra = {mysqld_extra:?}\n\
             {mysqld_lines}"
        )
    }

    fn tls_section(self, id: NodeId) -> String {
        if !self.options.certs {
            return String::new();
        }
        let file = |name: String| self.certs().join(name);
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
fn peer_section(peer: NodeId, ports: &Ports, relays: Option<[u16; 2]>) -> String {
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
    use quorate_node::config::Config;

    use super::*;

    /// Generates the config of node `id` in a three-node cluster, and parses it with Quorate's
    /// parser.
    async fn read_back(options: &Options, id: u64) -> Config {
        let layout = Layout {
            dir: Path::new("story"),
            program: "quorate",
            options,
        };
        let ports: BTreeMap<_, _> = (1..=3).map(|id| (NodeId(id), Ports::free())).collect();
        let links = Links::start(&ports).await;
        let dir = PathBuf::from("story/n");
        let node = NodeProcess::new(NodeId(id), dir, ports[&NodeId(id)], PathBuf::new());
        let text = layout.configuration(&node, &ports, &links);
        let config = Config::parse(&text, Path::new("/"));
        config.unwrap_or_else(|findings| panic!("invalid config: {findings:?}\n{text}"))
    }

    #[tokio::test]
    async fn every_kind_of_node_is_configured_as_the_program_reads_it() {
        let plain = read_back(&Options::default(), 1).await;
        assert_eq!(plain.node, NodeId(1));
        assert_eq!(plain.peers.len(), 2);
        let options = Options {
            witness: Some(3),
            certs: true,
            ..Options::with_slow_clones()
        };
        assert!(read_back(&options, 2).await.tls.is_some());
        assert!(read_back(&options, 3).await.witness);
    }
}
