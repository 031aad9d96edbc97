//! What must hold when everything is healed: the cluster serves and is whole again, and has what
//! clients were told.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_tests::{Cluster, Sql, SqlError, eventually, messages, wait_for};
use tokio::time::Instant;

use crate::campaign::Campaign;
use crate::checks::{Facts, Violation, judge_rows, judge_tables, judge_wholeness};
use crate::load::{self, Shared, TOTAL};
use crate::registers;

/// What a replica's threads are at, except those that wait for work or for each other.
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
                let mut wrong = format!("no commit within {:?} of healing", self.patience);
                for (id, status) in self.cluster.statuses().await {
                    let own = status.node(id);
                    wrong += &format!("\nnode {id} is {}: {}", own["role"], own["message"]);
                }
                wrong
            }
        };
        Err(Violation(format!("{wrong}{}", self.lost_rows().await)))
    }

    /// How long it took until a commit succeeded, and until all nodes were whole.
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
                "not all nodes are healthy {:?} after healing: {statuses}",
                healed.elapsed()
            ),
        };
        Err(Violation(format!("{wrong}{}", self.lost_rows().await)))
    }

    /// What a cluster that does not heal has lost as well, as far as its servers tell, and what they do.
    pub(crate) async fn lost_rows(&self) -> String {
        // What is acknowledged from now on may come too late to be seen.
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
                "\nthe server of node {id} lacks {lost} of {} acknowledged rows",
                acknowledged.len()
            );
            for doing in applies {
                text += &format!("\n  it applies, since s: {}", doing.join(", "));
            }
        }
        text
    }

    /// Compares what clients were told with what every server has.
    pub(crate) async fn check(&mut self) -> Result<(), Violation> {
        let mut servers = BTreeMap::new();
        for (id, node) in &self.cluster.nodes {
            let facts = facts(&node.socket(), &self.shared).await;
            let facts = facts
                .map_err(|error| Violation(format!("ask the server of node {id}: {error}")))?;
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

/// A node that ended, with its last error.
async fn ended_by_itself(cluster: &mut Cluster) -> Option<String> {
    for (id, node) in &mut cluster.nodes {
        if node.pid().is_some() && node.exited(Duration::ZERO).await.is_some() {
            let log = std::fs::read(node.log()).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let last = log.lines().rfind(|line| line.contains("ERROR"));
            return Some(format!(
                "the process of node {id} ended by itself: {}",
                last.unwrap_or("without an error")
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
        .map_err(|_| SqlError::Unknown(format!("`{text}` is no number")))
}

/// What a node says when its process has a fault, or its server other data than the log gave it. A clone would
/// hide the latter.
const FAULTS: [&str; 2] = ["panicked at", messages::APPLY_FAILED];

/// Whether no node ever said that it has a fault.
///
/// # Errors
/// The first line that does.
pub(crate) fn no_fault_said(cluster: &Cluster) -> Result<(), Violation> {
    for (id, node) in &cluster.nodes {
        let log = std::fs::read(node.log()).expect("read the log");
        let log = String::from_utf8_lossy(&log);
        let tells = |line: &&str| FAULTS.iter().any(|fault| line.contains(fault));
        if let Some(line) = log.lines().find(tells) {
            return Err(Violation(format!("node {id}: {line}")));
        }
    }
    Ok(())
}
