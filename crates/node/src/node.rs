//! The `Node` handle: starts a node, reports its fatal failures, and stops it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use prometheus_client::registry::Registry;
use quorate_config::{Config, Secrets};
use quorate_consensus::FatalRaftError;
use quorate_mysqld::{Host, ServerStalledError};
use quorate_net::{ApplicationPortTls, ClusterTls, Net, TlsError};
use quorate_proxy::ClusterWatch;
use quorate_role::RoleInput;
use quorate_storage::LogDisk;
use quorate_types::{ClusterView, NodeId, SplitMix64, error_chain};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;

use crate::api::probe::Probe;
use crate::clock::Clock;
use crate::core::context::NodeContext;
use crate::core::control;
use crate::core::handles::CoreHandles;
use crate::core::identity::{IdentityError, RaftDirIdentity};
use crate::core::peers::addresses::AddressBook;
use crate::core::peers::clients::PeerClients;
use crate::core::peers::participation::LocalMembershipFlags;
use crate::core::serving_state::ClientAdmissionState;
use crate::core::shared_state::NodeStatusChannels;
use crate::core::shared_state::warnings::{RaisedWarnings, WarningKind};
use crate::core::start::cluster_id::ClusterFinder;
use crate::core::start::error::StartError;
use crate::core::start::existing_data::ExistingDatadir;
use crate::core::start::parts::NodeDependencies;
use crate::core::start::raft;
use crate::feature_state::FeatureState;
use crate::history::facts::BackupTimeAndVersionStore;
use crate::history::recent::EventRecorder;
use crate::metrics::NodeMetrics;
use crate::start::bootstrap::{find_cluster, finish_bootstrap};
use crate::start::listeners::{bind, client_port_settings, load_node_tls};
use crate::wiring::{MysqldDependencies, NodeShutdownHandles, start_components};

/// A failure after which the process must exit without touching mysqld. The next start resolves any
/// commits that are waiting there.
#[derive(Debug, thiserror::Error)]
pub enum NodeFailure {
    #[error(transparent)]
    Consensus(#[from] FatalRaftError),
    /// A bug in Quorate; the log has the details. The node is not designed to keep running without
    /// that task.
    #[error("a task of the node panicked: {0}")]
    Panicked(String),
}

impl NodeFailure {
    /// Returns whether the node's Raft directory is an outdated copy and the other nodes continue
    /// without it. With a new directory the node can rejoin the cluster.
    #[must_use]
    pub fn is_stale_raft_dir(&self) -> bool {
        matches!(self, Self::Consensus(FatalRaftError::StaleRaftDir))
    }
}

/// A running Quorate node.
pub struct Node {
    inputs: mpsc::Sender<RoleInput>,
    fatal: watch::Receiver<Option<FatalRaftError>>,
    stalled_shutdown: watch::Receiver<Option<ServerStalledError>>,
    warnings: RaisedWarnings,
    restart_requested: Arc<Notify>,
    probe: Probe,
    components: NodeShutdownHandles,
    raft: tokio::runtime::Handle,
    pid_file: PathBuf,
    id: NodeId,
    tls: Option<ClusterTls>,
    proxy_ca: Option<std::path::PathBuf>,
    port_tls: Option<ApplicationPortTls>,
}

impl Node {
    fn new(
        context: &NodeContext,
        handles: CoreHandles,
        components: NodeShutdownHandles,
        pid_file: PathBuf,
    ) -> Self {
        Self {
            inputs: handles.control_inputs,
            fatal: handles.consensus.fatal(),
            stalled_shutdown: context.shared.stalled_shutdown.subscribe(),
            warnings: context.shared.warnings.clone(),
            restart_requested: FeatureState::of(context).restart_requested.clone(),
            probe: Probe {
                consensus: handles.consensus,
                roles: context.serving.clone(),
            },
            components,
            raft: context.runtimes.raft.clone(),
            pid_file,
            id: context.node(),
            tls: context.tls.clone(),
            proxy_ca: context
                .config
                .tls
                .as_ref()
                .and_then(|files| files.proxy_ca.clone()),
            port_tls: context.frontend.tls.clone(),
        }
    }

