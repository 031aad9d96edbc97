use std::collections::BTreeMap;
use std::fmt;

use crate::following::{FollowingView, Writer};
use crate::gtid::Uuid;
use crate::gtid_set::GtidSet;
use crate::ids::{ClusterId, Epoch, Incarnation, LogIndex, NodeId, Term};

/// The status warns of a predicted failover delay above this.
const SLOW_FAILOVER_MS: u64 = 2000;

/// The nodes of the cluster as the log has them.
pub type Members = BTreeMap<NodeId, Member>;

/// What a node is meant to be. Raft's own membership follows it, one change at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Standing {
    #[default]
    Voter,
    /// It gets the log and serves reads, and stays without a vote until it is promoted.
    Learner,
    /// It stays listed, so that it is not taken in again because a configuration names it.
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

/// What the log knows of a node. Addresses are `HOST:PORT`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Zero while the node was added and has not come yet.
    pub incarnation: Incarnation,
    /// Belongs to this node alone; none before its server was first started, and for a witness.
    pub server_uuid: Option<Uuid>,
    /// It is what `@@version` says.
    pub server_version: String,
    /// gRPC: Raft and admin.
    pub address: String,
    /// The member-only way to its mysqld.
    pub gate_address: String,
    /// Where its mysqld listens, for people: nobody dials it.
    pub mysql_address: String,
    /// The highest apply level that it knows.
    pub apply_level: u32,
    pub standing: Standing,
    /// It has the log and no server.
    pub witness: bool,
}

/// Settings that all nodes share, changed through the log only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Which rules of `apply` hold; raised when all members know them.
    pub apply_level: u32,
    /// It counts from apply level 3 on.
    pub writer: Writer,
    /// Number of changes of the writer. An order names it, so a late one has no effect.
    pub writer_changes: u64,
}

impl Settings {
    /// Gives those of a cluster whose clients have always written.
    #[must_use]
    pub fn at_level(apply_level: u32) -> Self {
        Self {
            apply_level,
            writer: Writer::Clients,
            writer_changes: 0,
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self::at_level(1)
    }
}

/// What a node's mysqld is now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    Primary,
    Replica,
    Promoting,
    /// Primary without a lease: nothing passes its gate.
    Fenced,
    Demoting,
    /// Its server is down, being cut, or waiting for what it needs to be cut or cloned.
    Repairing,
    Cloning,
    Witness,
    /// Nothing was heard of it for a while.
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

/// One node's knowledge of the cluster at one moment, for routing and for people.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    pub cluster: Option<ClusterId>,
    pub term: Term,
    pub leader: Option<NodeId>,
    /// The current epoch as applied here, and its node.
    pub epoch: Option<Epoch>,
    pub primary: Option<NodeId>,
    /// Applied here.
    pub applied: LogIndex,
    pub accepted: GtidSet,
    pub nodes: BTreeMap<NodeId, NodeView>,
    pub retention: Retention,
    /// None from a node that is in no cluster yet, or does not judge it.
    pub safety: Option<Safety>,
    /// What waits until these nodes have a newer program.
    pub held_up: BTreeMap<NodeId, HeldUp>,
    /// Age of the moment up to which an archive has everything; none if no node knows of an archive.
    pub archive_age_s: Option<u64>,
    /// Age of the last complete backup; none if no node knows of one.
    pub backup_age_s: Option<u64>,
    /// Time since a backup was last restored as a trial; none if no node knows of one.
    pub backup_proof_age_s: Option<u64>,
}

impl ClusterView {
    /// Whether a replica other than `node` could take over from the primary.
    #[must_use]
    pub fn has_other_candidate(&self, node: NodeId) -> bool {
        let mut nodes = self.nodes.iter();
        nodes.any(|(id, other)| *id != node && other.is_candidate())
    }

    /// The estimated time that a new primary would need to apply its backlog before it accepts writes, in milliseconds.
    #[must_use]
    pub fn failover_delay_ms(&self) -> u64 {
        self.fastest_candidate().map_or(0, |node| node.busy_ms)
    }

    /// The table that causes most of [`Self::failover_delay_ms`], if that delay exceeds two seconds.
    #[must_use]
    pub fn failover_delay_table(&self) -> Option<&str> {
        let slow = self.fastest_candidate();
        let slow = slow.filter(|node| node.busy_ms > SLOW_FAILOVER_MS)?;
        Some(slow.busy_table.as_str()).filter(|table| !table.is_empty())
    }

