//! Clients that keep writing through a fault, and count what an application would notice.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use quorate_tests::{CommitTimes, SqlClient, SqlError, eventually};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// Half of the clients use autocommit, and the others transactions.
const CLIENTS: u64 = 8;
/// The pause after each insert, commit and error.
const THINK_TIME: Duration = Duration::from_millis(10);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// The effects of one fault on all clients together.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FaultImpact {
    /// The longest time for which any one client had no commit.
    pub(crate) longest_pause: Duration,
    /// Statements that got an error from the server or the proxy.
    pub(crate) errors: usize,
    /// Statements during which the connection was lost.
    pub(crate) lost_connections: usize,
    pub(crate) failed_logins: usize,
    /// Acknowledged rows that the new primary does not have.
    pub(crate) lost_rows: usize,
}

/// The running clients. Their statements have no timeout, as in most drivers.
pub(crate) struct FaultClients {
    port: u16,
    commits: Vec<CommitTimes>,
    tasks: JoinSet<WritingClient>,
    stop: watch::Sender<bool>,
}

impl FaultClients {
    /// Starts the clients, and waits until each has committed.
    pub(crate) async fn start(port: u16) -> anyhow::Result<Self> {
        let mut sql = SqlClient::connect(port).await?;
        sql.run("CREATE TABLE orders (id BIGINT PRIMARY KEY)")
            .await?;
        let mut clients = Self {
            port,
            commits: Vec::new(),
            tasks: JoinSet::new(),
            stop: watch::Sender::new(false),
        };
        for number in 0..CLIENTS {
            let client = WritingClient {
                uses_transactions: number % 2 == 1,
                last_id: number << 32,
                ..WritingClient::default()
            };
            clients.commits.push(client.commits.clone());
            clients
                .tasks
                .spawn(client.run(port, clients.stop.subscribe()));
        }
        clients.wait_for_commits().await?;
        Ok(clients)
    }

    /// Waits until every client has committed once more.
    pub(crate) async fn wait_for_commits(&self) -> anyhow::Result<()> {
        let now = Instant::now();
        let have_committed = async || self.commits.iter().all(|times| times.has_commit_after(now));
        ensure!(
            eventually(RECOVERY_TIMEOUT, have_committed).await,
            "a client did not commit within {RECOVERY_TIMEOUT:?}"
        );
        Ok(())
    }

    pub(crate) async fn finish(self, fault_at: Instant) -> anyhow::Result<FaultImpact> {
        let pauses = self
            .commits
            .iter()
            .map(|times| times.longest_pause(fault_at));
        let mut impact = FaultImpact {
            longest_pause: pauses.max().unwrap_or_default(),
            ..FaultImpact::default()
        };
        self.stop.send_replace(true);
        let clients = self.tasks.join_all().await;
        let mut sql = SqlClient::connect(self.port).await?;
        let rows = sql.rows("SELECT id FROM orders").await?;
        let stored: BTreeSet<u64> = rows
            .iter()
            .map(|row| row[0].parse())
            .collect::<Result<_, _>>()?;
        for client in clients {
            impact.errors += client.errors;
            impact.lost_connections += client.lost_connections;
            impact.failed_logins += client.failed_logins;
            impact.lost_rows += client.acknowledged.difference(&stored).count();
        }
        Ok(impact)
    }
}

#[derive(Default)]
struct WritingClient {
    uses_transactions: bool,
    last_id: u64,
    commits: CommitTimes,
    acknowledged: BTreeSet<u64>,
    errors: usize,
    lost_connections: usize,
    failed_logins: usize,
}

impl WritingClient {
    /// Writes until `stop` is set. After any error, the client logs in again.
    async fn run(mut self, port: u16, stop: watch::Receiver<bool>) -> Self {
        while !*stop.borrow() {
            match SqlClient::connect(port).await {
                Ok(sql) => match self.write(sql, &stop).await {
                    Ok(()) => {}
                    Err(SqlError::Server { .. }) => self.errors += 1,
                    Err(SqlError::Unknown(_)) => self.lost_connections += 1,
                },
                Err(_) => self.failed_logins += 1,
            }
            sleep(THINK_TIME).await;
        }
        self
    }

    async fn write(
        &mut self,
        mut sql: SqlClient,
        stop: &watch::Receiver<bool>,
    ) -> Result<(), SqlError> {
        while !*stop.borrow() {
            self.last_id += 1;
            if self.uses_transactions {
                sql.run("BEGIN").await?;
            }
            sql.run(&format!("INSERT INTO orders VALUES ({})", self.last_id))
                .await?;
            if self.uses_transactions {
                sleep(THINK_TIME).await;
                sql.run("COMMIT").await?;
            }
            self.acknowledged.insert(self.last_id);
            self.commits.record();
            sleep(THINK_TIME).await;
        }
        Ok(())
    }
}
