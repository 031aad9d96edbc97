//! Checks that run after all faults are removed: the cluster must accept writes, all nodes must
//! become healthy, and the data must match the responses that clients received.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_tests::{Cluster, Sql, SqlError, eventually, messages, wait_for};
use tokio::time::Instant;

use crate::campaign::Campaign;
use crate::checks::{Facts, Violation, judge_rows, judge_tables, judge_wholeness};
use crate::load::{self, Shared, TOTAL};
use crate::registers;

/// Query for the statements that a replica's applier threads are executing. It omits threads that
/// are idle or waiting for each other.
const APPLIES: &str = "SELECT time, state, LEFT(info, 200) FROM performance_schema.processlist \
                       WHERE user = 'system user' AND info IS NOT NULL";

impl Campaign {
    /// Returns the time from `healed` to the first new commit.
    pub(crate) async fn wait_for_writes(&mut self, healed: Instant) -> Result<Duration, Violation> {
        let (cluster, shared) = (&mut self.cluster, &self.shared);
        let mut ended = None;
        let serves = wait_for(self.patience, async || {
            ended = ended_by_itself(cluster).await;
            ended.is_some() || shared.notes().rows.first_after(healed).is_some()
        });
        let wrong = match (serves.await, ended) {
            (_, Some(ended)) => ended,
            (true, None) => return Ok(healed.elapsed()),
            (false, None) => {
                let mut wrong = format!("no commit within {:?} after all faults were removed", self.patience);
                for (id, status) in self.cluster.statuses().await {
                    let own = status.node(id);
                    wrong += &format!("\nnode {id} is {}: {}", own["role"], own["message"]);
                }
                wrong
            }
        };
        Err(Violation(format!("{wrong}{}", self.lost_rows().await)))
    }

    /// Waits for the cluster to recover. Returns the times from `healed` until the first commit and
    /// until all nodes were healthy.
    pub(crate) async fn wait_until_healed(
        &mut self,
        healed: Instant,
    ) -> Result<(Duration, Duration), Violation> {
        let served = self.wait_for_writes(healed).await?;
        let cluster = &mut self.cluster;
        let (mut ended, mut statuses) = (None, String::new());
        let whole = eventually(self.patience, async || {
            ended = ended_by_itself(cluster).await;
            statuses = cluster.look_whole().await.err().unwrap_or_default();
            ended.is_some() || statuses.is_empty()
        });
        let wrong = match (whole.await, ended) {
            (_, Some(ended)) => ended,
            (true, None) => return Ok((served, healed.elapsed())),
            (false, None) => format!(
                "not all nodes are healthy {:?} after all faults were removed: {statuses}",
                healed.elapsed()
            ),
        };
        Err(Violation(format!("{wrong}{}", self.lost_rows().await)))
    }

    /// Returns diagnostics for a cluster that did not recover: how many acknowledged rows each
    /// reachable server is missing, and what its applier is executing.
    pub(crate) async fn lost_rows(&self) -> String {
        // Copy the set first, because the queries below may miss rows that are acknowledged later.
        let acknowledged = self.shared.notes().rows.acknowledged.clone();
        let mut text = String::new();
        for (id, node) in &self.cluster.nodes {
            let looked = async {
                let mut sql = Sql::socket(&node.socket()).await?;
                let rows = sql.rows("SELECT id FROM app.inserted").await?;
                Ok::<_, SqlError>((rows, sql.rows(APPLIES).await?))
            };
            let looked = tokio::time::timeout(Duration::from_secs(10), looked).await;
            let Ok(Ok((rows, applies))) = looked else {
                continue;
            };
            let there: BTreeSet<u64> = rows.iter().filter_map(|row| row[0].parse().ok()).collect();
            let lost = acknowledged.difference(&there).count();
            text += &format!(
                "\nthe server of node {id} is missing {lost} of {} acknowledged rows",
                acknowledged.len()
            );
            for doing in applies {
                text += &format!("\n  applier thread (seconds, state, statement): {}", doing.join(", "));
            }
        }
        text
    }

