//! Binds the node's listeners and loads its TLS certificates. Internal listeners must use TLS or be
//! on loopback.

use std::path::PathBuf;

use bytes::Bytes;
use futures_util::stream;
use quorate_net::{Endpoint, Listener, Net, PortTls, Tls, TlsError, require_tls_or_loopback};
use quorate_proxy::Reception;

use crate::config::{self, Config};
use crate::crowd::{Crowd, too_many};
use crate::start::error::StartError;

/// All listening sockets of a node. They are bound early in startup, so that a port conflict is
/// reported first.
pub(crate) struct Listeners {
    pub(crate) read_write: Listener,
    pub(crate) read_only: Listener,
    pub(crate) read_write_split: Option<Listener>,
    pub(crate) feed: Listener,
    /// An additional loopback feed listener for the local mysqld, needed if the regular feed
    /// requires certificates or is a Unix socket.
    pub(crate) own_feed: Option<Listener>,
    pub(crate) http: Listener,
    pub(crate) gate: Listener,
    pub(crate) grpc: Listener,
    /// The health check port. It needs no authentication, because it reveals only whether the node
    /// is healthy.
    pub(crate) health: Option<Listener>,
}

impl Listeners {
    /// Limits the total number of client connections on the application ports and the gate to
    /// `most`, and rejects further ones.
    fn limit_sessions(&mut self, most: usize) {
        let crowd = Crowd::default();
        let split = self.read_write_split.as_mut();
        // The gate closes without an error packet, because its clients are the proxies of other
        // nodes, which retry.
        let gate = (&mut self.gate, Bytes::new());
        let ports = [&mut self.read_write, &mut self.read_only];
        let ports = ports.into_iter().chain(split);
        for (port, last) in ports.map(|port| (port, too_many())).chain([gate]) {
            let incoming = std::mem::replace(&mut port.incoming, Box::pin(stream::empty()));
            port.incoming = crowd.clone().limit(incoming, most, last);
        }
    }

    /// Returns the feed address from which the local mysqld replicates.
    pub(crate) fn where_own_server_follows(&self) -> Endpoint {
        self.own_feed.as_ref().unwrap_or(&self.feed).local.clone()
    }
}

/// Loads the node's TLS certificates, if configured. A certificate that other nodes would reject is
/// only logged, because it can be renewed while the node runs.
pub(crate) fn own_tls(config: &Config) -> Result<Option<Tls>, StartError> {
    for fault in certificate_faults(config) {
        tracing::error!(error = %fault, "other nodes will reject this node's certificate");
    }
    closed_doors(config)
}

/// Builds the settings with which the application ports accept clients: TLS, trusted load balancers
/// and session migration.
pub(crate) fn reception(config: &Config) -> Result<Reception, TlsError> {
    let applications = &config.applications;
    let files = applications.cert.as_ref().zip(applications.key.as_ref());
    let load = |(certificate, key): (&PathBuf, &PathBuf)| PortTls::load(certificate, key);
    Ok(Reception {
        tls: files.map(load).transpose()?,
        balancers: applications.balancers.clone(),
        keeps_sessions: files.is_some() && applications.migrate_sessions,
    })
}

pub(crate) fn load_tls(config: &Config) -> Result<Option<Tls>, TlsError> {
    let load = |tls: &config::Tls| Tls::load(&tls.ca, &tls.cert, &tls.key);
    config.tls.as_ref().map(load).transpose()
}

/// Checks that no internal listener is reachable from the network without TLS. Returns the node's
/// TLS certificates, if configured.
pub(crate) fn closed_doors(config: &Config) -> Result<Option<Tls>, StartError> {
    let tls = load_tls(config)?;
    let listen = &config.listen;
    let closed = [
        ("feed", &listen.feed),
        ("grpc", &listen.grpc),
        ("http", &listen.http),
        ("gate", &listen.gate),
    ];
    require_tls_or_loopback(&closed, tls.as_ref())?;
    Ok(tls)
}

/// Returns the problems for which peers would reject this node's certificate.
pub(crate) fn certificate_faults(config: &Config) -> Vec<String> {
    let files = config.tls.as_ref();
    files.map_or_else(Vec::new, |files| {
        quorate_net::certificate_faults(&files.ca, &files.cert, &files.key, config.node)
    })
}

pub(crate) async fn bind<N: Net>(
    net: &N,
    raft: &tokio::runtime::Handle,
    config: &Config,
    sessions_max: usize,
) -> Result<Listeners, StartError> {
    let listen = &config.listen;
    let bind = async |name, at: &Endpoint| {
        net.listen(at)
            .await
            .map_err(|source| StartError::Listen { name, source })
    };
    // Bind the gRPC listener on the Raft runtime, so that Raft's connections belong to that runtime
    // from the start.
    let (raft_net, grpc) = (net.clone(), listen.grpc.clone());
    let grpc = raft
        .spawn(async move { raft_net.listen(&grpc).await })
        .await;
    let grpc = grpc.map_err(|_| StartError::RaftRuntime)?;
    let mut listeners = Listeners {
        grpc: grpc.map_err(|source| StartError::Listen {
            name: "grpc",
            source,
        })?,
        read_write: bind("read_write", &listen.read_write).await?,
        read_only: bind("read_only", &listen.read_only).await?,
        read_write_split: match &listen.read_write_split {
            Some(split) => Some(bind("read_write_split", split).await?),
            None => None,
        },
        feed: bind("feed", &listen.feed).await?,
        // A MySQL replica can connect to its source only over TCP.
        own_feed: match listen.feed.is_local() && listen.feed.port().is_some() {
            true => None,
            false => Some(bind("feed", &Endpoint::Tcp("127.0.0.1:0".to_owned())).await?),
        },
        http: bind("http", &listen.http).await?,
        gate: bind("gate", &listen.gate).await?,
        health: match &listen.health {
            Some(health) => Some(bind("health", health).await?),
            None => None,
        },
    };
    listeners.limit_sessions(sessions_max);
    Ok(listeners)
}
