//! The drill's heartbeat client, which commits rows in a loop and records the result of each
//! commit.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use quorate_mysql_wire::{ConnectOptions, Connection, QueryResult};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_types::chain;
use tokio::time::{Instant, sleep, timeout};

use super::DrillArgs;
use crate::files::password::password;

/// Delay between two commits, and after an error.
const PAUSE: Duration = Duration::from_millis(20);
/// How long the client waits for a response before it gives up, as the application ports also do.
const ANSWER_MAX: Duration = Duration::from_secs(15);
/// How long to retry the statements that read or drop the heartbeat table, since the primary may
/// just have changed.
const TABLE_MAX: Duration = Duration::from_secs(30);
/// MySQL's "Duplicate entry" error code.
const DUPLICATE: u16 = 1062;

/// Statements that create the heartbeat table and lock it for this drill. Row 0 is the lock. It
/// expires after an hour, so that a killed drill does not block later ones forever. Rows from 1
/// upwards are heartbeats.
const BEGIN: [&str; 3] = [
    "CREATE TABLE IF NOT EXISTS quorate_drill (id BIGINT PRIMARY KEY, \
     at TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP)",
    "DELETE FROM quorate_drill WHERE id = 0 AND at < CURRENT_TIMESTAMP - INTERVAL 1 HOUR",
    "INSERT INTO quorate_drill (id) VALUES (0)",
];

/// The address and credentials of the database that heartbeats are written to.
pub(super) struct Database {
    at: Endpoint,
    options: ConnectOptions,
}

impl Database {
    pub(super) fn new(args: &DrillArgs, at: Endpoint) -> anyhow::Result<Self> {
        Ok(Self {
            at,
            options: ConnectOptions {
                user: args.user.clone(),
                password: password(&args.password_file()?)?,
                database: Some(args.database.clone()),
                ..ConnectOptions::default()
            },
        })
    }

    async fn connect(&self) -> anyhow::Result<Connection> {
        let connect = async {
            let io = TokioNet.connect(&self.at).await?;
            anyhow::Ok(Connection::connect(io, &self.options).await?)
        };
        timeout(ANSWER_MAX, connect)
            .await
            .context("timed out connecting to the heartbeat database")?
            .with_context(|| {
                // The cause can be misleading: for an unknown account, MySQL may request any
                // authentication method.
                let (user, at) = (&self.options.user, &self.at);
                format!("failed to log in as `{user}` at {at} (check the account and its password)")
            })
    }

    async fn run(&self, statement: &str) -> anyhow::Result<QueryResult> {
        let mut connection = self.connect().await?;
        let answer = timeout(ANSWER_MAX, connection.query(statement)).await;
        Ok(answer.context("timed out waiting for the query result")??)
    }

    /// Runs an idempotent statement, retrying on errors for up to `TABLE_MAX`.
    async fn insist(&self, statement: &str) -> anyhow::Result<QueryResult> {
        let deadline = Instant::now() + TABLE_MAX;
        loop {
            match self.run(statement).await {
                Err(_) if Instant::now() < deadline => sleep(10 * PAUSE).await,
                done => return done,
            }
        }
    }

    /// Creates and locks the heartbeat table. Fails if another drill holds the lock.
    pub(super) async fn begin(&self) -> anyhow::Result<()> {
        let mut connection = self.connect().await?;
        for statement in BEGIN {
            let answer = timeout(ANSWER_MAX, connection.query(statement)).await;
            match answer.context("timed out setting up the heartbeat table")? {
                Ok(_) => {}
                Err(error) if error.server().is_some_and(|error| error.code == DUPLICATE) => bail!(
                    "refused: another drill is running, or was killed less than an hour ago. If \
                     none is running, execute DROP TABLE quorate_drill"
                ),
                Err(error) => {
                    return Err(error).context("failed to create the heartbeat table quorate_drill");
                }
            }
        }
        // Remove heartbeats that a killed drill left behind.
        let answer = connection.query("DELETE FROM quorate_drill WHERE id > 0");
        timeout(ANSWER_MAX, answer).await??;
        Ok(())
    }

