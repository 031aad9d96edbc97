//! Clients that rely on session migration, so that their connections survive a change of the
//! primary. The proxy should report the outcome of every commit to them. Each unknown outcome is
//! counted, with its reason.

use std::time::Duration;

use quorate_mysql_wire::{Connection, QueryError, ServerError};
use quorate_types::{Gtid, NodeId, Secret};
use tokio::time::timeout;

use super::{NOT_EXECUTED, open_as};
use crate::history::{Reply, Request};
use crate::mysqld::{Change, MIGRATING_USER};
use crate::node::READ_WRITE_PORT;
use crate::world::SharedSimulationState;

/// Response timeout, above the 10 s for which a proxy waits for a primary. A longer wait means that
/// a partition dropped a message, because the simulated network does not retransmit.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);
pub(super) const ROLLED_BACK: u16 = 1213;
/// Average number of requests before a client reconnects. It is high so that sessions live through
/// failovers.
pub(crate) const REQUESTS_PER_CONNECTION: u64 = 500;

pub(crate) async fn open(node: NodeId) -> Option<Connection> {
    open_as(node, READ_WRITE_PORT, MIGRATING_USER, Secret::default()).await
}

/// Returns the SQL for a request: a single autocommit statement, or an explicit transaction.
fn statements(request: Request, autocommit: bool) -> Vec<String> {
    let (sql, autocommit) = match request {
        Request::Write(Change::Insert { key, value }) => (
            format!("INSERT INTO app.t VALUES ({key}, {value})"),
            autocommit,
        ),
        // Always use a transaction: the proxy cannot reconstruct the response to an `UPDATE` from
        // the log.
        Request::Write(Change::Set { key, value } | Change::Alter { key, value }) => (
            format!("UPDATE app.r SET v = {value} WHERE k = {key}"),
            false,
        ),
        Request::Load { .. } | Request::Read { .. } => {
            (format!("SELECT v FROM r WHERE k = {}", key(request)), true)
        }
    };
    match autocommit {
        true => vec![sql],
        false => vec!["BEGIN".to_owned(), sql, "COMMIT".to_owned()],
    }
}

fn key(request: Request) -> u64 {
    match request {
        Request::Write(
            Change::Insert { key, .. } | Change::Set { key, .. } | Change::Alter { key, .. },
        )
        | Request::Load { key, .. }
        | Request::Read { key } => key,
    }
}

/// The outcome of a statement, as a client with a migrating session sees it.
pub(super) enum StatementOutcome {
    Reply(Reply),
    /// The client cannot know whether the statement committed, for the given reason.
    Unknown(String),
}

impl StatementOutcome {
    /// Ends the request at this index of the history.
    pub(super) fn record(
        self,
        world: &SharedSimulationState,
        client: u64,
        index: usize,
        request: Request,
    ) {
        let reply = match self {
            Self::Reply(reply) => reply,
            // A failed read has no effect.
            Self::Unknown(_) if matches!(request, Request::Read { .. }) => Reply::Refused,
            Self::Unknown(reason) => {
                world.trace(&format!(
                    "client {client} got an unknown outcome for {request:?}: {reason}"
                ));
                world.with(|state| *state.history.unknown_why.entry(reason).or_default() += 1);
                Reply::Unknown
            }
        };
        let now = turmoil::sim_elapsed().unwrap_or_default();
        world.with(|state| state.history.end(index, now, reply));
        world.trace(&format!("client {client} {request:?}: {reply:?}"));
    }
}

/// Sends a request, and records its outcome in the history and the trace. Returns whether the
/// connection is still usable.
pub(crate) async fn execute(
    world: &SharedSimulationState,
    client: u64,
    connection: &mut Connection,
    request: Request,
    autocommit: bool,
) -> bool {
    let now = || turmoil::sim_elapsed().unwrap_or_default();
    let index = world.with(|state| state.history.begin(client, request, now()));
    let statements = statements(request, autocommit);
    let mut outcome = StatementOutcome::Reply(Reply::Done);
    let mut is_usable = true;
    for (position, sql) in statements.iter().enumerate() {
        let result = timeout(RESPONSE_TIMEOUT, connection.query(sql)).await;
        outcome = match result {
            Ok(Ok(result)) => match request {
                Request::Read { .. } => StatementOutcome::Reply(parse_value(result.scalar())),
                _ => continue,
            },
            Ok(Err(error)) => {
                is_usable =
                    matches!(&error, QueryError::Server(error) if error.code == ROLLED_BACK);
                if is_usable && statements.len() > 1 {
                    let rollback = timeout(RESPONSE_TIMEOUT, connection.query("ROLLBACK"));
                    is_usable = matches!(rollback.await, Ok(Ok(_)));
                }
                // An error before the final statement means that the transaction can never commit.
                match position + 1 < statements.len() {
                    true => StatementOutcome::Reply(Reply::Refused),
                    false => classify_error(&error),
                }
            }
            Err(_) => {
                is_usable = false;
                StatementOutcome::Unknown("timed out".to_owned())
            }
        };
        break;
    }
    outcome.record(world, client, index, request);
    is_usable
}

fn parse_value(found: Option<String>) -> Reply {
    let value = found.and_then(|found| found.parse().ok());
    value.map_or(Reply::Refused, Reply::Value)
}

/// Classifies the error of a request's final statement.
fn classify_error(error: &QueryError) -> StatementOutcome {
    match error.server_error() {
        Some(error) => classify_server_error(error),
        None => StatementOutcome::Unknown("lost the connection to the proxy".to_owned()),
    }
}

/// This depends on the wording of the proxy's errors, as noted below.
pub(super) fn classify_server_error(server_error: &ServerError) -> StatementOutcome {
    const READ_ONLY: u16 = 1290;
    let text = &server_error.message;
    match server_error.code {
        ROLLED_BACK | READ_ONLY | NOT_EXECUTED => StatementOutcome::Reply(Reply::Refused),
        // The proxy's error contains a GTID, delimited by spaces or periods, only if the
        // transaction committed.
        _ if contains_gtid(text) => StatementOutcome::Reply(Reply::Done),
        // Keys are never reused, so a duplicate key means that the proxy retried a committed
        // insert.
        1062 => StatementOutcome::Unknown(format!(
            "VIOLATION the proxy executed a statement twice: {text}"
        )),
        _ => {
            // The proxy puts the reason for a failed migration in the first parentheses.
            let reason = text
                .split_once('(')
                .and_then(|(_, rest)| rest.split_once(')'));
            StatementOutcome::Unknown(
                reason
                    .map_or(text.as_str(), |(reason, _)| reason)
                    .to_owned(),
            )
        }
    }
}

fn contains_gtid(text: &str) -> bool {
    let mut tokens = text.split([' ', '.']);
    tokens.any(|token| token.parse::<Gtid>().is_ok())
}
