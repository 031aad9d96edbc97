//! Parses and validates the host lists given to `quorate init`, and assigns node IDs.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use anyhow::{Context, ensure};
use quorate_types::Priority;

/// Maximum size of a new cluster. More nodes make each commit wait for more disks.
const MAX_NODES: usize = 9;
/// Maximum length of a host name in DNS.
const MAX_HOST_NAME_LEN: usize = 253;

/// The host name or IP address at which other hosts reach a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeHost {
    Name(String),
    Address(IpAddr),
}

/// The reason why a string is not a valid [`NodeHost`].
#[derive(Debug, thiserror::Error)]
enum ParseHostError {
    #[error("a host name is empty")]
    Empty,
    #[error(
        "`{host}` is a loopback or wildcard address: use the name or address that the other hosts \
         connect to (for a cluster on one host, run `quorate demo`)"
    )]
    Loopback { host: String },
    #[error("`{host}` has a port number: give only the host, and set ports in the node.toml files")]
    HasPort { host: String },
    #[error("`{host}` is neither a host name nor an IP address")]
    Malformed { host: String },
}

/// A node to be set up: its ID, its host, and whether it is a witness.
#[derive(Clone, Debug)]
pub struct NodeIdHostAndRole {
    pub id: u64,
    pub host: NodeHost,
    pub witness: bool,
}

impl NodeIdHostAndRole {
    /// Returns the name of the directory that `quorate init` generates for this node.
    pub fn dir_name(&self) -> String {
        format!("node-{}", self.id)
    }
}

impl fmt::Display for NodeHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Address(address) => address.fmt(f),
        }
    }
}

impl NodeHost {
    /// Formats the host for use in `HOST:PORT`, with brackets around an IPv6 address.
    pub fn bracketed(&self) -> String {
        match self {
            Self::Address(IpAddr::V6(address)) => format!("[{address}]"),
            host => host.to_string(),
        }
    }

    fn parse(text: &str) -> Result<Self, ParseHostError> {
        let text = text.trim().trim_end_matches('.').to_ascii_lowercase();
        let bare = text
            .strip_prefix('[')
            .and_then(|text| text.strip_suffix(']'));
        if let Ok(address) = bare.unwrap_or(&text).parse::<IpAddr>() {
            return match address.is_loopback() || address.is_unspecified() {
                true => Err(ParseHostError::Loopback { host: text }),
                false => Ok(Self::Address(address)),
            };
        }
        if text == "localhost" || text.ends_with(".localhost") {
            return Err(ParseHostError::Loopback { host: text });
        }
        if text.is_empty() {
            return Err(ParseHostError::Empty);
        }
        let port = text.rsplit_once(':').map(|(_, port)| port);
        if port.is_some_and(|port| port.parse::<u16>().is_ok()) {
            return Err(ParseHostError::HasPort { host: text });
        }
        let label = |label: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            !label.is_empty() && label.chars().all(is_allowed) && !label.starts_with('-')
        };
        let only_digits = text.chars().all(|c| c.is_ascii_digit() || c == '.');
        if text.len() > MAX_HOST_NAME_LEN || only_digits || !text.split('.').all(label) {
            return Err(ParseHostError::Malformed { host: text });
        }
        Ok(Self::Name(text))
    }
}

/// Parses the hosts of a new cluster and numbers them in order from 1, with the witness last. The
/// error lists every problem.
pub fn parse_new_cluster(
    hosts: &[String],
    witness: Option<&str>,
) -> anyhow::Result<Vec<NodeIdHostAndRole>> {
    let (nodes, mut errors) = assign_node_ids(hosts, witness, 1, &BTreeMap::new());
    errors.extend(cluster_size_error(hosts.len(), witness.is_some()));
    ensure!(errors.is_empty(), errors.join("\n"));
    Ok(nodes)
}

