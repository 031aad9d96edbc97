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
use quorate_types::{Epoch, Members, NodeId, Uuid, error_chain};
use quorate_wire::v1::outcomes_server::Outcomes;
use quorate_wire::v1::{FoundTransaction, OutcomeReply, OutcomeRequest};
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status};

use super::cursor::TransactionMetadata;
use super::search::{CommitOutcomeQuery, TransactionSearchResult, search};
use crate::core::context::NodeContext;
use crate::core::log::RaftLogTransactionReader;
use crate::rpc::{RpcResult, invalid};

/// Timeout for the Raft read barrier. A node that cannot reach a majority may be missing
/// transactions that the other nodes have accepted.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(3);

/// The service that finds the transactions committed by a given connection. Any client that may
/// read the status may use it.
#[derive(Clone)]
pub(crate) struct CommitOutcomeService {
    context: Arc<NodeContext>,
    /// Allows one search at a time. A search may read the entire log, and must leave disk bandwidth
    /// for commits.
    search_permits: Arc<Semaphore>,
    /// The runtime that runs searches. Requests may arrive on the Raft runtime, which a search must
    /// not delay.
    runtime: Handle,
}

impl CommitOutcomeService {
    /// Creates the service. Searches will run on the current runtime, so do not call this on the
    /// Raft runtime.
    pub(crate) fn new(context: &Arc<NodeContext>) -> Self {
        Self {
            context: context.clone(),
            search_permits: Arc::new(Semaphore::new(1)),
            runtime: Handle::current(),
        }
    }

    async fn query(&self, request: OutcomeRequest) -> Result<OutcomeReply, Status> {
        let log = RaftLogTransactionReader::new(self.context.raft.clone());
        // Catch up first, because this node may not have applied the server's latest epoch yet.
        if !matches!(timeout(BARRIER_TIMEOUT, log.barrier()).await, Ok(Ok(()))) {
            return Err(Status::unavailable(
                "this node cannot reach a majority of the cluster and may be missing accepted \
                 transactions: retry, or query another node",
            ));
        }
        let state = self.context.applied_state();
        let node = resolve_server(&state.members, &request.server).map_err(invalid)?;
        // The latest entries become visible to log readers shortly after they are applied.
        let mut applied = log.applied();
        let readable = applied.wait_for(|applied| *applied >= state.index());
        readable
            .await
            .map_err(|_| Status::unavailable("this node is shutting down"))?;
        let query = CommitOutcomeQuery {
            node,
            connection: request.connection,
            since_us: request.since_ms.saturating_mul(1000),
        };
        let search_permits = self.search_permits.clone();
        // Dropping the `JoinSet` aborts the search if the request is cancelled.
        let mut searching = JoinSet::new();
        let work = async move {
            let _permit = search_permits.acquire().await;
            search(&log, &query).await
        };
        searching.spawn_on(work, &self.runtime);
        match searching.join_next().await {
            Some(Ok(Ok(found))) => Ok(to_reply(node, state.primary == Some(node), &found)),
            Some(Ok(Err(error))) => Err(Status::internal(error_chain(&error))),
            _ => Err(Status::internal("the search task was aborted")),
        }
    }
}

/// The reason why the server named in a query is not a member that runs a mysqld.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum ResolveServerError {
    #[error("the cluster has no node {0}")]
    UnknownNode(NodeId),
    #[error("node {0} is a witness and runs no MySQL server")]
    Witness(NodeId),
    #[error("`{server}` is neither a node id nor a server UUID (see `SELECT @@server_uuid`)")]
    Malformed { server: String },
    #[error("no cluster member has the server UUID {0}: see `quorate members list`")]
    UnknownUuid(Uuid),
}

/// Resolves `server`, which is a node id or a `server_uuid`, to the id of a member that runs a
/// mysqld.
fn resolve_server(members: &Members, server: &str) -> Result<NodeId, ResolveServerError> {
    let server = server.trim();
    if let Ok(number) = server.parse() {
        let node = NodeId(number);
        return match members.get(&node) {
            None => Err(ResolveServerError::UnknownNode(node)),
            Some(member) if member.witness => Err(ResolveServerError::Witness(node)),
            Some(_) => Ok(node),
        };
    }
    let uuid: Uuid = server.parse().map_err(|_| ResolveServerError::Malformed {
        server: server.to_owned(),
    })?;
    let mut all = members.iter();
    let found = all.find(|(_, member)| member.server_uuid == Some(uuid));
    found
        .map(|(node, _)| *node)
        .ok_or(ResolveServerError::UnknownUuid(uuid))
}

fn to_reply(node: NodeId, is_primary: bool, found: &TransactionSearchResult) -> OutcomeReply {
    let transaction = |accepted: &TransactionMetadata| FoundTransaction {
        gtid: Some(accepted.gtid.into()),
        committed_ms: accepted.origin.commit_us / 1000,
        epoch: Some(accepted.epoch.into()),
        index: accepted.index.0,
    };
    OutcomeReply {
        node: node.0,
        accepted: found.accepted.iter().map(transaction).collect(),
        left_out: found.omitted,
        goes_on: is_primary,
        unnamed: found.without_connection_id,
        log_since_ms: found.log_since_us.map(|since| since / 1000),
        id_may_be_reused: found.id_may_be_reused,
    }
}

#[tonic::async_trait]
impl Outcomes for CommitOutcomeService {
    async fn outcome(&self, request: Request<OutcomeRequest>) -> RpcResult<OutcomeReply> {
        self.query(request.into_inner()).await.map(Response::new)
    }
}

