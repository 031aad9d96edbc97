//! Creates the components of a node, connects them, and starts their tasks in dependency order.

use std::sync::Arc;

use prometheus_client::registry::Registry;
use quorate_consensus::RaftService;
use quorate_mysqld::{Host, Settings};
use quorate_net::{Listener, Net};
use quorate_role::Input;
use tokio::sync::{Mutex, mpsc, watch};

use crate::alter::{self, PortChanges};
use crate::announce;
use crate::api::admin::{AdminService, Questions};
use crate::api::backup::BackupService;
use crate::api::export::exporter;
use crate::api::grpc::GrpcServer;
use crate::api::metrics::register_status;
use crate::api::server_check::checker;
use crate::backlog;
use crate::context::Context;
use crate::control::driver::Driver;
use crate::control::ports::{start_gate, start_proxy};
use crate::follow;
use crate::fresh;
use crate::http;
use crate::jobs::Jobs;
use crate::jobs::new_connections::NewConnections;
use crate::known_passwords::{outdated_secrets, own_accounts};
use crate::leader::clone_permits::ClonePermits;
use crate::leader::membership::Membership;
use crate::leader::retention::Retainer;
use crate::outcome::service::{OutcomeService, router as outcome_router};
use crate::peers::handshakes::secure;
use crate::server::errant::{JudgeOwn, OwnErrant};
use crate::server::observer::Observer;
use crate::server::shared_settings::{ExecuteWith, SettingsKeeper};
use crate::server::state::ServerState;
use crate::server::statement_settings::StatementsService;
use crate::server::{
    Server, bypass, closed_binlogs, disk, durable, feed, kept_cuts, own_accounts, pulse,
    taken_gtids, unlogged_sessions, views,
};
use crate::start::joining::Joining;
use crate::start::listeners::Listeners;
use crate::tasks::Tasks;
use crate::verify::{self, Verifier};
use crate::view::cluster::ViewMaker;
use crate::view::own::OwnView;
use crate::view::reports;

/// The handles that keep a node's components running, and are needed to stop them.
pub(crate) struct Wired {
    pub(crate) stopped: watch::Receiver<bool>,
    pub(crate) tasks: Tasks,
    pub(crate) grpc: GrpcServer,
}

/// Starts all components of a node whose Raft instance is already running.
pub(crate) fn wire<N: Net, H: Host>(
    context: &Arc<Context>,
    (net, host, settings): (N, H, Settings),
    listeners: Listeners,
    raft_service: RaftService,
    registry: Registry,
    inputs: mpsc::Receiver<Input>,
) -> Wired {
    let own_feed = listeners.where_own_server_follows();
    let server = Server::new(context, net, host, &own_feed);
    // Only the jobs and the monitoring tasks may hold this, because capture runs until it is
    // dropped.
    let state = server.state(settings);
    let mut tasks = Tasks::default();

    // The client ports, the gate and the feed.
    tasks.spawn(context.roles.clone().watch_lease(context.clock.clone()));
    let permits = ClonePermits::start(context, &mut tasks);
    let gate = start_gate(context, &server, listeners.gate, &mut tasks);
    let split = listeners.read_write_split;
    let ports = (listeners.read_write, listeners.read_only, split);
    fresh::start(context, &server);
    let accounts = own_accounts(&server);
    let (alter, answer_port) = alter::start(context, &server, &mut tasks);
    let asks = (&accounts, PortChanges::of(context, &answer_port));
    let proxy = start_proxy(context, &server.net, asks, &gate, ports, &mut tasks);
    feed::start(
        context,
        &server,
        (listeners.feed, listeners.own_feed),
        &mut tasks,
    );

    // Role control, its jobs, and the monitoring of mysqld.
    let tables = Verifier::start(context, &server.net, &mut tasks);
    let connections = NewConnections::new(context, &gate, &proxy);
    let jobs = Jobs::new(
        context,
        &server,
        state.clone(),
        permits.clone(),
        connections,
    );
    let stopped = Driver::start(context, jobs, inputs, &mut tasks);
    let follow = follow::start(context, &server, state.clone(), &mut tasks);
    let (judge, execute_with) = watch_server(context, &server, state, &mut tasks);
    tasks.spawn(verify::forget_replaced(context.clone()));

    // Peer status reports, log retention and cluster membership.
    let reports = reports::start(context, &mut tasks);
    Retainer::start(context, &mut tasks);
    let own = OwnView::new(context, gate, proxy.clone());
    let status = ViewMaker::start(own.clone(), reports, context, &mut tasks);
    let membership = Membership::start(context, &mut tasks);
    Joining::start(context, &membership, &mut tasks);

    // The gRPC, health check and HTTP endpoints.
    let (export, archive) = exporter(context, &server.net, own_feed);
    let admin = AdminService {
        context: context.clone(),
        own,
        membership,
        permits,
        proxy,
        questions: Questions {
            backup: BackupService::new(context, &server, archive),
            export,
            check: checker(&server),
            accounts,
            tables,
            judge,
            statements: StatementsService {
                execute_with,
                answer_port,
            },
            alter,
            follow,
        },
    };
    let (tls, runtime) = (context.tls.clone(), &context.raft_runtime);
    let grpc = GrpcServer::start((raft_service, admin), listeners.grpc, tls, runtime);
    announce::start(context, &server.net, listeners.health, &mut tasks);
    serve_http(context, listeners.http, status, registry, &mut tasks);
    Wired {
        stopped,
        tasks,
        grpc,
    }
}

fn serve_http(
    context: &Arc<Context>,
    mut listener: Listener,
    status: ViewMaker,
    mut registry: Registry,
    tasks: &mut Tasks,
) {
    register_status(context, &mut registry);
    // Choose TLS by the configured address, as the feed does, because a host name may resolve
    // differently later.
    if !context.config.listen.http.is_local() {
        listener.incoming = Box::pin(secure(listener.incoming, context.tls.clone()));
    }
    let router = http::router(Arc::new(status), Arc::new(registry))
        .merge(outcome_router(OutcomeService::new(context)));
    tasks.spawn(http::serve(listener, router));
}

/// Starts the tasks that monitor mysqld. Returns the handlers for two kinds of peer requests:
/// reporting the server's condition for a recovery, and overriding its applier's settings.
fn watch_server<N: Net, H: Host>(
    context: &Arc<Context>,
    server: &Arc<Server<N, H>>,
    state: Arc<Mutex<ServerState<N, H>>>,
    tasks: &mut Tasks,
) -> (JudgeOwn, ExecuteWith) {
    tasks.spawn(pulse::watch(context.clone(), server.clone()));
    tasks.spawn(disk::probe(context.clone()));
    bypass::start(context, server, tasks);
    tasks.spawn(closed_binlogs::judge_them(context.clone(), server.clone()));
    tasks.spawn(unlogged_sessions::end_them(context.clone(), server.clone()));
    tasks.spawn(own_accounts::keep(context.clone(), server.clone()));
    tasks.spawn(outdated_secrets::watch(context.clone(), server.clone()));
    Observer::start(context, server, state.clone(), tasks);
    tasks.spawn(durable::keep(context.clone(), server.clone()));
    tasks.spawn(taken_gtids::watch(
        context.clone(),
        server.clone(),
        state.clone(),
    ));
    tasks.spawn(kept_cuts::prune(context.clone(), server.clone()));
    tasks.spawn(views::watch(context.clone(), server.clone()));
    tasks.spawn(backlog::track(context.clone(), server.clone()));
    let execute_with = SettingsKeeper::start(context, server, state, tasks);
    (OwnErrant::start(context, server, tasks), execute_with)
}
