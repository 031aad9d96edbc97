//! A proxy that runs beside an application, so that its connections survive the loss of any node (decision 13).
//!
//! The sessions are those of `quorate_proxy`. This crate gives them their view of the cluster and their lookups through
//! the nodes' ports for proxies.
//!
//! # Invariants
//! - The proxy serves one cluster for its lifetime: the first that responds with a leader.
//! - A lookup that fails means "unknown", never "not committed".

mod accounts;
mod cluster;
mod config;
mod link;
mod preflight;
mod remote;
mod reports;
mod schema_changes;
mod watchers;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use futures_util::{StreamExt, stream};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate_net::{ApplicationPortTls, ClusterTls, Endpoint, Listener, Net, TlsError};
use quorate_proxy::{
    DrainStage, FrontendConfig, Proxy, ProxyDependencies, ProxyMetrics, ProxySettings, STANDALONE,
    SharedRequests, StreamConnector, reject_connection,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::accounts::RemoteAccounts;
use self::cluster::RemoteCluster;
pub use self::config::{ProxyConfig, ProxyListenConfig};
pub use self::preflight::preflight;
use self::remote::RemoteServices;
use self::schema_changes::RemoteSchemaChanges;

/// How long after the start clients wait for a first response of the cluster, before they get an error.
const STARTUP_WAIT: Duration = Duration::from_secs(5);
/// How long a shutdown waits for open transactions, and then for running commands.
const DRAIN_TIMEOUTS: [(DrainStage, Duration); 2] = [
    (DrainStage::PortsClosed, Duration::from_secs(10)),
    (DrainStage::Expired, Duration::from_secs(2)),
];
const METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Debug, thiserror::Error)]
pub enum ProxyStartError {
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Listen(#[from] std::io::Error),
}

/// A running standalone proxy. Dropping it closes all sessions.
pub struct StandaloneProxy {
    /// The last address of the read-write port, as it was bound.
    pub read_write: Endpoint,
    cluster: Arc<RemoteCluster>,
    port_tls: ApplicationPortTls,
    registry: Arc<Registry>,
    is_ready: Gauge,
    tasks: JoinSet<()>,
}

/// Binds all `addresses` as one listener, which accepts nothing if there are none.
///
/// # Errors
/// If an address cannot be bound.
pub async fn listen_on_all(net: &impl Net, addresses: &[Endpoint]) -> std::io::Result<Listener> {
    let mut all = Listener {
        local: Endpoint::Tcp(String::new()),
        incoming: Box::pin(stream::pending()),
    };
    for address in addresses {
        let Listener { local, incoming } = net.listen(address).await?;
        all = Listener {
            local,
            incoming: Box::pin(stream::select(all.incoming, incoming)),
        };
    }
    Ok(all)
}

impl StandaloneProxy {
    /// Returns as soon as the ports listen, even if no node is reachable. `random` should differ between proxies.
    ///
    /// # Errors
    /// If the certificates cannot be loaded, or an address cannot be bound.
    pub async fn start(
        net: impl Net,
        config: ProxyConfig,
        random: u32,
    ) -> Result<Self, ProxyStartError> {
        let listen = &config.listen;
        let ports = [
            listen_on_all(&net, &listen.read_write).await?,
            listen_on_all(&net, &listen.read_only).await?,
            listen_on_all(&net, &listen.read_write_split).await?,
            listen_on_all(&net, &listen.reporting).await?,
        ];
        Self::start_on(Arc::new(net), config, ports, random)
    }

    fn start_on(
        net: Arc<dyn StreamConnector>,
        config: ProxyConfig,
        mut ports: [Listener; 4],
        random: u32,
    ) -> Result<Self, ProxyStartError> {
        let (port_tls, tls) = config.load_tls()?;
        let cluster = Arc::new(RemoteCluster::new(net, tls, random));
        let (mut registry, is_ready, mut tasks) =
            (Registry::default(), Gauge::default(), JoinSet::new());
        let metrics = ProxyMetrics::new(&mut registry);
        registry.register(
            "quorate_proxy_ready",
            "1 if this standalone proxy reaches the primary",
            is_ready.clone(),
        );
        tasks.spawn(watchers::watch_members(
            cluster.clone(),
            config.nodes,
            config.dir,
        ));
        let (remote, read_write) = (cluster.clone(), ports[0].local.clone());
        let frontend = FrontendConfig {
            tls: Some(port_tls.clone()),
            balancers: Vec::new(),
            keeps_sessions: true,
            enforces_hosts: true,
            admits_without_migration: config.admit_without_migration,
        };
        tasks.spawn(async move {
            refuse_until_connected(&remote, &mut ports).await;
            let proxy = new_proxy(&remote, frontend, metrics);
            proxy.start_session_ids_at(random);
            let [read_write, read_only, split, reporting] = ports;
            tokio::join!(
                proxy.clone().run(read_write, read_only),
                proxy.clone().run_reporting(reporting),
                proxy.run_split(split),
                warn_about_new_settings(&remote)
            );
        });
        Ok(Self {
            read_write,
            cluster,
            port_tls,
            registry: Arc::new(registry),
            is_ready,
            tasks,
        })
    }

