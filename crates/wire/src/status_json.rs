//! The JSON format of the cluster status, and its conversion from a [`ClusterView`].

use std::collections::BTreeMap;

use quorate_types::{
    ClusterView, DiscardedTransactions, FollowStatus, NodeId, NodeView, NodeWarning, OutdatedNode,
    Priority, RaftLogStats, SchemaChangeProgress,
};
use serde::{Deserialize, Serialize};

/// The response of `/api/status` and the output of `quorate status --json`. Scripts rely on this
/// format: fields may be added, but never renamed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusJson {
    /// The cluster id. Empty until the node has joined a cluster.
    pub cluster: String,
    pub term: u64,
    pub leader: Option<u64>,
    /// The current primary epoch, as the `TERM-INDEX` of the Raft log entry that began it.
    pub epoch: Option<String>,
    pub primary: Option<u64>,
    pub committed: CommittedPositionJson,
    /// All nodes of the cluster, sorted by id.
    pub nodes: Vec<NodeJson>,
    /// The most recent events that this node observed, oldest first.
    #[serde(default)]
    pub recent: Vec<RecentEvent>,
    #[serde(default)]
    pub retention: RetentionJson,
    /// The number of arbitrary nodes that can fail now without losing a commit or needing an
    /// operator. Null if unknown. The cluster is healthy if this is 1 or more.
    #[serde(default)]
    pub survives: Option<u32>,
    /// The number of node failures that the cluster would survive if every node were healthy. 0 for
    /// a cluster of one or two nodes.
    #[serde(default)]
    pub survives_at_best: Option<u32>,
    /// The reasons why the cluster does not survive more node failures.
    #[serde(default)]
    pub reasons: Vec<String>,
    /// The reason why the cluster is not accepting writes. Omitted while it accepts them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub no_writes: String,
    /// A one-line summary of fault tolerance and write availability. Empty if unknown.
    #[serde(default)]
    pub summary: String,
    /// The id of the responding node. Omitted while that node is not in a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The last failover that the responding node knows of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failover: Option<FailoverJson>,
    /// The last period without a primary that the responding node knows of, apart from a quick change of the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_outage: Option<FailoverJson>,
    /// The standalone proxies that are connected to the responding node. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proxies: Vec<ProxyJson>,
    /// The listen addresses of the responding node's application ports, by config key. Only over HTTP.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<String, String>,
    /// The URLs of the dashboards of the reachable peers, by node id. Only over HTTP.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dashboards: BTreeMap<u64, String>,
    /// The cluster name from this node's configuration. Omitted if none is set.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The nodes whose older Quorate version blocks new features for the cluster, sorted by id.
    /// Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held_up: Vec<OutdatedNodeJson>,
    /// The age in seconds of the point in time up to which `quorate archive` is complete. Omitted
    /// if no node knows of an archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_age_s: Option<u64>,
    /// The age in seconds of the start of the recovery window, which ends at `archive_age_s`.
    /// Omitted if the archive continues no backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restorable_from_age_s: Option<u64>,
    /// The age in seconds of the last complete backup by `quorate backup`. Omitted if no node knows
    /// of a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_age_s: Option<u64>,
    /// The seconds since `quorate backup verify` last verified a backup successfully. Omitted if
    /// no node knows of a verification.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_proof_age_s: Option<u64>,
    /// The estimated time that a new primary would need to apply its backlog, rounded up. Omitted below one second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover_delay_s: Option<u64>,
    /// The table that causes most of that delay. Omitted unless the delay exceeds two seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover_delay_table: Option<String>,
    /// The state of replication from an external source. Omitted if clients write to this cluster,
    /// or if there is no primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub following: Option<ExternalSourceJson>,
}

/// A standalone proxy. Only its address is known before its first report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyJson {
    pub address: String,
    pub version: Option<String>,
    pub sessions: Option<u64>,
    /// The number of sessions that a switchover would close, by reason.
    pub pinned_sessions: BTreeMap<String, u64>,
}

impl From<crate::v1::ProxyStatus> for ProxyJson {
    fn from(proxy: crate::v1::ProxyStatus) -> Self {
        Self {
            address: proxy.address,
            sessions: proxy.report.as_ref().map(|report| report.sessions),
            pinned_sessions: proxy
                .report
                .iter()
                .flat_map(|report| report.pinned_sessions.clone())
                .collect(),
            version: proxy.report.map(|report| report.version),
        }
    }
}

/// The state of replication from an external source (`quorate follow`). Present only while clients
/// cannot write to the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalSourceJson {
    /// The address of the external source. Empty if there is none, in which case the cluster
    /// receives no writes at all.
    pub source: String,
    /// The number of transactions that the source had at its last response and that this cluster is
    /// missing.
    pub lag_transactions: u64,
    /// The milliseconds since the source was first seen to have a transaction that is still missing
    /// here.
    pub lag_ms: u64,
    /// The milliseconds since the last response from the source.
    pub silent_ms: u64,
    /// The reason why no transactions arrive from the source. Empty while replication works.
    pub trouble: String,
}

