//! Serves commit outcome queries over gRPC (`quorate outcome`) and HTTP (`/api/outcome`).

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::http::header::CACHE_CONTROL;
use axum::response::{IntoResponse, Response as HttpResponse};
use axum::routing::get;
use axum::{Json, Router};
use quorate_replication::CommittedLog;
use quorate_types::{Epoch, Members, NodeId, Uuid, chain};
use quorate_wire::v1::outcomes_server::Outcomes;
use quorate_wire::v1::{FoundTransaction, OutcomeReply, OutcomeRequest};
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status};

use super::search::{Found, Question, search};
use super::walk::Written;
use crate::context::Context;
use crate::log::Log;
use crate::rpc::Reply;

/// Timeout for the Raft read barrier. A node that cannot reach a majority may be missing
/// transactions that the other nodes have accepted.
const MAJORITY_MAX: Duration = Duration::from_secs(3);

/// The service that finds the transactions committed by a given connection. Any client that may
/// read the status may use it.
#[derive(Clone)]
pub(crate) struct OutcomeService {
    context: Arc<Context>,
    /// Allows one search at a time. A search may read the entire log, and must leave disk bandwidth
    /// for commits.
    turns: Arc<Semaphore>,
    /// The runtime that runs searches. Requests may arrive on the Raft runtime, which a search must
    /// not delay.
    runtime: Handle,
}

impl OutcomeService {
    /// Creates the service. Searches will run on the current runtime, so do not call this on the
    /// Raft runtime.
    pub(crate) fn new(context: &Arc<Context>) -> Self {
        Self {
            context: context.clone(),
            turns: Arc::new(Semaphore::new(1)),
            runtime: Handle::current(),
        }
    }

    async fn answer(&self, request: OutcomeRequest) -> Result<OutcomeReply, Status> {
        let log = Log::new(self.context.consensus.clone());
        // Catch up first, because this node may not have applied the server's latest epoch yet.
        if !matches!(timeout(MAJORITY_MAX, log.barrier()).await, Ok(Ok(()))) {
            return Err(Status::unavailable(
                "this node cannot reach a majority of the cluster and may be missing accepted \
                 transactions: retry, or query another node",
            ));
        }
        let state = self.context.applied_state();
        let node = node_of(&state.members, &request.server).map_err(Status::invalid_argument)?;
        // The latest entries become visible to log readers shortly after they are applied.
        let mut applied = log.applied();
        let readable = applied.wait_for(|applied| *applied >= state.index());
        readable
            .await
            .map_err(|_| Status::unavailable("this node is shutting down"))?;
        let question = Question {
            node,
            connection: request.connection,
            since_us: request.since_ms.saturating_mul(1000),
        };
        let turns = self.turns.clone();
        // Dropping the `JoinSet` aborts the search if the request is cancelled.
        let mut searching = JoinSet::new();
        let work = async move {
            let _turn = turns.acquire().await;
            search(&log, &question).await
        };
        searching.spawn_on(work, &self.runtime);
        match searching.join_next().await {
            Some(Ok(Ok(found))) => Ok(reply(node, state.primary == Some(node), &found)),
            Some(Ok(Err(error))) => Err(Status::internal(chain(&error))),
            _ => Err(Status::internal("the search task was aborted")),
        }
    }
}

/// Resolves `server`, which is a node id or a `server_uuid`, to the id of a member that runs a
/// mysqld.
fn node_of(members: &Members, server: &str) -> Result<NodeId, String> {
    let server = server.trim();
    if let Ok(number) = server.parse() {
        let node = NodeId(number);
        return match members.get(&node) {
            None => Err(format!("the cluster has no node {node}")),
            Some(member) if member.witness => {
                Err(format!("node {node} is a witness and runs no MySQL server"))
            }
            Some(_) => Ok(node),
        };
    }
    let uuid: Uuid = server.parse().map_err(|_| {
        format!("`{server}` is neither a node id nor a server UUID (see `SELECT @@server_uuid`)")
    })?;
    let mut all = members.iter();
    let found = all.find(|(_, member)| member.server_uuid == Some(uuid));
    found.map(|(node, _)| *node).ok_or_else(|| {
        format!("no cluster member has the server UUID {uuid}: see `quorate members list`")
    })
}

fn reply(node: NodeId, goes_on: bool, found: &Found) -> OutcomeReply {
    let transaction = |one: &Written| FoundTransaction {
        gtid: Some(one.gtid.into()),
        committed_ms: one.origin.commit_us / 1000,
        epoch: Some(one.epoch.into()),
        index: one.index.0,
    };
    OutcomeReply {
        node: node.0,
        accepted: found.accepted.iter().map(transaction).collect(),
        left_out: found.left_out,
        goes_on,
        unnamed: found.unnamed,
        log_since_ms: found.log_since_us.map(|since| since / 1000),
    }
}

#[tonic::async_trait]
impl Outcomes for OutcomeService {
    async fn outcome(&self, request: Request<OutcomeRequest>) -> Reply<OutcomeReply> {
        self.answer(request.into_inner()).await.map(Response::new)
    }
}

