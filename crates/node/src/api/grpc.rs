//! The node's gRPC server, which hosts the Raft service and all other gRPC services on one port.

use std::pin::Pin;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use quorate_consensus::{RaftService, grpc_server};
use quorate_net::{BoxIo, ClusterTls, Listener};
use quorate_wire::v1::admin_server::AdminServer;
use quorate_wire::v1::backup_server::BackupServer;
use quorate_wire::v1::catalog_server::CatalogServer;
use quorate_wire::v1::interruptions_server::InterruptionsServer;
use quorate_wire::v1::outcomes_server::OutcomesServer;
use quorate_wire::v1::passwords_server::PasswordsServer;
use quorate_wire::v1::reads_server::ReadsServer;
use quorate_wire::v1::sessions_server::SessionsServer;
use quorate_wire::v1::statements_server::StatementsServer;
use tokio::runtime::Handle;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::transport::server::Connected;

use crate::api::admin::AdminService;
use crate::api::catalog::CatalogService;
use crate::core::peers::handshakes::authenticate;
use crate::fresh_reads::ReplicaCatchUpWaitService;
use crate::interruptions::InterruptionsService;
use crate::outcome::service::CommitOutcomeService;
use crate::password_cache::PasswordCacheService;

/// How long responses may take to leave at shutdown. Raft and mysqld have stopped by then, and the peers' streams
/// never end by themselves.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(100);
/// Capacity of the channel that passes accepted connections of command-line clients to their
/// server. There are few such clients.
const CLI_CONNECTION_BACKLOG: usize = 16;

type ConnectionStream = Pin<Box<dyn Stream<Item = std::io::Result<BoxIo>> + Send>>;

/// The node's gRPC server, split into one server for other nodes and one for command-line clients.
pub(crate) struct GrpcServer {
    nodes: GrpcServerTask,
    commands: GrpcServerTask,
}

impl GrpcServer {
    /// Starts the server. Other nodes and all connections without TLS are served on the Raft
    /// runtime. Command-line clients are served on the current runtime, because framing and
    /// encrypting a backup would delay Raft heartbeats.
    pub(crate) fn start(
        raft_service: RaftService,
        admin: AdminService,
        listener: Listener,
        tls: Option<ClusterTls>,
        raft: &Handle,
    ) -> Self {
        let backup = BackupServer::new(admin.handlers.backup.clone());
        let catalog = CatalogServer::new(CatalogService {
            context: admin.context.clone(),
        });
        let outcomes = OutcomesServer::new(CommitOutcomeService::new(&admin.context));
        let (context, proxy) = (admin.context.clone(), admin.proxy.clone());
        let reads = ReadsServer::new(ReplicaCatchUpWaitService { context, proxy });
        let statements = StatementsServer::new(admin.handlers.statements.clone());
        let passwords =
            PasswordCacheService::new(&admin.context, &admin.proxy, &admin.handlers.accounts);
        let interruptions = InterruptionsServer::new(InterruptionsService {
            local: admin.handlers.interruptions.clone(),
            proxy: admin.proxy.clone(),
        });
        let routes = Routes::new(raft_service)
            .add_service(SessionsServer::new(admin.handlers.sessions.clone()))
            .add_service(AdminServer::new(admin))
            .add_service(backup)
            .add_service(catalog)
            .add_service(interruptions)
            .add_service(outcomes)
            .add_service(reads)
            .add_service(statements)
            .add_service(PasswordsServer::new(passwords));
        let (to_commands, commands) = mpsc::channel(CLI_CONNECTION_BACKLOG);
        let nodes = authenticate(listener.incoming, listener.local, tls).filter_map(move |io| {
            // The client has shown its certificate or, without TLS, is on this machine.
            if let Ok(io) = &io {
                io.pending_slot().release_on_input();
            }
            let node_connection = match io {
                // If the channel is full, or closed during shutdown, serve the connection on the
                // Raft runtime.
                Ok(io) if io.connect_info().is_cli() => {
                    let refused = to_commands.try_send(Ok(io)).err();
                    refused.map(TrySendError::into_inner)
                }
                io => Some(io),
            };
            std::future::ready(node_connection)
        });
        let commands = Box::pin(ReceiverStream::new(commands));
        Self {
            nodes: GrpcServerTask::start(routes.clone(), Box::pin(nodes), raft),
            commands: GrpcServerTask::start(routes, commands, &Handle::current()),
        }
    }

    /// Stops accepting requests and waits, up to a timeout, for in-flight requests to finish.
    pub(crate) async fn stop(self) {
        tokio::join!(self.nodes.stop(), self.commands.stop());
    }
}

/// A gRPC server that runs on one tokio runtime. Each connection has its own task, so the server
/// must be stopped explicitly: dropping it is not enough.
struct GrpcServerTask {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl GrpcServerTask {
    /// Spawns the server on `runtime`. This function is not generic, so that the gRPC servers are
    /// compiled only once, in this crate.
    fn start(routes: Routes, connections: ConnectionStream, runtime: &Handle) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let serve = grpc_server().add_routes(routes);
        let serve = serve.serve_with_incoming_shutdown(connections, async {
            let _ = stopped.await;
        });
        let task = runtime.spawn(async move {
            if let Err(error) = serve.await {
                tracing::error!(%error, "gRPC server failed");
            }
        });
        Self { stop, task }
    }

    async fn stop(self) {
        let _ = self.stop.send(());
        let mut task = self.task;
        if timeout(SHUTDOWN_TIMEOUT, &mut task).await.is_err() {
            task.abort();
        }
    }
}
