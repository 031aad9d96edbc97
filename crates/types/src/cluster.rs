//! Cluster membership, replicated cluster settings, and the status of the cluster and its nodes.

use std::collections::BTreeMap;
use std::fmt;

use crate::following::{ClusterWriteMode, FollowStatus};
use crate::gtid::Uuid;
use crate::gtid_set::GtidSet;
use crate::ids::{ClusterId, Epoch, Incarnation, LogIndex, NodeId, Term};
use crate::placement::Placement;
use crate::service::ServiceHealth;

/// The status shows a warning if the predicted failover delay exceeds this many milliseconds.
const SLOW_FAILOVER_MS: u64 = 2000;

/// The members of the cluster as recorded in the Raft log, by node id.
pub type Members = BTreeMap<NodeId, Member>;

/// The desired membership state of a node. Raft's own membership converges to it, one change at a
/// time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Standing {
    #[default]
    Voter,
    /// The node receives the Raft log and serves reads, but does not vote until it is promoted.
    Learner,
    /// The node was removed. It stays listed so that it does not rejoin merely because a config
    /// file still names it.
    Removed,
}

impl fmt::Display for Standing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Removed => "removed",
        })
    }
}

/// The record of one cluster member in the Raft log. Addresses have the form `HOST:PORT`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The random id of the node's Raft directory. Zero if the node was added but has not joined
    /// yet.
    pub incarnation: Incarnation,
    /// The `server_uuid` of the node's mysqld, unique in the cluster. `None` for a witness, and
    /// before the first start of mysqld.
    pub server_uuid: Option<Uuid>,
    /// The `@@version` of the node's mysqld.
    pub server_version: String,
    /// The address of the node's gRPC port, which serves Raft and admin requests.
    pub address: String,
    /// The address of the node's gate, through which only cluster members can reach its mysqld.
    pub gate_address: String,
    /// The address on which the node's mysqld listens. It is for display only, and no node connects
    /// to it.
    pub mysql_address: String,
    /// The highest apply level that the node's binary supports.
    pub apply_level: u32,
    pub standing: Standing,
    /// Whether the node is a witness, which stores the Raft log but runs no mysqld.
    pub witness: bool,
    pub placement: Placement,
}

impl Member {
    /// Returns false if the member takes part in the cluster with a binary that does not know this apply level.
    #[must_use]
    pub fn supports(&self, apply_level: u32) -> bool {
        let is_absent =
            self.standing == Standing::Removed || self.incarnation == Incarnation::default();
        is_absent || self.apply_level >= apply_level
    }
}

/// Cluster-wide settings, which change only through the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    /// The version of the state machine rules in force. It is raised once all members support the
    /// new level.
    pub apply_level: u32,
    /// The party that may write to the cluster. Takes effect at apply level 3 and above.
    pub writer: ClusterWriteMode,
    /// The number of times that `writer` has changed. A change request must quote this count, so a
    /// stale request has no effect.
    pub writer_changes: u64,
}

impl ClusterSettings {
    /// Returns the settings for `apply_level` of a cluster that has always accepted writes from
    /// clients.
    #[must_use]
    pub fn at_level(apply_level: u32) -> Self {
        Self {
            apply_level,
            writer: ClusterWriteMode::Clients,
            writer_changes: 0,
        }
    }
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self::at_level(1)
    }
}

/// The current replication role of a node's mysqld.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    Primary,
    Replica,
    Promoting,
    /// The node is the primary but has lost its lease, so its gate lets no client request through.
    Fenced,
    Demoting,
    /// The node's mysqld is down, is having unaccepted transactions discarded, or is waiting until
    /// it can be repaired or cloned.
    Repairing,
    Cloning,
    Witness,
    /// No status report has been received from the node for some time.
    #[default]
    Down,
}

impl Role {
    pub const ALL: [Self; 9] = [
        Self::Primary,
        Self::Replica,
        Self::Promoting,
        Self::Fenced,
        Self::Demoting,
        Self::Repairing,
        Self::Cloning,
        Self::Witness,
        Self::Down,
    ];
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
            Self::Promoting => "promoting",
            Self::Fenced => "fenced",
            Self::Demoting => "demoting",
            Self::Repairing => "repairing",
            Self::Cloning => "cloning",
            Self::Witness => "witness",
            Self::Down => "down",
        })
    }
}

