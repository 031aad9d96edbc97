//! The heartbeat client of drills and of the demo, which commits rows in a loop and records the result of each
//! commit.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use quorate_mysql_wire::{ConnectOptions, Connection, QueryResult};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_types::{Secret, error_chain};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

/// Delay between two commits, and after an error.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(20);
/// How long the client waits for a response before it gives up, as the application ports also do.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to retry the statements that read or drop the heartbeat table, since the primary may
/// just have changed.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// MySQL's "Duplicate entry" error code.
const ER_DUP_ENTRY: u16 = 1062;

/// With the server's default of `autocommit=0`, a heartbeat would be acknowledged without a commit.
const SESSION_SETTINGS: &str = "SET autocommit = 1";

/// Statements that create the heartbeat table and lock it for this drill. Row 0 is the lock. It
/// expires after an hour, so that a killed drill does not block later ones forever. Rows from 1
/// upwards are heartbeats.
const SETUP_STATEMENTS: [&str; 3] = [
    "CREATE TABLE IF NOT EXISTS quorate_drill (id BIGINT PRIMARY KEY, \
     at TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP)",
    "DELETE FROM quorate_drill WHERE id = 0 AND at < CURRENT_TIMESTAMP - INTERVAL 1 HOUR",
    "INSERT INTO quorate_drill (id) VALUES (0)",
];

/// The address and credentials of the database that heartbeats are written to.
pub(crate) struct HeartbeatDatabase {
    endpoint: Endpoint,
    options: ConnectOptions,
}

impl HeartbeatDatabase {
    pub(crate) fn new(endpoint: Endpoint, user: &str, password: Secret, database: &str) -> Self {
        let options = ConnectOptions {
            user: user.to_owned(),
            password,
            database: Some(database.to_owned()),
            ..ConnectOptions::default()
        };
        Self::with_login(endpoint, options)
    }

    pub(crate) fn with_login(endpoint: Endpoint, options: ConnectOptions) -> Self {
        Self { endpoint, options }
    }

    pub(crate) async fn connect(&self) -> anyhow::Result<Connection> {
        let connect = async {
            let io = TokioNet.connect(&self.endpoint).await?;
            let mut connection = Connection::connect(io, &self.options).await?;
            connection.execute(SESSION_SETTINGS).await?;
            anyhow::Ok(connection)
        };
        timeout(RESPONSE_TIMEOUT, connect)
            .await
            .context("timed out connecting to the heartbeat database")?
            .with_context(|| {
                // The cause can be misleading: for an unknown account, MySQL may request any
                // authentication method.
                let (user, endpoint) = (&self.options.user, &self.endpoint);
                format!("failed to log in as `{user}` at {endpoint} (check the account and its password)")
            })
    }

    async fn run(&self, statement: &str) -> anyhow::Result<QueryResult> {
        let mut connection = self.connect().await?;
        let response = timeout(RESPONSE_TIMEOUT, connection.query(statement)).await;
        Ok(response.context("timed out waiting for the query result")??)
    }

    /// Runs an idempotent statement, retrying on errors for up to `RETRY_TIMEOUT`.
    async fn run_with_retries(&self, statement: &str) -> anyhow::Result<QueryResult> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.run(statement).await {
                Err(_) if Instant::now() < deadline => sleep(10 * HEARTBEAT_INTERVAL).await,
                result => return result,
            }
        }
    }

    /// Creates and locks the heartbeat table. Fails if another drill holds the lock.
    pub(crate) async fn set_up_table(&self) -> anyhow::Result<()> {
        let mut connection = self.connect().await?;
        for statement in SETUP_STATEMENTS {
            let response = timeout(RESPONSE_TIMEOUT, connection.query(statement)).await;
            match response.context("timed out setting up the heartbeat table")? {
                Ok(_) => {}
                Err(error)
                    if error
                        .server_error()
                        .is_some_and(|error| error.code == ER_DUP_ENTRY) =>
                {
                    bail!(
                        "refused: another drill is running, or was killed less than an hour ago. If \
                     none is running, execute DROP TABLE quorate_drill"
                    )
                }
                Err(error) => {
                    return Err(error)
                        .context("failed to create the heartbeat table quorate_drill");
                }
            }
        }
        // Remove heartbeats that a killed drill left behind.
        let response = connection.query("DELETE FROM quorate_drill WHERE id > 0");
        timeout(RESPONSE_TIMEOUT, response).await??;
        Ok(())
    }

    /// Returns the number of acknowledged commits that are missing from the table.
    pub(crate) async fn count_lost(&self, recorder: &HeartbeatRecorder) -> anyhow::Result<usize> {
        let rows = self
            .run_with_retries("SELECT id FROM quorate_drill WHERE id > 0")
            .await?;
        let ids = rows.rows.iter().filter_map(|row| row.text(0)?.parse().ok());
        let found: BTreeSet<u64> = ids.collect();
        Ok(recorder.0.borrow().acknowledged.difference(&found).count())
    }

    pub(crate) async fn drop_table(&self) -> anyhow::Result<()> {
        let dropped = self
            .run_with_retries("DROP TABLE IF EXISTS quorate_drill")
            .await;
        dropped.context("failed to drop table quorate_drill (drop it manually)")?;
        Ok(())
    }
}

