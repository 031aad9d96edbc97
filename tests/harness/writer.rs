//! Background clients that insert and read rows during a test, and record the outcome of every
//! write.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::commit_monitor::longest_pause;
use crate::polling::eventually;
use crate::sql::{SqlClient, SqlError};

/// The outcome of each row that the writers tried to insert, by row ID, and the timing of the
/// successful inserts.
#[derive(Clone, Debug, Default)]
pub struct WriteOutcomes {
    pub acknowledged: BTreeSet<u64>,
    /// Rows for which the client received neither OK nor a server error. They may or may not exist.
    pub unknown: BTreeSet<u64>,
    /// Rows for which the server returned an error.
    pub rejected: BTreeSet<u64>,
    /// The arrival time of each acknowledgement, in order.
    pub acknowledged_at: Vec<Instant>,
    /// The time at which each acknowledged statement was sent, in the same order as
    /// `acknowledged_at`.
    pub sent_at: Vec<Instant>,
    /// The number of connections that were opened, including each client's first one.
    pub reconnects: u64,
    /// When the stop was requested. `None` while they run.
    pub stopped_at: Option<Instant>,
}

impl WriteOutcomes {
    /// Records that the row `id`, whose insert was sent at `sent_at`, has just been acknowledged.
    pub fn record_commit(&mut self, id: u64, sent_at: Instant) {
        self.acknowledged.insert(id);
        self.sent_at.push(sent_at);
        self.acknowledged_at.push(Instant::now());
    }

    /// Returns the longest time without an acknowledgement since the first one, or `Duration::MAX` if there is none.
    #[must_use]
    pub fn longest_gap(&self) -> Duration {
        let first = self.acknowledged_at.first();
        first.map_or(Duration::MAX, |first| self.longest_gap_since(*first))
    }

    /// Returns the longest time without an acknowledgement from `since` until the clients stopped, or until now.
    #[must_use]
    pub fn longest_gap_since(&self, since: Instant) -> Duration {
        let until = self.stopped_at.unwrap_or_else(Instant::now);
        longest_pause(&self.acknowledged_at, since, until)
    }

    /// Returns the time from `since` to the first acknowledgement of a statement that was sent
    /// after `since`.
    #[must_use]
    pub fn first_commit_after(&self, since: Instant) -> Option<Duration> {
        let mut commits = self.sent_at.iter().zip(&self.acknowledged_at);
        let (_, acknowledged) = commits.find(|(sent, _)| **sent > since)?;
        Some(*acknowledged - since)
    }
}

/// The size of each client's range of row IDs. No test exhausts a range, so a reader can query each
/// client's new rows separately.
const IDS_PER_CLIENT: u64 = 1_000_000;
/// The number of IDs below a client's highest seen ID that a reader queries again. A row with an
/// unknown outcome may commit late.
const REREAD_IDS: u64 = 20;
const ER_READ_ONLY: u16 = 1290;
/// The pause between the statements of a throttled client, which leaves CPU and disk capacity for
/// other work.
const THROTTLE_PAUSE: Duration = Duration::from_millis(20);

