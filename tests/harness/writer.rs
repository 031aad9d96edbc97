//! Background clients that insert and read rows during a test, and record the outcome of every
//! write.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::machine::eventually;
use crate::sql::{Sql, SqlError};

/// The outcome of each row that the writers tried to insert, by row ID, and the timing of the
/// successful inserts.
#[derive(Clone, Debug, Default)]
pub struct Outcomes {
    pub acknowledged: BTreeSet<u64>,
    /// Rows for which the client received neither OK nor a server error. They may or may not exist.
    pub unknown: BTreeSet<u64>,
    /// Rows for which the server returned an error.
    pub refused: BTreeSet<u64>,
    /// The arrival time of each acknowledgement, in order.
    pub acknowledged_at: Vec<Instant>,
    /// The time at which each acknowledged statement was sent, in the same order as
    /// `acknowledged_at`.
    pub sent_at: Vec<Instant>,
    /// The number of connections that were opened, including each client's first one.
    pub reconnects: u64,
}

impl Outcomes {
    /// Returns the longest interval between two consecutive acknowledgements.
    #[must_use]
    pub fn longest_gap(&self) -> Duration {
        let pairs = self.acknowledged_at.windows(2);
        pairs
            .map(|pair| pair[1] - pair[0])
            .max()
            .unwrap_or_default()
    }

    /// Returns the time from `moment` to the first acknowledgement of a statement that was sent
    /// after `moment`.
    #[must_use]
    pub fn first_after(&self, moment: Instant) -> Option<Duration> {
        let mut commits = self.sent_at.iter().zip(&self.acknowledged_at);
        let (_, acknowledged) = commits.find(|(sent, _)| **sent > moment)?;
        Some(*acknowledged - moment)
    }
}

/// The size of each client's range of row IDs. No test exhausts a range, so a reader can query each
/// client's new rows separately.
const IDS_PER_CLIENT: u64 = 1_000_000;
/// The number of IDs below a client's highest seen ID that a reader queries again. A row with an
/// unknown outcome may commit late.
const LOOK_BACK_IDS: u64 = 20;
const READ_ONLY: u16 = 1290;
/// The pause between the statements of a throttled client, which leaves CPU and disk capacity for
/// other work.
const PAUSE: Duration = Duration::from_millis(20);