impl From<&FollowStatus> for ExternalSourceJson {
    fn from(view: &FollowStatus) -> Self {
        Self {
            source: view.source.clone(),
            lag_transactions: view.lag_transactions,
            lag_ms: view.lag_ms,
            silent_ms: view.silent_ms,
            trouble: view.trouble.clone(),
        }
    }
}

/// A node whose older Quorate version blocks new features for the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutdatedNodeJson {
    pub id: u64,
    pub features: Vec<String>,
    /// A human-readable explanation that includes the remedy.
    pub why: String,
}

/// The progress of purging the Raft log, and the nodes that delay it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionJson {
    /// The log index up to which the Raft log is purged.
    pub purged: u64,
    /// The log index up to which entries exceed the size or age limit and should be purged.
    pub wanted: u64,
    /// The nodes for whose sake entries beyond the limits are still retained.
    pub held_by: Vec<PurgeBlockerJson>,
}

/// A node that delays purging the Raft log, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeBlockerJson {
    pub id: u64,
    pub why: String,
}

/// The extent and disk usage of a node's Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftLogJson {
    pub first: u64,
    pub last: u64,
    /// The total size of the log entries, in bytes.
    pub bytes: u64,
    /// The size of the log's files on disk, in bytes.
    pub disk_bytes: u64,
    pub budget_bytes: u64,
    /// A lower bound for the age of the oldest log entry, in seconds.
    pub age_s: u64,
    /// Whether the log is so close to its disk budget that this node would reject writes as the
    /// primary.
    pub full: bool,
}

/// The position up to which the responding node has applied the Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedPositionJson {
    pub index: u64,
    /// The GTIDs of all accepted transactions.
    pub gtid_set: String,
}

/// The state of one node, according to its latest status report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeJson {
    pub id: u64,
    pub role: String,
    pub healthy: bool,
    /// The reason why the node is unhealthy or serves no reads. Omitted if there is no problem.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The address on which the node's mysqld listens.
    pub mysql: String,
    /// The node's read-write port for applications. Omitted if the node is down or does not report it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub read_write: String,
    pub executed_gtid_set: String,
    pub lag_transactions: u64,
    /// The replication lag in milliseconds: the age of the oldest accepted transaction that the
    /// server has not executed.
    #[serde(default)]
    pub lag_ms: u64,
    pub raft: RaftRoleJson,
    /// The node's priority for becoming the primary. Omitted if it is the default, 50.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u32>,
    /// Whether the operator has taken the node out of service. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// Whether the node is a reporting replica. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reporting: bool,
    /// The size of the node's Raft log. Omitted if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<RaftLogJson>,
    /// The saved copies of unaccepted transactions that repairs discarded from the node's binlog,
    /// oldest first. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_cuts: Vec<DiscardedTransactionsJson>,
    /// The tables in which a consistency check found a mismatch with the primary. Omitted if there
    /// are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differs: Vec<String>,
    /// Whether the server computed values itself (such as in DDL) that have not been compared with
    /// the primary's yet. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_compared: bool,
    /// The host name of the node's machine. Omitted if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub host: String,
    /// The mean time to replicate a commit to a majority over the last minute, in microseconds.
    /// Omitted if there were no commits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_us: Option<u64>,
    /// The node's Quorate version. Omitted if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// The version of the node's MySQL server. Omitted if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub mysql_version: String,
    /// The number of pinned sessions on the node's read-write port, by reason. A switchover would
    /// close them. Omitted if there are none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub bound_sessions: BTreeMap<String, u64>,
    /// The online schema change that the primary is running or has recently finished. Omitted if
    /// there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table_change: Option<SchemaChangeJson>,
    /// The number of client connections to the node's server, and their limit. `None` if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections_max: Option<u64>,
    /// The free space on the fuller of the node's disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_free_bytes: Option<u64>,
    /// The median duration of the recent syncs on the slower of the node's disks, in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_sync_us: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<WarningJson>,
}

impl NodeJson {
    /// Works like [`quorate_types::Placement::preference`].
    #[must_use]
    pub fn preference(&self) -> Option<u32> {
        (!self.drained).then(|| self.priority.unwrap_or(Priority::default().into()))
    }
}

/// A problem that needs an operator, but does not make the node unhealthy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WarningJson {
    pub kind: String,
    pub text: String,
}

/// A failover or an outage. Its cause and its write pause are known only if the new primary has measured them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverJson {
    pub at_ms: u64,
    pub what: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_pause_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_estimated: bool,
}

impl From<crate::v1::HistoryEntry> for FailoverJson {
    fn from(entry: crate::v1::HistoryEntry) -> Self {
        Self {
            at_ms: entry.at_ms,
            what: entry.what,
            cause: entry.cause,
            write_pause_ms: entry.write_pause_ms,
            is_estimated: entry.is_estimated,
        }
    }
}