    /// Starts the node, and returns once it serves its ports. Finding the cluster may take a while,
    /// and mysqld starts later in the background.
    ///
    /// # Errors
    /// Fails if the node cannot start, or must not start, with this configuration.
    pub async fn start<N: Net, H: Host, D: LogDisk>(
        config: Config,
        secrets: Secrets,
        parts: NodeDependencies<N, H, D>,
        bootstrap: bool,
    ) -> Result<Self, StartError> {
        let (tls, frontend) = (load_node_tls(&config)?, client_port_settings(&config)?);
        let mut random = SplitMix64::new(parts.seed);
        let mut disk = (parts.open_log)().map_err(StartError::Log)?;
        tracing::info!("opened the Raft log");
        let mut identity = count_start(&config, &mut disk, &mut random)?;
        let runtimes = &parts.runtimes;
        let mut listeners = bind(&parts.net, runtimes, &config, parts.sessions_max).await?;
        let pid_file = write_pid_file(config.pid_file())?;
        let data = ExistingDatadir {
            net: &parts.net,
            host: &parts.host,
            settings: &parts.settings,
            server_version: &parts.server_version,
            secrets: &secrets,
        };
        let search_config = config.with_recorded_peers();
        let finder = ClusterFinder::new(&parts.net, &search_config, tls.as_ref());
        let (id, rng) = (&mut identity, &mut random);
        let found = find_cluster(finder, &data, bootstrap, id, &mut disk, rng, &mut listeners);
        let bootstrap = Box::pin(found).await?;
        identity.update_marker(&mut disk, &parts.host).await?;
        let (config, mut registry) = (Arc::new(config), Registry::default());
        let address_book = AddressBook::new(config.clone());
        let raft =
            raft::consensus_config(&config, &identity, tls.as_ref(), &address_book, parts.exec);
        let clock = Clock::new(parts.wall_clock, parts.net.clone(), raft.timers);
        let started = raft::start(raft, &parts.net, disk, &runtimes.raft, &mut registry);
        let (consensus, raft_rpc) = started.await?;
        address_book.track_members(consensus.applied_state());
        let (handles, inputs) = CoreHandles::new(consensus);
        let context = Arc::new(NodeContext {
            clients: PeerClients::new(&parts.net, tls.as_ref(), &address_book),
            metrics: NodeMetrics::register(&mut registry, &handles.ack_delay),
            serving: ClientAdmissionState::new(handles.consensus.clone()),
            facts: BackupTimeAndVersionStore::open_for(identity.cluster, parts.history.as_deref()),
            recent: EventRecorder::new(config.node, clock.clone(), parts.history).into(),
            shared: NodeStatusChannels::new(control::initial_status(&config)),
            features: Box::<FeatureState>::default(),
            participation: LocalMembershipFlags::default(),
            secrets: secrets.clone(),
            server_version: parts.server_version.clone(),
            runtimes: parts.runtimes,
            capture: parts.capture,
            disk_probe: parts.disk_probe,
            port_sessions: listeners.sessions.clone(),
            downloaded_mysql: parts.downloaded_mysql,
            host_name: parts.host_name,
            config,
            tls,
            frontend,
            cluster: identity.cluster.expect("the cluster id is known"),
            identity,
            clock,
            random,
            address_book,
            handles: handles.sealed(),
            raft: handles.reader(),
            role_requests: handles.requests(),
        });
        let consensus = &handles.consensus;
        let finish = finish_bootstrap(&context, consensus, &data, bootstrap, &mut listeners);
        Box::pin(finish).await?;
        let server = MysqldDependencies::new(parts.net, parts.host, parts.settings);
        let running = start_components(
            &context, &handles, server, listeners, raft_rpc, registry, inputs,
        );
        Ok(Self::new(&context, handles, running, pid_file))
    }

    #[must_use]
    pub fn view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.probe.roles.view()
    }

    #[must_use]
    pub fn probe(&self) -> Probe {
        self.probe.clone()
    }

    /// Runs `setup` in the background. The `/ready` probe fails until it has finished.
    pub fn run_before_ready(&mut self, setup: impl Future<Output = ()> + Send + 'static) {
        let pending = self.probe.roles.pending_setups.clone();
        pending.fetch_add(1, Ordering::SeqCst);
        self.components.tasks.spawn(async move {
            setup.await;
            pending.fetch_sub(1, Ordering::SeqCst);
        });
    }

    /// Reloads the certificates, keys and CA for new connections on all ports. Returns false if TLS
    /// is not configured. After an error the old certificates stay in use.
    ///
    /// # Errors
    /// Fails if a file is unusable, or if other nodes would reject it. The error names each such
    /// file.
    pub fn reload_certificates(&self) -> Result<bool, TlsError> {
        if let Some((tls, proxy_ca)) = self.tls.as_ref().zip(self.proxy_ca.as_ref()) {
            // Otherwise the cluster's ports could come to trust the proxies' keys.
            tls.for_proxies(proxy_ca)?;
        }
        let reload = |tls: &ClusterTls| tls.reload(self.id);
        self.tls.as_ref().map(reload).transpose()?;
        let port_tls = self.port_tls.as_ref();
        port_tls.map(ApplicationPortTls::reload).transpose()?;
        Ok(self.tls.is_some() || port_tls.is_some())
    }

