//! Judges what the nodes logged: a warning or an error is expected, or the story fails.

use quorate_types::NodeId;

use crate::cluster::Cluster;
use crate::messages;

/// How openraft reports a peer that does not answer, or a leadership that ended.
pub const PEER_LOST: &[&str] = &[
    "openraft::core::heartbeat::worker: HeartbeatWorker(",
    "openraft::replication: ReplicationCore recv RPCError: Unreachable node",
    "replication_handler: update progress error: Unreachable node",
    "raft_core: while requesting pre-vote, error: Unreachable node",
    "raft_core: while requesting vote, error: Unreachable node",
    "raft_core: A message will be ignored because this node is no longer Leader",
];

/// Logged by a sidecar whose server had no processor.
const STARVED: &[&str] = &[
    messages::MYSQLD_UNRESPONSIVE,
    messages::DATA_DISK_UNRESPONSIVE,
    messages::RECOVERY_LOGIN_TIMEOUT,
    messages::RECOVERY_AFTER_TIMEOUT,
];

/// Logged by the sidecar of a primary that no longer leads, whatever the cause.
const CHANGE_OF_PRIMARY: &[&str] = &[
    // The new leader took over before the order arrived.
    messages::LEADER_TRANSFER_FAILED,
    // Not for a GTID that came again with another content.
    messages::CAPTURE_DUMP_ENDED,
    messages::CAPTURE_EPOCH_ENDED,
    // Commits that nobody accepts: only a kill ends them.
    messages::DEMOTION_BLOCKED,
    messages::MYSQLD_NOT_READ_ONLY,
    messages::MYSQLD_EXITED,
    messages::MYSQLD_UNRESPONSIVE,
    // A commit of hundreds of MiB is synced before the disk answers anybody else.
    messages::DATA_DISK_UNRESPONSIVE,
    // Its donor was promoted: that ends the sessions of others.
    messages::CLONE_COPY_FAILED,
    // A second election amid a promotion.
    messages::PROMOTION_EPOCH_ENDED,
    // The demotion began before it was known that the server is gone.
    messages::SET_LOCK_TIMEOUT,
    messages::BINLOG_TRUNCATED,
];

/// A machine that is busy otherwise ends the primary's lease for a moment.
const LEASE_ENDED: &str = messages::LEASE_EXPIRED;
/// Once in the logs of all nodes, unless the primary changed or its epoch ended.
const NEW_PRIMARY: &str = messages::BECAME_PRIMARY;

/// The logs of all nodes.
struct Logs(Vec<(NodeId, String)>);

impl Logs {
    fn read(cluster: &Cluster) -> Self {
        let nodes = cluster.nodes.values().map(|node| {
            let log = std::fs::read(node.log()).expect("read log");
            (node.id, String::from_utf8_lossy(&log).into_owned())
        });
        Self(nodes.collect())
    }

    /// How often a node became primary.
    fn primaries(&self) -> usize {
        let lines = self.0.iter().flat_map(|(_, log)| log.lines());
        lines.filter(|line| line.contains(NEW_PRIMARY)).count()
    }

    /// Lines at WARN or ERROR, but for a lease that ended and lines that contain one of `expected`.
    fn unexpected(&self, expected: &[&str]) -> Vec<String> {
        let is_loud = |line: &str| line.contains(" ERROR ") || line.contains(" WARN ");
        let is_expected =
            |line: &str| line.contains(LEASE_ENDED) || expected.iter().any(|e| line.contains(e));
        let lines = self
            .0
            .iter()
            .flat_map(|(id, log)| log.lines().map(move |line| (id, line)));
        lines
            .filter(|(_, line)| is_loud(line) && !is_expected(line))
            .map(|(id, line)| format!("node {id}: {line}"))
            .collect()
    }
}

impl Cluster {
    /// Lines of the nodes' logs at WARN or ERROR that none of `expected` is part of. On a loaded machine
    /// a peer may be silent at any time, a lease may end and there may be an election: its consequences
    /// are expected where there was one.
    ///
    /// # Panics
    /// If a log cannot be read.
    #[must_use]
    pub fn unexpected_log_lines(&self, expected: &[&str]) -> Vec<String> {
        let logs = Logs::read(self);
        let mut expected = [PEER_LOST, expected].concat();
        if logs.primaries() > 1 {
            expected.extend(CHANGE_OF_PRIMARY);
        }
        if self.stolen.is_much() {
            expected.extend(STARVED);
        }
        logs.unexpected(&expected)
    }

    /// The same where a primary ends in good order or not at all: nothing is forgiven but a lease that
    /// ended.
    ///
    /// # Panics
    /// If a log cannot be read.
    #[must_use]
    pub fn unexpected_log_lines_in_good_order(&self, expected: &[&str]) -> Vec<String> {
        Logs::read(self).unexpected(expected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_warnings_and_errors_that_are_expected_are_passed_over() {
        let log = format!(
            " INFO {NEW_PRIMARY}\n WARN {LEASE_ENDED}\n WARN a disk is slow\n ERROR mysqld exited\n"
        );
        let logs = Logs(vec![(NodeId(1), log), (NodeId(2), String::new())]);
        assert_eq!(logs.primaries(), 1);
        let slow = "node 1:  WARN a disk is slow";
        assert_eq!(logs.unexpected(&["mysqld exited"]), [slow]);
        assert_eq!(logs.unexpected(&["mysqld", "slow"]), [""; 0]);
    }
}
