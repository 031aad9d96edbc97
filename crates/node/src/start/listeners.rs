//! Binds the node's listeners and loads its TLS certificates. Internal listeners must use TLS or be
//! on loopback.

use std::path::PathBuf;

use bytes::Bytes;
use futures_util::stream;
use quorate_config::Config;
use quorate_net::{
    ApplicationPortTls, ClusterTls, Endpoint, Listener, Net, TlsError, limit_pending,
    require_tls_or_loopback,
};
use quorate_proxy::FrontendConfig;

use crate::announce::HealthListener;
use crate::connection_counter::{ConnectionUsage, too_many_connections};
use crate::core::peers::handshakes::load_tls;
use crate::core::runtimes::{NodeRuntimes, on_runtime};
use crate::core::start::error::StartError;
use crate::ports::ApplicationListeners;
use crate::proxies::{ProxyListener, load_proxy_tls};

/// The bounds of each listener's limit on pending connections.
const PENDING_MIN: usize = 16;
const PENDING_MAX: usize = 512;
/// The number of sessions that the open file limit must allow for each pending connection of a
/// listener. The five listeners then fit into the file descriptors that sessions cannot use.
const SESSIONS_PER_PENDING: usize = 64;

/// All listening sockets of a node. They are bound early in startup, so that a port conflict is
/// reported first.
pub(crate) struct Listeners {
    pub(crate) applications: ApplicationListeners,
    pub(crate) feed: Listener,
    /// An additional loopback feed listener for the local mysqld, needed if the regular feed
    /// requires certificates or is a Unix socket.
    pub(crate) local_feed: Option<Listener>,
    pub(crate) http: Listener,
    pub(crate) gate: Listener,
    pub(crate) grpc: Listener,
    /// The health check port. It needs no authentication, because it only answers yes or no to
    /// probes of the node's role and health.
    pub(crate) health: Option<HealthListener>,
    /// The client connections on the application ports and the gate.
    pub(crate) sessions: ConnectionUsage,
}

impl Listeners {
    /// Limits the total number of client connections on the application ports and the gate to
    /// `max_sessions`, and rejects further ones.
    fn limit_sessions(&mut self, max_sessions: usize) {
        self.sessions.max = Some(max_sessions);
        let limiter = self.sessions.counter.clone();
        let split = self.applications.split.as_mut();
        // The gate closes without an error packet, because its clients are the proxies of other
        // nodes, which retry.
        let proxies = self
            .applications
            .proxies
            .as_mut()
            .map(|port| &mut port.socket);
        let gates = proxies
            .into_iter()
            .chain([&mut self.gate])
            .map(|port| (port, Bytes::new()));
        let ports = [
            &mut self.applications.read_write,
            &mut self.applications.read_only,
        ];
        let ports = ports.into_iter().chain(split);
        for (port, rejection) in ports
            .map(|port| (port, too_many_connections()))
            .chain(gates)
        {
            let incoming = std::mem::replace(&mut port.incoming, Box::pin(stream::empty()));
            port.incoming = limiter.clone().limit(incoming, max_sessions, rejection);
        }
    }

    /// Keeps idle and slow connections from using up memory and file descriptors, or from locking
    /// out other clients. A connection is pending until it has authenticated, and an HTTP
    /// connection for its whole life.
    fn limit_pending_connections(&mut self, max_sessions: usize) {
        let max = (max_sessions / SESSIONS_PER_PENDING).clamp(PENDING_MIN, PENDING_MAX);
        // After a failover, a proxy opens all its connections to the gate at once. They count as
        // sessions, so this limit only keeps most of those available.
        let proxies = self
            .applications
            .proxies
            .as_mut()
            .map(|port| &mut port.socket);
        let gates = proxies
            .into_iter()
            .chain([&mut self.gate])
            .map(|port| (port, (max_sessions / 4).max(PENDING_MIN)));
        let others = [&mut self.http, &mut self.grpc, &mut self.feed].into_iter();
        let health = self.health.as_mut().map(|health| &mut health.socket);
        let others = others.chain(&mut self.local_feed).chain(health);
        for (port, max) in others.map(|port| (port, max)).chain(gates) {
            let incoming = std::mem::replace(&mut port.incoming, Box::pin(stream::empty()));
            port.incoming = limit_pending(incoming, max);
        }
    }

