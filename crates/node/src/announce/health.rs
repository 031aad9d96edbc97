//! HTTP health endpoints for load balancers, which respond with 200 (`yes`) or 503 (`no`).
//!
//! The endpoints have their own listener, so that other requests to the node cannot delay a health
//! check.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_net::{BoxIo, Listener};
use quorate_proxy::RoleWatch;
use quorate_types::{NodeView, Role, Writer};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};

use super::question::{Misunderstood, PATHS, Question};
use crate::context::Context;
use crate::lock::lock;
use crate::tasks::Tasks;

/// The maximum lifetime of a connection, which carries a single short request.
const CONNECTION_MAX: Duration = Duration::from_secs(2);
/// The connection limit. A new connection evicts the oldest one, so idle clients cannot lock out a
/// load balancer.
const CONNECTIONS_MAX: usize = 64;
/// The interval between checks of whether this node is in contact with a Raft leader.
const LOOK: Duration = Duration::from_millis(100);

/// A callback that returns whether a health probe passes.
type Judge = Arc<dyn Fn(Question) -> bool + Send + Sync>;

pub(super) fn start(context: &Arc<Context>, listener: Listener, tasks: &mut Tasks) {
    let known = Arc::new(Known {
        context: context.clone(),
        heard_at: Mutex::new(None),
    });
    tasks.spawn(known.clone().listen_for_a_leader());
    tasks.spawn(serve(
        listener,
        Arc::new(move |question| known.answer(question)),
    ));
}

/// Evaluates health probes from this node's lease and its latest view of the cluster.
struct Known {
    context: Arc<Context>,
    /// The last time at which this node was in contact with a Raft leader.
    heard_at: Mutex<Option<Instant>>,
}

impl Known {
    async fn listen_for_a_leader(self: Arc<Self>) {
        let mut look = tokio::time::interval(LOOK);
        loop {
            look.tick().await;
            if self.context.participation.is_heard() {
                *lock(&self.heard_at) = Some(Instant::now());
            }
        }
    }

    fn answer(&self, question: Question) -> bool {
        match question {
            Question::Primary => self.is_primary(),
            Question::Replica { max_lag } => {
                self.context.roles.may_serve_reads()
                    && max_lag.is_none_or(|max| self.lag().is_some_and(|lag| lag <= max))
            }
            Question::ReadWrite => {
                self.takes_writes()
                    && self.context.applied_state().settings.writer == Writer::Clients
            }
            Question::ReadOnly => self.context.roles.may_serve_reads() || self.leads_to_a_reader(),
        }
    }

    /// Returns whether this node's gate is open and its leader lease is valid.
    fn is_primary(&self) -> bool {
        let roles = &self.context.roles;
        let epoch = *roles.serving().borrow();
        epoch.is_some_and(|epoch| roles.may_serve(epoch, self.context.clock.boot_time()))
    }

    /// Returns the replication lag of the local mysqld, or `None` if this node has never been in
    /// contact with a leader.
    fn lag(&self) -> Option<Duration> {
        // This node cannot know what was committed since its last contact with a leader, so that
        // time counts as lag.
        let silent = lock(&self.heard_at).map(|at| at.elapsed())?;
        let view = self.context.cluster_view();
        let own = view.nodes.get(&self.context.node())?;
        let unheard = silent.checked_sub(2 * LOOK).unwrap_or_default();
        Some(Duration::from_millis(own.lag_ms) + unheard)
    }

    fn takes_writes(&self) -> bool {
        let view = self.context.cluster_view();
        let says = view.safety.as_ref();
        self.context.participation.is_heard()
            && says.is_some_and(|safety| safety.no_writes.is_empty())
    }

    /// Returns whether the read-only port can route a session to a healthy replica, or fall back to
    /// the primary.
    fn leads_to_a_reader(&self) -> bool {
        let config = &self.context.config.read_only;
        let reads = |node: &NodeView| {
            let lags = node.is_stale || node.lag_transactions > config.max_lag_transactions;
            node.role == Role::Replica && node.healthy && !lags
        };
        let view = self.context.cluster_view();
        let is_heard = self.context.participation.is_heard();
        (is_heard && view.nodes.values().any(reads))
            || (config.fall_back_to_primary && self.takes_writes())
    }
}

/// Serves health probes until the future is dropped.
async fn serve(mut listener: Listener, judge: Judge) {
    let mut connections = JoinSet::new();
    let mut by_age: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.join_next(), if !connections.is_empty() => {}
            next = listener.incoming.next() => match next {
                Some(Ok(io)) => {
                    by_age.retain(|connection| !connection.is_finished());
                    if by_age.len() >= CONNECTIONS_MAX
                        && let Some(oldest) = by_age.pop_front()
                    {
                        oldest.abort();
                    }
                    by_age.push_back(connections.spawn(connection(io, judge.clone())));
                }
                Some(Err(error)) => tracing::debug!(%error, "failed to accept a health probe connection"),
                None => return,
            },
        }
    }
}

async fn connection(io: BoxIo, judge: Judge) {
    let answer = service_fn(move |request| {
        let response = respond(&request, &judge);
        async { Ok::<_, Infallible>(response) }
    });
    let served = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(false)
        .half_close(true)
        .serve_connection(TokioIo::new(io), answer);
    if let Ok(Err(error)) = timeout(CONNECTION_MAX, served).await {
        tracing::debug!(%error, "failed to serve a health probe connection");
    }
}

fn respond<B>(request: &Request<B>, judge: &Judge) -> Response<Full<Bytes>> {
    let (path, query) = (request.uri().path(), request.uri().query());
    let question = Question::parse(path, query);
    let is_asked = [Method::GET, Method::HEAD, Method::OPTIONS].contains(request.method());
    let (code, text) = match question {
        _ if !is_asked => (
            StatusCode::METHOD_NOT_ALLOWED,
            "method not allowed; use GET, HEAD or OPTIONS".to_owned(),
        ),
        Ok(question) if judge(question) => (StatusCode::OK, "yes".to_owned()),
        Ok(_) => (StatusCode::SERVICE_UNAVAILABLE, "no".to_owned()),
        Err(Misunderstood::Path) => (StatusCode::NOT_FOUND, format!("unknown path; the health endpoints are {PATHS}")),
        Err(Misunderstood::Query(why)) => (StatusCode::BAD_REQUEST, why),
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