/// A snapshot of the cluster's state as seen by one node, used for routing and for the status
/// output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    pub cluster: Option<ClusterId>,
    pub term: Term,
    pub leader: Option<NodeId>,
    /// The current epoch according to this node's state machine. `primary` is the node that holds
    /// it.
    pub epoch: Option<Epoch>,
    pub primary: Option<NodeId>,
    /// The last Raft log index that this node has applied.
    pub applied: LogIndex,
    pub accepted: GtidSet,
    pub nodes: BTreeMap<NodeId, NodeView>,
    pub retention: LogRetention,
    /// The cluster's current fault tolerance. `None` if the reporting node is not in a cluster yet
    /// or does not compute it.
    pub safety: Option<FaultTolerance>,
    /// Nodes whose outdated binary keeps the cluster from using newer features.
    pub held_up: BTreeMap<NodeId, OutdatedNode>,
    /// Seconds since the point in time up to which a binlog archive is complete. `None` if no node
    /// knows of an archive.
    pub archive_age_s: Option<u64>,
    /// Seconds since the start of the recovery window, which ends at `archive_age_s`. `None` if the
    /// archive continues no backup.
    pub restorable_from_age_s: Option<u64>,
    /// Age of the last complete backup in seconds. `None` if no node knows of a backup.
    pub backup_age_s: Option<u64>,
    /// Seconds since the last trial restore of a backup. `None` if no node knows of one.
    pub backup_proof_age_s: Option<u64>,
}

impl ClusterView {
    /// Returns the estimated time, in milliseconds, that a new primary would need to apply its
    /// backlog before it accepts writes.
    #[must_use]
    pub fn failover_delay_ms(&self) -> u64 {
        self.fastest_candidate().map_or(0, |node| node.busy_ms)
    }

    /// Returns the table that causes most of [`Self::failover_delay_ms`], if that delay exceeds two
    /// seconds.
    #[must_use]
    pub fn failover_delay_table(&self) -> Option<&str> {
        let slow = self.fastest_candidate();
        let slow = slow.filter(|node| node.busy_ms > SLOW_FAILOVER_MS)?;
        Some(slow.busy_table.as_str()).filter(|table| !table.is_empty())
    }

    /// Returns [`Self::safety_line`], followed by a warning if a failover would take more than two
    /// seconds.
    #[must_use]
    pub fn summary_line(&self) -> String {
        let (safety, delay_ms) = (self.safety_line(), self.failover_delay_ms());
        if delay_ms <= SLOW_FAILOVER_MS {
            return safety;
        }
        let work = match self.failover_delay_table() {
            Some(table) => format!("changes to {table}"),
            None => "transactions".to_owned(),
        };
        let seconds = delay_ms.div_ceil(1000);
        format!(
            "{safety}; a failover would take about {seconds} s because the replicas are still applying {work}"
        )
    }

    /// Returns the status of replication from an external source. `None` if the cluster accepts
    /// client writes or has no primary.
    #[must_use]
    pub fn following(&self) -> Option<&FollowStatus> {
        self.nodes.get(&self.primary?)?.following.as_ref()
    }

    /// Returns a one-line description of the cluster's fault tolerance, or an empty string if it is
    /// unknown.
    #[must_use]
    pub fn safety_line(&self) -> String {
        let safety = self.safety.as_ref();
        safety.map(ToString::to_string).unwrap_or_default()
    }
}

/// The features that the cluster cannot use because one node runs an outdated binary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutdatedNode {
    pub features: Vec<String>,
    /// A human-readable explanation, including the remedy.
    pub why: String,
}

/// A record of an executed admin request, shared with all nodes for their event timelines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdminEvent {
    /// The time of the request as a Unix timestamp in milliseconds, by the clock of the node that
    /// executed it.
    pub at_ms: u64,
    /// The node that the request concerns.
    pub node: NodeId,
    /// A human-readable description of the request. `by` describes who sent it.
    pub what: String,
    pub by: String,
}

/// The cluster's current fault tolerance: how many node failures it can survive, and why not more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultTolerance {
    /// How many arbitrary nodes can fail now without losing a commit and without operator
    /// intervention.
    pub survives: u32,
    /// How many node failures the cluster is configured to survive when all nodes are healthy.
    pub survives_at_best: u32,
    /// Human-readable reasons why `survives` is not higher.
    pub reasons: Vec<String>,
    /// The human-readable reason why the cluster currently accepts no writes. Empty if it accepts
    /// writes.
    pub no_writes: String,
}

/// Formats the fault tolerance as the one-line summary of the status output.
impl fmt::Display for FaultTolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reasons = self.reasons.join(", ");
        if !self.no_writes.is_empty() {
            write!(f, "{}", self.no_writes)?;
            if !reasons.is_empty() {
                write!(f, "; {reasons}")?;
            }
            return Ok(());
        }
        match (self.survives, self.survives_at_best) {
            (0, 0) => write!(f, "the cluster is not configured to survive a failure")?,
            (0, _) => write!(f, "the cluster would not survive a failure")?,
            (1, _) => write!(f, "the cluster survives the failure of any node")?,
            (count, _) => write!(f, "the cluster survives the failure of any {count} nodes")?,
        }
        match (reasons.as_str(), self.survives) {
            ("", _) => Ok(()),
            (_, 0) => write!(f, ": {reasons}"),
            (_, count) => write!(f, ", but not of {} nodes: {reasons}", count + 1),
        }
    }
}