/// A group of clients that each insert rows with known IDs, one at a time, and reconnect after
/// errors.
pub struct Writer {
    outcomes: Arc<Mutex<Outcomes>>,
    stop: tokio::sync::watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Writer {
    /// The statement that creates the table for the rows. Run it before starting the writers.
    pub const TABLE: &str =
        "CREATE TABLE IF NOT EXISTS app.written (id BIGINT UNSIGNED PRIMARY KEY, note VARCHAR(64))";

    /// Starts `clients` writers. Client n connects to the n-th port and moves on to the next ports
    /// while connecting fails, so a hanging port blocks only its own clients. Each client has a
    /// separate range of row IDs.
    #[must_use]
    pub fn start(ports: Vec<u16>, clients: u64) -> Self {
        Self::with_pauses(ports, clients, None)
    }

    /// Starts writers that pause between statements, for tests that mainly wait for the servers. A
    /// test with three clones took 45 s with the pause and 69 s without.
    #[must_use]
    pub fn steady(ports: Vec<u16>, clients: u64) -> Self {
        Self::with_pauses(ports, clients, Some(PAUSE))
    }

    fn with_pauses(ports: Vec<u16>, clients: u64, pause: Option<Duration>) -> Self {
        let outcomes = Arc::new(Mutex::new(Outcomes::default()));
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let tasks = (0..clients)
            .map(|client| {
                let (ports, outcomes, stopped) = (ports.clone(), outcomes.clone(), stopped.clone());
                tokio::spawn(async move {
                    let ids = client * IDS_PER_CLIENT..(client + 1) * IDS_PER_CLIENT;
                    write(ports, client as usize, ids, pause, &outcomes, &stopped).await;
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
    pub fn so_far(&self) -> Outcomes {
        self.outcomes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Waits until more than `rows` rows have been acknowledged in total.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn wait_for_more_than(&self, rows: usize, bound: Duration) {
        let wrote = eventually(bound, async || self.so_far().acknowledged.len() > rows);
        assert!(wrote.await, "timed out waiting for more than {rows} acknowledged rows");
    }

    /// Stops the clients after their current statements, and returns all outcomes.
    ///
    /// # Panics
    /// If a client panicked.
    pub async fn finish(self) -> Outcomes {
        self.stop.send_replace(true);
        for task in self.tasks {
            task.await.expect("a writer task panicked");
        }
        Arc::into_inner(self.outcomes)
            .expect("a writer task is still running")
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

async fn write(
    ports: Vec<u16>,
    home: usize,
    ids: impl Iterator<Item = u64>,
    pause: Option<Duration>,
    outcomes: &Mutex<Outcomes>,
    stopped: &tokio::sync::watch::Receiver<bool>,
) {
    let note = |change: &dyn Fn(&mut Outcomes)| {
        change(&mut outcomes.lock().unwrap_or_else(PoisonError::into_inner))
    };
    let mut session = None;
    let mut at = home;
    for id in ids {
        let mut sql = loop {
            if *stopped.borrow() {
                return;
            }
            if let Some(sql) = session.take() {
                break sql;
            }
            match Sql::port(ports[at % ports.len()]).await {
                Ok(sql) => {
                    note(&|outcomes| outcomes.reconnects += 1);
                    break sql;
                }
                Err(_) => at += 1,
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        let insert = format!("INSERT INTO app.written VALUES ({id}, 'row {id}')");
        let sent = Instant::now();
        match sql.run_within(&insert, Duration::from_secs(20)).await {
            Ok(()) => {
                note(&|outcomes| {
                    outcomes.acknowledged.insert(id);
                    outcomes.sent_at.push(sent);
                    outcomes.acknowledged_at.push(Instant::now());
                });
                session = Some(sql);
            }
            Err(SqlError::Server { code, .. }) => {
                note(&|outcomes| {
                    outcomes.refused.insert(id);
                });
                // Like a multi-host connector, move on to the next port if this one is read-only.
                at = if code == READ_ONLY { at + 1 } else { home };
            }
            Err(SqlError::Unknown(_)) => {
                note(&|outcomes| {
                    outcomes.unknown.insert(id);
                });
                at = home;
            }
        }
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
    }
}

/// An endpoint that a reader polls: a TCP port on loopback, or a server's Unix socket.
#[derive(Clone, Debug)]
enum Place {
    Port(u16),
    Socket(PathBuf),
}

/// A group of clients that poll ports and server sockets, and record the ID of every row that they
/// ever read.
pub struct Reader {
    seen: Arc<Mutex<BTreeSet<u64>>>,
    stop: tokio::sync::watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Reader {
    #[must_use]
    pub fn start(ports: &[u16], sockets: &[PathBuf]) -> Self {
        let seen = Arc::new(Mutex::new(BTreeSet::new()));
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let places = ports
            .iter()
            .copied()
            .map(Place::Port)
            .chain(sockets.iter().cloned().map(Place::Socket));
        let tasks = places
            .map(|place| tokio::spawn(read(place, seen.clone(), stopped.clone())))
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

async fn read(
    place: Place,
    seen: Arc<Mutex<BTreeSet<u64>>>,
    stopped: tokio::sync::watch::Receiver<bool>,
) {
    let mut session: Option<Sql> = None;
    // The highest ID seen for each client, so that a poll fetches only recent rows.
    let mut highest: Vec<u64> = Vec::new();
    while !*stopped.borrow() {
        let mut sql = match session.take() {
            Some(sql) => sql,
            None => {
                let opened = match &place {
                    Place::Port(port) => Sql::port(*port).await,
                    Place::Socket(path) => Sql::socket(path).await,
                };
                let Ok(sql) = opened else {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    continue;
                };
                sql
            }
        };
        let select = new_rows(&highest);
        let answer = tokio::time::timeout(Duration::from_secs(5), sql.rows(&select)).await;
        if let Ok(Ok(rows)) = answer {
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
fn new_rows(highest: &[u64]) -> String {
    use std::fmt::Write as _;
    let unknown = highest.len() as u64 * IDS_PER_CLIENT;
    let mut select = format!("SELECT id FROM app.written WHERE id >= {unknown}");
    for (client, highest) in (0u64..).zip(highest) {
        let first = client * IDS_PER_CLIENT;
        let from = first.max(highest.saturating_sub(LOOK_BACK_IDS));
        let end = first + IDS_PER_CLIENT;
        write!(select, " OR id >= {from} AND id < {end}").expect("writing to a String cannot fail");
    }
    select
}
