//! Loads the client certificate that `--certs` names, and reads a node's config file as a client.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, anyhow, bail};
use quorate_config::{Config, ConfigLoadError};
use quorate_net::{ClusterTls, Endpoint, node_server_name};
use quorate_types::NodeId;

use crate::cluster::client_certificate::choose_client_certificate;

/// The advice for a file that belongs to the node's user.
pub const SUDO_ADVICE: &str = "run the command with sudo, or as the user that runs the node";

/// The CA certificate and the client certificate with which a command connects to nodes.
#[derive(Clone)]
pub struct ClientCredentials {
    pub tls: ClusterTls,
    /// The gRPC addresses whose node IDs are known from a node's config file.
    known_nodes: Vec<(NodeId, Endpoint)>,
}

impl ClientCredentials {
    /// Loads the credentials from a certificate directory, or from the `[tls]` section of a node's
    /// config file.
    pub fn load(certs: &Path) -> anyhow::Result<Self> {
        if !certs.is_file() {
            return Ok(Self {
                tls: load_from_dir(certs)?,
                known_nodes: Vec::new(),
            });
        }
        let config = load_node_config(certs)?;
        let files = config.tls.as_ref();
        let files = files.with_context(|| format!("{} has no [tls] section", certs.display()))?;
        Ok(Self {
            tls: load_files(&files.ca, &files.cert, &files.key)?,
            known_nodes: grpc_addresses(&config),
        })
    }

    /// Returns the name that the certificate at `address` must be valid for.
    ///
    /// That is the node's own name if its ID is known, because the certificate does not list
    /// loopback or relay addresses. Otherwise it is the host.
    pub fn server_name(&self, address: &Endpoint) -> String {
        match self.known_nodes.iter().find(|(_, known)| known == address) {
            Some((node, _)) => node_server_name(*node),
            None => address.host().unwrap_or_default().to_owned(),
        }
    }
}

/// Loads a node's config file. The error quotes no values from the file, which may be secret.
pub fn load_node_config(file: &Path) -> anyhow::Result<Config> {
    let name = file.display();
    Config::load(file).map_err(|error| match error {
        ConfigLoadError::Read { source, .. } if source.kind() == ErrorKind::PermissionDenied => {
            anyhow!("failed to read config file {name}: permission denied; {SUDO_ADVICE}")
        }
        ConfigLoadError::Read { .. } => error.into(),
        ConfigLoadError::Invalid { .. } => anyhow!(
            "{name} is not a valid config file of a node; `quorate check --config {name}` lists \
             the problems"
        ),
    })
}

/// Returns the gRPC addresses at which this machine reaches its node and then that node's peers.
pub fn grpc_addresses(config: &Config) -> Vec<(NodeId, Endpoint)> {
    let own = (config.node, connect_address(&config.listen.grpc));
    let peers = config.peers.iter();
    let peers = peers.map(|(id, peer)| (*id, peer.dial_grpc().clone()));
    std::iter::once(own).chain(peers).collect()
}

/// Returns the address at which this machine reaches a local listener: loopback for a wildcard
/// address, otherwise the listen address itself.
pub fn connect_address(listen: &Endpoint) -> Endpoint {
    match (listen.host(), listen.port()) {
        (Some("0.0.0.0"), Some(port)) => Endpoint::Tcp(format!("127.0.0.1:{port}")),
        (Some("::"), Some(port)) => Endpoint::Tcp(format!("[::1]:{port}")),
        _ => listen.clone(),
    }
}

fn load_from_dir(dir: &Path) -> anyhow::Result<ClusterTls> {
    let name = choose_client_certificate(dir)?;
    let file = |suffix| dir.join(name.clone() + suffix);
    load_files(&dir.join("ca.pem"), &file(".pem"), &file("-key.pem"))
}

fn load_files(ca: &Path, certificate: &Path, key: &Path) -> anyhow::Result<ClusterTls> {
    if std::fs::File::open(key).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        bail!(
            "failed to read {}: permission denied; {SUDO_ADVICE}",
            key.display()
        );
    }
    Ok(ClusterTls::load(ca, certificate, key)?)
}
