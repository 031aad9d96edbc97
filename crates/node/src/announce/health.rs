//! HTTP health endpoints for load balancers, which respond with 200 (`yes`) or 503 (`no`).
//!
//! The endpoints have their own listener, so that other requests to the node cannot delay a health
//! check.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use quorate_net::{BoxIo, IpNetwork, Listener};
use quorate_proxy::{RoleWatch, skip_proxy_header};
use quorate_types::{Role, Standing};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::drain_status::RecentPasses;
use super::port_service::{read_only_problem, read_write_problem};
use super::probe::{DRAIN_QUERY, HealthProbe, PATHS, ProbeParseError};
use crate::core::context::NodeContext;
use crate::tasks::BackgroundTasks;

/// The maximum lifetime of a connection, which carries a single short request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum size of a request.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The interval between checks of whether this node is in contact with a Raft leader.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The lag above which a replica is not ready. Time without a leader counts too, so this must outlast
/// an election.
const READY_LAG_MAX: Duration = Duration::from_secs(2);

/// The socket of the health endpoints.
pub(crate) struct HealthListener {
    pub(crate) socket: Listener,
    /// The networks of the load balancers whose requests may start with a PROXY header.
    pub(crate) balancers: Arc<[IpNetwork]>,
}

/// Decides whether a health probe passes.
trait ProbeHandler: Send + Sync {
    fn passes(&self, probe: HealthProbe) -> bool;

    /// Returns the reason why a client of the probed port would not be served.
    fn failure_cause(&self, _probe: HealthProbe) -> Option<String> {
        None
    }

    /// Returns the status code for a probe with `?drain`.
    fn drain_status(&self, probe: HealthProbe) -> StatusCode {
        match self.passes(probe) {
            true => StatusCode::OK,
            false => StatusCode::NOT_FOUND,
        }
    }
}

pub(super) fn start(
    context: &Arc<NodeContext>,
    mut listener: HealthListener,
    tasks: &mut BackgroundTasks,
) {
    let evaluator = Arc::new(HealthProbeEvaluator {
        context: context.clone(),
        leader_contact_at: Mutex::new(None),
        recent_passes: RecentPasses::default(),
    });
    tasks.spawn(evaluator.clone().track_leader_contact());
    tasks.spawn(async move { serve(&mut listener, evaluator).await });
}

/// Serves the probes of a node that is not in a cluster yet, until the future is dropped.
pub(crate) async fn serve_unjoined(listener: &mut HealthListener) {
    struct Unavailable;

    impl ProbeHandler for Unavailable {
        fn passes(&self, probe: HealthProbe) -> bool {
            probe == HealthProbe::Live
        }
    }

    serve(listener, Arc::new(Unavailable)).await;
}

/// Evaluates health probes from this node's lease and its latest view of the cluster.
struct HealthProbeEvaluator {
    context: Arc<NodeContext>,
    /// The last time at which this node was in contact with a Raft leader.
    leader_contact_at: Mutex<Option<Instant>>,
    recent_passes: RecentPasses,
}

impl ProbeHandler for HealthProbeEvaluator {
    fn passes(&self, probe: HealthProbe) -> bool {
        match probe {
            // A node that drains its clients must not be killed.
            HealthProbe::Live => true,
            _ if !self.context.serving.on_health_check() => false,
            HealthProbe::Ready => self.is_ready(),
            HealthProbe::Primary => self.is_primary(),
            HealthProbe::Replica { max_lag } => {
                self.context.serving.may_serve_reads()
                    && self.context.placement().serves_applications()
                    && max_lag.is_none_or(|max| self.lag().is_some_and(|lag| lag <= max))
            }
            HealthProbe::ReadWrite | HealthProbe::ReadOnly => self.failure_cause(probe).is_none(),
        }
    }

    fn failure_cause(&self, probe: HealthProbe) -> Option<String> {
        match probe {
            HealthProbe::ReadWrite => read_write_problem(&self.context),
            HealthProbe::ReadOnly => read_only_problem(&self.context),
            _ => None,
        }
    }

    fn drain_status(&self, probe: HealthProbe) -> StatusCode {
        let (passes, is_stopping) = (self.passes(probe), self.context.serving.is_stopping());
        self.recent_passes.drain_status(probe, passes, is_stopping)
    }
}

impl HealthProbeEvaluator {
    async fn track_leader_contact(self: Arc<Self>) {
        loop {
            if self.context.participation.has_leader_contact() {
                *self.leader_contact_at.lock() = Some(Instant::now());
            }
            self.context.clock.sleep_aligned(POLL_INTERVAL).await;
        }
    }