    /// Returns the feed address from which the local mysqld replicates.
    pub(crate) fn local_feed_endpoint(&self) -> Endpoint {
        self.local_feed.as_ref().unwrap_or(&self.feed).local.clone()
    }
}

/// Loads the node's TLS certificates, if configured. A certificate that other nodes would reject is
/// only logged, because it can be renewed while the node runs.
pub(crate) fn load_node_tls(config: &Config) -> Result<Option<ClusterTls>, StartError> {
    for problem in certificate_problems(config) {
        tracing::error!(error = %problem, "other nodes will reject this node's certificate");
    }
    check_listener_security(config)
}

/// Builds the settings with which the application ports accept clients: TLS, trusted load balancers
/// and session migration.
pub(crate) fn client_port_settings(config: &Config) -> Result<FrontendConfig, TlsError> {
    let applications = &config.applications;
    let files = applications.cert.as_ref().zip(applications.key.as_ref());
    let load =
        |(certificate, key): (&PathBuf, &PathBuf)| ApplicationPortTls::load(certificate, key);
    Ok(FrontendConfig {
        tls: files.map(load).transpose()?,
        balancers: applications.balancers.clone(),
        keeps_sessions: files.is_some() && applications.migrate_sessions,
        // `start_proxy` sets this, because the default depends on the cluster.
        enforces_hosts: true,
        admits_without_migration: false,
    })
}

/// Checks that no internal listener is reachable from the network without TLS. Returns the node's
/// TLS certificates, if configured.
pub(crate) fn check_listener_security(config: &Config) -> Result<Option<ClusterTls>, StartError> {
    let tls = load_tls(config)?;
    let listen = &config.listen;
    let internal = [
        ("feed", &listen.feed),
        ("grpc", &listen.grpc),
        ("http", &listen.http),
        ("gate", &listen.gate),
    ];
    require_tls_or_loopback(&internal, tls.as_ref())?;
    load_proxy_tls(config, tls.as_ref())?;
    Ok(tls)
}

/// Returns the problems for which peers would reject this node's certificate.
pub(crate) fn certificate_problems(config: &Config) -> Vec<String> {
    let files = config.tls.as_ref();
    files.map_or_else(Vec::new, |files| {
        quorate_net::certificate_problems(&files.ca, &files.cert, &files.key, config.node)
    })
}

pub(crate) async fn bind<N: Net>(
    net: &N,
    runtimes: &NodeRuntimes,
    config: &Config,
    sessions_max: usize,
) -> Result<Listeners, StartError> {
    let listen = &config.listen;
    let bind = async |name, endpoint: &Endpoint| {
        net.listen(endpoint)
            .await
            .map_err(|source| StartError::Listen { name, source })
    };
    // Only the runtime on which a listener was bound notices its connections, so use the one that accepts them.
    let bind_for_sessions = |name, endpoint| on_runtime(&runtimes.sessions, bind(name, endpoint));
    let mut listeners = Listeners {
        grpc: on_runtime(&runtimes.raft, bind("grpc", &listen.grpc)).await?,
        applications: ApplicationListeners {
            read_write: bind_for_sessions("read_write", &listen.read_write).await?,
            read_only: bind_for_sessions("read_only", &listen.read_only).await?,
            proxies: match &listen.proxies {
                Some(address) => Some(ProxyListener {
                    socket: bind_for_sessions("proxies", address).await?,
                    tls: load_proxy_tls(config, load_tls(config)?.as_ref())?,
                }),
                None => None,
            },
            split: match &listen.read_write_split {
                Some(split) => Some(bind_for_sessions("read_write_split", split).await?),
                None => None,
            },
        },
        feed: bind("feed", &listen.feed).await?,
        // A MySQL replica can connect to its source only over TCP.
        local_feed: match listen.feed.is_local() && listen.feed.port().is_some() {
            true => None,
            false => Some(bind("feed", &Endpoint::Tcp("127.0.0.1:0".to_owned())).await?),
        },
        http: bind("http", &listen.http).await?,
        gate: bind_for_sessions("gate", &listen.gate).await?,
        health: match &listen.health {
            Some(health) => Some(HealthListener {
                socket: bind("health", health).await?,
                balancers: config.applications.balancers.clone().into(),
            }),
            None => None,
        },
        sessions: ConnectionUsage::default(),
    };
    listeners.limit_sessions(sessions_max);
    // This must come last, because another wrapper would hide a connection's `PendingSlot`.
    listeners.limit_pending_connections(sessions_max);
    Ok(listeners)
}
