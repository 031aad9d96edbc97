//! Checks that run after all faults are removed: the cluster must accept writes, all nodes must
//! become healthy, and the data must match the responses that clients received.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_tests::{Cluster, SqlClient, SqlError, eventually, messages, wait_for};
use tokio::time::Instant;

use crate::checks::{ServerContents, Violation, check_atomicity, check_rows, check_tables};
use crate::load::{self, ClientHistory, TOTAL_BALANCE};
use crate::registers;
use crate::runner::ChaosTest;

/// Query for the statements that a replica's applier threads are executing. It omits threads that
/// are idle or waiting for each other.
const APPLIER_THREADS_QUERY: &str = "SELECT time, state, LEFT(info, 200) FROM performance_schema.processlist \
                       WHERE user = 'system user' AND info IS NOT NULL";

impl ChaosTest {
    /// Returns the time from `healed` to the first new commit.
    pub(crate) async fn wait_for_writes(&mut self, healed: Instant) -> Result<Duration, Violation> {
        let (cluster, history) = (&mut self.cluster, &self.history);
        let mut exited = None;
        let committed = wait_for(self.recovery_timeout, async || {
            exited = find_exited_node(cluster).await;
            exited.is_some() || history.records().rows.first_commit_after(healed).is_some()
        });
        let problem = match (committed.await, exited) {
            (_, Some(exited)) => exited,
            (true, None) => return Ok(healed.elapsed()),
            (false, None) => {
                let mut problem = format!(
                    "no commit within {:?} after all faults were removed",
                    self.recovery_timeout
                );
                for (id, status) in self.cluster.statuses().await {
                    let node_status = status.node(id);
                    problem += &format!(
                        "\nnode {id} is {}: {}",
                        node_status["role"], node_status["message"]
                    );
                }
                problem
            }
        };
        Err(Violation(format!(
            "{problem}{}",
            self.describe_missing_rows().await
        )))
    }

    /// Waits for the cluster to recover. Returns the times from `healed` until the first commit and
    /// until all nodes were healthy.
    pub(crate) async fn wait_for_recovery(
        &mut self,
        healed: Instant,
    ) -> Result<(Duration, Duration), Violation> {
        let first_commit = self.wait_for_writes(healed).await?;
        let cluster = &mut self.cluster;
        let (mut exited, mut statuses) = (None, String::new());
        let all_healthy = eventually(self.recovery_timeout, async || {
            exited = find_exited_node(cluster).await;
            statuses = cluster.check_healthy().await.err().unwrap_or_default();
            exited.is_some() || statuses.is_empty()
        });
        let problem = match (all_healthy.await, exited) {
            (_, Some(exited)) => exited,
            (true, None) => return Ok((first_commit, healed.elapsed())),
            (false, None) => format!(
                "not all nodes are healthy {:?} after all faults were removed: {statuses}",
                healed.elapsed()
            ),
        };
        Err(Violation(format!(
            "{problem}{}",
            self.describe_missing_rows().await
        )))
    }

    /// Returns diagnostics for a cluster that did not recover: how many acknowledged rows each
    /// reachable server is missing, and what its applier is executing.
    pub(crate) async fn describe_missing_rows(&self) -> String {
        // Copy the set first, because the queries below may miss rows that are acknowledged later.
        let acknowledged = self.history.records().rows.acknowledged.clone();
        let mut text = String::new();
        for (id, node) in &self.cluster.nodes {
            let result = async {
                let mut sql = SqlClient::connect_root(&node.socket()).await?;
                let rows = sql.rows("SELECT id FROM app.inserted").await?;
                Ok::<_, SqlError>((rows, sql.rows(APPLIER_THREADS_QUERY).await?))
            };
            let result = tokio::time::timeout(Duration::from_secs(10), result).await;
            let Ok(Ok((rows, applier_threads))) = result else {
                continue;
            };
            let present: BTreeSet<u64> =
                rows.iter().filter_map(|row| row[0].parse().ok()).collect();
            let lost = acknowledged.difference(&present).count();
            text += &format!(
                "\nthe server of node {id} is missing {lost} of {} acknowledged rows",
                acknowledged.len()
            );
            for thread in applier_threads {
                text += &format!(
                    "\n  applier thread (seconds, state, statement): {}",
                    thread.join(", ")
                );
            }
        }
        text
    }

