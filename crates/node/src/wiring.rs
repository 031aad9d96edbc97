//! Creates the components of a node, connects them, and starts their tasks in dependency order.

use std::sync::Arc;

use prometheus_client::registry::Registry;
use quorate_consensus::RaftService;
use quorate_mysqld::{Host, MysqldSettings};
use quorate_net::{Listener, Net};
use quorate_proxy::WriteThrottle;
use quorate_role::RoleInput;
use tokio::sync::{Mutex, mpsc, watch};

use crate::alter;
use crate::announce;
use crate::api::admin::{AdminService, MysqldRequestHandlers};
use crate::api::backup::BackupService;
use crate::api::export::BinlogExporter;
use crate::api::grpc::GrpcServer;
use crate::api::metrics::register_status;
use crate::api::sessions::SessionsService;
use crate::api::statements::StatementsService;
use crate::backlog;
use crate::before_writes::PrepareForClients;
use crate::core::context::NodeContext;
use crate::core::control::driver::RoleStateMachineDriver;
use crate::core::handles::CoreHandles;
use crate::core::hooks::JobHooks;
use crate::core::jobs::JobRunner;
use crate::core::jobs::connection_hold::ClientConnectionPauser;
use crate::core::jobs::gtid_recovery::reused_gtids;
use crate::core::leader::clone_permits::ClonePermitManager;
use crate::core::leader::membership::MembershipController;
use crate::core::leader::retention::LogRetentionTask;
use crate::core::monitor::runner::CheckRunner;
use crate::core::peers::handshakes::accept_tls;
use crate::core::server::errant::LocalErrantGtidHandler;
use crate::core::server::state::MysqldProcessAndSessions;
use crate::core::server::{ManagedServer, bypass, feed, watchdog};
use crate::core::start::joining::ClusterJoinTask;
use crate::follow;
use crate::fresh_reads;
use crate::http;
use crate::interruptions::NodeInterruptions;
use crate::monitor;
use crate::outcome::service::{CommitOutcomeService, router as outcome_router};
use crate::password_cache::LocalAccountLookup;
use crate::placement::keep_primary_placed;
use crate::ports::{ProxyServices, start_gate, start_proxy};
use crate::proposal_analysis::ProposalAnalysis;
use crate::settings::shared_settings::SettingsSynchronizer;
use crate::shutdown::ClientDrain;
use crate::start::listeners::Listeners;
use crate::start::member_file;
use crate::tasks::BackgroundTasks;
use crate::verify::ConsistencyChecker;
use crate::verify::late_values::LateValueTracker;
use crate::view::cluster::ClusterViewBuilder;
use crate::view::own::LocalNodeStatusBuilder;
use crate::view::reports::{self, PeerMessages};

/// The handles that keep a node's components running, and are needed to stop them.
pub(crate) struct NodeShutdownHandles {
    pub(crate) drain: ClientDrain,
    pub(crate) stopped: watch::Receiver<bool>,
    pub(crate) tasks: BackgroundTasks,
    pub(crate) grpc: GrpcServer,
}

/// The dependencies with which a node reaches, controls and starts its mysqld.
pub(crate) struct MysqldDependencies<N, H> {
    net: N,
    host: H,
    settings: MysqldSettings,
}

impl<N, H> MysqldDependencies<N, H> {
    pub(crate) fn new(net: N, host: H, settings: MysqldSettings) -> Self {
        Self {
            net,
            host,
            settings,
        }
    }
}