/// A group of clients that each insert rows with known IDs, one at a time, and reconnect after
/// errors.
pub struct RowWriter {
    outcomes: Arc<Mutex<WriteOutcomes>>,
    stop: tokio::sync::watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl RowWriter {
    /// The statement that creates the table for the rows. Run it before starting the writers.
    pub const CREATE_TABLE: &str =
        "CREATE TABLE IF NOT EXISTS app.written (id BIGINT UNSIGNED PRIMARY KEY, note VARCHAR(64))";

    /// Creates that table through the given read-write port.
    ///
    /// # Panics
    /// If the login or the statement fails.
    pub async fn create_table(port: u16) {
        let mut sql = SqlClient::connect(port).await.expect("failed to connect");
        sql.run_all(&[Self::CREATE_TABLE]).await;
    }

    /// Starts `clients` writers. Client n connects to the n-th port and moves on to the next ports
    /// while connecting fails, so a hanging port blocks only its own clients. Each client has a
    /// separate range of row IDs.
    #[must_use]
    pub fn start(ports: Vec<u16>, clients: u64) -> Self {
        Self::start_with_pause(ports, clients, None)
    }

    /// Starts writers that pause between statements, for tests that mainly wait for the servers. A
    /// test with three clones took 45 s with the pause and 69 s without.
    #[must_use]
    pub fn start_throttled(ports: Vec<u16>, clients: u64) -> Self {
        Self::start_with_pause(ports, clients, Some(THROTTLE_PAUSE))
    }

    fn start_with_pause(ports: Vec<u16>, clients: u64, pause: Option<Duration>) -> Self {
        let outcomes = Arc::new(Mutex::new(WriteOutcomes::default()));
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let tasks = (0..clients)
            .map(|client| {
                let (ports, outcomes, stopped) = (ports.clone(), outcomes.clone(), stopped.clone());
                tokio::spawn(async move {
                    let ids = client * IDS_PER_CLIENT..(client + 1) * IDS_PER_CLIENT;
                    write_rows(ports, client as usize, ids, pause, &outcomes, &stopped).await;
                })
            })
            .collect();
        Self {
            outcomes,
            stop,
            tasks,
        }
    }

    /// Returns a copy of the outcomes recorded so far.
    #[must_use]
    pub fn snapshot(&self) -> WriteOutcomes {
        self.outcomes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Waits until more than `rows` rows have been acknowledged in total.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn wait_for_more_than(&self, rows: usize, timeout: Duration) {
        let reached = eventually(timeout, async || self.snapshot().acknowledged.len() > rows);
        assert!(
            reached.await,
            "timed out waiting for more than {rows} acknowledged rows"
        );
    }

    /// Stops the clients after their current statements, and returns all outcomes.
    ///
    /// # Panics
    /// If a client panicked.
    pub async fn finish(self) -> WriteOutcomes {
        let stopped_at = Some(Instant::now());
        self.stop.send_replace(true);
        for task in self.tasks {
            task.await.expect("a writer task panicked");
        }
        let outcomes = Arc::into_inner(self.outcomes)
            .expect("a writer task is still running")
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner);
        WriteOutcomes {
            stopped_at,
            ..outcomes
        }
    }
}

async fn write_rows(
    ports: Vec<u16>,
    preferred_index: usize,
    ids: impl Iterator<Item = u64>,
    pause: Option<Duration>,
    outcomes: &Mutex<WriteOutcomes>,
    stopped: &tokio::sync::watch::Receiver<bool>,
) {
    let record = |change: &dyn Fn(&mut WriteOutcomes)| {
        change(&mut outcomes.lock().unwrap_or_else(PoisonError::into_inner))
    };
    let mut session = None;
    let mut port_index = preferred_index;
    for id in ids {
        let mut sql = loop {
            if *stopped.borrow() {
                return;
            }
            if let Some(sql) = session.take() {
                break sql;
            }
            match SqlClient::connect(ports[port_index % ports.len()]).await {
                Ok(sql) => {
                    record(&|outcomes| outcomes.reconnects += 1);
                    break sql;
                }
                Err(_) => port_index += 1,
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        let insert = format!("INSERT INTO app.written VALUES ({id}, 'row {id}')");
        let sent = Instant::now();
        match sql.run_within(&insert, Duration::from_secs(20)).await {
            Ok(()) => {
                record(&|outcomes| outcomes.record_commit(id, sent));
                session = Some(sql);
            }
            Err(SqlError::Server { code, .. }) => {
                record(&|outcomes| {
                    outcomes.rejected.insert(id);
                });
                // Like a multi-host connector, move on to the next port if this one is read-only.
                port_index = if code == ER_READ_ONLY {
                    port_index + 1
                } else {
                    preferred_index
                };
            }
            Err(SqlError::Unknown(_)) => {
                record(&|outcomes| {
                    outcomes.unknown.insert(id);
                });
                port_index = preferred_index;
            }
        }
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
    }
}

/// An endpoint that a reader polls: a TCP port on loopback, or a server's Unix socket.
#[derive(Clone, Debug)]
enum ReadTarget {
    Port(u16),
    Socket(PathBuf),
}

/// A group of clients that poll ports and server sockets, and record the ID of every row that they
/// ever read.
pub struct RowReader {
    seen: Arc<Mutex<BTreeSet<u64>>>,
    stop: tokio::sync::watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl RowReader {
    #[must_use]
    pub fn start(ports: &[u16], sockets: &[PathBuf]) -> Self {
        let seen = Arc::new(Mutex::new(BTreeSet::new()));
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let targets = ports
            .iter()
            .copied()
            .map(ReadTarget::Port)
            .chain(sockets.iter().cloned().map(ReadTarget::Socket));
        let tasks = targets
            .map(|target| tokio::spawn(poll_rows(target, seen.clone(), stopped.clone())))
            .collect();
        Self { seen, stop, tasks }
    }

    /// Stops polling and returns the IDs of all rows that were read.
    ///
    /// # Panics
    /// If a poller panicked.
    pub async fn finish(self) -> BTreeSet<u64> {
        self.stop.send_replace(true);
        for task in self.tasks {
            task.await.expect("a reader task panicked");
        }
        Arc::into_inner(self.seen)
            .expect("a reader task is still running")
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

async fn poll_rows(
    target: ReadTarget,
    seen: Arc<Mutex<BTreeSet<u64>>>,
    stopped: tokio::sync::watch::Receiver<bool>,
) {
    let mut session: Option<SqlClient> = None;
    // The highest ID seen for each client, so that a poll fetches only recent rows.
    let mut highest: Vec<u64> = Vec::new();
    while !*stopped.borrow() {
        let mut sql = match session.take() {
            Some(sql) => sql,
            None => {
                let opened = match &target {
                    ReadTarget::Port(port) => SqlClient::connect(*port).await,
                    ReadTarget::Socket(path) => SqlClient::connect_root(path).await,
                };
                let Ok(sql) = opened else {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    continue;
                };
                sql
            }
        };
        let select = new_rows_query(&highest);
        let result = tokio::time::timeout(Duration::from_secs(5), sql.rows(&select)).await;
        if let Ok(Ok(rows)) = result {
            let ids: Vec<u64> = rows.iter().filter_map(|row| row[0].parse().ok()).collect();
            for id in &ids {
                let client = (id / IDS_PER_CLIENT) as usize;
                if highest.len() <= client {
                    highest.resize(client + 1, 0);
                }
                highest[client] = highest[client].max(*id);
            }
            seen.lock()
                .unwrap_or_else(PoisonError::into_inner)
                .extend(ids);
            session = Some(sql);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Returns a query for the recent rows of each client in `highest`, and for all rows of the other
/// clients.
fn new_rows_query(highest: &[u64]) -> String {
    use std::fmt::Write as _;
    let first_unseen_id = highest.len() as u64 * IDS_PER_CLIENT;
    let mut select = format!("SELECT id FROM app.written WHERE id >= {first_unseen_id}");
    for (client, highest) in (0u64..).zip(highest) {
        let first = client * IDS_PER_CLIENT;
        let from = first.max(highest.saturating_sub(REREAD_IDS));
        let end = first + IDS_PER_CLIENT;
        write!(select, " OR id >= {from} AND id < {end}").expect("writing to a String cannot fail");
    }
    select
}