    /// Returns the number of acknowledged commits that are missing from the table.
    pub(super) async fn lost(&self, record: &Record) -> anyhow::Result<usize> {
        let rows = self
            .insist("SELECT id FROM quorate_drill WHERE id > 0")
            .await?;
        let ids = rows.rows.iter().filter_map(|row| row.text(0)?.parse().ok());
        let found: BTreeSet<u64> = ids.collect();
        Ok(record.0.borrow().acknowledged.difference(&found).count())
    }

    pub(super) async fn end(&self) -> anyhow::Result<()> {
        let dropped = self.insist("DROP TABLE IF EXISTS quorate_drill").await;
        dropped.context("failed to drop table quorate_drill (drop it manually)")?;
        Ok(())
    }
}

/// Records the commits and errors that the heartbeat client observes.
#[derive(Default)]
pub(super) struct Record(RefCell<Seen>);

#[derive(Default)]
struct Seen {
    acknowledged: BTreeSet<u64>,
    errors: usize,
    last_error: String,
    last_commit: Option<Instant>,
    longest: Duration,
}

impl Record {
    fn acknowledged(&self, id: u64) {
        let seen = &mut *self.0.borrow_mut();
        seen.acknowledged.insert(id);
        let now = Instant::now();
        let before = seen.last_commit.replace(now).unwrap_or(now);
        seen.longest = seen.longest.max(now - before);
    }

    fn failed(&self, error: &anyhow::Error) {
        let seen = &mut *self.0.borrow_mut();
        seen.errors += 1;
        seen.last_error = chain(&**error);
    }

    /// Waits until at least `commits` commits have been acknowledged.
    pub(super) async fn has(&self, commits: usize) {
        while self.0.borrow().acknowledged.len() < commits {
            sleep(PAUSE).await;
        }
    }

    /// Returns an error that explains why heartbeats are not being committed.
    pub(super) fn explain(&self, database: &Database) -> anyhow::Error {
        let error = self.0.borrow().last_error.clone();
        anyhow!(
            "refused: failed to commit heartbeats through {}: {error}",
            database.at
        )
    }

    pub(super) fn report(&self, lost: usize) -> String {
        let seen = self.0.borrow();
        // Include the current gap: the drill may have finished before the next commit.
        let since = seen.last_commit.map(|at| at.elapsed()).unwrap_or_default();
        let longest = seen.longest.max(since).as_secs_f64();
        let errors = match seen.errors {
            0 => String::new(),
            _ => format!(", last error: {}", seen.last_error),
        };
        format!(
            "Longest write outage  {longest:.2} s\nClient errors         {}{errors}\n\
             Commits acknowledged  {}, lost {lost}\n",
            seen.errors,
            seen.acknowledged.len(),
        )
    }
}

/// Commits one heartbeat row after another, until the future is dropped.
pub(super) async fn beat(database: &Database, record: &Record) -> Infallible {
    let mut next = 1;
    let mut connection = None;
    loop {
        let id = next;
        next += 1;
        let commit = async {
            let connection = match &mut connection {
                Some(connection) => connection,
                none => none.insert(database.connect().await?),
            };
            let statement = format!("INSERT INTO quorate_drill (id) VALUES ({id})");
            let answer = timeout(ANSWER_MAX, connection.execute(&statement)).await;
            anyhow::Ok(answer.context("timed out waiting for a heartbeat to commit")??)
        };
        match commit.await {
            Ok(_) => record.acknowledged(id),
            Err(error) => {
                record.failed(&error);
                connection = None;
            }
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_longest_break_counts_also_at_the_end() {
        let record = Record::default();
        let seconds = Duration::from_secs;
        for (id, pause) in [(1, 1), (2, 3), (4, 1)] {
            record.acknowledged(id);
            sleep(seconds(pause)).await;
        }
        record.failed(&anyhow!("gone"));
        let report = record.report(0);
        assert!(
            report.contains("3.00 s") && report.contains("1, last error: gone"),
            "{report}"
        );
        assert!(report.contains("acknowledged  3, lost 0"), "{report}");
        sleep(seconds(7)).await;
        assert!(record.report(0).contains("8.00 s"));
    }
}
