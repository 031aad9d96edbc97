//! The high-rate workloads of focused rounds. Each chooses new random tables and parameters for
//! every round.

mod batch_jobs;
mod cascades;
mod noop_ddl;
mod unique_keys;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_tests::{SqlClient, SqlError};
use quorate_types::SplitMix64;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::load::ClientHistory;

/// Long enough for a batch statement that flow control delays.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(120);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Workload {
    /// Concurrent deletes and key updates of parent rows, which foreign keys cascade to child tables.
    Cascades,
    /// Updates of unique columns that succeed in one row order only.
    UniqueKeys,
    /// Statements that change thousands of rows, in tables with and without keys.
    BatchJobs,
    /// DDL that finds nothing to do, repeated without a pause.
    NoopDdl,
    /// A few of the statement kinds of mixed rounds, at a higher rate.
    Statements,
}

/// The tables, clients and invariants of the workloads in one round.
#[derive(Default)]
pub(crate) struct WorkloadSet {
    /// Descriptions of the randomly chosen parameters, which the test prints.
    pub(crate) descriptions: Vec<String>,
    /// The tables to drop after the round. Child tables come before their parents.
    tables: Vec<String>,
    setup: Vec<String>,
    /// Queries that must return 0 on every server, even if all servers agree with each other.
    pub(crate) invariants: Vec<String>,
    clients: Vec<WorkloadClient>,
}

type StatementSource = Box<dyn FnMut(&mut SplitMix64) -> Vec<String> + Send>;

struct WorkloadClient {
    /// Generator of the next statements to execute. After an error, the client skips the rest of
    /// them.
    next_statements: StatementSource,
    max_pause_ms: u64,
    is_batch_job: bool,
}

impl WorkloadClient {
    fn new(
        max_pause_ms: u64,
        next_statements: impl FnMut(&mut SplitMix64) -> Vec<String> + Send + 'static,
    ) -> Self {
        Self {
            next_statements: Box::new(next_statements),
            max_pause_ms,
            is_batch_job: false,
        }
    }
}

impl WorkloadSet {
    pub(crate) fn generate(workloads: &BTreeSet<Workload>, random: &mut SplitMix64) -> Self {
        let mut set = Self::default();
        for workload in workloads {
            match workload {
                Workload::Cascades => cascades::add(&mut set, random),
                Workload::UniqueKeys => unique_keys::add(&mut set, random),
                Workload::BatchJobs => batch_jobs::add(&mut set, random),
                Workload::NoopDdl => noop_ddl::add(&mut set, random),
                // `StatementClients` runs this workload.
                Workload::Statements => {}
            }
        }
        set
    }

    /// Creates and fills the tables. Can be repeated after an error.
    pub(crate) async fn create_tables(&self, sql: &mut SqlClient) -> Result<(), SqlError> {
        self.drop_tables(sql).await?;
        for statement in &self.setup {
            sql.run_within(statement, STATEMENT_TIMEOUT).await?;
        }
        Ok(())
    }

    pub(crate) async fn drop_tables(&self, sql: &mut SqlClient) -> Result<(), SqlError> {
        if self.tables.is_empty() {
            return Ok(());
        }
        let statement = format!("DROP TABLE IF EXISTS {}", self.tables.join(", "));
        sql.run_within(&statement, STATEMENT_TIMEOUT).await
    }

    pub(crate) fn start_clients(
        &mut self,
        history: &ClientHistory,
        ports: &[u16],
        seed: u64,
    ) -> RunningWorkloads {
        let (stop, stopped) = watch::channel(false);
        let mut seeds = SplitMix64::new(seed);
        let tasks = self.clients.drain(..).map(|client| {
            let (history, ports, stopped) = (history.clone(), ports.to_vec(), stopped.clone());
            let random = SplitMix64::new(seeds.next_u64());
            tokio::spawn(client.run(history, ports, random, stopped))
        });
        let tasks = tasks.collect();
        RunningWorkloads { stop, tasks }
    }
}

/// Returns a `SELECT` whose column `i` has the values from 0 to `count - 1`, for a `count` of up to
/// a million.
fn select_integers(count: u64) -> String {
    format!(
        "WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 999) \
         SELECT high.i * 1000 + low.i AS i FROM n AS high JOIN n AS low \
         WHERE high.i <= {count} DIV 1000 AND high.i * 1000 + low.i < {count}"
    )
}

/// The running clients of a [`WorkloadSet`].
pub(crate) struct RunningWorkloads {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<ClientCounts>>,
}

/// Numbers of successful and failed transactions or jobs. The test prints them to reveal a workload
/// that does nothing.
#[derive(Debug, Default)]
pub(crate) struct ClientCounts {
    pub(crate) succeeded: u64,
    pub(crate) failed: u64,
    pub(crate) last_server_error: Option<SqlError>,
}

impl RunningWorkloads {
    /// Makes each client exit after its current statements.
    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
    }

    pub(crate) async fn finish(self) -> ClientCounts {
        self.stop();
        let mut total = ClientCounts::default();
        for task in self.tasks {
            let counts = task.await.expect("a workload client panicked");
            total.succeeded += counts.succeeded;
            total.failed += counts.failed;
            total.last_server_error = counts.last_server_error.or(total.last_server_error);
        }
        total
    }
}

impl WorkloadClient {
    async fn run(
        mut self,
        history: ClientHistory,
        ports: Vec<u16>,
        mut random: SplitMix64,
        mut stopped: watch::Receiver<bool>,
    ) -> ClientCounts {
        let mut counts = ClientCounts::default();
        let mut connection = None;
        while !*stopped.borrow() {
            let Some(sql) = &mut connection else {
                let port = crate::round_plan::pick(&mut random, &ports);
                sleep(RECONNECT_INTERVAL).await;
                connection = SqlClient::connect(port).await.ok();
                continue;
            };
            let statements = (self.next_statements)(&mut random);
            history.records().running_batch_jobs += u32::from(self.is_batch_job);
            let result = execute(sql, &statements).await;
            if self.is_batch_job {
                let mut records = history.records();
                records.running_batch_jobs -= 1;
                records.last_batch_job_end = Some(Instant::now());
            }
            match result {
                Ok(()) => counts.succeeded += 1,
                Err(error) => {
                    // Closing the connection rolls back an open transaction.
                    connection = None;
                    counts.failed += 1;
                    if matches!(error, SqlError::Server { .. }) {
                        counts.last_server_error = Some(error);
                    }
                }
            }
            if self.max_pause_ms > 0 {
                let pause = Duration::from_millis(random.below(self.max_pause_ms));
                let _ = timeout(pause, stopped.wait_for(|stopped| *stopped)).await;
            }
        }
        counts
    }
}

async fn execute(sql: &mut SqlClient, statements: &[String]) -> Result<(), SqlError> {
    for statement in statements {
        sql.run_within(statement, STATEMENT_TIMEOUT).await?;
    }
    Ok(())
}