/// Starts all components of a node whose Raft instance is already running.
pub(crate) fn start_components<N: Net, H: Host>(
    context: &Arc<NodeContext>,
    handles: &CoreHandles,
    mysqld: MysqldDependencies<N, H>,
    listeners: Listeners,
    raft_service: RaftService,
    mut registry: Registry,
    inputs: mpsc::Receiver<RoleInput>,
) -> NodeShutdownHandles {
    let (local_feed, applications) = (listeners.local_feed_endpoint(), listeners.applications);
    let (net, host) = (mysqld.net, mysqld.host);
    let server = &ManagedServer::new(context, net, host, &local_feed, Box::new(PrepareForClients));
    // Only the jobs and the monitoring tasks may hold this, because capture runs until it is
    // dropped.
    let state = server.new_state(mysqld.settings);
    let throttle = &WriteThrottle::registered(&mut registry);
    let mut all_tasks = BackgroundTasks::default();
    let tasks = &mut all_tasks;

    // The client ports, the gate and the feed.
    tasks.spawn(context.serving.clone().watch_lease(context.clock.clone()));
    let permits = ClonePermitManager::start(context, tasks);
    let reports = reports::start(context, &handles.consensus, tasks);
    let contacts = PeerMessages::new(context, &reports);
    let gate = start_gate(context, server, contacts, throttle, listeners.gate, tasks);
    fresh_reads::start(context, server);
    let accounts = LocalAccountLookup::new(server.clone(), context.serving.views.accounts.clone());
    let alter = alter::start(context, server.clone(), tasks);
    let services = ProxyServices {
        accounts: &accounts,
        table_changes: alter.client,
        own_gate: &gate,
        peer_contacts: PeerMessages::new(context, &reports),
    };
    let proxy = start_proxy(context, &server.net, services, applications, tasks);
    feed::start(context, server, listeners.feed, listeners.local_feed, tasks);

    // Role control, its jobs, and the monitoring of mysqld.
    let verifier = ConsistencyChecker::start(context, server.clone(), tasks);
    let connections = ClientConnectionPauser::new(context, &gate, &proxy);
    let drain = ClientDrain::new(context, &gate, &proxy);
    let jobs = new_job_runner(context, server, &state, &permits, connections, throttle);
    let stopped = RoleStateMachineDriver::start(context, jobs, inputs, tasks);
    let follow = follow::start(context, &handles.consensus, server, state.clone(), tasks);
    start_server_monitoring(context, server, &state, handles, throttle, tasks);
    SettingsSynchronizer::start(context, server, state, tasks);

    // Log retention, the status and cluster membership.
    LogRetentionTask::start(context, tasks);
    let local_view = LocalNodeStatusBuilder::new(context, gate.clone(), proxy.clone());
    let status = ClusterViewBuilder::start(local_view.clone(), reports, context, tasks);
    let membership = MembershipController::start(context, tasks);
    ClusterJoinTask::start(context, &membership, tasks);
    tasks.spawn(keep_primary_placed(context.clone()));
    tasks.spawn(member_file::keep_current(context.clone()));

    // The gRPC, health check and HTTP endpoints.
    let exporter = BinlogExporter::new(context, server.net.clone(), local_feed);
    let sessions = SessionsService::new(context, server.clone(), &proxy, &gate, throttle);
    let admin = AdminService {
        context: context.clone(),
        own_view: local_view,
        membership,
        permits,
        proxy,
        handlers: MysqldRequestHandlers {
            backup: BackupService::new(context, server, exporter.clone()),
            exporter,
            server: server.clone(),
            accounts,
            interruptions: NodeInterruptions::new(context, &gate),
            sessions,
            tables: verifier,
            server_validator: LocalErrantGtidHandler::new(context, server.clone()),
            statements: StatementsService::new(context, alter.remote),
            alter: alter.admin,
            follow,
        },
    };
    let (tls, runtime) = (context.tls.clone(), &context.runtimes.raft);
    let grpc = GrpcServer::start(raft_service, admin, listeners.grpc, tls, runtime);
    announce::start(context, &server.net, listeners.health, tasks);
    serve_http(context, listeners.http, status, registry, tasks);
    NodeShutdownHandles {
        drain,
        stopped,
        tasks: all_tasks,
        grpc,
    }
}

/// Creates the runner of the jobs, and attaches the features to its hooks.
fn new_job_runner<N: Net, H: Host>(
    context: &Arc<NodeContext>,
    server: &Arc<ManagedServer<N, H>>,
    state: &Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
    permits: &Arc<ClonePermitManager>,
    connections: ClientConnectionPauser,
    throttle: &WriteThrottle,
) -> Arc<JobRunner<N, H>> {
    let hooks = JobHooks {
        proposals: Box::new(ProposalAnalysis {
            context: context.clone(),
            server: server.clone(),
            throttle: throttle.clone(),
        }),
        divergence: Box::new(LateValueTracker(context.clone())),
    };
    JobRunner::new(
        context,
        server,
        state.clone(),
        permits.clone(),
        connections,
        hooks,
    )
}

fn serve_http(
    context: &Arc<NodeContext>,
    mut listener: Listener,
    status: ClusterViewBuilder,
    mut registry: Registry,
    tasks: &mut BackgroundTasks,
) {
    register_status(context, &mut registry);
    // Choose TLS by the configured address, as the feed does, because a host name may resolve
    // differently later.
    if !context.config.listen.http.is_local() {
        listener.incoming = Box::pin(accept_tls(listener.incoming, context.tls.clone()));
    }
    let router = http::router(Arc::new(status), Arc::new(registry))
        .merge(outcome_router(CommitOutcomeService::new(context)));
    tasks.spawn(http::serve(listener, router));
}

/// Starts the tasks that monitor mysqld.
fn start_server_monitoring<N: Net, H: Host>(
    context: &Arc<NodeContext>,
    server: &Arc<ManagedServer<N, H>>,
    state: &Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
    handles: &CoreHandles,
    throttle: &WriteThrottle,
    tasks: &mut BackgroundTasks,
) {
    tasks.spawn(watchdog::watch(context.clone(), server.clone()));
    bypass::start(context, server, tasks);
    tasks.spawn(reused_gtids::watch(
        context.clone(),
        server.clone(),
        state.clone(),
    ));
    let mut checks = CheckRunner {
        context,
        server,
        tasks,
    };
    crate::core::monitor::start(&mut checks, state.clone());
    monitor::start(&mut checks);
    backlog::start(&mut checks, &handles.ack_delay, throttle);
}