/// The purge state of the Raft log: how far it is purged, how far it should be, and which nodes
/// prevent that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogRetention {
    /// The last log index that the cluster has agreed to purge.
    pub purged: LogIndex,
    /// The last log index that is beyond the retention limits. At most `purged` if there is nothing
    /// to purge.
    pub wanted: LogIndex,
    /// The nodes that prevent purging up to `wanted`, each with a human-readable reason.
    pub held_by: BTreeMap<NodeId, String>,
}

/// Statistics about a node's Raft log on disk. All fields are zero if the node reported none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftLogStats {
    /// The index of the first stored entry. `last` is the index of the last one.
    pub first: LogIndex,
    pub last: LogIndex,
    /// The approximate total size of the entries in bytes.
    pub bytes: u64,
    /// The size of the log files on disk in bytes, including free space inside them.
    pub disk_bytes: u64,
    /// The configured size budget for the entries. The primary refuses writes when its log
    /// approaches this size.
    pub budget_bytes: u64,
    /// A lower bound on the age of the first entry in milliseconds, or 0 if it is not known yet.
    pub age_ms: u64,
    /// Whether the log is close to its size budget, in which case this node refuses writes while it
    /// is the primary.
    pub is_full: bool,
}

/// The status that a node last reported about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    pub role: Role,
    /// Whether the node's mysqld responds and its replication is running (on a primary: its epoch
    /// is active).
    pub healthy: bool,
    /// The human-readable reason why the node is not healthy. Empty if it is healthy.
    pub message: String,
    pub gate_address: String,
    pub mysql_address: String,
    pub executed: GtidSet,
    /// The subset of `executed` that is synced to disk and survives a power loss.
    pub durable: GtidSet,
    /// The number of accepted transactions that the node's mysqld has not executed yet.
    pub lag_transactions: u64,
    /// Replication lag in milliseconds: the time since the oldest unexecuted transaction was
    /// accepted.
    pub lag_ms: u64,
    /// Whether the node is a replica whose lag exceeds the configured limit, so that it serves no
    /// reads.
    pub is_stale: bool,
    /// Whether the node is shutting down. It stays `healthy` while it drains, because proxies close
    /// the sessions on an unhealthy replica at once.
    pub is_stopping: bool,
    pub server_version: String,
    pub learner: bool,
    /// From the Raft log, so it is also known for a node that is down.
    pub placement: Placement,
    /// The number of open read-only sessions, used for load balancing.
    pub sessions: u64,
    pub log: RaftLogStats,
    /// Saved copies of the transactions that repairs discarded from the node's binlog, oldest
    /// first.
    pub kept_cuts: Vec<DiscardedTransactions>,
    /// The tables and definitions in which a consistency check found a mismatch with the primary.
    pub differs: Vec<String>,
    /// A JSON notice for the primary that this server computed DDL results only after the other
    /// servers had been checked. While it is not empty, it is unknown whether the server's rows
    /// match the primary's.
    pub computed_late: String,
    /// The shared MySQL settings that were changed at runtime on the cluster's servers, by name.
    pub settings: BTreeMap<String, String>,
    /// The host name of the node's machine. Empty if the node does not report it.
    pub host: String,
    /// Mean commit latency from capture to ACK over the last minute, in microseconds. 0 if there
    /// were no commits.
    pub commit_us: u64,
    /// The version of the node's `quorate` binary. Empty if unknown.
    pub program_version: String,
    /// The number of pinned sessions on the node's read-write port, by pin reason. A switchover
    /// would close these sessions.
    pub bound_sessions: BTreeMap<String, u64>,
    /// The online schema change that the primary is running or has recently finished.
    pub table_change: Option<SchemaChangeProgress>,
    /// The estimated time that a replica needs to apply all accepted transactions, in milliseconds.
    pub busy_ms: u64,
    /// The table that causes most of that work, as `schema.table`. Empty if unknown.
    pub busy_table: String,
    /// The status of replication from an external source. Set only on a primary that refuses client
    /// writes.
    pub following: Option<FollowStatus>,
    pub service: ServiceHealth,
    /// The position of the node's record of the scheduled events. A promotion needs the log from there on.
    pub events_recorded: Option<GtidSet>,
}