    /// [`Self::safety_line`], followed by a warning if a failover would take more than two seconds.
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

    fn fastest_candidate(&self) -> Option<&NodeView> {
        let candidates = self.nodes.values().filter(|node| {
            !node.learner
                && (node.role == Role::Replica && node.healthy || node.role == Role::Promoting)
        });
        // A replica that differs is promoted last, however short its backlog.
        candidates.min_by_key(|node| (!node.differs.is_empty(), node.busy_ms))
    }

    /// None while clients write, or there is no primary.
    #[must_use]
    pub fn following(&self) -> Option<&FollowingView> {
        self.nodes.get(&self.primary?)?.following.as_ref()
    }

    /// How safe it is, in one line; empty if that is not known.
    #[must_use]
    pub fn safety_line(&self) -> String {
        let safety = self.safety.as_ref();
        safety.map(ToString::to_string).unwrap_or_default()
    }
}

/// What an older program of one node keeps from the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeldUp {
    pub features: Vec<String>,
    /// It names the way out too, in words for people.
    pub why: String,
}

/// What somebody ordered, for the timelines of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Order {
    /// It is read from the clock of the node that carried it out, in milliseconds since 1970.
    pub at_ms: u64,
    /// The node that it is about.
    pub node: NodeId,
    /// It is in words for people, as the next one is.
    pub what: String,
    pub by: String,
}

/// How safe the cluster is at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Safety {
    /// How many nodes may fail now, whichever they are, without a commit lost and without a person's
    /// help.
    pub survives: u32,
    /// The same if every node did its part: what the cluster is configured for.
    pub survives_at_best: u32,
    /// Why it is not more, in words for people.
    pub reasons: Vec<String>,
    /// Why no write is accepted now, in words for people; empty if writes are.
    pub no_writes: String,
}

/// What it means, in one line.
impl fmt::Display for Safety {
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
            (0, 0) => write!(f, "the cluster survives no failure, as it is configured")?,
            (0, _) => write!(f, "the cluster would not survive a failure")?,
            (1, _) => write!(f, "the cluster survives the failure of any node")?,
            (more, _) => write!(f, "the cluster survives the failure of any {more} nodes")?,
        }
        match (reasons.as_str(), self.survives) {
            ("", _) => Ok(()),
            (_, 0) => write!(f, ": {reasons}"),
            (_, some) => write!(f, ", not of {}: {reasons}", some + 1),
        }
    }
}

/// What is to go from the log, and who holds it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Up to here the log is purged, by what was agreed.
    pub purged: LogIndex,
    /// Up to here it is beyond its limits; not more than `purged` if nothing is.
    pub wanted: LogIndex,
    /// Why it is not purged as far as that, by whom it waits for.
    pub held_by: BTreeMap<NodeId, String>,
}

/// A node's Raft log as it is on its disk; all zero if nothing is known of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// The first entry that is there, and the last one.
    pub first: LogIndex,
    pub last: LogIndex,
    /// About how many bytes the entries have.
    pub bytes: u64,
    /// What the files take, free space in them included.
    pub disk_bytes: u64,
    /// Near this many bytes of entries the primary takes no writes.
    pub budget_bytes: u64,
    /// For how long the first entry is surely there; 0 if that is not known yet.
    pub age_ms: u64,
    /// It is near its budget: as the primary, this node takes no writes.
    pub is_full: bool,
}