/// The JSON response of `/api/outcome`. Fields may be added, but never renamed.
#[derive(Serialize)]
struct CommitOutcomeJson {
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
    /// Number of transactions that have no connection id of this server, and so might belong to this
    /// connection.
    unnamed: u64,
    /// Whether a listed transaction may belong to another connection that had the same id.
    id_may_be_reused: bool,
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
pub(crate) fn router(service: CommitOutcomeService) -> Router {
    Router::new()
        .route("/api/outcome", get(outcome))
        .with_state(service)
}

async fn outcome(
    State(service): State<CommitOutcomeService>,
    RawQuery(query): RawQuery,
) -> HttpResponse {
    let error_response = |code, message: &str| (code, format!("{message}\n")).into_response();
    let request = match parse_query(&query.unwrap_or_default()) {
        Ok(request) => request,
        Err(error) => return error_response(StatusCode::BAD_REQUEST, &error.to_string()),
    };
    let connection = request.connection;
    match service.query(request).await {
        Ok(reply) => {
            let json = Json(to_json(connection, reply));
            ([(CACHE_CONTROL, "no-store")], json).into_response()
        }
        Err(status) => {
            let code = match status.code() {
                Code::InvalidArgument => StatusCode::BAD_REQUEST,
                Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            };
            error_response(code, status.message())
        }
    }
}

/// An error in the query string of `/api/outcome`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum QueryParseError {
    #[error("`{name}` is `{value}`, which is not a number or is too large")]
    InvalidNumber { name: String, value: String },
    #[error("unknown parameter `{name}`: expected server, connection or since")]
    UnknownParameter { name: String },
    #[error("the parameters server=NODE|UUID and connection=ID are required")]
    MissingParameter,
}

/// Parses the query string. It does no percent-decoding, because the values are numbers and UUIDs.
fn parse_query(query: &str) -> Result<OutcomeRequest, QueryParseError> {
    let mut request = OutcomeRequest::default();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let invalid_number = |_| QueryParseError::InvalidNumber {
            name: name.to_owned(),
            value: value.to_owned(),
        };
        match name {
            "server" => value.clone_into(&mut request.server),
            "connection" => request.connection = value.parse().map_err(invalid_number)?,
            "since" => request.since_ms = value.parse().map_err(invalid_number)?,
            _ => {
                let name = name.to_owned();
                return Err(QueryParseError::UnknownParameter { name });
            }
        }
    }
    match request.server.is_empty() || request.connection == 0 {
        true => Err(QueryParseError::MissingParameter),
        false => Ok(request),
    }
}

fn to_json(connection: u32, reply: OutcomeReply) -> CommitOutcomeJson {
    let transaction = |accepted: FoundTransaction| {
        let gtid = accepted
            .gtid
            .and_then(|gtid| quorate_types::Gtid::try_from(gtid).ok());
        TransactionJson {
            gtid: gtid.map(|gtid| gtid.to_string()).unwrap_or_default(),
            committed_ms: accepted.committed_ms,
            epoch: accepted
                .epoch
                .map(|epoch| Epoch::from(epoch).to_string())
                .unwrap_or_default(),
            index: accepted.index,
        }
    };
    CommitOutcomeJson {
        node: reply.node,
        connection,
        accepted: reply.accepted.into_iter().map(transaction).collect(),
        left_out: reply.left_out,
        is_final: !reply.goes_on,
        unnamed: reply.unnamed,
        id_may_be_reused: reply.id_may_be_reused,
        log_since_ms: reply.log_since_ms,
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::Member;

    use super::*;

    #[test]
    fn resolves_server_by_node_id_or_uuid() {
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
        assert_eq!(resolve_server(&members, "1"), Ok(NodeId(1)));
        assert_eq!(
            resolve_server(&members, &format!(" {} ", uuid.to_uppercase())),
            Ok(NodeId(1))
        );
        let malformed = |server: &str| ResolveServerError::Malformed {
            server: server.to_owned(),
        };
        let unknown = "30b06607-e52b-11f1-b1db-02fc00000002";
        for (server, expected) in [
            ("2", ResolveServerError::Witness(NodeId(2))),
            ("3", ResolveServerError::UnknownNode(NodeId(3))),
            ("", malformed("")),
            ("db-1", malformed("db-1")),
            (
                unknown,
                ResolveServerError::UnknownUuid(unknown.parse().unwrap()),
            ),
        ] {
            assert_eq!(resolve_server(&members, server), Err(expected));
        }
    }

    #[test]
    fn parses_query_and_explains_errors() {
        let request = parse_query("server=2&connection=17&since=1766000000000").unwrap();
        let expected = OutcomeRequest {
            server: "2".to_owned(),
            connection: 17,
            since_ms: 1_766_000_000_000,
        };
        assert_eq!(request, expected);
        let invalid = |value: &str| QueryParseError::InvalidNumber {
            name: "connection".to_owned(),
            value: value.to_owned(),
        };
        let misspelled = QueryParseError::UnknownParameter {
            name: "conection".to_owned(),
        };
        for (query, expected) in [
            ("", QueryParseError::MissingParameter),
            ("server=2", QueryParseError::MissingParameter),
            ("server=2&connection=x", invalid("x")),
            ("server=2&connection=5000000000", invalid("5000000000")),
            ("server=2&conection=17", misspelled),
        ] {
            assert_eq!(parse_query(query), Err(expected));
        }
    }
}
