//! The base load of every round: clients that write and read during faults, and record each
//! response for the later checks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_tests::{SqlClient, SqlError, WriteOutcomes};
use quorate_types::SplitMix64;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::checks::ExpectedPresence;
use crate::registers::{RegisterAction, RegisterOperation};

const CLIENTS: u64 = 8;
pub(crate) const ACCOUNTS: u64 = 20;
const INITIAL_BALANCE: i64 = 1000;
pub(crate) const TOTAL_BALANCE: i64 = ACCOUNTS as i64 * INITIAL_BALANCE;
const REGISTERS: u64 = 4;
/// Statement timeout. It is longer than any fault lasts, so that few statements end with an unknown
/// outcome.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of most recent rows that a reader fetches per poll.
const RECENT_ROWS: u64 = 30;

/// All responses and observations of the clients since the chaos test began.
#[derive(Default)]
pub(crate) struct ClientRecords {
    next_id: u64,
    pub(crate) rows: WriteOutcomes,
    /// Row ids that a reader saw through an application port.
    pub(crate) seen: BTreeSet<u64>,
    /// Row ids that a reader saw directly on a mysqld socket in this round.
    pub(crate) seen_on_sockets: BTreeSet<u64>,
    /// Ids and outcomes of the rows that were inserted directly on a mysqld socket in this round.
    socket_inserts: Vec<(u64, StatementOutcome)>,
    pub(crate) registers: Vec<RegisterOperation>,
    pub(crate) tables: BTreeMap<String, ExpectedPresence>,
    /// Descriptions of invalid states that a reader observed.
    pub(crate) violations: Vec<String>,
    /// Number of acknowledged large transactions.
    pub(crate) large_transactions: u64,
    pub(crate) running_batch_jobs: u32,
    pub(crate) last_batch_job_end: Option<Instant>,
}

/// Shared handle to the [`ClientRecords`].
#[derive(Clone, Default)]
pub(crate) struct ClientHistory(Arc<Mutex<ClientRecords>>);

impl ClientHistory {
    pub(crate) fn records(&self) -> MutexGuard<'_, ClientRecords> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn next_id(&self) -> u64 {
        let mut records = self.records();
        records.next_id += 1;
        records.next_id
    }

    fn record_insert(&self, id: u64, sent: Instant, outcome: StatementOutcome) {
        let rows = &mut self.records().rows;
        match outcome {
            StatementOutcome::Acknowledged => rows.record_commit(id, sent),
            StatementOutcome::Refused => drop(rows.rejected.insert(id)),
            StatementOutcome::Unknown => drop(rows.unknown.insert(id)),
        }
    }

    pub(crate) fn record_socket_insert(&self, id: u64, outcome: StatementOutcome) {
        self.records().socket_inserts.push((id, outcome));
    }
}

impl ClientRecords {
    /// Merges this round's inserts on mysqld sockets into `rows`. If a mysqld got SIGTERM, an OK on
    /// a socket guarantees nothing and counts as an unknown outcome (see docs/reference/edge-cases.md).
    pub(crate) fn merge_socket_inserts(&mut self, mysqld_got_sigterm: bool) {
        for (id, outcome) in std::mem::take(&mut self.socket_inserts) {
            let ids = match outcome {
                StatementOutcome::Acknowledged if !mysqld_got_sigterm => {
                    &mut self.rows.acknowledged
                }
                StatementOutcome::Refused => &mut self.rows.rejected,
                StatementOutcome::Acknowledged | StatementOutcome::Unknown => {
                    &mut self.rows.unknown
                }
            };
            ids.insert(id);
        }
    }
}

/// The outcome of a statement, as seen by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatementOutcome {
    Acknowledged,
    /// The statement definitely had no effect: the server returned an error, or `COMMIT` was never
    /// sent.
    Refused,
    Unknown,
}

impl From<Result<(), SqlError>> for StatementOutcome {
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
pub(crate) async fn prepare(sql: &mut SqlClient) -> Result<(), SqlError> {
    let rows =
        |count: u64, row: &dyn Fn(u64) -> String| (0..count).map(row).collect::<Vec<_>>().join(",");
    let accounts = rows(ACCOUNTS, &|id| format!("({id},{INITIAL_BALANCE})"));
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
        sql.run_within(statement, STATEMENT_TIMEOUT).await?;
    }
    Ok(())
}

