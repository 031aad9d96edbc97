use std::pin::Pin;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use quorate_consensus::{RaftService, grpc_server};
use quorate_net::{BoxIo, Listener, Tls};
use quorate_wire::v1::admin_server::AdminServer;
use quorate_wire::v1::backup_server::BackupServer;
use quorate_wire::v1::outcomes_server::OutcomesServer;
use quorate_wire::v1::passwords_server::PasswordsServer;
use quorate_wire::v1::reads_server::ReadsServer;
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
use crate::fresh::ReadsService;
use crate::known_passwords::PasswordsService;
use crate::outcome::service::OutcomeService;
use crate::peers::handshakes::secure;

/// How long requests that are being answered may take at a stop.
const STOP_MAX: Duration = Duration::from_secs(1);
/// Connections of commands that wait for their server: they are few.
const COMMANDS_WAIT_MAX: usize = 16;

type Connections = Pin<Box<dyn Stream<Item = std::io::Result<BoxIo>> + Send>>;

/// The server of Raft's and the admin's requests.
pub(crate) struct GrpcServer {
    nodes: Part,
    commands: Part,
}

impl GrpcServer {
    /// Commands are answered in the current runtime, as framing and encryption of a backup would hold up heartbeats;
    /// nodes in Raft's, and so is whoever comes without TLS.
    pub(crate) fn start(
        (raft_service, admin): (RaftService, AdminService),
        listener: Listener,
        tls: Option<Tls>,
        raft: &Handle,
    ) -> Self {
        let backup = BackupServer::new(admin.questions.backup.clone());
        let outcomes = OutcomesServer::new(OutcomeService::new(&admin.context));
        let context = admin.context.clone();
        let reads = ReadsServer::new(ReadsService { context });
        let statements = StatementsServer::new(admin.questions.statements.clone());
        let passwords =
            PasswordsService::new(&admin.context, &admin.proxy, &admin.questions.accounts);
        let routes = Routes::new(raft_service)
            .add_service(AdminServer::new(admin))
            .add_service(backup)
            .add_service(outcomes)
            .add_service(reads)
            .add_service(statements)
            .add_service(PasswordsServer::new(passwords));
        let (to_commands, commands) = mpsc::channel(COMMANDS_WAIT_MAX);
        let nodes = secure(listener.incoming, tls).filter_map(move |io| {
            let of_a_node = match io {
                // Nobody takes them at a stop.
                Ok(io) if io.connect_info().is_command() => {
                    let refused = to_commands.try_send(Ok(io)).err();
                    refused.map(TrySendError::into_inner)
                }
                io => Some(io),
            };
            std::future::ready(of_a_node)
        });
        let commands = Box::pin(ReceiverStream::new(commands));
        Self {
            nodes: Part::start(routes.clone(), Box::pin(nodes), raft),
            commands: Part::start(routes, commands, &Handle::current()),
        }
    }

    /// Takes no more requests, and returns when those that came are answered.
    pub(crate) async fn stop(self) {
        tokio::join!(self.nodes.stop(), self.commands.stop());
    }
}

/// Answers in one runtime. Its connections are tasks of their own, so it is not enough to drop it.
struct Part {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Part {
    /// Nothing here is generic: the servers are then compiled in this crate, once.
    fn start(routes: Routes, connections: Connections, runtime: &Handle) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let serve = grpc_server().add_routes(routes);
        let serve = serve.serve_with_incoming_shutdown(connections, async {
            let _ = stopped.await;
        });
        let task = runtime.spawn(async move {
            if let Err(error) = serve.await {
                tracing::error!(%error, "the gRPC server ended");
            }
        });
        Self { stop, task }
    }

    async fn stop(self) {
        let _ = self.stop.send(());
        let mut task = self.task;
        if timeout(STOP_MAX, &mut task).await.is_err() {
            task.abort();
        }
    }
}