    /// Checks the data on every server against the responses that clients received.
    pub(crate) async fn check(&mut self) -> Result<(), Violation> {
        let mut servers = BTreeMap::new();
        for (id, node) in &self.cluster.nodes {
            let facts = facts(&node.socket(), &self.shared).await;
            let facts = facts
                .map_err(|error| Violation(format!("failed to read the test data from the server \
                     of node {id}: {error}")))?;
            servers.insert(format!("the server of node {id}"), facts);
        }
        let mut notes = self.shared.notes();
        let on_sockets = std::mem::take(&mut notes.seen_on_sockets);
        if !self.faults.a_server_was_asked_to_end {
            notes.seen.extend(on_sockets);
        }
        notes.count_sockets(self.faults.a_server_was_asked_to_end);
        if let Some(wrong) = notes.wrong.first() {
            return Err(Violation(wrong.clone()));
        }
        judge_rows(&notes.rows, &notes.seen, &servers)?;
        judge_wholeness(TOTAL, &servers)?;
        judge_tables(&notes.tables, &servers)?;
        registers::judge(&notes.registers)
    }
}

/// Describes the first node whose process exited unexpectedly, including the last error in its log.
async fn ended_by_itself(cluster: &mut Cluster) -> Option<String> {
    for (id, node) in &mut cluster.nodes {
        if node.pid().is_some() && node.exited(Duration::ZERO).await.is_some() {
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

async fn facts(socket: &std::path::Path, shared: &Shared) -> Result<Facts, SqlError> {
    let mut sql = Sql::socket(socket).await?;
    sql.run("USE app").await?;
    let mut facts = Facts::default();
    for row in sql.rows("SELECT id FROM inserted").await? {
        *facts.rows.entry(number(&row[0])?).or_default() += 1;
    }
    facts.sum = number(&sql.value("SELECT SUM(balance) FROM accounts").await?)?;
    let torn = "SELECT COUNT(*) FROM (SELECT id FROM large GROUP BY id HAVING COUNT(*) <> MAX(parts) \
                OR id NOT IN (SELECT id FROM inserted)) AS torn";
    facts.torn = number(&sql.value(torn).await?)?;
    let columns = "SELECT table_name, column_name FROM information_schema.columns \
                   WHERE table_schema = 'app' AND table_name LIKE 'ddl\\_%'";
    let mut tables = BTreeSet::new();
    for row in sql.rows(columns).await? {
        if row[1] == "extra" {
            tables.insert(format!("{}.extra", row[0]));
        }
        tables.insert(row[0].clone());
    }
    facts.tables = tables;
    let registers = load::read_registers(&mut sql).await?;
    shared.notes().registers.extend(registers);
    Ok(facts)
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, SqlError> {
    text.parse()
        .map_err(|_| SqlError::Unknown(format!("expected a number in the query result, got `{text}`")))
}

/// Log fragments that reveal a bug: a panic, or a server whose data has diverged from the Raft log.
/// The automatic clone would otherwise hide the divergence.
const FAULTS: [&str; 2] = ["panicked at", messages::APPLY_FAILED];

/// Checks that no node has logged a panic or a failure to apply a transaction.
///
/// # Errors
/// Returns the first such log line as a violation.
pub(crate) fn no_fault_said(cluster: &Cluster) -> Result<(), Violation> {
    for (id, node) in &cluster.nodes {
        let log = std::fs::read(node.log()).expect("failed to read the node's log file");
        let log = String::from_utf8_lossy(&log);
        let tells = |line: &&str| FAULTS.iter().any(|fault| line.contains(fault));
        if let Some(line) = log.lines().find(tells) {
            return Err(Violation(format!("node {id}: {line}")));
        }
    }
    Ok(())
}
