//! Finds warnings and errors in the nodes' logs that a test does not expect.

use quorate_types::NodeId;

use crate::cluster::Cluster;
use crate::messages::{self, released};

/// Fragments of the messages that openraft logs when a peer is unreachable or the node has lost
/// leadership.
pub const PEER_LOST: &[&str] = &[
    "openraft::core::heartbeat::worker: HeartbeatWorker(",
    "openraft::replication: ReplicationCore recv RPCError: Unreachable node",
    "replication_handler: update progress error: Unreachable node",
    "raft_core: while requesting pre-vote, error: Unreachable node",
    "raft_core: while requesting vote, error: Unreachable node",
    "raft_core: A message will be ignored because this node is no longer Leader",
    " step error: has to forward request to",
];

/// Messages that a sidecar logs when its mysqld is starved of CPU time.
const CPU_STARVATION: &[&str] = &[
    messages::MYSQLD_UNRESPONSIVE,
    messages::DATA_DISK_UNRESPONSIVE,
    messages::RECOVERY_LOGIN_TIMEOUT,
    messages::RECOVERY_AFTER_TIMEOUT,
];

/// Messages that the sidecar of a primary may log after losing leadership, whatever the cause.
const PRIMARY_CHANGE: &[&str] = &[
    // The new leader took over before the transfer request arrived.
    messages::LEADER_TRANSFER_FAILED,
    // Only these two reasons for stopping capture are expected. A GTID that reappears with
    // different content is not.
    messages::CAPTURE_DUMP_ENDED,
    messages::CAPTURE_EPOCH_ENDED,
    // Pending commits that will never be accepted can only be aborted by killing mysqld.
    messages::DEMOTION_BLOCKED,
    messages::MYSQLD_NOT_READ_ONLY,
    messages::MYSQLD_EXITED,
    messages::MYSQLD_UNRESPONSIVE,
    // Syncing a commit of hundreds of MiB blocks all other I/O on the disk.
    messages::DATA_DISK_UNRESPONSIVE,
    // The clone's donor was promoted, which kills the sessions of other users.
    messages::CLONE_COPY_FAILED,
    // A second election interrupted a promotion.
    messages::PROMOTION_EPOCH_ENDED,
    // The demotion started before the node noticed that mysqld had exited.
    messages::SET_LOCK_TIMEOUT_FAILED,
    messages::JOB_FOUND_NO_MYSQLD,
    messages::BINLOG_TRUNCATED,
];

/// The lease expiry warning. It is always tolerated, because the lease can expire briefly on a busy
/// machine.
const LEASE_WARNINGS: &[&str] = &[messages::LEASE_EXPIRED, released::LEASE_EXPIRED];
/// The message of a completed promotion. It occurs once across all logs, unless the primary changed
/// or its epoch ended.
const PROMOTION_MESSAGES: &[&str] = &[messages::BECAME_PRIMARY, released::BECAME_PRIMARY];

fn contains_any(line: &str, fragments: &[&str]) -> bool {
    fragments.iter().any(|fragment| line.contains(fragment))
}

/// The logs of all nodes.
struct NodeLogs(Vec<(NodeId, String)>);

impl NodeLogs {
    fn read(cluster: &Cluster) -> Self {
        let nodes = cluster.nodes.values().map(|node| {
            let log = std::fs::read(node.log()).expect("failed to read the node's log");
            (node.id, String::from_utf8_lossy(&log).into_owned())
        });
        Self(nodes.collect())
    }

    /// Returns how many times any node became the primary.
    fn promotion_count(&self) -> usize {
        let lines = self.0.iter().flat_map(|(_, log)| log.lines());
        lines
            .filter(|line| contains_any(line, PROMOTION_MESSAGES))
            .count()
    }

    /// Returns the WARN and ERROR lines, except for lease expiries and lines that contain a
    /// fragment in `expected`.
    fn unexpected(&self, expected: &[&str]) -> Vec<String> {
        let is_warn_or_error = |line: &str| line.contains(" ERROR ") || line.contains(" WARN ");
        let is_expected =
            |line: &str| contains_any(line, LEASE_WARNINGS) || contains_any(line, expected);
        let lines = self
            .0
            .iter()
            .flat_map(|(id, log)| log.lines().map(move |line| (id, line)));
        lines
            .filter(|(_, line)| is_warn_or_error(line) && !is_expected(line))
            .map(|(id, line)| format!("node {id}: {line}"))
            .collect()
    }
}

impl Cluster {
    /// Returns the WARN and ERROR lines of all nodes that contain no fragment in `expected`. Side
    /// effects of a busy machine are tolerated: unreachable peers and expired leases always, the
    /// consequences of a primary change if one occurred, and mysqld timeouts if CPU steal time was
    /// high.
    ///
    /// # Panics
    /// If a log cannot be read.
    #[must_use]
    pub fn unexpected_log_lines(&self, expected: &[&str]) -> Vec<String> {
        let logs = NodeLogs::read(self);
        let mut expected = [PEER_LOST, expected].concat();
        if logs.promotion_count() > 1 {
            expected.extend(PRIMARY_CHANGE);
            expected.extend(released::PRIMARY_CHANGE);
        }
        if self.cpu_steal.is_high() {
            expected.extend(CPU_STARVATION);
            expected.extend(released::CPU_STARVATION);
        }
        logs.unexpected(&expected)
    }

    /// Returns the WARN and ERROR lines of all nodes that contain no fragment in `expected`,
    /// tolerating only expired leases. Use this in tests where the primary steps down cleanly or
    /// not at all.
    ///
    /// # Panics
    /// If a log cannot be read.
    #[must_use]
    pub fn unexpected_log_lines_strict(&self, expected: &[&str]) -> Vec<String> {
        NodeLogs::read(self).unexpected(expected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_only_unexpected_warnings_and_errors() {
        let log = format!(
            " INFO {}\n WARN {}\n WARN a disk is slow\n ERROR mysqld exited\n",
            messages::BECAME_PRIMARY,
            messages::LEASE_EXPIRED
        );
        let logs = NodeLogs(vec![(NodeId(1), log), (NodeId(2), String::new())]);
        assert_eq!(logs.promotion_count(), 1);
        let slow = "node 1:  WARN a disk is slow";
        assert_eq!(logs.unexpected(&["mysqld exited"]), [slow]);
        assert_eq!(logs.unexpected(&["mysqld", "slow"]), [""; 0]);
    }

    #[test]
    fn recognizes_messages_of_released_binaries() {
        let log = format!(
            " INFO {}\n WARN {}\n",
            released::BECAME_PRIMARY,
            released::LEASE_EXPIRED
        );
        let logs = NodeLogs(vec![(NodeId(1), log)]);
        assert_eq!(logs.promotion_count(), 1);
        assert_eq!(logs.unexpected(&[]), [""; 0]);
    }
}
