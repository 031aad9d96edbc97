//! The base load of every round: clients that write and read during faults, and record each
//! response for the later checks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_tests::{Outcomes, Sql, SqlError};
use quorate_types::SplitMix64;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::checks::Presence;
use crate::registers::{Done, Operation};

const CLIENTS: u64 = 8;
pub(crate) const ACCOUNTS: u64 = 20;
const ACCOUNT_BEGINS_WITH: i64 = 1000;
pub(crate) const TOTAL: i64 = ACCOUNTS as i64 * ACCOUNT_BEGINS_WITH;
const REGISTERS: u64 = 4;
/// Statement timeout. It is longer than any fault lasts, so that few statements end with an unknown
/// outcome.
const PATIENCE: Duration = Duration::from_secs(20);
/// Number of most recent rows that a reader fetches per poll.
const LOOK_BACK_ROWS: u64 = 30;

/// All responses and observations of the clients since the chaos test began.
#[derive(Default)]
pub(crate) struct Notes {
    next_id: u64,
    pub(crate) rows: Outcomes,
    /// Row ids that a reader saw through an application port.
    pub(crate) seen: BTreeSet<u64>,
    /// Row ids that a reader saw directly on a mysqld socket in this round.
    pub(crate) seen_on_sockets: BTreeSet<u64>,
    /// Ids and outcomes of the rows that were inserted directly on a mysqld socket in this round.
    sent_to_sockets: Vec<(u64, Fate)>,
    pub(crate) registers: Vec<Operation>,
    pub(crate) tables: BTreeMap<String, Presence>,
    /// Descriptions of invalid states that a reader observed.
    pub(crate) wrong: Vec<String>,
    /// Number of acknowledged large transactions.
    pub(crate) large: u64,
    pub(crate) running_batch_jobs: u32,
    pub(crate) last_batch_job_end: Option<Instant>,
}

/// Shared handle to the [`ClientRecords`].
#[derive(Clone, Default)]
pub(crate) struct Shared(Arc<Mutex<Notes>>);

impl Shared {
    pub(crate) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn next_id(&self) -> u64 {
        let mut notes = self.notes();
        notes.next_id += 1;
        notes.next_id
    }

    fn end_row(&self, id: u64, sent: Instant, fate: Fate) {
        let rows = &mut self.notes().rows;
        match fate {
            Fate::Acknowledged => {
                rows.acknowledged.insert(id);
                rows.sent_at.push(sent);
                rows.acknowledged_at.push(Instant::now());
            }
            Fate::Refused => drop(rows.refused.insert(id)),
            Fate::Unknown => drop(rows.unknown.insert(id)),
        }
    }

    pub(crate) fn end_row_on_socket(&self, id: u64, fate: Fate) {
        self.notes().sent_to_sockets.push((id, fate));
    }
}

impl Notes {
    /// Merges this round's inserts on mysqld sockets into `rows`. If a mysqld got SIGTERM, an OK on
    /// a socket guarantees nothing and counts as an unknown outcome (see docs/use/limits.md).
    pub(crate) fn count_sockets(&mut self, a_server_was_asked_to_end: bool) {
        for (id, fate) in std::mem::take(&mut self.sent_to_sockets) {
            let of_fate = match fate {
                Fate::Acknowledged if !a_server_was_asked_to_end => &mut self.rows.acknowledged,
                Fate::Refused => &mut self.rows.refused,
                Fate::Acknowledged | Fate::Unknown => &mut self.rows.unknown,
            };
            of_fate.insert(id);
        }
    }
}

/// The outcome of a statement, as seen by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Acknowledged,
    /// The statement definitely had no effect: the server returned an error, or `COMMIT` was never
    /// sent.
    Refused,
    Unknown,
}

impl From<Result<(), SqlError>> for Fate {
    fn from(result: Result<(), SqlError>) -> Self {
        match result {
            Ok(()) => Self::Acknowledged,
            Err(SqlError::Server { .. }) => Self::Refused,
            Err(SqlError::Unknown(_)) => Self::Unknown,
        }
    }
}