/// The impact of the failure on the heartbeat client.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct HeartbeatSummary {
    pub(crate) longest_write_outage_ms: u64,
    pub(crate) client_errors: usize,
    pub(crate) last_client_error: Option<String>,
    pub(crate) commits_acknowledged: usize,
    pub(crate) commits_lost: usize,
}

pub(crate) fn to_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Records the commits and errors that the heartbeat client observes.
#[derive(Default)]
pub(crate) struct HeartbeatRecorder(RefCell<HeartbeatStats>);

#[derive(Default)]
struct HeartbeatStats {
    acknowledged: BTreeSet<u64>,
    last_id: u64,
    errors: usize,
    last_error: String,
    last_commit: Option<Instant>,
    longest_gap: Duration,
}

impl HeartbeatRecorder {
    fn next_id(&self) -> u64 {
        let stats = &mut *self.0.borrow_mut();
        stats.last_id += 1;
        stats.last_id
    }

    /// Returns the longest time without a commit since the last call.
    pub(crate) fn take_longest_gap(&self) -> Duration {
        let stats = &mut *self.0.borrow_mut();
        let current_gap = stats.last_commit.map(|at| at.elapsed()).unwrap_or_default();
        std::mem::take(&mut stats.longest_gap).max(current_gap)
    }

    fn record_commit(&self, id: u64) {
        let stats = &mut *self.0.borrow_mut();
        stats.acknowledged.insert(id);
        let now = Instant::now();
        let previous = stats.last_commit.replace(now).unwrap_or(now);
        stats.longest_gap = stats.longest_gap.max(now - previous);
    }

    fn record_error(&self, error: &anyhow::Error) {
        let stats = &mut *self.0.borrow_mut();
        stats.errors += 1;
        stats.last_error = error_chain(&**error);
    }

    /// Waits until at least `commits` more commits have been acknowledged.
    pub(crate) async fn wait_for_commits(&self, commits: usize) {
        let before = self.0.borrow().acknowledged.len();
        while self.0.borrow().acknowledged.len() < before + commits {
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Returns an error that explains why heartbeats are not being committed.
    pub(crate) fn no_progress_error(&self, database: &HeartbeatDatabase) -> anyhow::Error {
        let error = self.0.borrow().last_error.clone();
        anyhow!(
            "refused: failed to commit heartbeats through {}: {error}",
            database.endpoint
        )
    }

    pub(crate) fn summary(&self, commits_lost: usize) -> HeartbeatSummary {
        let stats = self.0.borrow();
        // Include the current gap: the drill may have finished before the next commit.
        let current_gap = stats
            .last_commit
            .map(|endpoint| endpoint.elapsed())
            .unwrap_or_default();
        HeartbeatSummary {
            longest_write_outage_ms: to_ms(stats.longest_gap.max(current_gap)),
            client_errors: stats.errors,
            last_client_error: (stats.errors > 0).then(|| stats.last_error.clone()),
            commits_acknowledged: stats.acknowledged.len(),
            commits_lost,
        }
    }
}

/// Commits one heartbeat row after another, until the future is dropped. Several clients may share a recorder.
pub(crate) async fn run_heartbeat(
    database: &HeartbeatDatabase,
    recorder: &HeartbeatRecorder,
    interval: Duration,
) -> Infallible {
    let mut connection = None;
    loop {
        let id = recorder.next_id();
        let commit = async {
            let connection = match &mut connection {
                Some(connection) => connection,
                none => none.insert(database.connect().await?),
            };
            let statement = format!("INSERT INTO quorate_drill (id) VALUES ({id})");
            let response = timeout(RESPONSE_TIMEOUT, connection.execute(&statement)).await;
            anyhow::Ok(response.context("timed out waiting for a heartbeat to commit")??)
        };
        match commit.await {
            Ok(_) => recorder.record_commit(id),
            Err(error) => {
                recorder.record_error(&error);
                connection = None;
            }
        }
        sleep(interval).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn longest_outage_includes_trailing_gap() {
        let recorder = HeartbeatRecorder::default();
        let seconds = Duration::from_secs;
        for (id, pause) in [(1, 1), (2, 3), (4, 1)] {
            recorder.record_commit(id);
            sleep(seconds(pause)).await;
        }
        recorder.record_error(&anyhow!("gone"));
        let expected = HeartbeatSummary {
            longest_write_outage_ms: 3000,
            client_errors: 1,
            last_client_error: Some("gone".to_owned()),
            commits_acknowledged: 3,
            commits_lost: 0,
        };
        assert_eq!(recorder.summary(0), expected);
        sleep(seconds(7)).await;
        assert_eq!(recorder.summary(0).longest_write_outage_ms, 8000);
    }
}
