//! Finds clones that no injected fault explains. A clone repairs almost anything, and so hides the bug that caused it.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;

use quorate_tests::{Cluster, NodeProcess, messages};
use quorate_types::NodeId;

use crate::checks::Violation;

/// Fragments of the logged reasons for which the protocol requires a clone, whichever fault caused
/// the restart.
const EXPECTED_REASONS: &[&str] = &[
    // The test's small retention limit purged transactions that the server needs (protocol 3.9).
    messages::TRANSACTIONS_PURGED,
    messages::released::TRANSACTIONS_PURGED,
    // A FLUSH on the server reused a GTID (protocol 4.6).
    messages::GTID_REUSED,
    messages::released::GTID_REUSED,
    messages::GTID_POSSIBLY_REUSED,
    messages::released::GTID_POSSIBLY_REUSED,
    // The server missed a statement that ran with other settings (protocol 4.11).
    messages::SETTING_DIFFERED,
    messages::released::SETTING_DIFFERED,
];

/// The faults of a round that justify a clone.
#[derive(Debug, Default)]
pub(crate) struct CloneCauses {
    /// Nodes whose data was wiped or restored from a disk image.
    pub(crate) lost_data: BTreeSet<NodeId>,
    /// Nodes whose mysqld got SIGTERM, which makes it commit transactions that are still waiting
    /// for an ACK.
    pub(crate) terminated: BTreeSet<NodeId>,
}

impl CloneCauses {
    fn explains(&self, node: NodeId, reason: &str) -> bool {
        // Only the schemas `w0_a`, `w1_a`, … get DDL whose result each server computes differently (protocol 4.11).
        let differs_after_ddl = reason.contains(messages::TABLE_DIFFERS)
            && reason.trim_start_matches('`').starts_with('w');
        let is_errant = reason.contains(messages::ERRANT_TRANSACTIONS)
            || reason.contains(messages::released::ERRANT_TRANSACTIONS);
        self.lost_data.contains(&node)
            || self.terminated.contains(&node) && is_errant
            || differs_after_ddl
            || EXPECTED_REASONS.iter().any(|part| reason.contains(part))
    }
}

/// Returns whether `reason` is the error of an applier that was interrupted because it waited for a prepared XA
/// transaction, according to the node's `log`. Only the schemas `w0_a`, `w1_a`, … get XA transactions, and their random
/// tables may lack a primary key or have a full-text index.
pub(crate) fn is_xa_deadlock(reason: &str, log: &str) -> bool {
    reason.contains(" event on table w")
        && reason.contains("Error_code: 1317")
        && log.contains(messages::XA_DEADLOCK)
}

/// The clone history of every node at the start of a round, used to find the clones of that round.
pub(crate) struct CloneAudit {
    histories: BTreeMap<NodeId, CloneHistory>,
}

pub(crate) fn read_log(node: &NodeProcess) -> String {
    let log = std::fs::read(node.log()).expect("failed to read the node's log file");
    String::from_utf8_lossy(&log).into_owned()
}

struct CloneHistory {
    logged_reasons: Vec<String>,
    /// Inode of the data directory. A clone replaces the directory, so this reveals a clone even if
    /// the log message changes.
    data_dir_inode: Option<u64>,
}

impl CloneHistory {
    fn read(node: &NodeProcess) -> Self {
        let log = read_log(node);
        let reasons = log
            .lines()
            .filter_map(|line| line.split_once(messages::CLONE_REQUIRED));
        let data_dir = std::fs::metadata(node.dir.join("mysql"));
        Self {
            logged_reasons: reasons.map(|(_, reason)| reason.to_owned()).collect(),
            data_dir_inode: data_dir.ok().map(|metadata| metadata.ino()),
        }
    }

    fn reasons_since(&self, earlier: &Self) -> Vec<&str> {
        let all = self.logged_reasons.iter().map(String::as_str);
        let mut new: Vec<_> = all.clone().skip(earlier.logged_reasons.len()).collect();
        if new.is_empty() && self.data_dir_inode != earlier.data_dir_inode {
            // A node does not log the same reason twice in a row.
            new.push(all.clone().next_back().unwrap_or("no reason was logged"));
        }
        new
    }
}

impl CloneAudit {
    pub(crate) fn begin(cluster: &Cluster) -> Self {
        let nodes = cluster.nodes.iter();
        let histories = nodes.map(|(id, node)| (*id, CloneHistory::read(node)));
        Self {
            histories: histories.collect(),
        }
    }

    /// Returns the number of clones since the audit began, or a violation if any of them has no
    /// valid cause.
    pub(crate) fn check(&self, cluster: &Cluster, causes: &CloneCauses) -> Result<u64, Violation> {
        let (mut count, mut unexplained) = (0, Vec::new());
        for (id, earlier) in &self.histories {
            let history = CloneHistory::read(cluster.node(*id));
            let reasons = history.reasons_since(earlier);
            count += reasons.len() as u64;
            let first = reasons.iter().find(|reason| {
                !causes.explains(*id, reason)
                    && !is_xa_deadlock(reason, &read_log(cluster.node(*id)))
            });
            unexplained.extend(first.map(|reason| {
                format!("no injected fault explains the clone of node {id}: {reason}")
            }));
        }
        match unexplained.is_empty() {
            true => Ok(count),
            false => Err(Violation(unexplained.join("\n"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_explains_only_clones_of_affected_node() {
        let causes = CloneCauses {
            lost_data: [NodeId(1)].into(),
            terminated: [NodeId(2)].into(),
        };
        let errant = format!("{}: a:1", messages::ERRANT_TRANSACTIONS);
        let no_xid = "a:1 in binlog.000001 would not be rolled back: the statement has no xid";
        for (reason, explained) in [
            (errant.as_str(), [true, true, false]),
            (no_xid, [true, false, false]),
            (
                "app.child_1 differs from the primary's: 3 rows",
                [true, false, false],
            ),
            ("w1_a.t1 differs from the primary's: 3 rows", [true; 3]),
            (messages::TRANSACTIONS_PURGED, [true; 3]),
            (messages::released::TRANSACTIONS_PURGED, [true; 3]),
        ] {
            let found = [1, 2, 3].map(|id| causes.explains(NodeId(id), reason));
            assert_eq!(found, explained, "{reason}");
        }
    }

    #[test]
    fn xa_deadlock_explains_only_a_logged_interruption_in_a_random_table() {
        let reason = |table, code| format!("… event on table {table}; …, Error_code: {code}");
        let log = messages::XA_DEADLOCK;
        assert!(is_xa_deadlock(&reason("w1_a.t1", 1317), log));
        assert!(!is_xa_deadlock(&reason("w1_a.t1", 1317), ""));
        assert!(!is_xa_deadlock(&reason("w1_a.t1", 1032), log));
        assert!(!is_xa_deadlock(&reason("app.t", 1317), log));
    }

    #[test]
    fn replaced_datadir_counts_without_log_message() {
        let history = |inode| CloneHistory {
            logged_reasons: Vec::new(),
            data_dir_inode: Some(inode),
        };
        assert!(history(1).reasons_since(&history(1)).is_empty());
        assert_eq!(history(2).reasons_since(&history(1)).len(), 1);
    }
}
