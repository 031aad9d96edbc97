//! Clients that send random statements of all kinds through the read-write ports.
//!
//! The clients are divided into namespaces. A namespace is a set of schemas and accounts with a
//! common name prefix, such as `w1_`. In most namespaces, a single client runs DDL and takes a
//! schema snapshot after each statement, while other clients use the same objects. In namespace 0,
//! several clients run DDL concurrently. Its expected state is therefore unknown, but it must be
//! identical on all servers.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_tests::{SqlClient, SqlError};
use quorate_types::SplitMix64;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::expected_schema::{ExpectedSchema, SchemaMismatch, SentStatement};
use crate::load::StatementOutcome;
use crate::long_reads::run_long_reads;
use crate::schema_snapshot::{self, SchemaSnapshot, SnapshotScope};
use crate::statement_log::StatementLog;
use crate::statements::{RandomStatement, StatementMix};

/// Name of the MySQL account that the clients use. It has all privileges, so that it can run any
/// statement that is binlogged.
pub(crate) const ADMIN_USER: &str = "administrator";
pub(crate) const NAMESPACES: usize = 4;
/// Timeout for statements and logins. A statement waits at most 2 s for a lock, but may wait for a
/// primary for as long as a fault lasts.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// One in this many snapshots rereads all objects. The others reread only objects that may have
/// changed, because a full snapshot takes longer than most statements.
const FULL_SNAPSHOT_ONE_IN: u64 = 5;
const NO_DATABASE_SELECTED: u16 = 1046;
const NO_SUCH_TABLE: [u16; 2] = [1049, 1146];

/// The tracked state of the schemas and accounts that share one name prefix.
#[derive(Default)]
struct NamespaceState {
    expected: ExpectedSchema,
    /// The most recent snapshot, from which the statement generator picks existing objects.
    snapshot: SchemaSnapshot,
}

/// State shared by all random statement clients: the expected schemas, the statement log and the
/// mismatches found.
pub(crate) struct SchemaTracker {
    namespaces: Vec<Mutex<NamespaceState>>,
    statement_log: Mutex<StatementLog>,
    mismatches: Mutex<Vec<SchemaMismatch>>,
}

pub(crate) fn namespace_prefix(index: usize) -> String {
    format!("w{index}")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SchemaTracker {
    pub(crate) fn new(statement_log: StatementLog) -> Self {
        Self {
            namespaces: (0..NAMESPACES).map(|_| Mutex::default()).collect(),
            statement_log: Mutex::new(statement_log),
            mismatches: Mutex::default(),
        }
    }

    pub(crate) fn statement_log(&self) -> MutexGuard<'_, StatementLog> {
        lock(&self.statement_log)
    }

    /// Describes the first mismatch that a client found, followed by the recent statements on the
    /// affected object.
    pub(crate) fn first_mismatch(&self) -> Option<String> {
        let mismatch = lock(&self.mismatches).first().cloned()?;
        Some(format!(
            "{}{}",
            mismatch.text,
            self.statement_log().describe_history(&mismatch.key)
        ))
    }

    /// Checks a snapshot of all namespaces against the responses that their clients received.
    /// `source` names the origin of the snapshot in the error.
    pub(crate) fn check(&self, snapshot: &SchemaSnapshot, source: &str) -> Result<(), String> {
        // Skip namespace 0, where concurrent DDL makes the expected state unknown.
        for (index, namespace) in self.namespaces.iter().enumerate().skip(1) {
            let prefix = format!("`{}_", namespace_prefix(index));
            let objects = snapshot.iter().filter(|(key, _)| key.contains(&prefix));
            let objects = objects.map(|(key, text)| (key.clone(), text.clone()));
            if let Err(mismatch) = lock(namespace).expected.check(&objects.collect(), source) {
                return Err(format!(
                    "{}{}",
                    mismatch.text,
                    self.statement_log().describe_history(&mismatch.key)
                ));
            }
        }
        Ok(())
    }
}

