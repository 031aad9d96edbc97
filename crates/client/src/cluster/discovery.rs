//! Finds the cluster for a command that needs a node and has no `--addr`.
//!
//! The first source that is present decides. If that source is broken, the search fails instead of
//! continuing, because a later source may describe another cluster. For the same reason, a
//! certificate from a file is used only with the addresses from that file.

#[cfg(test)]
mod tests;

use std::fmt;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_net::Endpoint;
use quorate_wire::status_json::StatusJson;
use serde::Deserialize;

use crate::cluster::address::{NodeAddressArgs, parse_node_address};
use crate::cluster::credentials::{SUDO_ADVICE, grpc_addresses, load_node_config};
use crate::cluster::{demo_location, status};

/// How long each address of a list may take to respond before the next one is tried.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The environment variables and directories in which to search for a cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterDiscoverySources {
    /// The value of `QUORATE_ADDR`.
    env_addr: Option<String>,
    /// The value of `QUORATE_CERTS`.
    env_certs: Option<PathBuf>,
    /// The value of `QUORATE_CLIENT_CONFIG`.
    env_client_config: Option<PathBuf>,
    current_dir: Option<PathBuf>,
    /// The user's directory for `client.toml`.
    user_dir: Option<PathBuf>,
    /// The machine's directory for `client.toml` and `node.toml`.
    system_dir: PathBuf,
    default_demo_dir: Option<PathBuf>,
}

/// The addresses and the certificate that a search found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundCluster {
    /// The gRPC addresses of one or more nodes, the preferred one first.
    pub addresses: Vec<Endpoint>,
    /// The value for `--certs`.
    pub certs: Option<PathBuf>,
    pub source: AddressSource,
}

/// The place where the addresses of a cluster were found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressSource {
    Environment,
    ClientConfig(PathBuf),
    NodeConfig(PathBuf),
    Demo(PathBuf),
}

impl fmt::Display for AddressSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Environment => f.write_str("QUORATE_ADDR"),
            Self::ClientConfig(file) | Self::NodeConfig(file) => write!(f, "{}", file.display()),
            Self::Demo(dir) => write!(f, "the demo in {}", dir.display()),
        }
    }
}

impl ClusterDiscoverySources {
    /// Reads the process's environment. An empty variable counts as not set.
    pub fn from_environment() -> Self {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let user_dir = demo_location::user_dir("XDG_CONFIG_HOME", ".config");
        Self {
            env_addr: variable("QUORATE_ADDR").map(|value| value.to_string_lossy().into_owned()),
            env_certs: variable("QUORATE_CERTS").map(PathBuf::from),
            env_client_config: variable("QUORATE_CLIENT_CONFIG").map(PathBuf::from),
            current_dir: std::env::current_dir().ok(),
            user_dir: user_dir.map(|dir| dir.join("quorate")),
            system_dir: PathBuf::from("/etc/quorate"),
            default_demo_dir: demo_location::default_dir(),
        }
    }

    /// Returns the certificate for an explicit `--addr`. That is `QUORATE_CERTS`, unless
    /// `QUORATE_ADDR` ties it to other nodes.
    pub fn certs_for(&self, addresses: &[Endpoint]) -> Option<&Path> {
        let is_same_cluster = self.env_addr.as_deref().is_none_or(|list| {
            parse_addresses(list).is_ok_and(|known| addresses.iter().any(|a| known.contains(a)))
        });
        self.env_certs.as_deref().filter(|_| is_same_cluster)
    }

