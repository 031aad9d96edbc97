//! The node's port for standalone proxies (decision 13).
//!
//! Whoever connects here is a proxy, whatever its certificate says, and is known only by its TCP address.

mod accounts;
mod schema_changes;
mod service;
mod tickets;
mod updates;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use quorate_config::Config;
use quorate_net::{BoxIo, ClusterTls, IncomingConnections, Listener, TlsError};
use quorate_proxy::{GateHandle, Proxy, ProxyPortService, address_of_proxy};
use quorate_types::error_chain;
use quorate_wire::v1::proxies_server::ProxiesServer;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use self::schema_changes::ProxySchemaChanges;
use self::service::ProxiesService;
pub(crate) use self::service::ProxyRequestHandlers;
use self::tickets::TicketKey;
use crate::core::context::NodeContext;
use crate::core::shared_state::warnings::WarningKind;
use crate::tasks::BackgroundTasks;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const SERVICE_BACKLOG: usize = 64;
const SERVICES: [ProxyPortService; 3] = [
    ProxyPortService::Gate,
    ProxyPortService::Rpc,
    ProxyPortService::Session,
];
const REQUESTS_PER_CONNECTION: u32 = 256;
/// These three bound the memory of requests whose bodies have not arrived completely.
const REQUESTS_MAX: usize = 1024;
const UNREAD_BYTES_PER_CONNECTION: u32 = 64 << 10;
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const REQUEST_BYTES_MAX: usize = 256 << 10;

pub(crate) struct ProxyListener {
    pub(crate) socket: Listener,
    /// `None` only in a cluster without TLS, all of whose ports are on loopback.
    pub(crate) tls: Option<ClusterTls>,
}

pub(crate) fn load_proxy_tls(
    config: &Config,
    cluster: Option<&ClusterTls>,
) -> Result<Option<ClusterTls>, TlsError> {
    let ca = config
        .tls
        .as_ref()
        .and_then(|files| files.proxy_ca.as_ref());
    cluster
        .zip(ca)
        .map(|(cluster, ca)| cluster.for_proxies(ca))
        .transpose()
}

pub(crate) fn start(
    context: &Arc<NodeContext>,
    listener: ProxyListener,
    gate: &GateHandle,
    proxy: &Arc<Proxy>,
    handlers: ProxyRequestHandlers,
    tasks: &mut BackgroundTasks,
) {
    let mut senders = Vec::new();
    let [to_gate, to_rpc, to_sessions] = SERVICES.map(|_| -> IncomingConnections {
        let (sender, receiver) = mpsc::channel(SERVICE_BACKLOG);
        senders.push(sender);
        Box::pin(ReceiverStream::new(receiver).map(Ok))
    });
    let (runtime, tickets) = (
        &context.runtimes.sessions,
        Arc::new(TicketKey::new(context.cluster, &context.secrets)),
    );
    tasks.spawn_on(runtime, accept(context.clone(), listener, senders));
    tasks.spawn_on(
        runtime,
        gate.clone().serve_standalone(to_gate, tickets.clone()),
    );
    let schema_changes = Arc::new(ProxySchemaChanges::new(
        context.clone(),
        tickets.clone(),
        handlers.table_changes.clone(),
    ));
    tasks.spawn_on(
        runtime,
        proxy
            .clone()
            .run_for_standalone(to_sessions, schema_changes.clone()),
    );
    let service = ProxiesService::new(
        context,
        handlers,
        tickets,
        schema_changes,
        updates::publish_views(context, tasks),
    );
    let service = ProxiesServer::new(service).max_decoding_message_size(REQUEST_BYTES_MAX);
    let mut server = tonic::transport::Server::builder()
        .max_concurrent_streams(REQUESTS_PER_CONNECTION)
        .initial_connection_window_size(UNREAD_BYTES_PER_CONNECTION)
        .timeout(EXCHANGE_TIMEOUT)
        .layer(tower::limit::GlobalConcurrencyLimitLayer::new(REQUESTS_MAX));
    tasks.spawn_on(
        runtime,
        server
            .add_service(service)
            .serve_with_incoming(to_rpc)
            .map(drop),
    );
}

/// Authenticates each connection, and passes it to the one of [`SERVICES`] that it asks for.
async fn accept(
    context: Arc<NodeContext>,
    listener: ProxyListener,
    services: Vec<mpsc::Sender<BoxIo>>,
) {
    let (mut tls, mut reloads) = (
        listener.tls,
        context.tls.as_ref().map(ClusterTls::certificate_expiry),
    );
    let services = &services;
    listener
        .socket
        .incoming
        .for_each_concurrent(None, |io| {
            // This port follows each reload of the node's certificates.
            if reloads
                .as_mut()
                .is_some_and(|reloads| reloads.borrow_and_update().has_changed())
            {
                let result = load_proxy_tls(&context.config, context.tls.as_ref())
                    .map(|loaded| tls = loaded);
                let text = result.err().map(|error| {
                    format!(
                        "failed to reload tls.proxy_ca, so the next start would fail: {}",
                        error_chain(&error)
                    )
                });
                context
                    .shared
                    .warnings
                    .set_about(WarningKind::ReloadFailed, "proxy CA", text);
            }
            let tls = tls.clone();
            let handshake = async move {
                let mut io = io.ok()?;
                if let Some(tls) = tls {
                    io = tls.accept(io).await.ok()?.0;
                }
                let code = io.read_u8().await.ok()?;
                io.pending_slot().release();
                io.set_peer(address_of_proxy(io.peer()));
                services[SERVICES.iter().position(|service| *service as u8 == code)?]
                    .send(io)
                    .await
                    .ok()
            };
            tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).map(drop)
        })
        .await;
}
