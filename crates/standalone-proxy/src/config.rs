//! The config file of a standalone proxy. All other settings come from the cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_net::{ApplicationPortTls, ClusterTls, Endpoint, TlsError};
use quorate_types::NodeId;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProxyConfig {
    /// The cluster's CA. Without it, the nodes are reached without TLS, and only on loopback.
    pub ca: Option<PathBuf>,
    /// The certificate that the proxy presents to the nodes and to its clients.
    pub cert: PathBuf,
    pub key: PathBuf,
    /// A directory in which the proxy records the current nodes for its next start.
    pub dir: Option<PathBuf>,
    /// Whether a client that would refuse to send its password is not asked for it. Its session may then be unable to migrate.
    #[serde(default)]
    pub admit_without_migration: bool,
    pub listen: ProxyListenConfig,
    /// The `listen.proxies` address of each node that the proxy starts with.
    #[serde(deserialize_with = "nodes")]
    pub nodes: BTreeMap<NodeId, Endpoint>,
}

/// The TCP addresses and Unix sockets of each port.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ProxyListenConfig {
    #[serde(deserialize_with = "addresses")]
    pub read_write: Vec<Endpoint>,
    #[serde(deserialize_with = "addresses")]
    pub read_only: Vec<Endpoint>,
    #[serde(deserialize_with = "addresses")]
    pub read_write_split: Vec<Endpoint>,
    /// A read-only port that reaches only reporting replicas.
    #[serde(deserialize_with = "addresses")]
    pub reporting: Vec<Endpoint>,
    #[serde(deserialize_with = "addresses")]
    pub http: Vec<Endpoint>,
}

impl ProxyListenConfig {
    /// Returns the paths of all Unix sockets.
    pub fn sockets(&self) -> impl Iterator<Item = &Path> {
        let ports = [
            &self.read_write,
            &self.read_only,
            &self.read_write_split,
            &self.reporting,
            &self.http,
        ];
        ports
            .into_iter()
            .flatten()
            .filter_map(|address| match address {
                Endpoint::Unix(path) => Some(path.as_path()),
                Endpoint::Tcp(_) => None,
            })
    }
}

fn addresses<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Endpoint>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected an address, or a list of addresses")]
    enum AddressList {
        One(String),
        Many(Vec<String>),
    }
    let texts = match AddressList::deserialize(input)? {
        AddressList::One(text) => vec![text],
        AddressList::Many(texts) => texts,
    };
    let parse = |text: String| match text.starts_with('/') {
        true => Ok(Endpoint::Unix(text.into())),
        false => text
            .parse()
            .map_err(|_| D::Error::custom("expected HOST:PORT, or the absolute path of a socket")),
    };
    texts.into_iter().map(parse).collect()
}

fn nodes<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeMap<NodeId, Endpoint>, D::Error> {
    const EXPECTED: &str = "expected a line for each node, such as 1 = \"db1.example:7019\"";
    let entries = BTreeMap::<String, String>::deserialize(input)?;
    if entries.is_empty() {
        return Err(D::Error::custom(EXPECTED));
    }
    let parse = |(id, address): (String, String)| {
        let node = id.parse().ok().map(NodeId).zip(address.parse().ok());
        node.ok_or_else(|| {
            D::Error::custom(format!("invalid entry {id} = {address:?}: {EXPECTED}"))
        })
    };
    entries.into_iter().map(parse).collect()
}

impl ProxyConfig {
    /// Parses the file's text. Relative paths start at `base_dir`.
    ///
    /// # Errors
    /// If the text is invalid, or would send passwords over the network without TLS.
    pub fn parse(text: &str, base_dir: &Path) -> Result<Self, toml::de::Error> {
        let mut config: Self = toml::from_str(text)?;
        if config.ca.is_none() && !config.nodes.values().all(Endpoint::is_local) {
            return Err(toml::de::Error::custom(
                "nodes on other machines need `ca`, the cluster's ca.pem",
            ));
        }
        let listen = &config.listen;
        if listen.read_write.is_empty()
            && listen.read_only.is_empty()
            && listen.read_write_split.is_empty()
            && listen.reporting.is_empty()
        {
            return Err(toml::de::Error::custom(
                "[listen] has no port for clients; add read_write",
            ));
        }
        for path in [&mut config.cert, &mut config.key]
            .into_iter()
            .chain(&mut config.ca)
            .chain(&mut config.dir)
        {
            *path = base_dir.join(&*path);
        }
        Ok(config)
    }

    /// Loads the certificates for clients, and those for the nodes if the cluster has TLS.
    pub(crate) fn load_tls(&self) -> Result<(ApplicationPortTls, Option<ClusterTls>), TlsError> {
        let ports = ApplicationPortTls::load(&self.cert, &self.key)?;
        let nodes = self
            .ca
            .as_ref()
            .map(|ca| ClusterTls::load(ca, &self.cert, &self.key));
        Ok((ports, nodes.transpose()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_nodes_need_tls() {
        let parse = |rest| {
            ProxyConfig::parse(
                &format!("cert = 'c'\nkey = 'k'\nlisten.read_write = '/a.sock'\n{rest}"),
                "/etc".as_ref(),
            )
        };
        assert_eq!(
            parse("ca = 'a'\nnodes.1 = 'db:1'").unwrap().ca,
            Some("/etc/a".into())
        );
        assert!(parse("nodes.1 = '127.0.0.1:1'").is_ok());
        for invalid in [
            "nodes.1 = 'db:1'",
            "nodes = {}",
            "nodes.one = '127.0.0.1:1'",
        ] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
