//! Tests commands that are waiting for another session's lock when the primary is killed.
//!
//! The holder assumes that it still has the lock until it gets an error, so waiting DDL and requests for a lock must
//! not be executed on the new primary. A statement that only locks or changes rows may be retried, like any bystander
//! of a crash. Switchovers are not tested here: they close the holder's session first, as `KILL` does.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use quorate_tests::eventually;
use quorate_types::{NodeId, SplitMix64};

use crate::client::RawClient;
use crate::disconnects::is_justified_in_flight;
use crate::fixtures::SESSION_ACCOUNT;
use crate::response::Response;
use crate::script::ScriptStep;
use crate::testbed::{Testbed, holds};

const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Pairs of a statement that takes a lock, and the statements that this lock blocks.
const LOCK_CONFLICTS: &[(&str, &[&str])] = &[
    (
        "SELECT GET_LOCK('l~', 0)",
        &[
            "SELECT GET_LOCK('l~', 60)",
            "DO GET_LOCK('l~', 60)",
            "SET @c = GET_LOCK('l~', 60)",
            "INSERT INTO items VALUES (GET_LOCK('l~', 60), 'waited')",
            "UPDATE t SET n = GET_LOCK('l~', 60) WHERE id = 1",
        ],
    ),
    (
        "LOCK TABLES t WRITE",
        &[
            "RENAME TABLE t TO x, x TO t",
            "ALTER TABLE t COMMENT 'waited'",
            "INSERT INTO t VALUES (9, 'waited', 1)",
            "UPDATE t SET v = 'waited'",
            "DELETE FROM t",
            "LOCK TABLES t READ",
            "INSERT INTO items SELECT id, v FROM t",
        ],
    ),
    (
        "BEGIN; UPDATE t SET n = 0 WHERE id = 1",
        &[
            "UPDATE t SET n = n + 1 WHERE id = 1",
            "DELETE FROM t WHERE id = 1",
            "INSERT INTO t VALUES (1, 'x', 1) ON DUPLICATE KEY UPDATE v = 'waited'",
            "SELECT n FROM t WHERE id = 1 FOR UPDATE",
            "ALTER TABLE t COMMENT 'waited'",
        ],
    ),
];

/// Kills the primary while `pairs` sessions each wait for another session's lock. Returns a
/// description of each waiting command that was executed anyway, or lost its connection for no
/// good reason.
pub(crate) async fn run_lock_waits(
    testbed: &mut Testbed,
    pairs: usize,
    random: &mut SplitMix64,
) -> Result<Vec<String>, String> {
    testbed.reset_slots(pairs).await?;
    let port = testbed.read_write_port();
    let chosen = (0..pairs).map(|_| {
        let (lock, waits) = LOCK_CONFLICTS[random.below(LOCK_CONFLICTS.len() as u64) as usize];
        (lock, waits[random.below(waits.len() as u64) as usize])
    });
    let chosen: Vec<_> = chosen.collect();
    let holders = chosen.iter().enumerate().map(async |(slot, (lock, _))| {
        let mut holder =
            RawClient::connect(port, SESSION_ACCOUNT, &format!("north{slot}"), 0).await?;
        let responses = holder
            .execute(&ScriptStep::Query((*lock).to_owned()).for_slot(slot))
            .await;
        match responses.last() {
            Some(Response::Ok { .. } | Response::ResultSet { .. }) => Ok(holder),
            other => Err(format!("{lock}: {other:?}")),
        }
    });
    let holders: Result<Vec<_>, String> = join_all(holders).await.into_iter().collect();
    let holders = holders?;
    let waiting = chosen.iter().enumerate().map(async |(slot, (_, wait))| {
        let mut waiter =
            RawClient::connect(port, SESSION_ACCOUNT, &format!("north{slot}"), 0).await?;
        Ok::<_, String>(
            waiter
                .execute(&ScriptStep::Query((*wait).to_owned()).for_slot(slot))
                .await,
        )
    });
    let change = async {
        let primary = testbed.wait_until_blocked(pairs).await?;
        testbed.cluster.kill_node(primary).await;
        Ok::<_, String>(())
    };
    let (responses, ()) = tokio::try_join!(join_all(waiting).map(Ok), change)?;
    drop(holders);
    testbed.restore_cluster().await;
    let mut violations = Vec::new();
    for ((lock, wait), responses) in chosen.iter().zip(responses) {
        let may_be_retried = !["GET_LOCK", "TABLE"].iter().any(|word| wait.contains(word));
        match responses?.last() {
            Some(Response::Ok { .. } | Response::ResultSet { .. }) if may_be_retried => {}
            Some(Response::Ok { .. } | Response::ResultSet { .. }) => violations.push(format!(
                "`{wait}` was executed although it was waiting for the lock taken by `{lock}`, \
                 whose holder was never notified of losing it"
            )),
            Some(Response::ConnectionLost(reason)) if !is_justified_in_flight(wait, reason) => {
                violations.push(format!("`{wait}` lost its connection: {reason}"));
            }
            _ => {}
        }
    }
    violations.sort();
    violations.dedup();
    Ok(violations)
}

impl Testbed {
    /// Waits until `count` commands of the test sessions are blocked on the primary, and returns its
    /// node. Fails if an unplanned failover has released the locks or promoted the entry node.
    pub(crate) async fn wait_until_blocked(&self, count: usize) -> Result<NodeId, String> {
        let sql = format!(
            "SELECT COUNT(*) = {count} FROM performance_schema.processlist \
             WHERE USER = 'player' AND COMMAND = 'Query' AND TIME > 0"
        );
        let primary = self.cluster.wait_for_primary(WAIT_TIMEOUT).await;
        let socket = self.cluster.node(primary).socket();
        let is_blocked = eventually(WAIT_TIMEOUT, async || holds(&socket, &sql).await).await;
        match is_blocked && primary != self.entry_node {
            true => Ok(primary),
            false => Err("not all commands were waiting for their locks".to_owned()),
        }
    }
}