    /// Searches for a cluster. This reads files, but contacts no node.
    pub fn find(&self) -> anyhow::Result<FoundCluster> {
        if let Some(list) = &self.env_addr {
            return Ok(FoundCluster {
                addresses: parse_addresses(list).context("QUORATE_ADDR is invalid")?,
                certs: self.env_certs.clone(),
                source: AddressSource::Environment,
            });
        }
        if let Some(file) = &self.env_client_config {
            let found = self.read_client_config(file);
            return found.context("failed to use QUORATE_CLIENT_CONFIG");
        }
        // The demo's own directory comes before the config files, so that a command that is meant
        // for the demo never reaches a production cluster.
        if let Some(dir) = self.current_demo_dir() {
            return find_running_demo(dir)?.with_context(|| {
                format!(
                    "the demo in the current directory is not running: start it with `quorate \
                     demo --dir {}`, or pass --addr HOST:PORT",
                    dir.display()
                )
            });
        }
        let mut tried = vec!["QUORATE_ADDR, QUORATE_CLIENT_CONFIG: not set".to_owned()];
        for dir in self.user_dir.iter().chain([&self.system_dir]) {
            let file = dir.join("client.toml");
            if is_present(&file, &mut tried) {
                return self.read_client_config(&file);
            }
        }
        let file = self.system_dir.join("node.toml");
        if is_present(&file, &mut tried) {
            return self.read_node_config(file);
        }
        if let Some(dir) = &self.default_demo_dir {
            if let Some(found) = find_running_demo(dir)? {
                return Ok(found);
            }
            tried.push(format!("{}: no demo is running", dir.display()));
        }
        if let Some(file) = self.init_client_config() {
            return self.read_client_config(&file);
        }
        tried.push("client.toml, cluster/client.toml: not in the current directory".to_owned());
        bail!(
            "no cluster found. Tried:\n  {}\nPass --addr HOST:PORT (and --certs DIR for a cluster \
             with TLS), set QUORATE_ADDR, or set `addr` in a client config file.",
            tried.join("\n  ")
        )
    }

    /// Returns the config files of the nodes on this machine, whether or not they are running.
    /// A demo in its default directory counts only with `include_default_demo`.
    pub fn local_node_configs(&self, include_default_demo: bool) -> Vec<PathBuf> {
        if let Some(dir) = self.current_demo_dir() {
            return demo_location::node_configs(dir);
        }
        let file = self.system_dir.join("node.toml");
        if file.exists() {
            return vec![file];
        }
        let demo_dir = self.default_demo_dir.as_deref();
        let demo_dir = demo_dir.filter(|_| include_default_demo);
        demo_dir
            .map(demo_location::node_configs)
            .unwrap_or_default()
    }

    /// Returns the demo that contains the current directory, or else the default directory of demos.
    pub fn demo_dir(&self) -> Option<&Path> {
        self.current_demo_dir().or(self.default_demo_dir.as_deref())
    }

    /// Returns the client config that `quorate init` has written in or below the current directory. In a directory such
    /// as /tmp, anyone could have put one.
    fn init_client_config(&self) -> Option<PathBuf> {
        let dir = self
            .current_dir
            .as_ref()
            .filter(|dir| dir.metadata().is_ok_and(|dir| dir.mode() & 0o002 == 0))?;
        ["client.toml", "cluster/client.toml"]
            .map(|name| dir.join(name))
            .into_iter()
            .find(|file| file.is_file())
    }

    /// Returns the certificate of that client config, if it lists all `addresses`.
    pub fn init_certs_for(&self, addresses: &[Endpoint]) -> Option<PathBuf> {
        let found = self.read_client_config(&self.init_client_config()?).ok()?;
        found.certs.filter(|_| {
            addresses
                .iter()
                .all(|address| found.addresses.contains(address))
        })
    }

    fn current_demo_dir(&self) -> Option<&Path> {
        let mut dirs = self.current_dir.as_deref()?.ancestors();
        dirs.find(|dir| dir.join(demo_location::MARKER_FILE).is_file())
    }

    fn read_client_config(&self, file: &Path) -> anyhow::Result<FoundCluster> {
        let name = file.display();
        let text = std::fs::read_to_string(file).with_context(|| {
            format!("failed to read client config file {name} (fix it, or pass --addr HOST:PORT)")
        })?;
        let invalid = || {
            format!(
                "invalid client config file {name} (expected `addr = \"HOST:PORT\"`, and `certs = \
                 \"DIR\"` for a cluster with TLS)"
            )
        };
        // The parser's full error quotes the line, and the file might not be a client config.
        let config = toml::from_str::<ClientConfig>(&text);
        let config = config.map_err(|error| anyhow::Error::msg(error.message().to_owned()));
        let config = config.with_context(invalid)?;
        let list = match config.addr {
            AddressList::Text(list) => list,
            AddressList::Array(addresses) => addresses.join(","),
        };
        let dir = file.parent().unwrap_or(Path::new(""));
        let certs = config.certs.map(|certs| dir.join(certs));
        Ok(FoundCluster {
            addresses: parse_addresses(&list).with_context(invalid)?,
            certs: self.env_certs.clone().or(certs),
            source: AddressSource::ClientConfig(file.to_owned()),
        })
    }

    fn read_node_config(&self, file: PathBuf) -> anyhow::Result<FoundCluster> {
        let mut found = FoundCluster::from_node_config(file)?;
        found.certs = found.certs.map(|own| self.env_certs.clone().unwrap_or(own));
        Ok(found)
    }
}