/// The progress of an online schema change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaChangeJson {
    /// The id of the schema change. Later changes have higher ids.
    pub id: u64,
    /// The table name, qualified with its schema.
    pub table: String,
    /// The clauses that follow `ALTER TABLE name` in the statement.
    pub change: String,
    /// The number of rows copied so far. `rows_in_all` is the estimated total.
    pub rows: u64,
    pub rows_in_all: u64,
    /// A description of the current step. Empty once the schema change has finished.
    pub doing: String,
    /// The error message if the schema change failed, or an empty string if it succeeded. Omitted
    /// while it is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<String>,
}

/// A copy of the transactions that a repair discarded from a binlog, saved for an operator to
/// inspect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscardedTransactionsJson {
    /// The name of the copy's subdirectory in the node's `cut/` directory.
    pub name: String,
    pub bytes: u64,
    /// The time at which the copy was saved, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// A node's Raft role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftRoleJson {
    Leader,
    #[default]
    Follower,
    Learner,
}

impl std::fmt::Display for RaftRoleJson {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
        })
    }
}

/// A human-readable entry in the status's list of recent events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentEvent {
    /// The time of the event, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// A description of the event, such as `node 2 became primary`.
    pub what: String,
}

fn discarded_transactions_json(cut: &DiscardedTransactions) -> DiscardedTransactionsJson {
    DiscardedTransactionsJson {
        name: cut.name.clone(),
        bytes: cut.bytes,
        at_ms: cut.at_ms,
    }
}

fn outdated_node_json((id, held_up): (&NodeId, &OutdatedNode)) -> OutdatedNodeJson {
    OutdatedNodeJson {
        id: id.0,
        features: held_up.features.clone(),
        why: held_up.why.clone(),
    }
}

fn raft_log_json(log: &RaftLogStats) -> RaftLogJson {
    RaftLogJson {
        first: log.first.0,
        last: log.last.0,
        bytes: log.bytes,
        disk_bytes: log.disk_bytes,
        budget_bytes: log.budget_bytes,
        age_s: log.age_ms / 1000,
        full: log.is_full,
    }
}

fn schema_change_json(change: &SchemaChangeProgress) -> SchemaChangeJson {
    SchemaChangeJson {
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
    let service = &node.service;
    let connections_max = Some(service.connections_max).filter(|max| *max > 0);
    NodeJson {
        id: id.0,
        role: node.role.to_string(),
        // A replica that serves no reads because of its lag counts as unhealthy.
        healthy: node.healthy && !node.is_stale && !node.is_stopping,
        message: node.message.clone(),
        mysql: node.mysql_address.clone(),
        read_write: service.read_write_address.clone(),
        executed_gtid_set: node.executed.to_string(),
        lag_transactions: node.lag_transactions,
        lag_ms: node.lag_ms,
        raft: if view.leader == Some(*id) {
            RaftRoleJson::Leader
        } else if node.learner {
            RaftRoleJson::Learner
        } else {
            RaftRoleJson::Follower
        },
        priority: Some(node.placement.priority)
            .filter(|priority| *priority != Priority::default())
            .map(Into::into),
        drained: node.placement.is_drained,
        reporting: node.placement.is_reporting,
        kept_cuts: node
            .kept_cuts
            .iter()
            .map(discarded_transactions_json)
            .collect(),
        log: (node.log != RaftLogStats::default()).then(|| raft_log_json(&node.log)),
        differs: node.differs.clone(),
        not_compared: !node.computed_late.is_empty(),
        host: node.host.clone(),
        commit_us: Some(node.commit_us).filter(|time| *time > 0),
        version: node.program_version.clone(),
        mysql_version: node.server_version.clone(),
        bound_sessions: node.bound_sessions.clone(),
        table_change: node.table_change.as_ref().map(schema_change_json),
        connections: connections_max.and(Some(service.connections)),
        connections_max,
        warnings: service
            .warnings
            .iter()
            .cloned()
            .map(|NodeWarning { kind, text }| WarningJson { kind, text })
            .collect(),
        disk_free_bytes: service.disk_free_bytes,
        disk_sync_us: Some(service.disk_sync_us).filter(|time| *time > 0),
    }
}

impl StatusJson {
    /// Converts a cluster view. The caller must fill in `recent`, `node` and `name`.
    #[must_use]
    pub fn from_view(view: &ClusterView) -> Self {
        let node = |(id, node)| node_json(view, id, node);
        let blocker = |(id, why): (&NodeId, &String)| PurgeBlockerJson {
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
            committed: CommittedPositionJson {
                index: view.applied.0,
                gtid_set: view.accepted.to_string(),
            },
            nodes: view.nodes.iter().map(node).collect(),
            recent: Vec::new(),
            last_failover: None,
            last_outage: None,
            dashboards: BTreeMap::new(),
            proxies: Vec::new(),
            ports: BTreeMap::new(),
            node: None,
            name: String::new(),
            held_up: view.held_up.iter().map(outdated_node_json).collect(),
            archive_age_s: view.archive_age_s,
            restorable_from_age_s: view.restorable_from_age_s,
            backup_age_s: view.backup_age_s,
            backup_proof_age_s: view.backup_proof_age_s,
            retention: RetentionJson {
                purged: view.retention.purged.0,
                wanted: view.retention.wanted.0,
                held_by: view.retention.held_by.iter().map(blocker).collect(),
            },
        }
    }
}