    /// Raises or clears the warning that `files` could not be read again.
    pub fn report_reload(
        &self,
        files: &'static str,
        error: Option<&(impl std::error::Error + 'static)>,
    ) {
        let text = error.map(|error| {
            format!(
                "failed to reload the {files}, so the next start would fail: {}",
                error_chain(error)
            )
        });
        self.warnings
            .set_about(WarningKind::ReloadFailed, files, text);
    }

    /// Shuts the node down gracefully: drains its clients, transfers leadership if it is the leader,
    /// stops mysqld, and then stops Raft.
    pub async fn stop(self) {
        // The stop job has logged the error.
        let _ = self.stop_or_hurry(std::future::pending()).await;
    }

    /// Like [`Self::stop`], but no longer waits for load balancers and open transactions once `hurry`
    /// resolves. It still hands over, and stops mysqld cleanly.
    ///
    /// # Errors
    /// If mysqld had to be killed during its shutdown. The node has stopped nevertheless.
    pub async fn stop_or_hurry(
        mut self,
        hurry: impl Future<Output = ()>,
    ) -> Result<(), ServerStalledError> {
        let (inputs, stopped) = (&self.inputs, &mut self.components.stopped);
        let stop_server = async move {
            if inputs.send(RoleInput::Stop).await.is_ok() {
                let _ = stopped.wait_for(|stopped| *stopped).await;
            }
        };
        let failure = first_failure(&mut self.fatal, &mut self.components.tasks.0);
        let hurry = async move {
            tokio::select! {
                biased;
                error = failure => tracing::error!(%error, "node failed while shutting down"),
                () = hurry => {}
            }
        };
        Box::pin(self.components.drain.run_before(stop_server, hurry)).await;
        // Stop gRPC first, because a request that arrives while Raft shuts down would be logged as
        // an error.
        self.components.grpc.stop().await;
        self.components.tasks.0.shutdown().await;
        let consensus = self.probe.consensus.clone();
        let shutdown = self.raft.spawn(async move { consensus.shutdown().await });
        let _ = shutdown.await;
        let _ = std::fs::remove_file(&self.pid_file);
        let stalled = *self.stalled_shutdown.borrow();
        stalled.map_or(Ok(()), Err)
    }

    /// Resolves when `quorate restart` asks for this node. The caller must then stop it, and start it again.
    pub fn restart_requested(&self) -> impl Future<Output = ()> + use<> {
        self.restart_requested.clone().notified_owned()
    }

    /// Waits for a failure after which the node cannot uphold its guarantees. The process must then
    /// exit.
    pub async fn failed(&mut self) -> NodeFailure {
        first_failure(&mut self.fatal, &mut self.components.tasks.0).await
    }
}

async fn first_failure(
    fatal: &mut watch::Receiver<Option<FatalRaftError>>,
    tasks: &mut JoinSet<()>,
) -> NodeFailure {
    let consensus_failure = async {
        let fatal = fatal.wait_for(Option::is_some).await;
        match fatal.ok().and_then(|fatal| fatal.clone()) {
            Some(fatal) => fatal.into(),
            None => std::future::pending().await,
        }
    };
    let task_panic = async {
        while let Some(result) = tasks.join_next().await {
            if let Err(error) = result
                && error.is_panic()
            {
                return NodeFailure::Panicked(error.to_string());
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        failure = consensus_failure => failure,
        failure = task_panic => failure,
    }
}

/// Increments the start counter in the Raft directory, and returns the node's identity.
fn count_start(
    config: &Config,
    disk: &mut impl LogDisk,
    random: &mut SplitMix64,
) -> Result<RaftDirIdentity, IdentityError> {
    let incarnation = quorate_types::Incarnation(random.next_u64());
    let start_id = random.next_u64();
    RaftDirIdentity::record_start(disk, config.node, incarnation, start_id)
}

fn write_pid_file(file: PathBuf) -> Result<PathBuf, StartError> {
    match std::fs::write(&file, format!("{}\n", std::process::id())) {
        Ok(()) => Ok(file),
        Err(source) => Err(StartError::PidFile { file, source }),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn task_panic_is_fatal_but_task_exit_is_not() {
        let (fatal_sender, mut fatal) = watch::channel(None);
        let mut tasks = JoinSet::new();
        tasks.spawn(async {});
        tasks.spawn(std::future::pending());
        let day = Duration::from_secs(86400);
        let none = tokio::time::timeout(day, first_failure(&mut fatal, &mut tasks)).await;
        assert!(none.is_err(), "{none:?}");

        tasks.spawn(async { panic!("by a test") });
        let failure = first_failure(&mut fatal, &mut tasks).await;
        assert!(matches!(failure, NodeFailure::Panicked(_)), "{failure:?}");

        fatal_sender.send_replace(Some(FatalRaftError::Raft("by a test".to_owned())));
        let failure = first_failure(&mut fatal, &mut tasks).await;
        assert!(matches!(failure, NodeFailure::Consensus(_)), "{failure:?}");
    }
}
