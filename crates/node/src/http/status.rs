use std::collections::BTreeMap;

use quorate_types::{
    ClusterView, FollowingView, HeldUp, KeptCut, LogState, NodeId, NodeView, TableChange,
};
use serde::{Deserialize, Serialize};

/// What `/api/status` answers and `quorate status --json` prints. Scripts rely on it: fields are
/// added, never renamed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusJson {
    /// The cluster id; empty before the node is in a cluster.
    pub cluster: String,
    pub term: u64,
    pub leader: Option<u64>,
    /// `TERM-INDEX` of the entry that began it.
    pub epoch: Option<String>,
    pub primary: Option<u64>,
    pub committed: Committed,
    /// They are sorted by id.
    pub nodes: Vec<NodeJson>,
    /// The last changes that this node saw, oldest first.
    #[serde(default)]
    pub recent: Vec<RecentEvent>,
    #[serde(default)]
    pub retention: RetentionJson,
    /// How many nodes may fail now, whichever they are, without a commit lost and without a person's
    /// help; null where that is not known. The cluster is healthy if it is 1 or more.
    #[serde(default)]
    pub survives: Option<u32>,
    /// The same if every node did its part: 0 for a cluster of one or two nodes.
    #[serde(default)]
    pub survives_at_best: Option<u32>,
    /// Why it is not more.
    #[serde(default)]
    pub reasons: Vec<String>,
    /// Why no write is accepted now; left out while writes are.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub no_writes: String,
    /// All of that in one line; empty where it is not known.
    #[serde(default)]
    pub summary: String,
    /// The node that answers; left out while it is in no cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The name of the cluster, as this node's configuration has it; left out if it has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The nodes whose older program keeps features from the cluster, sorted by id. Left out when nobody's does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held_up: Vec<HeldUpJson>,
    /// Age of the moment up to which `quorate archive` has everything; left out if no node knows of an archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_age_s: Option<u64>,
    /// Age of the last complete backup of `quorate backup`; left out if no node knows of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_age_s: Option<u64>,
    /// Time since `quorate backup --verify` last found one whole; left out if no node knows of any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_proof_age_s: Option<u64>,
    /// The estimated time that a new primary would need to apply its backlog, rounded up. Omitted below one second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover_delay_s: Option<u64>,
    /// The table that causes most of that delay. Omitted unless the delay exceeds two seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover_delay_table: Option<String>,
    /// Left out while clients write, or there is no primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub following: Option<FollowingJson>,
}

/// Only a cluster whose clients do not write has this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowingJson {
    /// The address of the source; empty if it has none, and nobody writes.
    pub source: String,
    /// Transactions that the source had when it answered last, and the cluster lacks.
    pub lag_transactions: u64,
    /// Time since the source was first seen to have one of them.
    pub lag_ms: u64,
    /// Time without an answer of the source.
    pub silent_ms: u64,
    /// Why no transaction comes; empty if they do.
    pub trouble: String,
}

impl From<&FollowingView> for FollowingJson {
    fn from(view: &FollowingView) -> Self {
        Self {
            source: view.source.clone(),
            lag_transactions: view.lag_transactions,
            lag_ms: view.lag_ms,
            silent_ms: view.silent_ms,
            trouble: view.trouble.clone(),
        }
    }
}

/// A node with an older program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldUpJson {
    pub id: u64,
    pub features: Vec<String>,
    /// It names the way out too.
    pub why: String,
}

/// What is to go from the log, and who holds it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionJson {
    /// Up to here the log is purged.
    pub purged: u64,
    /// Up to here it is beyond its limits.
    pub wanted: u64,
    /// For whom it is kept all the same.
    pub held_by: Vec<HolderJson>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HolderJson {
    pub id: u64,
    pub why: String,
}

/// A node's Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogJson {
    pub first: u64,
    pub last: u64,
    /// The entries take so many.
    pub bytes: u64,
    /// The files take so many.
    pub disk_bytes: u64,
    pub budget_bytes: u64,
    /// The first entry is at least so old.
    pub age_s: u64,
    /// As the primary, the node takes no writes.
    pub full: bool,
}

/// How far the log is, as applied by the node that answers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    pub index: u64,
    /// The accepted transactions.
    pub gtid_set: String,
}

/// One node as it described itself last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeJson {
    pub id: u64,
    pub role: String,
    pub healthy: bool,
    /// Why it is not healthy; left out when there is nothing to say.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Where its mysqld listens.
    pub mysql: String,
    pub executed_gtid_set: String,
    pub lag_transactions: u64,
    /// For how long the first of them has been accepted.
    #[serde(default)]
    pub lag_ms: u64,
    pub raft: RaftJson,
    /// Left out where nothing is known of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<LogJson>,
    /// What repairs cut off its binlog, oldest first; left out when there is nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_cuts: Vec<KeptCutJson>,
    /// Tables that were found to differ from the primary's; left out when there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differs: Vec<String>,
    /// Its server computed values that nobody has compared with the primary's yet; left out when not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_compared: bool,
    /// Name of its machine; left out where it is not known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub host: String,
    /// Mean time until a majority had a commit, over the last minute; left out without commits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_us: Option<u64>,
    /// The version of its program; left out where it is not known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// Sessions of its read-write port that would end at a switchover, by reason; left out without any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub bound_sessions: BTreeMap<String, u64>,
    /// A table that the primary changes while it is in use, or has changed lately; left out without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table_change: Option<TableChangeJson>,
}