/// Creates and fills the test tables. Drops existing ones first, so that it can be retried after an
/// error.
pub(crate) async fn prepare(sql: &mut Sql) -> Result<(), SqlError> {
    let rows =
        |count: u64, row: &dyn Fn(u64) -> String| (0..count).map(row).collect::<Vec<_>>().join(",");
    let accounts = rows(ACCOUNTS, &|id| format!("({id},{ACCOUNT_BEGINS_WITH})"));
    let registers = rows(REGISTERS, &|id| format!("({id},0,0)"));
    for statement in [
        "DROP TABLE IF EXISTS inserted, accounts, registers, large, probes",
        "CREATE TABLE probes (id BIGINT UNSIGNED AUTO_INCREMENT PRIMARY KEY)",
        // `id` has no unique key, so that a transaction that is applied twice leaves a visible
        // duplicate.
        "CREATE TABLE inserted (seq BIGINT UNSIGNED AUTO_INCREMENT PRIMARY KEY, id BIGINT UNSIGNED NOT NULL, KEY (id))",
        "CREATE TABLE accounts (id BIGINT UNSIGNED PRIMARY KEY, balance BIGINT NOT NULL)",
        "CREATE TABLE registers (id BIGINT UNSIGNED PRIMARY KEY, version BIGINT UNSIGNED, value BIGINT UNSIGNED)",
        "CREATE TABLE large (seq BIGINT UNSIGNED AUTO_INCREMENT PRIMARY KEY, id BIGINT UNSIGNED NOT NULL, \
         parts INT NOT NULL, body MEDIUMTEXT)",
        &format!("INSERT INTO accounts VALUES {accounts}"),
        &format!("INSERT INTO registers VALUES {registers}"),
    ] {
        sql.run_within(statement, PATIENCE).await?;
    }
    Ok(())
}

/// How frequently the clients write during a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    Busy,
    /// Few row changes between DDL and account statements, as in a nightly maintenance window.
    Quiet,
}

impl Pace {
    fn pause_max_ms(self) -> u64 {
        match self {
            Self::Busy => 20,
            Self::Quiet => 2000,
        }
    }
}

/// Handle to the running writers and readers of the base load.
pub(crate) struct Load {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Load {
    pub(crate) fn start(
        shared: &Shared,
        read_write: &[u16],
        read_only: &[u16],
        sockets: &[PathBuf],
        pace: Pace,
        seed: u64,
    ) -> Self {
        let (stop, stopped) = watch::channel(false);
        let mut seeds = SplitMix64::new(seed);
        let mut session = |home: u64| Session {
            ports: read_write.to_vec(),
            at: home as usize,
            open: None,
            random: SplitMix64::new(seeds.next_u64()),
            stopped: stopped.clone(),
            shared: shared.clone(),
        };
        let mut tasks: Vec<_> = (0..CLIENTS)
            .map(|home| tokio::spawn(session(home).mix(pace)))
            .collect();
        tasks.push(tokio::spawn(session(0).change_tables()));
        tasks.push(tokio::spawn(session(1).write_large()));
        let ports = read_write
            .iter()
            .chain(read_only)
            .map(|port| Place::Port(*port));
        let places = ports.chain(sockets.iter().cloned().map(Place::Socket));
        tasks.extend(
            places.map(|place| tokio::spawn(watch(place, shared.clone(), stopped.clone()))),
        );
        Self { stop, tasks }
    }

