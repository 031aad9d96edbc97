//! Parses and validates the host lists given to `quorate init`, and assigns node IDs.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use anyhow::ensure;

/// Maximum size of a new cluster. More nodes make each commit wait for more disks.
const NODES_MAX: usize = 9;
/// Maximum length of a host name in DNS.
const NAME_LEN_MAX: usize = 253;

/// The host name or IP address at which other hosts reach a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    Name(String),
    Address(IpAddr),
}

/// A node to be set up: its ID, its host, and whether it is a witness.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    pub(crate) id: u64,
    pub(crate) host: Host,
    pub(crate) witness: bool,
}

impl Machine {
    /// Returns the name of the directory that `quorate init` generates for this node.
    pub(crate) fn folder(&self) -> String {
        format!("node-{}", self.id)
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Address(address) => address.fmt(f),
        }
    }
}

impl Host {
    /// Formats the host for use in `HOST:PORT`, with brackets around an IPv6 address.
    pub(crate) fn before_port(&self) -> String {
        match self {
            Self::Address(IpAddr::V6(address)) => format!("[{address}]"),
            host => host.to_string(),
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim().trim_end_matches('.').to_ascii_lowercase();
        let bare = text
            .strip_prefix('[')
            .and_then(|text| text.strip_suffix(']'));
        if let Ok(address) = bare.unwrap_or(&text).parse::<IpAddr>() {
            return match address.is_loopback() || address.is_unspecified() {
                true => Err(this_machine(&text)),
                false => Ok(Self::Address(address)),
            };
        }
        if text == "localhost" || text.ends_with(".localhost") {
            return Err(this_machine(&text));
        }
        if text.is_empty() {
            return Err("a host name is empty".to_owned());
        }
        let port = text.rsplit_once(':').map(|(_, port)| port);
        if port.is_some_and(|port| port.parse::<u16>().is_ok()) {
            return Err(format!(
                "`{text}` has a port number: give only the host, and set ports in the node.toml files"
            ));
        }
        let label = |label: &str| {
            let fits = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            !label.is_empty() && label.chars().all(fits) && !label.starts_with('-')
        };
        let only_digits = text.chars().all(|c| c.is_ascii_digit() || c == '.');
        if text.len() > NAME_LEN_MAX || only_digits || !text.split('.').all(label) {
            return Err(format!("`{text}` is neither a host name nor an IP address"));
        }
        Ok(Self::Name(text))
    }
}

fn this_machine(text: &str) -> String {
    format!(
        "`{text}` is a loopback or wildcard address: use the name or address that the other hosts \
         connect to (for a cluster on one host, run `quorate demo`)"
    )
}

/// Parses the hosts of a new cluster and numbers them in order from 1, with the witness last. The
/// error lists every problem.
pub(crate) fn machines(hosts: &[String], witness: Option<&str>) -> anyhow::Result<Vec<Machine>> {
    let (machines, mut mistakes) = numbered(hosts, witness, 1, &BTreeMap::new());
    mistakes.extend(wrong_number(hosts.len(), witness.is_some()));
    ensure!(mistakes.is_empty(), mistakes.join("\n"));
    Ok(machines)
}

/// Parses the hosts that join an existing cluster and numbers them from `next_id`. `known` maps the
/// existing node IDs to their hosts.
pub(crate) fn joining(
    hosts: &[String],
    witness: Option<&str>,
    next_id: u64,
    known: &BTreeMap<u64, String>,
) -> anyhow::Result<Vec<Machine>> {
    let (machines, mistakes) = numbered(hosts, witness, next_id, known);
    ensure!(mistakes.is_empty(), mistakes.join("\n"));
    Ok(machines)
}

/// Parses the hosts and numbers them from `first_id`. Returns the valid ones, and an error message
/// for each invalid or duplicate one.
fn numbered(
    hosts: &[String],
    witness: Option<&str>,
    first_id: u64,
    known: &BTreeMap<u64, String>,
) -> (Vec<Machine>, Vec<String>) {
    let mut machines: Vec<Machine> = Vec::new();
    let mut mistakes = Vec::new();
    let voters = hosts.iter().map(|host| (host.as_str(), false));
    let all = voters.chain(witness.map(|host| (host, true)));
    for (id, (text, witness)) in (first_id..).zip(all) {
        let host = match Host::parse(text) {
            Ok(host) => host,
            Err(mistake) => {
                mistakes.push(mistake);
                continue;
            }
        };
        let name = host.to_string();
        if let Some((id, _)) = known.iter().find(|(_, known)| **known == name) {
            mistakes.push(format!("`{host}` is node {id} already: each node needs its own host"));
        } else if machines.iter().any(|known| known.host == host) {
            mistakes.push(format!(
                "`{host}` is named twice: each node needs its own host"
            ));
        } else {
            machines.push(Machine { id, host, witness });
        }
    }
    (machines, mistakes)
}

/// Returns an error message unless the number of nodes is odd and between 3 and `NODES_MAX`.
fn wrong_number(servers: usize, has_witness: bool) -> Option<String> {
    let nodes = servers + usize::from(has_witness);
    Some(match (nodes, has_witness) {
        (0, _) => "no hosts given: pass --hosts db1.example,db2.example,db3.example".to_owned(),
        (1, _) => "a single node cannot survive a failure: specify three hosts".to_owned(),
        (2, false) => {
            "two nodes cannot survive a failure: add a third host, or use --witness to add a small \
             host that only votes"
                .to_owned()
        }
        (2, true) => "two nodes cannot survive a failure: add one more machine with --hosts".to_owned(),
        (NODES_MAX.., _) if nodes > NODES_MAX => {
            format!("{nodes} nodes exceed the maximum of {NODES_MAX}: every commit has to wait for \
                 a majority of them")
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
