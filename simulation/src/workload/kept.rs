//! Clients that rely on session migration, so that their connections survive a change of the
//! primary. The proxy should report the outcome of every commit to them. Each unknown outcome is
//! counted, with its reason.

use std::time::Duration;

use quorate_mysql_wire::{Connection, QueryError};
use quorate_types::{Gtid, NodeId, Secret};
use tokio::time::timeout;

use super::open_as;
use crate::history::{Reply, Request};
use crate::mysqld::{Change, KEPT_USER};
use crate::node::READ_WRITE_PORT;
use crate::world::World;

/// Response timeout, above the 10 s for which a proxy waits for a primary. A longer wait means that
/// a partition dropped a message, because the simulated network does not retransmit.
const ANSWER_MAX: Duration = Duration::from_secs(12);
/// Average number of requests before a client reconnects. It is high so that sessions live through
/// failovers.
pub(crate) const REQUESTS: u64 = 500;

pub(crate) async fn open(node: NodeId) -> Option<Connection> {
    open_as(node, READ_WRITE_PORT, KEPT_USER, Secret::default()).await
}

/// Returns the SQL for a request: a single autocommit statement, or an explicit transaction.
fn statements(request: Request, is_whole: bool) -> Vec<String> {
    let (sql, is_whole) = match request {
        Request::Write(Change::Insert { key, value }) => (
            format!("INSERT INTO app.t VALUES ({key}, {value})"),
            is_whole,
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
    match is_whole {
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
enum Told {
    Reply(Reply),
    /// The client cannot know whether the statement committed, for the given reason.
    Unclear(String),
}

/// Sends a request, and records its outcome in the history and the trace. Returns whether the
/// connection is still usable.
pub(crate) async fn ask(
    world: &World,
    client: u64,
    connection: &mut Connection,
    request: Request,
    is_whole: bool,
) -> bool {
    let now = || turmoil::sim_elapsed().unwrap_or_default();
    let number = world.with(|state| state.history.begin(client, request, now()));
    let statements = statements(request, is_whole);
    let mut told = Told::Reply(Reply::Done);
    let mut goes_on = true;
    for (place, sql) in statements.iter().enumerate() {
        let answer = timeout(ANSWER_MAX, connection.query(sql)).await;
        told = match answer {
            Ok(Ok(answer)) => match request {
                Request::Read { .. } => Told::Reply(value(answer.scalar())),
                _ => continue,
            },
            Ok(Err(error)) => {
                goes_on = matches!(&error, QueryError::Server(error) if error.code == 1213);
                // An error before the final statement means that the transaction can never commit.
                match place + 1 < statements.len() {
                    true => Told::Reply(Reply::Refused),
                    false => of_error(&error),
                }
            }
            Err(_) => {
                goes_on = false;
                Told::Unclear("timed out".to_owned())
            }
        };
        break;
    }
    let reply = match told {
        Told::Reply(reply) => reply,
        // A failed read has no effect.
        Told::Unclear(_) if matches!(request, Request::Read { .. }) => Reply::Refused,
        Told::Unclear(why) => {
            world.trace(&format!(
                "client {client} got an unknown outcome for {request:?}: {why}"
            ));
            world.with(|state| *state.history.unknown_why.entry(why).or_default() += 1);
            Reply::Unknown
        }
    };
    world.with(|state| state.history.end(number, now(), reply));
    world.trace(&format!("client {client} {request:?}: {reply:?}"));
    goes_on
}

fn value(found: Option<String>) -> Reply {
    let value = found.and_then(|found| found.parse().ok());
    value.map_or(Reply::Refused, Reply::Value)
}

/// Classifies the error of a request's final statement. This depends on the wording of the proxy's
/// errors, as noted below.
fn of_error(error: &QueryError) -> Told {
    const ROLLED_BACK: u16 = 1213;
    const READ_ONLY: u16 = 1290;
    let Some(said) = error.server() else {
        return Told::Unclear("lost the connection to the proxy".to_owned());
    };
    let text = &said.message;
    match said.code {
        ROLLED_BACK | READ_ONLY => Told::Reply(Reply::Refused),
        // The proxy's error contains a GTID, delimited by spaces or periods, only if the
        // transaction committed.
        _ if names_a_transaction(text) => Told::Reply(Reply::Done),
        // Keys are never reused, so a duplicate key means that the proxy retried a committed
        // insert.
        1062 => Told::Unclear(format!("VIOLATION the proxy executed a statement twice: {text}")),
        _ => {
            // The proxy puts the reason for a failed migration in the first parentheses.
            let why = text
                .split_once('(')
                .and_then(|(_, rest)| rest.split_once(')'));
            Told::Unclear(why.map_or(text.as_str(), |(why, _)| why).to_owned())
        }
    }
}

fn names_a_transaction(text: &str) -> bool {
    let mut words = text.split([' ', '.']);
    words.any(|word| word.parse::<Gtid>().is_ok())
}
