//! Clients that commit continuously, to measure for how long a fault stops each of them.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::polling::eventually;
use crate::sql::{SqlClient, SqlError};

/// The time between a client's update and its commit. A contended row is then nearly always locked.
const THINK_TIME: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_millis(50);
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The times at which one client's commits were acknowledged.
#[derive(Clone, Debug, Default)]
pub struct CommitTimes(Arc<Mutex<Vec<Instant>>>);

impl CommitTimes {
    fn times(&self) -> MutexGuard<'_, Vec<Instant>> {
        self.0.lock().expect("the mutex is poisoned")
    }

    pub fn record(&self) {
        self.times().push(Instant::now());
    }

    #[must_use]
    pub fn has_commit_after(&self, time: Instant) -> bool {
        self.times().last().is_some_and(|last| *last > time)
    }

    /// Returns the longest time without a commit between `since` and now.
    #[must_use]
    pub fn longest_pause(&self, since: Instant) -> Duration {
        longest_pause(&self.times(), since, Instant::now())
    }
}

/// Returns the longest time from `since` on that has none of the ordered `commits`. A pause that has not ended
/// counts up to `until`.
pub(crate) fn longest_pause(commits: &[Instant], since: Instant, until: Instant) -> Duration {
    let mut times = vec![since];
    times.extend(commits.iter().filter(|time| **time > since));
    times.push(until);
    let pauses = times.windows(2).map(|pair| pair[1].duration_since(pair[0]));
    pauses.max().unwrap_or_default()
}

/// Clients that each increment a row of `app.counters` in short transactions. Their statements have
/// no timeout, so a client recovers only if the cluster or a load balancer unblocks it. Dropping the
/// monitor stops them.
#[derive(Debug, Default)]
pub struct CommitMonitor {
    tasks: JoinSet<()>,
    clients: Vec<CommitTimes>,
}

impl CommitMonitor {
    pub const CREATE_TABLE: &str =
        "CREATE TABLE IF NOT EXISTS app.counters (id INT PRIMARY KEY, n BIGINT NOT NULL)";

    /// Starts a client of the given loopback port. Clients with the same `row` contend for it.
    pub fn add_client(&mut self, port: u16, row: usize) -> CommitTimes {
        let times = CommitTimes::default();
        self.clients.push(times.clone());
        let recorded = times.clone();
        self.tasks.spawn(async move {
            loop {
                let _ = commit_until_error(port, row, &recorded).await;
                sleep(RETRY_DELAY).await;
            }
        });
        times
    }

    /// Waits until every client has committed once more, and returns false on timeout.
    pub async fn wait_for_commits(&self) -> bool {
        let now = Instant::now();
        let has_committed = |client: &CommitTimes| client.has_commit_after(now);
        eventually(START_TIMEOUT, async || {
            self.clients.iter().all(has_committed)
        })
        .await
    }
}

async fn commit_until_error(port: u16, row: usize, times: &CommitTimes) -> Result<(), SqlError> {
    let mut sql = SqlClient::connect(port).await?;
    let increment =
        format!("INSERT INTO counters VALUES ({row}, 1) ON DUPLICATE KEY UPDATE n = n + 1");
    loop {
        sql.run("BEGIN").await?;
        sql.run(&increment).await?;
        sleep(THINK_TIME).await;
        sql.run("COMMIT").await?;
        times.record();
    }
}