/// Creates the clients' account and the initial schemas and tables. `root` must be connected to the
/// primary.
pub(crate) async fn prepare(root: &mut SqlClient) -> Result<(), SqlError> {
    for statement in [
        format!("CREATE USER IF NOT EXISTS {ADMIN_USER}@'%' IDENTIFIED BY 'all'"),
        format!("GRANT ALL ON *.* TO {ADMIN_USER}@'%' WITH GRANT OPTION"),
    ] {
        root.run_within(&statement, STATEMENT_TIMEOUT).await?;
    }
    for index in 0..NAMESPACES {
        for letter in ['a', 'b'] {
            let create = format!(
                "CREATE DATABASE IF NOT EXISTS {}_{letter}",
                namespace_prefix(index)
            );
            root.run_within(&create, STATEMENT_TIMEOUT).await?;
        }
        // Create some tables, so that even the first statements have objects to use.
        for table in 1..=3 {
            let name = format!("{}_a.t{table}", namespace_prefix(index));
            let create = format!("CREATE TABLE IF NOT EXISTS {name} (c1 VARCHAR(40))");
            root.run_within(&create, STATEMENT_TIMEOUT).await?;
        }
    }
    Ok(())
}

/// Handle to the running random statement clients and the long-running replica reader.
pub(crate) struct StatementClients {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl StatementClients {
    pub(crate) fn start(
        tracker: &Arc<SchemaTracker>,
        ports: &[u16],
        sockets: &[PathBuf],
        mix: &StatementMix,
        seed: u64,
    ) -> Self {
        let (stop, stopped) = watch::channel(false);
        let mut seeds = SplitMix64::new(seed);
        let mut tasks = Vec::new();
        for index in 0..NAMESPACES {
            let mut client = |role: &str| StatementClient {
                tracker: tracker.clone(),
                namespace: index,
                name: format!("{}{role}", namespace_prefix(index)),
                ports: ports.to_vec(),
                port_index: index,
                mix: mix.clone(),
                random: SplitMix64::new(seeds.next_u64()),
                stopped: stopped.clone(),
            };
            tasks.push(tokio::spawn(client(" ddl").run_ddl()));
            tasks.push(tokio::spawn(client(" dml").run_dml()));
            tasks.push(match index {
                0 => tokio::spawn(client(" ddl2").run_ddl()),
                _ => tokio::spawn(client(" dml2").run_dml()),
            });
        }
        let random = SplitMix64::new(seeds.next_u64());
        let reader = run_long_reads(sockets.to_vec(), random, stopped.clone());
        tasks.push(tokio::spawn(reader));
        Self { stop, tasks }
    }

