//! Tests commands that are waiting for another session's lock when the primary is killed.
//!
//! The holder assumes that it still has the lock until it gets an error, so the waiting command
//! must not be executed on the new primary. Switchovers are not tested here: they close the
//! holder's session first, as `KILL` does.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_tests::wait_for;
use quorate_types::SplitMix64;

use crate::answer::Answer;
use crate::client::Client;
use crate::play::{Change, Game};
use crate::script::Step;
use crate::stage::PLAYER;

const SOON: Duration = Duration::from_secs(10);

/// Pairs of a statement that takes a lock, and the statements that this lock blocks.
const LOCKS: &[(&str, &[&str])] = &[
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
/// description of each waiting command that was executed anyway.
pub(crate) async fn play(
    game: &mut Game,
    pairs: usize,
    random: &mut SplitMix64,
) -> Result<Vec<String>, String> {
    game.clean(pairs).await?;
    let port = game.cluster.node(game.home).ports.read_write;
    let drawn = (0..pairs).map(|_| {
        let (lock, waits) = LOCKS[random.below(LOCKS.len() as u64) as usize];
        (lock, waits[random.below(waits.len() as u64) as usize])
    });
    let drawn: Vec<_> = drawn.collect();
    let holders = drawn.iter().enumerate().map(async |(place, (lock, _))| {
        let mut holder = Client::open(port, PLAYER, &format!("north{place}"), 0).await?;
        let answers = holder
            .step(&Step::Query((*lock).to_owned()).at(place))
            .await;
        match answers.last() {
            Some(Answer::Done { .. } | Answer::Rows { .. }) => Ok(holder),
            other => Err(format!("{lock}: {other:?}")),
        }
    });
    let holders: Result<Vec<_>, String> = join_all(holders).await.into_iter().collect();
    let holders = holders?;
    let waiting = drawn.iter().enumerate().map(async |(place, (_, wait))| {
        let mut waiter = Client::open(port, PLAYER, &format!("north{place}"), 0).await?;
        Ok::<_, String>(
            waiter
                .step(&Step::Query((*wait).to_owned()).at(place))
                .await,
        )
    });
    let change = async {
        game.all_wait(pairs).await;
        game.change(Change::Killed).await;
    };
    let (answers, ()) = tokio::join!(join_all(waiting), change);
    drop(holders);
    game.whole_again().await;
    let mut wrong = Vec::new();
    for ((lock, wait), answers) in drawn.iter().zip(answers) {
        if let Some(Answer::Done { .. } | Answer::Rows { .. }) = answers?.last() {
            wrong.push(format!(
                "`{wait}` was executed although it was waiting for the lock taken by `{lock}`, \
                 whose holder was never notified of losing it"
            ));
        }
    }
    wrong.sort();
    wrong.dedup();
    Ok(wrong)
}

impl Game {
    /// Waits until `count` commands of the test sessions are blocked on the primary.
    async fn all_wait(&self, count: usize) {
        const RUNNING: &str = "SELECT COUNT(*) FROM performance_schema.processlist \
             WHERE USER = 'player' AND COMMAND = 'Query' AND TIME > 0";
        let primary = self.cluster.wait_for_primary(SOON).await;
        let mut root = self.cluster.node(primary).root().await;
        let running = wait_for(SOON, async || {
            root.value(RUNNING).await.expect("failed to count the blocked commands") == count.to_string()
        });
        if !running.await {
            println!("warning: not all commands were waiting for their lock before the timeout");
        }
    }
}