    /// Stops all clients, and waits for them to finish their current statements.
    pub(crate) async fn finish(self) {
        self.stop.send_replace(true);
        for task in self.tasks {
            task.await.expect("a base load client panicked");
        }
    }
}

struct Session {
    ports: Vec<u16>,
    at: usize,
    open: Option<Sql>,
    random: SplitMix64,
    stopped: watch::Receiver<bool>,
    shared: Shared,
}

impl Session {
    /// Takes the open connection, or connects to the next port that works. Returns `None` once the
    /// load is stopped.
    async fn take(&mut self) -> Option<Sql> {
        loop {
            if *self.stopped.borrow() {
                return None;
            }
            if let Some(sql) = self.open.take() {
                return Some(sql);
            }
            match Sql::port(self.ports[self.at % self.ports.len()]).await {
                Ok(sql) => return Some(sql),
                Err(_) => self.at += 1,
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn pause(&mut self, max_ms: u64) {
        let pause = Duration::from_millis(self.random.below(max_ms));
        let _ = tokio::time::timeout(pause, self.stopped.wait_for(|stopped| *stopped)).await;
    }

    async fn mix(mut self, pace: Pace) {
        while let Some(mut sql) = self.take().await {
            let went_well = match self.random.below(10) {
                0..5 => self.insert(&mut sql).await,
                5..7 => self.transfer(&mut sql).await,
                7 => self.set(&mut sql).await,
                _ => self.read(&mut sql).await,
            };
            // Reconnect after any error. Closing the connection rolls back any open transaction.
            self.open = went_well.then_some(sql);
            self.pause(pace.pause_max_ms()).await;
        }
    }

    async fn insert(&mut self, sql: &mut Sql) -> bool {
        let id = self.shared.next_id();
        let sent = Instant::now();
        let insert = format!("INSERT INTO inserted (id) VALUES ({id})");
        let fate = sql.run_within(&insert, PATIENCE).await.into();
        self.shared.end_row(id, sent, fate);
        fate == Fate::Acknowledged
    }

    /// Runs `statements` in one transaction, together with the insert of row `id`, which later
    /// shows whether it committed. Returns whether the commit was acknowledged.
    async fn transaction(&mut self, sql: &mut Sql, id: u64, statements: &[String]) -> bool {
        let insert = format!("INSERT INTO inserted (id) VALUES ({id})");
        let begin = "BEGIN".to_owned();
        let all = std::iter::once(&begin).chain(statements).chain([&insert]);
        for statement in all {
            if sql.run_within(statement, PATIENCE).await.is_err() {
                // COMMIT was never sent.
                self.shared.end_row(id, Instant::now(), Fate::Refused);
                return false;
            }
        }
        let sent = Instant::now();
        let fate = sql.run_within("COMMIT", PATIENCE).await.into();
        self.shared.end_row(id, sent, fate);
        fate == Fate::Acknowledged
    }

    async fn transfer(&mut self, sql: &mut Sql) -> bool {
        let id = self.shared.next_id();
        let (from, step) = (
            self.random.below(ACCOUNTS),
            1 + self.random.below(ACCOUNTS - 1),
        );
        let to = (from + step) % ACCOUNTS;
        let amount = self.random.below(50);
        let change = |account, sign| {
            format!("UPDATE accounts SET balance = balance {sign} {amount} WHERE id = {account}")
        };
        let mut statements = [(from, change(from, '-')), (to, change(to, '+'))];
        // Lock the accounts in a fixed order to avoid most deadlocks.
        statements.sort();
        self.transaction(sql, id, &statements.map(|(_, statement)| statement))
            .await
    }

    async fn set(&mut self, sql: &mut Sql) -> bool {
        let (register, value) = (self.random.below(REGISTERS), self.shared.next_id());
        let begun = Instant::now();
        let set = format!(
            "UPDATE registers SET version = LAST_INSERT_ID(version + 1), value = {value} WHERE id = {register}"
        );
        let result = match tokio::time::timeout(PATIENCE, sql.run_for_id(&set)).await {
            Ok(result) => result,
            Err(_) => Err(SqlError::Unknown("timed out waiting for the response".to_owned())),
        };
        let done = match &result {
            Err(SqlError::Server { .. }) => Done::Refused,
            Ok(version) => Done::Set {
                value,
                version: Some(*version),
            },
            Err(SqlError::Unknown(_)) => Done::Set {
                value,
                version: None,
            },
        };
        let is_known = !matches!(result, Err(SqlError::Unknown(_)));
        let operation = Operation {
            register,
            begun,
            ended: is_known.then(Instant::now),
            done,
        };
        self.shared.notes().registers.push(operation);
        result.is_ok()
    }

    async fn read(&mut self, sql: &mut Sql) -> bool {
        let register = self.random.below(REGISTERS);
        let begun = Instant::now();
        let answer = tokio::time::timeout(PATIENCE, read_register(sql, register)).await;
        let Ok(Ok(done)) = answer else { return false };
        let operation = Operation {
            register,
            begun,
            ended: Some(Instant::now()),
            done,
        };
        self.shared.notes().registers.push(operation);
        true
    }

    async fn change_tables(mut self) {
        while let Some(mut sql) = self.take().await {
            let id = self.shared.next_id();
            let table = format!("ddl_{id}");
            let went_well = self.table_life(&mut sql, &table, id).await;
            self.open = went_well.then_some(sql);
            self.pause(1000).await;
        }
    }

    async fn table_life(&mut self, sql: &mut Sql, table: &str, id: u64) -> bool {
        let create = format!("CREATE TABLE {table} (id INT PRIMARY KEY, body VARCHAR(20))");
        let column = format!("{table}.extra");
        let alter = format!("ALTER TABLE {table} ADD COLUMN extra INT DEFAULT 7");
        for (name, statement) in [(table, create), (&column, alter)] {
            let fate = Fate::from(sql.run_within(&statement, PATIENCE).await);
            self.note_table(name, fate, Presence::There, Presence::Gone);
            if fate != Fate::Acknowledged {
                return false;
            }
        }
        if id.is_multiple_of(8) {
            return true;
        }
        self.pause(200).await;
        let drop = format!("DROP TABLE {table}");
        let fate = Fate::from(sql.run_within(&drop, PATIENCE).await);
        self.note_table(&column, fate, Presence::Gone, Presence::There);
        self.note_table(table, fate, Presence::Gone, Presence::There);
        fate == Fate::Acknowledged
    }

    fn note_table(&self, name: &str, fate: Fate, done: Presence, refused: Presence) {
        let presence = match fate {
            Fate::Acknowledged => done,
            Fate::Refused => refused,
            Fate::Unknown => Presence::Either,
        };
        self.shared.notes().tables.insert(name.to_owned(), presence);
    }

    async fn write_large(mut self) {
        while let Some(mut sql) = self.take().await {
            let id = self.shared.next_id();
            let parts = 4 + self.random.below(40);
            // Each row is 144 KB.
            let part = format!(
                "INSERT INTO large (id, parts, body) VALUES ({id}, {parts}, REPEAT(UUID(), 4000))"
            );
            let went_well = self
                .transaction(&mut sql, id, &vec![part; parts as usize])
                .await;
            if went_well {
                self.shared.notes().large += 1;
            }
            self.open = went_well.then_some(sql);
            self.pause(6000).await;
        }
    }
}

pub(crate) async fn read_register(sql: &mut Sql, register: u64) -> Result<Done, SqlError> {
    let select = format!("SELECT version, value FROM registers WHERE id = {register}");
    let rows = sql.rows(&select).await?;
    let number = |column: usize| rows.first().and_then(|row| row.get(column)?.parse().ok());
    match (number(0), number(1)) {
        (Some(version), Some(value)) => Ok(Done::Read { value, version }),
        _ => Err(SqlError::Unknown(format!(
            "unexpected result for register {register}: {rows:?}"
        ))),
    }
}

/// Reads every register on a server, and returns the reads as operations of zero duration.
pub(crate) async fn read_registers(sql: &mut Sql) -> Result<Vec<Operation>, SqlError> {
    let mut operations = Vec::new();
    for register in 0..REGISTERS {
        let done = read_register(sql, register).await?;
        let now = Instant::now();
        operations.push(Operation {
            register,
            begun: now,
            ended: Some(now),
            done,
        });
    }
    Ok(operations)
}

/// An application port or mysqld socket that a reader connects to.
#[derive(Clone, Debug)]
enum Place {
    Port(u16),
    Socket(PathBuf),
}

/// Repeatedly reads the newest rows and the sum of all account balances from `endpoint`, whenever
/// it is reachable.
async fn watch(place: Place, shared: Shared, stopped: watch::Receiver<bool>) {
    let mut open = None;
    while !*stopped.borrow() {
        let sql = match (open.take(), &place) {
            (Some(sql), _) => Ok(sql),
            (None, Place::Port(port)) => Sql::port(*port).await,
            (None, Place::Socket(path)) => Sql::socket(path).await,
        };
        if let Ok(mut sql) = sql {
            let looked =
                tokio::time::timeout(Duration::from_secs(5), look(&mut sql, &place, &shared)).await;
            open = matches!(looked, Ok(Ok(()))).then_some(sql);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn look(sql: &mut Sql, place: &Place, shared: &Shared) -> Result<(), SqlError> {
    let newest = format!("SELECT id FROM app.inserted ORDER BY seq DESC LIMIT {LOOK_BACK_ROWS}");
    let rows = sql.rows(&newest).await?;
    let ids = rows.iter().filter_map(|row| row[0].parse::<u64>().ok());
    match place {
        Place::Port(_) => shared.notes().seen.extend(ids),
        Place::Socket(_) => shared.notes().seen_on_sockets.extend(ids),
    }
    let sum = sql.value("SELECT SUM(balance) FROM app.accounts").await?;
    // The sum is NULL if the table exists but has no rows yet.
    if sum != TOTAL.to_string() && sum != "NULL" {
        let wrong = format!("a reader on {place:?} saw account balances that add up to {sum} \
             instead of {TOTAL}");
        shared.notes().wrong.push(wrong);
    }
    Ok(())
}