    /// Stops all clients, and waits for them to finish their current statements.
    pub(crate) async fn finish(self) {
        self.stop.send_replace(true);
        for task in self.tasks {
            task.await.expect("a statement client panicked");
        }
    }
}

/// Returns whether the server has the session `identity`, or an unfinished online schema change.
async fn may_be_running(sql: &mut SqlClient, identity: u64) -> Result<bool, SqlError> {
    // A session whose change is queued is idle between two polls. The worker holds the lock while it replaces its tables.
    let is_busy = format!(
        "SELECT IS_USED_LOCK('quorate_alter') IS NOT NULL OR EXISTS (SELECT 1 FROM performance_schema.user_variables_by_thread \
         WHERE variable_name = 'member' AND variable_value = '{identity}')"
    );
    let was_busy = sql.value(&is_busy).await? == "1";
    let unfinished =
        "SELECT COUNT(*) FROM quorate_alter.quorate_note WHERE note->>'$.ended' = 'null'";
    let is_unfinished = match sql.value(unfinished).await {
        Err(SqlError::Server { code, .. }) if NO_SUCH_TABLE.contains(&code) => false,
        count => count? != "0",
    };
    Ok(was_busy || is_unfinished || sql.value(&is_busy).await? == "1")
}

struct TaggedConnection {
    sql: SqlClient,
    /// Unique number, also stored in the user variable `@member`. Unlike the connection id, it
    /// survives session migration.
    identity: u64,
}

/// A client that sends random statements to the objects of one namespace.
struct StatementClient {
    tracker: Arc<SchemaTracker>,
    namespace: usize,
    name: String,
    ports: Vec<u16>,
    port_index: usize,
    mix: StatementMix,
    random: SplitMix64,
    stopped: watch::Receiver<bool>,
}

impl StatementClient {
    /// Connects, trying each port in turn until one works. Returns `None` once the clients are
    /// stopped.
    async fn connect(&mut self) -> Option<TaggedConnection> {
        while !*self.stopped.borrow() {
            if let Ok(mut session) = self.try_connect().await {
                // Ignore errors, because the schema may have been dropped. Snapshot connections
                // select no default schema, because it would affect the output of
                // `SHOW CREATE VIEW`.
                let use_schema = format!("USE {}_a", namespace_prefix(self.namespace));
                let _ = session.sql.run_within(&use_schema, STATEMENT_TIMEOUT).await;
                return Some(session);
            }
            self.port_index += 1;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        None
    }

    async fn try_connect(&self) -> Result<TaggedConnection, SqlError> {
        static NEXT_IDENTITY: AtomicU64 = AtomicU64::new(0);
        let identity = NEXT_IDENTITY.fetch_add(1, Ordering::Relaxed);
        let port = self.ports[self.port_index % self.ports.len()];
        let opened = async {
            let mut sql = SqlClient::connect_as(port, ADMIN_USER, Some("all"), None).await?;
            sql.run("SET SESSION lock_wait_timeout = 2, innodb_lock_wait_timeout = 2")
                .await?;
            sql.run(&format!("SET @member = {identity}")).await?;
            Ok(TaggedConnection { sql, identity })
        };
        let opened = tokio::time::timeout(STATEMENT_TIMEOUT, opened).await;
        opened.unwrap_or_else(|_| {
            Err(SqlError::Unknown(
                "timed out connecting to the read-write port".to_owned(),
            ))
        })
    }

    async fn pause(&mut self, max_ms: u64) {
        let pause = Duration::from_millis(self.random.below(max_ms.max(1)));
        let _ = tokio::time::timeout(pause, self.stopped.wait_for(|stopped| *stopped)).await;
    }

    /// Executes and logs the SQL texts of `statement`. Returns the connection if it is still
    /// usable, and the record of the last text sent.
    async fn send(
        &mut self,
        mut session: TaggedConnection,
        statement: &RandomStatement,
    ) -> (Option<TaggedConnection>, SentStatement) {
        let mut last = None;
        let mut is_usable = true;
        for text in &statement.texts {
            if last.is_some() {
                self.pause(statement.max_pause_ms).await;
            }
            let log_start = self.tracker.statement_log().started_at;
            let started = log_start.elapsed();
            let result = session.sql.run_within(text, STATEMENT_TIMEOUT).await;
            if let Err(SqlError::Server { code, .. }) = &result {
                is_usable &= *code != NO_DATABASE_SELECTED;
            }
            let error = result.as_ref().err().map(ToString::to_string);
            let sent = SentStatement {
                namespace: namespace_prefix(self.namespace),
                session: self.name.clone(),
                text: text.clone(),
                started,
                ended: log_start.elapsed(),
                outcome: result.into(),
                error: error.unwrap_or_default(),
                affected_keys: statement.affected_keys.clone(),
            };
            self.tracker.statement_log().record(sent.clone());
            is_usable &= sent.outcome != StatementOutcome::Unknown;
            let is_first = last.is_none();
            let skips_rest = is_first
                && statement.stop_if_first_fails
                && sent.outcome == StatementOutcome::Refused;
            last = Some(sent);
            if !is_usable || skips_rest {
                break;
            }
        }
        let last = last.expect("a statement has at least one SQL text");
        (is_usable.then_some(session), last)
    }

    /// Sends statements that do not change object definitions, until the clients are stopped.
    async fn run_dml(mut self) {
        let mut connection = None;
        loop {
            let session = match connection.take() {
                Some(session) => session,
                None => match self.connect().await {
                    Some(session) => session,
                    None => return,
                },
            };
            let snapshot = lock(&self.tracker.namespaces[self.namespace])
                .snapshot
                .clone();
            let namespace = namespace_prefix(self.namespace);
            let statement = self.mix.next_dml(&mut self.random, &namespace, &snapshot);
            (connection, _) = self.send(session, &statement).await;
            self.pause(self.mix.max_pause_ms(120)).await;
            if *self.stopped.borrow() {
                return;
            }
        }
    }

    /// Sends statements that may change object definitions, and checks a schema snapshot after each
    /// one.
    async fn run_ddl(mut self) {
        let (mut connection, mut snapshot_conn) = (None, None);
        self.check_snapshot(&mut snapshot_conn).await;
        while !*self.stopped.borrow() {
            let session = match connection.take() {
                Some(session) => session,
                None => match self.connect().await {
                    Some(session) => session,
                    None => return,
                },
            };
            let snapshot = lock(&self.tracker.namespaces[self.namespace])
                .snapshot
                .clone();
            let namespace = namespace_prefix(self.namespace);
            let statement = self.mix.next_ddl(&mut self.random, &namespace, &snapshot);
            let identity = session.identity;
            let sent;
            (connection, sent) = self.send(session, &statement).await;
            if self.namespace != 0 {
                let mut namespace = lock(&self.tracker.namespaces[self.namespace]);
                namespace.expected.record(&sent, &statement.postconditions);
            }
            if sent.outcome == StatementOutcome::Unknown
                && !self.wait_for_lost_statement(identity).await
            {
                lock(&self.tracker.namespaces[self.namespace])
                    .expected
                    .reset();
            }
            self.check_snapshot(&mut snapshot_conn).await;
            self.pause(self.mix.max_pause_ms(600)).await;
        }
    }

    /// Waits until the lost session `identity` has left the primary and no online schema change is
    /// running, because until then the statement may still take effect. Returns `false` on timeout.
    /// Checking the current primary is enough: a new primary serves only after the statement's
    /// outcome is decided.
    async fn wait_for_lost_statement(&mut self, identity: u64) -> bool {
        let deadline = Instant::now() + 2 * STATEMENT_TIMEOUT;
        while Instant::now() < deadline {
            if let Ok(mut session) = self.try_connect().await {
                let running = may_be_running(&mut session.sql, identity);
                if matches!(
                    tokio::time::timeout(STATEMENT_TIMEOUT, running).await,
                    Ok(Ok(false))
                ) {
                    return true;
                }
            }
            self.port_index += 1;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        false
    }

    /// Takes a snapshot of the namespace and checks it against the expected schema. Uses a separate
    /// connection, whose session settings the random statements cannot change.
    async fn check_snapshot(&mut self, snapshot_conn: &mut Option<TaggedConnection>) {
        let mut session = match snapshot_conn.take() {
            Some(session) => session,
            None => match self.try_connect().await {
                Ok(session) => session,
                Err(_) => return self.port_index += 1,
            },
        };
        let scope = SnapshotScope::with_prefix(&namespace_prefix(self.namespace));
        let unchanged = match self.random.below(FULL_SNAPSHOT_ONE_IN) {
            0 => SchemaSnapshot::new(),
            _ => lock(&self.tracker.namespaces[self.namespace])
                .expected
                .unchanged_objects(),
        };
        let taken = schema_snapshot::take(&mut session.sql, &scope, unchanged);
        let Ok(Ok(snapshot)) = tokio::time::timeout(STATEMENT_TIMEOUT, taken).await else {
            return;
        };
        *snapshot_conn = Some(session);
        let mut namespace = lock(&self.tracker.namespaces[self.namespace]);
        namespace.snapshot.clone_from(&snapshot);
        if self.namespace == 0 {
            return;
        }
        if let Err(mismatch) = namespace.expected.check(&snapshot, "the read-write port") {
            lock(&self.tracker.mismatches).push(mismatch);
        }
        namespace.expected.set_snapshot(snapshot);
    }
}