    fn is_ready(&self) -> bool {
        let context = &self.context;
        let (view, members) = (context.cluster_view(), context.members());
        let node = context.node();
        let (Some(own), Some(member)) = (view.nodes.get(&node), members.get(&node)) else {
            return false;
        };
        // While a node with a new disk replays the log, it sees the membership of its predecessor.
        let has_joined = member.incarnation == context.identity.incarnation
            && (!own.learner || member.standing == Standing::Learner);
        let is_current = match own.role {
            Role::Primary => self.is_primary(),
            // A new voter counts only once the membership change is complete.
            _ if context.raft_view().joint => false,
            _ if own.placement.is_reporting => !own.may_differ(),
            // After a start, the lag in time counts from zero however much is missing.
            _ if own.lag_transactions > context.config.read_only.max_lag_transactions => false,
            _ => !own.may_differ() && self.lag().is_some_and(|lag| lag <= READY_LAG_MAX),
        };
        let is_set_up = context.serving.pending_setups.load(Ordering::SeqCst) == 0;
        own.healthy && has_joined && is_current && is_set_up
    }

    /// Returns whether this node's gate is open and its leader lease is valid.
    fn is_primary(&self) -> bool {
        let roles = &self.context.serving;
        let epoch = *roles.serving_epoch().borrow();
        epoch.is_some_and(|epoch| roles.may_serve(epoch, self.context.clock.boot_time()))
    }

    /// Returns the replication lag of the local mysqld, or `None` if this node has never been in
    /// contact with a leader.
    fn lag(&self) -> Option<Duration> {
        // This node cannot know what was committed since its last contact with a leader, so that
        // time counts as lag.
        let since_contact = self.leader_contact_at.lock().map(|at| at.elapsed())?;
        let view = self.context.cluster_view();
        let own = view.nodes.get(&self.context.node())?;
        let unobserved = since_contact
            .checked_sub(2 * POLL_INTERVAL)
            .unwrap_or_default();
        Some(Duration::from_millis(own.lag_ms) + unobserved)
    }
}

/// Serves health probes until the future is dropped. The listener limits the number of connections.
async fn serve(listener: &mut HealthListener, handler: Arc<dyn ProbeHandler>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.join_next(), if !connections.is_empty() => {}
            next = listener.socket.incoming.next() => match next {
                Some(Ok(io)) => {
                    let served = handle_connection(io, listener.balancers.clone(), handler.clone());
                    connections.spawn(async move {
                        if let Ok(Err(error)) = timeout(CONNECTION_TIMEOUT, served).await {
                            tracing::debug!(%error, "failed to serve a health probe connection");
                        }
                    });
                }
                Some(Err(error)) => tracing::debug!(
                    %error,
                    "failed to accept a health probe connection"
                ),
                None => return,
            },
        }
    }
}

async fn handle_connection(
    io: BoxIo,
    balancers: Arc<[IpNetwork]>,
    handler: Arc<dyn ProbeHandler>,
) -> std::io::Result<()> {
    let io = skip_proxy_header(io, &balancers).await?;
    let service = service_fn(move |request| {
        let response = respond(&request, &*handler);
        async { Ok::<_, Infallible>(response) }
    });
    let served = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .max_buf_size(REQUEST_BYTES_MAX)
        .keep_alive(false)
        .half_close(true)
        .serve_connection(TokioIo::new(io), service);
    served.await.map_err(std::io::Error::other)
}

fn respond<B>(request: &Request<B>, handler: &dyn ProbeHandler) -> Response<Full<Bytes>> {
    let (path, query) = (request.uri().path(), request.uri().query());
    let probe = HealthProbe::parse(path, query);
    let is_method_allowed = [Method::GET, Method::HEAD, Method::OPTIONS].contains(request.method());
    let failure_text = |probe| match handler.failure_cause(probe) {
        Some(cause) => format!("no\n{cause}"),
        None => "no".to_owned(),
    };
    let (code, text) = match probe {
        _ if !is_method_allowed => (
            StatusCode::METHOD_NOT_ALLOWED,
            "method not allowed; use GET, HEAD or OPTIONS".to_owned(),
        ),
        Ok(probe) if query == Some(DRAIN_QUERY) => match handler.drain_status(probe) {
            StatusCode::OK => (StatusCode::OK, "yes".to_owned()),
            code => (code, failure_text(probe)),
        },
        Ok(probe) if handler.passes(probe) => (StatusCode::OK, "yes".to_owned()),
        Ok(probe) => (StatusCode::SERVICE_UNAVAILABLE, failure_text(probe)),
        Err(ProbeParseError::UnknownPath) => (
            StatusCode::NOT_FOUND,
            format!("unknown path; the health endpoints are {PATHS}"),
        ),
        Err(ProbeParseError::InvalidQuery(reason)) => (StatusCode::BAD_REQUEST, reason),
    };
    let mut response = Response::new(Full::new(Bytes::from(text + "\n")));
    *response.status_mut() = code;
    let headers = response.headers_mut();
    for (name, value) in [
        (CACHE_CONTROL, "no-store"),
        (CONTENT_TYPE, "text/plain"),
        (ALLOW, "GET, HEAD, OPTIONS"),
    ] {
        headers.insert(name, http::HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests;