/// What a node said of itself last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    pub role: Role,
    /// Its mysqld answers and its replication (or its epoch) runs.
    pub healthy: bool,
    /// Why not, in words for people; empty when healthy.
    pub message: String,
    pub gate_address: String,
    pub mysql_address: String,
    pub executed: GtidSet,
    /// What of it a loss of power leaves.
    pub durable: GtidSet,
    /// Accepted transactions that its mysqld has not executed.
    pub lag_transactions: u64,
    /// For how long the first of them has been accepted, in milliseconds.
    pub lag_ms: u64,
    /// A replica for which that is too long: it serves no reads.
    pub is_stale: bool,
    pub server_version: String,
    pub learner: bool,
    /// Open read-only sessions, for balancing.
    pub sessions: u64,
    pub log: LogState,
    /// What repairs cut off its binlog, oldest first.
    pub kept_cuts: Vec<KeptCut>,
    /// Tables that were found to differ from the primary's.
    pub differs: Vec<String>,
    /// Values that its server computed when others had been compared already, as a note for the primary. While there
    /// is one, nobody knows whether its rows are the primary's.
    pub computed_late: String,
    /// What somebody set on its cluster's servers while they ran.
    pub settings: BTreeMap<String, String>,
    /// Name of its machine; empty if it does not tell.
    pub host: String,
    /// Mean time of a commit from its capture to its ACK, over the last minute. 0 without commits.
    pub commit_us: u64,
    /// The version of its program; empty if that is not known.
    pub program_version: String,
    /// Sessions of its read-write port that would end at a switchover, by what binds them to their server.
    pub bound_sessions: BTreeMap<String, u64>,
    /// A table that the primary changes while it is in use, or has changed lately.
    pub table_change: Option<TableChange>,
    /// The estimated time that a replica needs to apply all accepted transactions, in milliseconds.
    pub busy_ms: u64,
    /// The table that causes most of that work, as `schema.table`. Empty if unknown.
    pub busy_table: String,
    /// Only a primary whose clients do not write has one.
    pub following: Option<FollowingView>,
}

/// How far the change of a table is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableChange {
    /// A later one has a higher id.
    pub id: u64,
    /// The name includes its schema.
    pub table: String,
    /// What stands behind `ALTER TABLE name`.
    pub change: String,
    /// So many rows were copied, of about so many.
    pub rows: u64,
    pub rows_in_all: u64,
    /// It is in words for people, and stands behind the table's name.
    pub doing: String,
    /// Once it is over: why it failed, or nothing.
    pub ended: Option<String>,
}

impl NodeView {
    /// The version of a program that does not tell it.
    pub const OLDEST_PROGRAM: &str = "0.1.0 or older";
    /// The message of a node that has just begun.
    pub const STARTING: &str = "starting";

    /// Whether its server is the primary or a replica, and is healthy.
    #[must_use]
    pub fn has_fit_server(&self) -> bool {
        self.healthy && matches!(self.role, Role::Replica | Role::Primary)
    }

    /// Whether its server is a healthy, up-to-date replica that may become the primary.
    #[must_use]
    pub fn is_candidate(&self) -> bool {
        self.role == Role::Replica && self.healthy && !self.learner && !self.is_stale
    }

    /// Whether its server has other rows than the primary, or has not been compared since it may have.
    #[must_use]
    pub fn may_differ(&self) -> bool {
        !self.differs.is_empty() || !self.computed_late.is_empty()
    }
}

/// What a repair cut off a server's binlog, kept for people to look at.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeptCut {
    /// When it was kept, in milliseconds since 1970.
    pub at_ms: u64,
    /// Its folder has this name, in the node's folder of cuts.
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
    fn safety_is_said_in_one_line() {
        let said = |survives, survives_at_best, reasons: &[&str], no_writes: &str| {
            let safety = Safety {
                survives,
                survives_at_best,
                reasons: reasons.iter().map(|&reason| reason.to_owned()).collect(),
                no_writes: no_writes.to_owned(),
            };
            safety.to_string()
        };
        let silent = ["node 2 does not answer", "node 3 does not answer"];
        for (said, wanted) in [
            (
                said(1, 1, &[], ""),
                "the cluster survives the failure of any node",
            ),
            (
                said(2, 2, &[], ""),
                "the cluster survives the failure of any 2 nodes",
            ),
            (
                said(1, 2, &silent[..1], ""),
                "the cluster survives the failure of any node, not of 2: node 2 does not answer",
            ),
            (
                said(0, 1, &silent[..1], ""),
                "the cluster would not survive a failure: node 2 does not answer",
            ),
            (
                said(0, 0, &["there is one voter"], ""),
                "the cluster survives no failure, as it is configured: there is one voter",
            ),
            (
                said(0, 1, &silent, "no majority: writes wait"),
                "no majority: writes wait; node 2 does not answer, node 3 does not answer",
            ),
            (said(1, 1, &[], "writes wait"), "writes wait"),
        ] {
            assert_eq!(said, wanted);
        }
    }
}