/// Parses the hosts that join an existing cluster and numbers them from `next_id`. `existing` maps the
/// existing node IDs to their hosts.
pub fn parse_joining_nodes(
    hosts: &[String],
    witness: Option<&str>,
    next_id: u64,
    existing: &BTreeMap<u64, String>,
) -> anyhow::Result<Vec<NodeIdHostAndRole>> {
    let (nodes, errors) = assign_node_ids(hosts, witness, next_id, existing);
    ensure!(errors.is_empty(), errors.join("\n"));
    Ok(nodes)
}

/// Parses entries of the form `HOST=NUMBER`, and returns the priorities by node ID.
pub fn parse_priorities(
    entries: &[String],
    nodes: &[NodeIdHostAndRole],
) -> anyhow::Result<BTreeMap<u64, Priority>> {
    let mut priorities = BTreeMap::new();
    for entry in entries {
        let mut add = || {
            let (host, number) = entry.split_once('=').context("expected HOST=NUMBER")?;
            let host = NodeHost::parse(host)?;
            let node = nodes.iter().find(|node| node.host == host && !node.witness);
            let node = node.with_context(|| format!("`{host}` is not one of --hosts"))?;
            let previous = priorities.insert(node.id, number.trim().parse()?);
            ensure!(previous.is_none(), "`{host}` has two priorities");
            Ok(())
        };
        add().with_context(|| format!("invalid --priority {entry}"))?;
    }
    Ok(priorities)
}

/// Parses the hosts and numbers them from `first_id`. Returns the valid ones, and an error message
/// for each invalid or duplicate one.
fn assign_node_ids(
    hosts: &[String],
    witness: Option<&str>,
    first_id: u64,
    existing: &BTreeMap<u64, String>,
) -> (Vec<NodeIdHostAndRole>, Vec<String>) {
    let mut nodes: Vec<NodeIdHostAndRole> = Vec::new();
    let mut errors = Vec::new();
    let voters = hosts.iter().map(|host| (host.as_str(), false));
    let all = voters.chain(witness.map(|host| (host, true)));
    for (id, (text, witness)) in (first_id..).zip(all) {
        let host = match NodeHost::parse(text) {
            Ok(host) => host,
            Err(error) => {
                errors.push(error.to_string());
                continue;
            }
        };
        let name = host.to_string();
        if let Some((id, _)) = existing.iter().find(|(_, existing)| **existing == name) {
            errors.push(format!(
                "`{host}` is node {id} already: each node needs its own host"
            ));
        } else if nodes.iter().any(|existing| existing.host == host) {
            errors.push(format!(
                "`{host}` is named twice: each node needs its own host"
            ));
        } else {
            nodes.push(NodeIdHostAndRole { id, host, witness });
        }
    }
    (nodes, errors)
}

/// Returns an error message unless the number of nodes is odd and between 3 and `MAX_NODES`.
fn cluster_size_error(servers: usize, has_witness: bool) -> Option<String> {
    let nodes = servers + usize::from(has_witness);
    Some(match (nodes, has_witness) {
        (0, _) => "no hosts given: pass --hosts db1.example,db2.example,db3.example".to_owned(),
        (1, _) => "a single node cannot survive a failure: specify three hosts".to_owned(),
        (2, false) => {
            "two nodes cannot survive a failure: add a third host, or use --witness to add a small \
             host that only votes"
                .to_owned()
        }
        (2, true) => {
            "two nodes cannot survive a failure: add one more machine with --hosts".to_owned()
        }
        (MAX_NODES.., _) if nodes > MAX_NODES => {
            format!(
                "{nodes} nodes exceed the maximum of {MAX_NODES}: every commit has to wait for \
                 a majority of them"
            )
        }
        (_, true) if nodes.is_multiple_of(2) => format!(
            "{nodes} nodes tolerate no more failures than {}: leave the witness out",
            nodes - 1
        ),
        (_, false) if nodes.is_multiple_of(2) => format!(
            "{nodes} nodes tolerate no more failures than {}: remove one host, or add another \
             (with --witness, it only votes)",
            nodes - 1
        ),
        _ => return None,
    })
}
