//! Answers to people, over gRPC and HTTP.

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

/// A node that hears no majority for so long may lack what others have accepted since.
const MAJORITY_MAX: Duration = Duration::from_secs(3);

/// Looks for transactions by their connection. Whoever may see the status may ask.
#[derive(Clone)]
pub(crate) struct OutcomeService {
    context: Arc<Context>,
    /// A search may read the whole log: one at a time leaves the disk to the commits.
    turns: Arc<Semaphore>,
    /// Where nothing waits for it; requests come on Raft's.
    runtime: Handle,
}

impl OutcomeService {
    /// To be called where searches may run.
    pub(crate) fn new(context: &Arc<Context>) -> Self {
        Self {
            context: context.clone(),
            turns: Arc::new(Semaphore::new(1)),
            runtime: Handle::current(),
        }
    }

    async fn answer(&self, request: OutcomeRequest) -> Result<OutcomeReply, Status> {
        let log = Log::new(self.context.consensus.clone());
        // The newest epoch of the server may not be known here yet.
        if !matches!(timeout(MAJORITY_MAX, log.barrier()).await, Ok(Ok(()))) {
            return Err(Status::unavailable(
                "this node hears no majority now, so it may lack what others accepted: ask another node, \
                 or again",
            ));
        }
        let state = self.context.applied_state();
        let node = node_of(&state.members, &request.server).map_err(Status::invalid_argument)?;
        // Readers see the last entries a moment later.
        let mut applied = log.applied();
        let readable = applied.wait_for(|applied| *applied >= state.index());
        readable
            .await
            .map_err(|_| Status::unavailable("this node is stopping"))?;
        let question = Question {
            node,
            connection: request.connection,
            since_us: request.since_ms.saturating_mul(1000),
        };
        let turns = self.turns.clone();
        // Dropped with the request, it ends.
        let mut searching = JoinSet::new();
        let work = async move {
            let _turn = turns.acquire().await;
            search(&log, &question).await
        };
        searching.spawn_on(work, &self.runtime);
        match searching.join_next().await {
            Some(Ok(Ok(found))) => Ok(reply(node, state.primary == Some(node), &found)),
            Some(Ok(Err(error))) => Err(Status::internal(chain(&error))),
            _ => Err(Status::internal("the search ended")),
        }
    }
}

/// The node whose server is meant, by its number or the server's UUID.
fn node_of(members: &Members, server: &str) -> Result<NodeId, String> {
    let server = server.trim();
    if let Ok(number) = server.parse() {
        let node = NodeId(number);
        return match members.get(&node) {
            None => Err(format!("the cluster has no node {node}")),
            Some(member) if member.witness => {
                Err(format!("node {node} is a witness, without a server"))
            }
            Some(_) => Ok(node),
        };
    }
    let uuid: Uuid = server.parse().map_err(|_| {
        format!("`{server}` is neither a node's number nor a server's UUID, as `SELECT @@server_uuid` says it")
    })?;
    let mut all = members.iter();
    let found = all.find(|(_, member)| member.server_uuid == Some(uuid));
    found.map(|(node, _)| *node).ok_or_else(|| {
        format!("no member's server has the UUID {uuid}: `quorate members list` shows theirs")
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

/// What `/api/outcome` answers. Fields are added, never renamed.
#[derive(Serialize)]
struct OutcomeJson {
    node: u64,
    connection: u32,
    /// The last ones, oldest first.
    accepted: Vec<TransactionJson>,
    /// Accepted before these.
    left_out: u64,
    /// Nothing more will be accepted of the connection, unless it is a new one.
    #[serde(rename = "final")]
    is_final: bool,
    /// Transactions that may be the connection's, since they do not name theirs.
    unnamed: u64,
    /// What was committed before, in milliseconds since 1970, is not in the log any more.
    #[serde(skip_serializing_if = "Option::is_none")]
    log_since_ms: Option<u64>,
}

#[derive(Serialize)]
struct TransactionJson {
    gtid: String,
    /// Milliseconds since 1970.
    committed_ms: u64,
    /// `TERM-INDEX` of the entry that began it.
    epoch: String,
    index: u64,
}

/// `/api/outcome?server=NODE|UUID&connection=ID&since=MILLISECONDS`, the last of which may be left out.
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

/// Numbers and UUIDs need no escapes.
fn parse(query: &str) -> Result<OutcomeRequest, String> {
    let mut request = OutcomeRequest::default();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let no_number = |_| format!("`{name}` is `{value}`, which is no number or too large");
        match name {
            "server" => value.clone_into(&mut request.server),
            "connection" => request.connection = value.parse().map_err(no_number)?,
            "since" => request.since_ms = value.parse().map_err(no_number)?,
            _ => {
                return Err(format!(
                    "`{name}` is unknown: say server, connection and since"
                ));
            }
        }
    }
    match request.server.is_empty() || request.connection == 0 {
        true => Err("say server=NODE|UUID and connection=ID".to_owned()),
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
            ("30b06607-e52b-11f1-b1db-02fc00000002", "no member's server"),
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
            ("", "say server="),
            ("server=2", "say server="),
            ("server=2&connection=x", "`connection` is `x`"),
            ("server=2&connection=5000000000", "too large"),
            ("server=2&conection=17", "`conection` is unknown"),
        ] {
            let refused = parse(query).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }
}