impl FoundCluster {
    /// Returns the cluster of a client config file, or of the `client.toml` in a directory. The environment is ignored,
    /// because it may describe another cluster.
    pub fn from_client_config(path: &Path) -> anyhow::Result<Self> {
        let in_dir = path.is_dir().then(|| path.join("client.toml"));
        ClusterDiscoverySources::default().read_client_config(in_dir.as_deref().unwrap_or(path))
    }

    /// Returns the cluster of the node with the config file `file`: that node and then its peers,
    /// with the node's certificate.
    pub fn from_node_config(file: PathBuf) -> anyhow::Result<Self> {
        let config = load_node_config(&file)?;
        let addresses = grpc_addresses(&config).into_iter();
        Ok(Self {
            addresses: addresses.map(|(_, address)| address).collect(),
            certs: config.tls.is_some().then(|| file.clone()),
            source: AddressSource::NodeConfig(file),
        })
    }

    /// Drops the peers that a node's config file lists. They may belong to another cluster by now,
    /// for example after a restore or a forced new cluster.
    pub fn exclude_peers(&mut self) {
        if matches!(self.source, AddressSource::NodeConfig(_)) {
            self.addresses.truncate(1);
        }
    }

    /// Returns the first address at which a member of a cluster responds. In a demo, a partitioned node comes last.
    ///
    /// Falls back to a node that has not joined a cluster yet. Returns `None` if there are several addresses, and none responds.
    pub async fn choose_address(&self) -> Option<&Endpoint> {
        if let [only] = &self.addresses[..] {
            return Some(only);
        }
        let (mut isolated, mut unjoined) = (None, None);
        let is_demo = matches!(self.source, AddressSource::Demo(_));
        for addr in &self.addresses {
            let node = NodeAddressArgs {
                addr: addr.clone(),
                certs: self.certs.clone(),
            };
            match tokio::time::timeout(PROBE_TIMEOUT, status::fetch(&node)).await {
                Ok(Ok(status)) if status.cluster.is_empty() => unjoined = unjoined.or(Some(addr)),
                Ok(Ok(status)) if is_demo && !sees_primary(&status) => {
                    isolated = isolated.or(Some(addr))
                }
                Ok(Ok(_)) => return Some(addr),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        isolated.or(unjoined)
    }
}

fn sees_primary(status: &StatusJson) -> bool {
    status
        .nodes
        .iter()
        .any(|node| node.role == "primary" && node.healthy)
}

/// The contents of `client.toml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClientConfig {
    addr: AddressList,
    /// A relative path starts at the directory of the file.
    certs: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "`addr` must be a string or an array of strings")]
enum AddressList {
    /// Comma-separated addresses.
    Text(String),
    Array(Vec<String>),
}

fn parse_addresses(list: &str) -> anyhow::Result<Vec<Endpoint>> {
    ensure!(!list.trim().is_empty(), "the list of addresses is empty");
    let addresses = list
        .split(',')
        .map(|address| parse_node_address(address.trim()));
    addresses.collect()
}

/// Returns whether `file` is known to exist. Otherwise adds the reason to `tried`.
///
/// A directory that the user cannot enter does not end the search: the package creates such a
/// directory even on machines that only run the demo.
fn is_present(file: &Path, tried: &mut Vec<String>) -> bool {
    let reason = match file.symlink_metadata() {
        Ok(_) => return true,
        Err(error) => match error.kind() {
            ErrorKind::NotFound => "does not exist".to_owned(),
            ErrorKind::PermissionDenied => format!("permission denied (on a node, {SUDO_ADVICE})"),
            _ => error.to_string(),
        },
    };
    tried.push(format!("{}: {reason}", file.display()));
    false
}

/// Returns the running nodes of the demo in `dir`, or `None` if there are none.
fn find_running_demo(dir: &Path) -> anyhow::Result<Option<FoundCluster>> {
    let mut addresses = Vec::new();
    for file in demo_location::node_configs(dir) {
        if demo_location::read_live_pid(&file.with_file_name("quorate.pid")).is_some() {
            addresses.push(load_node_config(&file)?.listen.grpc);
        }
    }
    // A demo listens only on loopback. The current directory must not redirect a command elsewhere.
    addresses.retain(Endpoint::is_local);
    Ok((!addresses.is_empty()).then(|| FoundCluster {
        addresses,
        certs: None,
        source: AddressSource::Demo(dir.to_owned()),
    }))
}
