//! The HTTP server and its routes.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{Html, IntoResponse};
use axum::routing::get;
use axum::{Json, Router};
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use prometheus_client::registry::Registry;
use quorate_net::{BoxIo, Listener};
use quorate_types::{NodeView, Role};
use quorate_wire::status_json::StatusJson;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{HistoryJson, LiveSamplesJson};

/// The reason why `/healthz` reports this node as unhealthy. Each `message` is the node's status message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HealthCheckError {
    #[error("{message}")]
    NotInCluster { message: String },
    #[error("{}", NodeView::STARTING)]
    Starting,
    #[error("shutting down")]
    Stopping,
    #[error("{role}: {message}")]
    Unhealthy { role: Role, message: String },
}

/// The source of the data that the HTTP routes serve. Its methods are called on every request, so
/// they must be cheap and must not block.
pub trait StatusSource: Send + Sync + 'static {
    fn status(&self) -> StatusJson;

    /// Resolves, within a second, when [`Self::status`] reflects everything that happened before the call.
    fn refresh(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Returns the chart samples and events of the last day. Empty while this node is not in a
    /// cluster.
    fn history(&self) -> HistoryJson {
        HistoryJson::default()
    }

    /// Returns the high-resolution chart samples of the last minutes. Empty while this node is not
    /// in a cluster.
    fn live(&self) -> LiveSamplesJson {
        LiveSamplesJson::default()
    }

    /// Returns `Ok` if this node is healthy.
    fn check_health(&self) -> Result<(), HealthCheckError>;

    /// Returns a one-line summary of the cluster's fault tolerance, or an empty string if it is
    /// unknown.
    fn summary(&self) -> String;
}

/// The time within which a client must send a complete request header.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum lifetime of a connection, which ends the wait for a client that does not read.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum size of a request header. Browsers add the cookies of other services on the host.
const HEADER_BYTES_MAX: usize = 64 << 10;

pub const METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Builds the HTTP routes. `registry` holds the metrics of all crates.
pub fn router(source: Arc<dyn StatusSource>, registry: Arc<Registry>) -> Router {
    let metrics = move || async move {
        let mut text = String::new();
        match prometheus_client::encoding::text::encode(&mut text, &registry) {
            Ok(()) => ([(CONTENT_TYPE, METRICS_CONTENT_TYPE)], text).into_response(),
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        }
    };
    Router::new()
        .route("/", get(|| async { Html(include_str!("dashboard.html")) }))
        .route("/api/status", get(status))
        .route("/api/history", get(history))
        .route("/api/live", get(live))
        .route("/healthz", get(health))
        .with_state(source)
        .route("/metrics", get(metrics))
}

async fn status(State(source): State<Arc<dyn StatusSource>>) -> impl IntoResponse {
    source.refresh().await;
    ([(CACHE_CONTROL, "no-store")], Json(source.status()))
}

async fn history(State(source): State<Arc<dyn StatusSource>>) -> impl IntoResponse {
    ([(CACHE_CONTROL, "no-store")], Json(source.history()))
}

async fn live(State(source): State<Arc<dyn StatusSource>>) -> impl IntoResponse {
    ([(CACHE_CONTROL, "no-store")], Json(source.live()))
}

/// Serves `/healthz`. The status code and the first line describe this node only, because a load
/// balancer must not remove a node for a problem on another one. The second line summarizes the
/// cluster.
async fn health(State(source): State<Arc<dyn StatusSource>>) -> impl IntoResponse {
    let (code, own_line) = match source.check_health() {
        Ok(()) => (StatusCode::OK, "ok".to_owned()),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    let lines = [own_line, source.summary()];
    let lines = lines.iter().filter(|line| !line.is_empty());
    (
        code,
        lines.map(|line| format!("{line}\n")).collect::<String>(),
    )
}

/// Serves HTTP until the future is dropped, which closes every connection. The future is boxed so
/// that it is compiled once in this crate, and not in each crate that instantiates a `Net`.
///
/// No connection waits for another, so the listener must limit their number with
/// [`quorate_net::limit_pending`].
pub fn serve(listener: Listener, router: Router) -> BoxFuture<'static, ()> {
    Box::pin(serve_incoming(listener.incoming, router))
}

/// Like [`serve`], but accepts connections from a stream, so that the caller can add TLS and reuse
/// the listener afterwards.
pub(crate) async fn serve_incoming(
    incoming: impl Stream<Item = std::io::Result<BoxIo>>,
    router: Router,
) {
    let mut incoming = std::pin::pin!(incoming);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.join_next(), if !connections.is_empty() => {}
            next = incoming.next() => match next {
                Some(Ok(io)) => {
                    connections.spawn(handle_connection(io, router.clone()));
                }
                Some(Err(error)) => tracing::debug!(%error, "failed to accept an HTTP connection"),
                None => return,
            },
        }
    }
}

/// Serves one request. With keep-alive, a client that pipelines requests and reads nothing would
/// keep the node busy until the socket's buffer is full.
async fn handle_connection(io: BoxIo, router: Router) {
    let served = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_READ_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(io), TowerToHyperService::new(router));
    if let Ok(Err(error)) = timeout(CONNECTION_TIMEOUT, served).await {
        tracing::debug!(%error, "failed to serve an HTTP connection");
    }
}