    /// Returns whether the proxy reaches the primary.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.cluster.problem().is_none()
    }

    /// Reads the certificates again, for new connections.
    ///
    /// # Errors
    /// If a file is invalid. The previous certificates then stay in use.
    pub fn reload_certificates(&self) -> Result<(), TlsError> {
        self.cluster
            .tls
            .as_ref()
            .map(ClusterTls::reload_in_proxy)
            .transpose()?;
        self.port_tls.reload()
    }

    /// Returns the routes for health checks and metrics.
    pub fn router(&self) -> Router {
        let (cluster, registry, is_ready) = (
            self.cluster.clone(),
            self.registry.clone(),
            self.is_ready.clone(),
        );
        let metrics = move || async move {
            is_ready.set(cluster.problem().is_none().into());
            let mut text = String::new();
            let encoded = prometheus_client::encoding::text::encode(&mut text, &registry);
            encoded
                .map(|()| ([(CONTENT_TYPE, METRICS_CONTENT_TYPE)], text))
                .map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
        };
        let cluster = self.cluster.clone();
        let ready = move || async move {
            cluster.problem().map_or(Ok("ok\n"), |problem| {
                Err((StatusCode::SERVICE_UNAVAILABLE, problem + "\n"))
            })
        };
        Router::new()
            .route("/live", get(|| async { "ok\n" }))
            .route("/ready", get(ready))
            .route("/metrics", get(metrics))
    }

    /// Resolves if a task has ended, which only a bug causes. The process must then exit.
    pub async fn failed(&mut self) {
        self.tasks.join_next().await;
    }

    /// Closes the ports, and each session once it is between transactions.
    pub async fn drain(&self) {
        let Some(ports) = self.cluster.ports.get() else {
            return;
        };
        for (stage, limit) in DRAIN_TIMEOUTS {
            ports.drain().advance(stage);
            let _ = timeout(limit, ports.drain().wait_until_drained()).await;
        }
    }
}

/// Gives clients an error until a node has sent the settings that sessions need.
async fn refuse_until_connected(cluster: &RemoteCluster, ports: &mut [Listener]) {
    let mut reports = cluster.reports.subscribe();
    let refuse = async {
        sleep(STARTUP_WAIT).await;
        let (mut clients, mut replies) = (stream::SelectAll::new(), JoinSet::new());
        for port in ports {
            clients.push(&mut port.incoming);
        }
        while let Some(client) = clients.next().await {
            let text = format!(
                "Quorate: {}. Check that the nodes run, and have listen.proxies at these addresses",
                cluster.problem().unwrap_or_default()
            );
            if let Ok(client) = client {
                replies.spawn(async move { reject_connection(client, &text).await });
            }
            while replies.try_join_next().is_some() {}
        }
    };
    tokio::select! {
        biased;
        _ = reports.wait_for(|reports| reports.newest.is_some()) => {}
        () = refuse => {}
    }
}

/// The sessions use the settings that the cluster had when the proxy started.
async fn warn_about_new_settings(cluster: &RemoteCluster) {
    let (used, mut reports) = (cluster.settings(), cluster.reports.subscribe());
    while reports.changed().await.is_ok() {
        if cluster.settings() != used {
            return tracing::warn!(
                "the nodes' settings have changed; restart this proxy to apply them"
            );
        }
    }
}

fn new_proxy(
    cluster: &Arc<RemoteCluster>,
    frontend: FrontendConfig,
    metrics: ProxyMetrics,
) -> Arc<Proxy> {
    let settings = cluster.settings();
    let remote = Arc::new(RemoteServices {
        cluster: cluster.clone(),
        settings,
        view_lookups: Arc::default(),
    });
    let table_changes = Arc::new(RemoteSchemaChanges {
        cluster: cluster.clone(),
        allows_plain_alter: settings.allows_plain_alter,
        size_checks: SharedRequests::default(),
    });
    let (proxy, handle) = Proxy::new(ProxyDependencies {
        net: cluster.net.clone(),
        role: remote.clone(),
        gate_resolver: remote.clone(),
        tls: cluster.tls.clone(),
        frontend,
        node: STANDALONE,
        instance: cluster.instance,
        local_gate: None,
        settings: ProxySettings {
            connection_wait: Duration::from_millis(settings.connection_wait_ms),
            max_lag_transactions: settings.max_lag_transactions,
            read_only_falls_back: settings.read_only_falls_back,
            requires_rollback: settings.requires_rollback,
        },
        outcomes: remote.clone(),
        interruptions: remote.clone(),
        accounts: Arc::new(RemoteAccounts::new(cluster.clone())),
        peer_contacts: remote.clone(),
        table_changes: settings.alters_online.then_some(table_changes as _),
        metrics,
    });
    cluster.ports.get_or_init(|| handle);
    proxy
}