/// How frequently the clients write during a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadLevel {
    Busy,
    /// Few row changes between DDL and account statements, as in a nightly maintenance window.
    Quiet,
}

impl LoadLevel {
    fn max_pause_ms(self) -> u64 {
        match self {
            Self::Busy => 20,
            Self::Quiet => 2000,
        }
    }
}

/// Handle to the running writers and readers of the base load.
pub(crate) struct BaseLoad {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl BaseLoad {
    pub(crate) fn start(
        history: &ClientHistory,
        read_write: &[u16],
        read_only: &[u16],
        sockets: &[PathBuf],
        level: LoadLevel,
        seed: u64,
    ) -> Self {
        let (stop, stopped) = watch::channel(false);
        let mut seeds = SplitMix64::new(seed);
        let mut client = |first_port: u64| LoadClient {
            ports: read_write.to_vec(),
            port_index: first_port as usize,
            connection: None,
            random: SplitMix64::new(seeds.next_u64()),
            stopped: stopped.clone(),
            history: history.clone(),
        };
        let mut tasks: Vec<_> = (0..CLIENTS)
            .map(|first_port| tokio::spawn(client(first_port).run_mixed_load(level)))
            .collect();
        tasks.push(tokio::spawn(client(0).run_ddl()));
        tasks.push(tokio::spawn(client(1).run_large_transactions()));
        let ports = read_write
            .iter()
            .chain(read_only)
            .map(|port| ReadEndpoint::Port(*port));
        let endpoints = ports.chain(sockets.iter().cloned().map(ReadEndpoint::Socket));
        tasks.extend(
            endpoints.map(|endpoint| {
                tokio::spawn(run_reader(endpoint, history.clone(), stopped.clone()))
            }),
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

struct LoadClient {
    ports: Vec<u16>,
    port_index: usize,
    connection: Option<SqlClient>,
    random: SplitMix64,
    stopped: watch::Receiver<bool>,
    history: ClientHistory,
}

impl LoadClient {
    /// Takes the open connection, or connects to the next port that works. Returns `None` once the
    /// load is stopped.
    async fn take_connection(&mut self) -> Option<SqlClient> {
        loop {
            if *self.stopped.borrow() {
                return None;
            }
            if let Some(sql) = self.connection.take() {
                return Some(sql);
            }
            match SqlClient::connect(self.ports[self.port_index % self.ports.len()]).await {
                Ok(sql) => return Some(sql),
                Err(_) => self.port_index += 1,
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn pause(&mut self, max_ms: u64) {
        let pause = Duration::from_millis(self.random.below(max_ms));
        let _ = tokio::time::timeout(pause, self.stopped.wait_for(|stopped| *stopped)).await;
    }

    async fn run_mixed_load(mut self, level: LoadLevel) {
        while let Some(mut sql) = self.take_connection().await {
            let succeeded = match self.random.below(10) {
                0..5 => self.insert(&mut sql).await,
                5..7 => self.transfer(&mut sql).await,
                7 => self.write_random_register(&mut sql).await,
                _ => self.read_random_register(&mut sql).await,
            };
            // Reconnect after any error. Closing the connection rolls back any open transaction.
            self.connection = succeeded.then_some(sql);
            self.pause(level.max_pause_ms()).await;
        }
    }

    async fn insert(&mut self, sql: &mut SqlClient) -> bool {
        let id = self.history.next_id();
        let sent = Instant::now();
        let insert = format!("INSERT INTO inserted (id) VALUES ({id})");
        let outcome = sql.run_within(&insert, STATEMENT_TIMEOUT).await.into();
        self.history.record_insert(id, sent, outcome);
        outcome == StatementOutcome::Acknowledged
    }

    /// Runs `statements` in one transaction, together with the insert of row `id`, which later
    /// shows whether it committed. Returns whether the commit was acknowledged.
    async fn transaction(&mut self, sql: &mut SqlClient, id: u64, statements: &[String]) -> bool {
        let insert = format!("INSERT INTO inserted (id) VALUES ({id})");
        let begin = "BEGIN".to_owned();
        let all = std::iter::once(&begin).chain(statements).chain([&insert]);
        for statement in all {
            if sql.run_within(statement, STATEMENT_TIMEOUT).await.is_err() {
                // COMMIT was never sent.
                self.history
                    .record_insert(id, Instant::now(), StatementOutcome::Refused);
                return false;
            }
        }
        let sent = Instant::now();
        let outcome = sql.run_within("COMMIT", STATEMENT_TIMEOUT).await.into();
        self.history.record_insert(id, sent, outcome);
        outcome == StatementOutcome::Acknowledged
    }

    async fn transfer(&mut self, sql: &mut SqlClient) -> bool {
        let id = self.history.next_id();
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

    async fn write_random_register(&mut self, sql: &mut SqlClient) -> bool {
        let (register, value) = (self.random.below(REGISTERS), self.history.next_id());
        let started = Instant::now();
        let update = format!(
            "UPDATE registers SET version = LAST_INSERT_ID(version + 1), value = {value} WHERE id = {register}"
        );
        let result = match tokio::time::timeout(STATEMENT_TIMEOUT, sql.run_for_id(&update)).await {
            Ok(result) => result,
            Err(_) => Err(SqlError::Unknown(
                "timed out waiting for the response".to_owned(),
            )),
        };
        let action = match &result {
            Err(SqlError::Server { .. }) => RegisterAction::Refused,
            Ok(version) => RegisterAction::Write {
                value,
                version: Some(*version),
            },
            Err(SqlError::Unknown(_)) => RegisterAction::Write {
                value,
                version: None,
            },
        };
        let is_known = !matches!(result, Err(SqlError::Unknown(_)));
        let operation = RegisterOperation {
            register,
            started,
            ended: is_known.then(Instant::now),
            action,
        };
        self.history.records().registers.push(operation);
        result.is_ok()
    }

    async fn read_random_register(&mut self, sql: &mut SqlClient) -> bool {
        let register = self.random.below(REGISTERS);
        let started = Instant::now();
        let response = tokio::time::timeout(STATEMENT_TIMEOUT, read_register(sql, register)).await;
        let Ok(Ok(action)) = response else {
            return false;
        };
        let operation = RegisterOperation {
            register,
            started,
            ended: Some(Instant::now()),
            action,
        };
        self.history.records().registers.push(operation);
        true
    }

    async fn run_ddl(mut self) {
        while let Some(mut sql) = self.take_connection().await {
            let id = self.history.next_id();
            let table = format!("ddl_{id}");
            let succeeded = self.create_alter_drop(&mut sql, &table, id).await;
            self.connection = succeeded.then_some(sql);
            self.pause(1000).await;
        }
    }

    async fn create_alter_drop(&mut self, sql: &mut SqlClient, table: &str, id: u64) -> bool {
        let create = format!("CREATE TABLE {table} (id INT PRIMARY KEY, body VARCHAR(20))");
        let column = format!("{table}.extra");
        let alter = format!("ALTER TABLE {table} ADD COLUMN extra INT DEFAULT 7");
        for (name, statement) in [(table, create), (&column, alter)] {
            let outcome =
                StatementOutcome::from(sql.run_within(&statement, STATEMENT_TIMEOUT).await);
            self.record_presence(
                name,
                outcome,
                ExpectedPresence::Present,
                ExpectedPresence::Absent,
            );
            if outcome != StatementOutcome::Acknowledged {
                return false;
            }
        }
        if id.is_multiple_of(8) {
            return true;
        }
        self.pause(200).await;
        let drop = format!("DROP TABLE {table}");
        let outcome = StatementOutcome::from(sql.run_within(&drop, STATEMENT_TIMEOUT).await);
        self.record_presence(
            &column,
            outcome,
            ExpectedPresence::Absent,
            ExpectedPresence::Present,
        );
        self.record_presence(
            table,
            outcome,
            ExpectedPresence::Absent,
            ExpectedPresence::Present,
        );
        outcome == StatementOutcome::Acknowledged
    }

    fn record_presence(
        &self,
        name: &str,
        outcome: StatementOutcome,
        if_acknowledged: ExpectedPresence,
        if_refused: ExpectedPresence,
    ) {
        let presence = match outcome {
            StatementOutcome::Acknowledged => if_acknowledged,
            StatementOutcome::Refused => if_refused,
            StatementOutcome::Unknown => ExpectedPresence::Either,
        };
        self.history
            .records()
            .tables
            .insert(name.to_owned(), presence);
    }

    async fn run_large_transactions(mut self) {
        while let Some(mut sql) = self.take_connection().await {
            let id = self.history.next_id();
            let parts = 4 + self.random.below(40);
            // Each row is 144 KB.
            let part = format!(
                "INSERT INTO large (id, parts, body) VALUES ({id}, {parts}, REPEAT(UUID(), 4000))"
            );
            let succeeded = self
                .transaction(&mut sql, id, &vec![part; parts as usize])
                .await;
            if succeeded {
                self.history.records().large_transactions += 1;
            }
            self.connection = succeeded.then_some(sql);
            self.pause(6000).await;
        }
    }
}

pub(crate) async fn read_register(
    sql: &mut SqlClient,
    register: u64,
) -> Result<RegisterAction, SqlError> {
    let select = format!("SELECT version, value FROM registers WHERE id = {register}");
    let rows = sql.rows(&select).await?;
    let number = |column: usize| rows.first().and_then(|row| row.get(column)?.parse().ok());
    match (number(0), number(1)) {
        (Some(version), Some(value)) => Ok(RegisterAction::Read { value, version }),
        _ => Err(SqlError::Unknown(format!(
            "unexpected result for register {register}: {rows:?}"
        ))),
    }
}

/// Reads every register on a server, and returns the reads as operations of zero duration.
pub(crate) async fn read_registers(
    sql: &mut SqlClient,
) -> Result<Vec<RegisterOperation>, SqlError> {
    let mut operations = Vec::new();
    for register in 0..REGISTERS {
        let action = read_register(sql, register).await?;
        let now = Instant::now();
        operations.push(RegisterOperation {
            register,
            started: now,
            ended: Some(now),
            action,
        });
    }
    Ok(operations)
}

/// An application port or mysqld socket that a reader connects to.
#[derive(Clone, Debug)]
enum ReadEndpoint {
    Port(u16),
    Socket(PathBuf),
}

/// Repeatedly reads the newest rows and the sum of all account balances from `endpoint`, whenever
/// it is reachable.
async fn run_reader(
    endpoint: ReadEndpoint,
    history: ClientHistory,
    stopped: watch::Receiver<bool>,
) {
    let mut connection = None;
    while !*stopped.borrow() {
        let sql = match (connection.take(), &endpoint) {
            (Some(sql), _) => Ok(sql),
            (None, ReadEndpoint::Port(port)) => SqlClient::connect(*port).await,
            (None, ReadEndpoint::Socket(path)) => SqlClient::connect_root(path).await,
        };
        if let Ok(mut sql) = sql {
            let result = tokio::time::timeout(
                Duration::from_secs(5),
                read_once(&mut sql, &endpoint, &history),
            )
            .await;
            connection = matches!(result, Ok(Ok(()))).then_some(sql);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn read_once(
    sql: &mut SqlClient,
    endpoint: &ReadEndpoint,
    history: &ClientHistory,
) -> Result<(), SqlError> {
    let newest = format!("SELECT id FROM app.inserted ORDER BY seq DESC LIMIT {RECENT_ROWS}");
    let rows = sql.rows(&newest).await?;
    let ids = rows.iter().filter_map(|row| row[0].parse::<u64>().ok());
    match endpoint {
        ReadEndpoint::Port(_) => history.records().seen.extend(ids),
        ReadEndpoint::Socket(_) => history.records().seen_on_sockets.extend(ids),
    }
    let sum = sql.value("SELECT SUM(balance) FROM app.accounts").await?;
    // The sum is NULL if the table exists but has no rows yet.
    if sum != TOTAL_BALANCE.to_string() && sum != "NULL" {
        let violation = format!(
            "a reader on {endpoint:?} saw account balances that add up to {sum} \
             instead of {TOTAL_BALANCE}"
        );
        history.records().violations.push(violation);
    }
    Ok(())
}
