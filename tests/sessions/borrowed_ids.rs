//! Tests writes that a failover interrupts after another connection has committed under their
//! session's connection id, as a replayed binlog does.
//!
//! The response must describe the session's own write: after an OK its row exists, and after a
//! rollback error it does not.

use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate_types::SplitMix64;

use crate::client::RawClient;
use crate::disconnects::is_justified_in_flight;
use crate::fixtures::{ADMIN_ACCOUNT, SESSION_ACCOUNT, execute};
use crate::response::Response;
use crate::testbed::{Testbed, is_rolled_back};

/// Locks the rows that [`OWN_WRITES`] need, so that these are still running at the failover.
const TAKE_LOCKS: &str =
    "BEGIN; UPDATE t SET n = 0 WHERE id = 1; INSERT INTO t VALUES (9, 'held', 1)";
const OWN_WRITES: &[&str] = &[
    "INSERT INTO t VALUES (9, 'own', 1)",
    "INSERT INTO t (id, v) VALUES (9, 'own'), (10, 'own')",
    "REPLACE INTO t VALUES (9, 'own', 1)",
    "UPDATE t SET v = 'own' WHERE id = 1",
    // No constant distinguishes the rows of these from those of `OTHER_WRITES`.
    "INSERT INTO t VALUES (4 + 5, LOWER('OWN'), 1)",
    "UPDATE t SET v = LOWER('OWN') WHERE id = 0 + 1",
];
const HAS_OWN_ROW: &str = "SELECT COUNT(*) > 0 FROM t WHERE v = 'own'";
const OTHER_WRITES: &[&str] = &[
    "INSERT INTO t VALUES (20, 'other', 1)",
    "INSERT INTO items VALUES (9, 'own')",
    "UPDATE t SET v = 'other' WHERE id = 3",
    "DELETE FROM t WHERE id = 3",
];
/// The assignments that accompany `pseudo_thread_id`: none, or the one that `mysqlbinlog` prints.
const OTHER_SETTINGS: &[&str] = &["", ", original_commit_timestamp = 1700000000000000"];

/// The statements of one slot.
struct BorrowedIdCase {
    schema: String,
    own_write: &'static str,
    other_write: String,
}

/// Kills the primary while `count` sessions wait in a write, and other connections have used their
/// ids. Returns a description of each response that contradicts the data.
pub(crate) async fn run_borrowed_ids(
    testbed: &mut Testbed,
    count: usize,
    random: &mut SplitMix64,
) -> Result<Vec<String>, String> {
    testbed.reset_slots(count).await?;
    let port = testbed.read_write_port();
    let mut pick = |all: &[&'static str]| all[random.below(all.len() as u64) as usize];
    let (mut cases, mut sessions, mut holders) = (Vec::new(), Vec::new(), Vec::new());
    for slot in 0..count {
        let schema = format!("north{slot}");
        let mut holder = RawClient::connect(port, SESSION_ACCOUNT, &schema, 0).await?;
        execute(&mut holder, TAKE_LOCKS).await?;
        holders.push(holder);
        let mut session = RawClient::connect(port, SESSION_ACCOUNT, &schema, 0).await?;
        let id = query_value(&mut session, "SELECT CONNECTION_ID()").await?;
        sessions.push(session);
        let (settings, write) = (pick(OTHER_SETTINGS), pick(OTHER_WRITES));
        cases.push(BorrowedIdCase {
            schema,
            own_write: pick(OWN_WRITES),
            other_write: format!("SET pseudo_thread_id = {id}{settings}; {write}"),
        });
    }
    let writes = sessions.iter_mut().zip(&cases);
    let writes = writes.map(|(session, case)| session.query(case.own_write));
    let change = async {
        let primary = testbed.wait_until_blocked(count).await?;
        for case in &cases {
            let mut other = RawClient::connect(port, ADMIN_ACCOUNT, &case.schema, 0).await?;
            execute(&mut other, &case.other_write).await?;
        }
        testbed.cluster.kill_node(primary).await;
        Ok::<_, String>(())
    };
    let (responses, ()) = tokio::try_join!(join_all(writes).map(Ok), change)?;
    drop(holders);
    testbed.restore_cluster().await;
    let mut violations = Vec::new();
    for (case, responses) in cases.iter().zip(responses) {
        let mut admin = RawClient::connect(port, ADMIN_ACCOUNT, &case.schema, 0).await?;
        let has_row = query_value(&mut admin, HAS_OWN_ROW).await? == "1";
        let (reported, actual) = match responses.last() {
            Some(Response::Ok { .. }) if !has_row => ("OK", "does not exist"),
            _ if has_row && is_rolled_back(&responses) => ("a rollback error", "exists"),
            Some(Response::ConnectionLost(reason))
                if !is_justified_in_flight(case.own_write, reason) =>
            {
                violations.push(format!(
                    "`{}` lost its connection: {reason}",
                    case.own_write
                ));
                continue;
            }
            _ => continue,
        };
        violations.push(format!(
            "`{}` got {reported} after another connection ran `{}`, but its row {actual}",
            case.own_write, case.other_write
        ));
    }
    Ok(violations)
}

async fn query_value(client: &mut RawClient, sql: &str) -> Result<String, String> {
    let value = match execute(client, sql).await?.pop() {
        Some(Response::ResultSet { rows, .. }) => rows.into_iter().flatten().next().flatten(),
        _ => None,
    };
    value.ok_or_else(|| format!("{sql}: no value"))
}