    /// Checks the data on every server against the responses that clients received.
    pub(crate) async fn check_data(&mut self) -> Result<(), Violation> {
        let mut servers = BTreeMap::new();
        for (id, node) in &self.cluster.nodes {
            let contents = read_contents(&node.socket(), &self.history).await;
            let contents = contents.map_err(|error| {
                Violation(format!(
                    "failed to read the test data from the server \
                     of node {id}: {error}"
                ))
            })?;
            servers.insert(format!("the server of node {id}"), contents);
        }
        let mut records = self.history.records();
        let on_sockets = std::mem::take(&mut records.seen_on_sockets);
        if !self.faults.mysqld_got_sigterm {
            records.seen.extend(on_sockets);
        }
        records.merge_socket_inserts(self.faults.mysqld_got_sigterm);
        if let Some(problem) = records.violations.first() {
            return Err(Violation(problem.clone()));
        }
        check_rows(&records.rows, &records.seen, &servers)?;
        check_atomicity(TOTAL_BALANCE, &servers)?;
        check_tables(&records.tables, &servers)?;
        registers::check_linearizable(&records.registers)
    }
}

/// Describes the first node whose process exited unexpectedly, including the last error in its log.
async fn find_exited_node(cluster: &mut Cluster) -> Option<String> {
    for (id, node) in &mut cluster.nodes {
        if node.pid().is_some() && node.wait_for_exit(Duration::ZERO).await.is_some() {
            let log = std::fs::read(node.log()).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let last = log.lines().rfind(|line| line.contains("ERROR"));
            return Some(format!(
                "the process of node {id} exited unexpectedly: {}",
                last.unwrap_or("no error was logged")
            ));
        }
    }
    None
}

async fn read_contents(
    socket: &std::path::Path,
    history: &ClientHistory,
) -> Result<ServerContents, SqlError> {
    let mut sql = SqlClient::connect_root(socket).await?;
    sql.run("USE app").await?;
    let mut contents = ServerContents::default();
    for row in sql.rows("SELECT id FROM inserted").await? {
        *contents.rows.entry(parse_number(&row[0])?).or_default() += 1;
    }
    contents.balance_sum = parse_number(&sql.value("SELECT SUM(balance) FROM accounts").await?)?;
    let partial_query = "SELECT COUNT(*) FROM (SELECT id FROM large GROUP BY id HAVING COUNT(*) <> MAX(parts) \
                OR id NOT IN (SELECT id FROM inserted)) AS torn";
    contents.partial_transactions = parse_number(&sql.value(partial_query).await?)?;
    let columns = "SELECT table_name, column_name FROM information_schema.columns \
                   WHERE table_schema = 'app' AND table_name LIKE 'ddl\\_%'";
    let mut tables = BTreeSet::new();
    for row in sql.rows(columns).await? {
        if row[1] == "extra" {
            tables.insert(format!("{}.extra", row[0]));
        }
        tables.insert(row[0].clone());
    }
    contents.tables = tables;
    let registers = load::read_registers(&mut sql).await?;
    history.records().registers.extend(registers);
    Ok(contents)
}

fn parse_number<T: std::str::FromStr>(text: &str) -> Result<T, SqlError> {
    text.parse().map_err(|_| {
        SqlError::Unknown(format!(
            "expected a number in the query result, got `{text}`"
        ))
    })
}

/// Log fragments that reveal a bug: a panic, or a server whose data has diverged from the Raft log.
/// The automatic clone would otherwise hide the divergence.
const BUG_INDICATORS: [&str; 3] = [
    "panicked at",
    messages::APPLY_FAILED,
    messages::released::APPLY_FAILED,
];

/// Checks that no node has logged a panic or a failure to apply a transaction that XA does not explain.
///
/// # Errors
/// Returns the first such log line as a violation.
pub(crate) fn check_logs_for_bugs(cluster: &Cluster) -> Result<(), Violation> {
    for (id, node) in &cluster.nodes {
        let log = crate::clones::read_log(node);
        let indicates_bug = |line: &&str| {
            BUG_INDICATORS
                .iter()
                .any(|fragment| line.contains(fragment))
                && !crate::clones::is_xa_deadlock(line, &log)
        };
        if let Some(line) = log.lines().find(indicates_bug) {
            return Err(Violation(format!("node {id}: {line}")));
        }
    }
    Ok(())
}