/// How far the change of a table is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableChangeJson {
    /// A later one has a higher id.
    pub id: u64,
    /// The name includes its schema.
    pub table: String,
    /// What stands behind `ALTER TABLE` and the name.
    pub change: String,
    /// So many rows were copied, of about so many.
    pub rows: u64,
    pub rows_in_all: u64,
    /// What it does now; empty at the end.
    pub doing: String,
    /// Why it failed, or an empty text; left out until it is over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<String>,
}

/// What a repair cut off a binlog, kept for people to look at.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptCutJson {
    /// Its folder in `cut/` of the node has this name.
    pub name: String,
    pub bytes: u64,
    /// Milliseconds since 1970.
    pub at_ms: u64,
}

/// A node's part in Raft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftJson {
    Leader,
    #[default]
    Follower,
    Learner,
}

impl std::fmt::Display for RaftJson {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
        })
    }
}

/// Something that happened, for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentEvent {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// A sentence, such as `node 2 became primary`.
    pub what: String,
}

fn kept_cut(cut: &KeptCut) -> KeptCutJson {
    KeptCutJson {
        name: cut.name.clone(),
        bytes: cut.bytes,
        at_ms: cut.at_ms,
    }
}

fn held_up((id, held_up): (&NodeId, &HeldUp)) -> HeldUpJson {
    HeldUpJson {
        id: id.0,
        features: held_up.features.clone(),
        why: held_up.why.clone(),
    }
}

fn log(log: &LogState) -> LogJson {
    LogJson {
        first: log.first.0,
        last: log.last.0,
        bytes: log.bytes,
        disk_bytes: log.disk_bytes,
        budget_bytes: log.budget_bytes,
        age_s: log.age_ms / 1000,
        full: log.is_full,
    }
}

fn table_change(change: &TableChange) -> TableChangeJson {
    TableChangeJson {
        id: change.id,
        table: change.table.clone(),
        change: change.change.clone(),
        rows: change.rows,
        rows_in_all: change.rows_in_all,
        doing: change.doing.clone(),
        ended: change.ended.clone(),
    }
}

fn node_json(view: &ClusterView, id: &NodeId, node: &NodeView) -> NodeJson {
    NodeJson {
        id: id.0,
        role: node.role.to_string(),
        // One that serves no reads since it lags is not what a replica should be.
        healthy: node.healthy && !node.is_stale,
        message: node.message.clone(),
        mysql: node.mysql_address.clone(),
        executed_gtid_set: node.executed.to_string(),
        lag_transactions: node.lag_transactions,
        lag_ms: node.lag_ms,
        raft: if view.leader == Some(*id) {
            RaftJson::Leader
        } else if node.learner {
            RaftJson::Learner
        } else {
            RaftJson::Follower
        },
        kept_cuts: node.kept_cuts.iter().map(kept_cut).collect(),
        log: (node.log != LogState::default()).then(|| log(&node.log)),
        differs: node.differs.clone(),
        not_compared: !node.computed_late.is_empty(),
        host: node.host.clone(),
        commit_us: Some(node.commit_us).filter(|time| *time > 0),
        version: node.program_version.clone(),
        bound_sessions: node.bound_sessions.clone(),
        table_change: node.table_change.as_ref().map(table_change),
    }
}

impl StatusJson {
    /// The view as JSON has it; `recent` is empty and for the caller to fill.
    #[must_use]
    pub fn from_view(view: &ClusterView) -> Self {
        let node = |(id, node)| node_json(view, id, node);
        let holder = |(id, why): (&NodeId, &String)| HolderJson {
            id: id.0,
            why: why.clone(),
        };
        let safety = view.safety.clone().unwrap_or_default();
        let delay_ms = view.failover_delay_ms();
        let following = view.following().map(|following| format!("; {following}"));
        Self {
            survives: view.safety.is_some().then_some(safety.survives),
            survives_at_best: view.safety.is_some().then_some(safety.survives_at_best),
            reasons: safety.reasons,
            no_writes: safety.no_writes,
            summary: view.summary_line() + &following.unwrap_or_default(),
            following: view.following().map(Into::into),
            failover_delay_s: (delay_ms >= 1000).then(|| delay_ms.div_ceil(1000)),
            failover_delay_table: view.failover_delay_table().map(str::to_owned),
            cluster: view.cluster.map(|id| id.to_string()).unwrap_or_default(),
            term: view.term.0,
            leader: view.leader.map(|id| id.0),
            epoch: view.epoch.map(|epoch| epoch.to_string()),
            primary: view.primary.map(|id| id.0),
            committed: Committed {
                index: view.applied.0,
                gtid_set: view.accepted.to_string(),
            },
            nodes: view.nodes.iter().map(node).collect(),
            recent: Vec::new(),
            node: None,
            name: String::new(),
            held_up: view.held_up.iter().map(held_up).collect(),
            archive_age_s: view.archive_age_s,
            backup_age_s: view.backup_age_s,
            backup_proof_age_s: view.backup_proof_age_s,
            retention: RetentionJson {
                purged: view.retention.purged.0,
                wanted: view.retention.wanted.0,
                held_by: view.retention.held_by.iter().map(holder).collect(),
            },
        }
    }
}