/// The JSON response of `/api/outcome`. Fields may be added, but never renamed.
#[derive(Serialize)]
struct OutcomeJson {
    node: u64,
    connection: u32,
    /// The connection's most recent accepted transactions, oldest first.
    accepted: Vec<TransactionJson>,
    /// Number of older matching transactions that were omitted from `accepted`.
    left_out: u64,
    /// Whether the result is final: no more transactions of this connection can be accepted, unless
    /// a new connection reuses its id.
    #[serde(rename = "final")]
    is_final: bool,
    /// Number of transactions that have no connection id, and so might belong to this connection.
    unnamed: u64,
    /// The time, in milliseconds since the Unix epoch, before which transactions have been purged
    /// from the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    log_since_ms: Option<u64>,
}

#[derive(Serialize)]
struct TransactionJson {
    gtid: String,
    /// The commit time, in milliseconds since the Unix epoch.
    committed_ms: u64,
    /// The epoch in which the transaction was committed, as `TERM-INDEX` of the log entry that
    /// started the epoch.
    epoch: String,
    index: u64,
}

/// Returns the router for `/api/outcome?server=NODE|UUID&connection=ID&since=MILLISECONDS`. `since`
/// is optional.
pub(crate) fn router(service: OutcomeService) -> Router {
    Router::new()
        .route("/api/outcome", get(outcome))
        .with_state(service)
}

async fn outcome(State(service): State<OutcomeService>, RawQuery(query): RawQuery) -> HttpResponse {
    let refused = |code, why: &str| (code, format!("{why}\n")).into_response();
    let request = match parse(&query.unwrap_or_default()) {
        Ok(request) => request,
        Err(why) => return refused(StatusCode::BAD_REQUEST, &why),
    };
    let connection = request.connection;
    match service.answer(request).await {
        Ok(reply) => {
            let json = Json(json(connection, reply));
            ([(CACHE_CONTROL, "no-store")], json).into_response()
        }
        Err(status) => {
            let code = match status.code() {
                Code::InvalidArgument => StatusCode::BAD_REQUEST,
                Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            };
            refused(code, status.message())
        }
    }
}

/// Parses the query string. It does no percent-decoding, because the values are numbers and UUIDs.
fn parse(query: &str) -> Result<OutcomeRequest, String> {
    let mut request = OutcomeRequest::default();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let no_number = |_| format!("`{name}` is `{value}`, which is not a number or is too large");
        match name {
            "server" => value.clone_into(&mut request.server),
            "connection" => request.connection = value.parse().map_err(no_number)?,
            "since" => request.since_ms = value.parse().map_err(no_number)?,
            _ => {
                return Err(format!(
                    "unknown parameter `{name}`: expected server, connection or since"
                ));
            }
        }
    }
    match request.server.is_empty() || request.connection == 0 {
        true => Err("the parameters server=NODE|UUID and connection=ID are required".to_owned()),
        false => Ok(request),
    }
}

fn json(connection: u32, reply: OutcomeReply) -> OutcomeJson {
    let transaction = |one: FoundTransaction| {
        let gtid = one
            .gtid
            .and_then(|gtid| quorate_types::Gtid::try_from(gtid).ok());
        TransactionJson {
            gtid: gtid.map(|gtid| gtid.to_string()).unwrap_or_default(),
            committed_ms: one.committed_ms,
            epoch: one
                .epoch
                .map(|epoch| Epoch::from(epoch).to_string())
                .unwrap_or_default(),
            index: one.index,
        }
    };
    OutcomeJson {
        node: reply.node,
        connection,
        accepted: reply.accepted.into_iter().map(transaction).collect(),
        left_out: reply.left_out,
        is_final: !reply.goes_on,
        unnamed: reply.unnamed,
        log_since_ms: reply.log_since_ms,
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::Member;

    use super::*;

    #[test]
    fn a_server_is_named_by_its_node_or_its_uuid() {
        let uuid = "30b06607-e52b-11f1-b1db-02fc00000001";
        let server = Member {
            server_uuid: Some(uuid.parse().unwrap()),
            ..Member::default()
        };
        let witness = Member {
            witness: true,
            ..Member::default()
        };
        let members: Members = [(NodeId(1), server), (NodeId(2), witness)].into();
        assert_eq!(node_of(&members, "1"), Ok(NodeId(1)));
        assert_eq!(
            node_of(&members, &format!(" {} ", uuid.to_uppercase())),
            Ok(NodeId(1))
        );
        for (server, why) in [
            ("2", "is a witness"),
            ("3", "has no node 3"),
            ("", "neither"),
            ("db-1", "neither"),
            ("30b06607-e52b-11f1-b1db-02fc00000002", "no cluster member"),
        ] {
            let refused = node_of(&members, server).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }

    #[test]
    fn a_question_over_http_says_what_is_wrong_with_it() {
        let request = parse("server=2&connection=17&since=1766000000000").unwrap();
        let expected = OutcomeRequest {
            server: "2".to_owned(),
            connection: 17,
            since_ms: 1_766_000_000_000,
        };
        assert_eq!(request, expected);
        for (query, why) in [
            ("", "are required"),
            ("server=2", "are required"),
            ("server=2&connection=x", "`connection` is `x`"),
            ("server=2&connection=5000000000", "too large"),
            ("server=2&conection=17", "unknown parameter `conection`"),
        ] {
            let refused = parse(query).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }
}