/// The progress of an online schema change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SchemaChangeProgress {
    /// The id of the schema change. Later changes have higher ids.
    pub id: u64,
    /// The name of the table, qualified with its schema.
    pub table: String,
    /// The part of the statement that follows `ALTER TABLE name`, without its literals.
    pub change: String,
    /// The number of rows copied so far. `rows_in_all` is the estimated total.
    pub rows: u64,
    pub rows_in_all: u64,
    /// A human-readable description of the current phase, printed after the table name.
    pub doing: String,
    /// The result: `None` while the change runs, an empty string after success, and otherwise the
    /// reason for the failure.
    pub ended: Option<String>,
}

impl NodeView {
    /// The status message of a node that has just started. The `demo` command compares messages
    /// with it.
    pub const STARTING: &str = "starting";

    /// Returns whether the node's mysqld is a healthy primary or a healthy replica.
    #[must_use]
    pub fn has_fit_server(&self) -> bool {
        self.healthy && matches!(self.role, Role::Replica | Role::Primary)
    }

    /// Returns whether the node's data is known to differ from the primary's. Such a server serves no reads, is not
    /// promoted, and is no clone donor.
    #[must_use]
    pub fn is_marked(&self) -> bool {
        // The rows of a primary are the cluster's rows.
        !self.differs.is_empty() && !matches!(self.role, Role::Primary | Role::Promoting)
    }

    /// Returns whether the node's mysqld is a healthy primary, or a healthy replica that is not marked.
    #[must_use]
    pub fn has_trusted_server(&self) -> bool {
        self.has_fit_server() && !self.is_marked()
    }

    /// Returns whether this is a reporting replica for which a caller would have to wait.
    #[must_use]
    pub fn is_lagging_reporting_replica(&self) -> bool {
        const LAG_MAX_MS: u64 = 1000;
        self.placement.is_reporting && self.lag_ms > LAG_MAX_MS
    }

    /// Returns whether this is a replica whose tables can be compared with the primary's without a long wait.
    #[must_use]
    pub fn is_comparable_replica(&self) -> bool {
        let lags = self.is_stale || self.is_lagging_reporting_replica();
        self.role == Role::Replica && self.healthy && !lags
    }

    /// Returns whether the node's data is known to differ from the primary's, or may differ and has
    /// not been checked yet.
    #[must_use]
    pub fn may_differ(&self) -> bool {
        !self.differs.is_empty() || !self.computed_late.is_empty()
    }
}

/// A saved copy of the transactions that a repair discarded from a server's binlog, kept for an
/// operator to inspect.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DiscardedTransactions {
    /// The time at which the copy was saved, as a Unix timestamp in milliseconds.
    pub at_ms: u64,
    /// The name of the copy's subdirectory in the node's directory of discarded transactions.
    pub name: String,
    pub bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_warns_if_even_the_fastest_candidate_is_slow() {
        let replica = |busy_ms, table: &str| NodeView {
            role: Role::Replica,
            healthy: true,
            busy_ms,
            busy_table: table.to_owned(),
            ..NodeView::default()
        };
        let view = |busy_ms| ClusterView {
            nodes: [
                (NodeId(1), replica(60_000, "app.other")),
                (NodeId(2), replica(busy_ms, "app.log")),
            ]
            .into(),
            ..ClusterView::default()
        };
        assert_eq!(view(2000).summary_line(), view(2000).safety_line());
        assert_eq!(view(2000).failover_delay_table(), None);
        let summary = view(46_500).summary_line();
        assert!(
            summary.contains("47 s") && summary.contains("app.log"),
            "{summary}"
        );
    }

    #[test]
    fn formats_fault_tolerance_in_one_line() {
        let summary = |survives, survives_at_best, reasons: &[&str], no_writes: &str| {
            let safety = FaultTolerance {
                survives,
                survives_at_best,
                reasons: reasons.iter().map(|&reason| reason.to_owned()).collect(),
                no_writes: no_writes.to_owned(),
            };
            safety.to_string()
        };
        let unreachable = ["node 2 does not answer", "node 3 does not answer"];
        for (summary, expected) in [
            (
                summary(1, 1, &[], ""),
                "the cluster survives the failure of any node",
            ),
            (
                summary(2, 2, &[], ""),
                "the cluster survives the failure of any 2 nodes",
            ),
            (
                summary(1, 2, &unreachable[..1], ""),
                "the cluster survives the failure of any node, but not of 2 nodes: node 2 does not \
                 answer",
            ),
            (
                summary(0, 1, &unreachable[..1], ""),
                "the cluster would not survive a failure: node 2 does not answer",
            ),
            (
                summary(0, 0, &["there is one voter"], ""),
                "the cluster is not configured to survive a failure: there is one voter",
            ),
            (
                summary(0, 1, &unreachable, "no majority: writes wait"),
                "no majority: writes wait; node 2 does not answer, node 3 does not answer",
            ),
            (summary(1, 1, &[], "writes wait"), "writes wait"),
        ] {
            assert_eq!(summary, expected);
        }
    }
}
