//! Conversions between the cluster and node status and their protobuf messages in the admin API.

mod retention;
mod status_parts;

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::{
    AdminEvent, ClusterId, ClusterView, DiscardedTransactions, FaultTolerance, GtidSet,
    Incarnation, LogIndex, NodeId, NodeView, Role, Term, Uuid,
};

use crate::member::{placement_from_wire, placement_to_wire};
use crate::{DecodeError, required, v1};

/// A node's role in the Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RaftRole {
    Leader,
    #[default]
    Follower,
    Learner,
}

/// The status that a node reports about itself to its peers and to the CLI.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatusReport {
    pub cluster: Option<ClusterId>,
    pub node: NodeId,
    pub view: NodeView,
    pub raft: RaftRole,
    pub incarnation: Incarnation,
    /// The `server_uuid` of the node's mysqld. `None` for a witness, and before the first start of
    /// mysqld.
    pub server_uuid: Option<Uuid>,
    pub term: Term,
    pub leader: Option<NodeId>,
    /// The index of the last entry in the node's Raft log.
    pub last_index: LogIndex,
    pub applied: LogIndex,
    /// The highest apply level that the node's binary supports.
    pub apply_level: u32,
    /// The voters and learners that the node knows of. Empty until it has joined a cluster.
    pub members: BTreeSet<NodeId>,
    /// The cluster's fault tolerance as computed by this node. `None` if the node does not compute
    /// it.
    pub safety: Option<FaultTolerance>,
    /// The latest time up to which the node knows a binlog archive to be complete, as a Unix
    /// timestamp in milliseconds.
    pub last_archive_ms: Option<u64>,
    /// The start of the recovery window that ends at `last_archive_ms`.
    pub restorable_from_ms: Option<u64>,
    /// The time of the last complete backup that the node knows of, as a Unix timestamp in
    /// milliseconds.
    pub last_backup_ms: Option<u64>,
    /// The time of the last trial restore that the node knows of, as a Unix timestamp in
    /// milliseconds.
    pub last_trial_restore_ms: Option<u64>,
    /// The admin requests that the node has recently executed, oldest first.
    pub admin_events: Vec<AdminEvent>,
}

/// Converts the cluster view of `node` into the reply to a `Status` request.
#[must_use]
pub fn status_reply(node: NodeId, view: &ClusterView) -> v1::StatusReply {
    let nodes = view.nodes.iter().map(|(id, node_view)| {
        let raft = match node_view {
            _ if view.leader == Some(*id) => RaftRole::Leader,
            node_view if node_view.learner => RaftRole::Learner,
            _ => RaftRole::Follower,
        };
        node_to_wire(*id, node_view, raft)
    });
    v1::StatusReply {
        last_failover: None,
        last_outage: None,
        name: String::new(),
        proxies: Vec::new(),
        node: node.0,
        cluster_id: view.cluster.map(|id| id.0),
        term: view.term.0,
        leader: view.leader.map(|id| id.0),
        epoch: view.epoch.map(Into::into),
        primary: view.primary.map(|id| id.0),
        applied_index: view.applied.0,
        accepted_gtid_set: view.accepted.to_wire().into(),
        nodes: nodes.collect(),
        retention: Some(retention::to_wire(&view.retention)),
        safety: view.safety.as_ref().map(fault_tolerance_to_wire),
        held_up: status_parts::outdated_nodes_to_wire(&view.held_up),
        archive_age_s: view.archive_age_s,
        restorable_from_age_s: view.restorable_from_age_s,
        backup_age_s: view.backup_age_s,
        backup_proof_age_s: view.backup_proof_age_s,
    }
}

/// Converts a `Status` reply back into a cluster view. This is the inverse of [`status_reply`].
///
/// # Errors
/// Fails if the reply contains an invalid GTID set or an unknown role, or lists a node twice.
pub fn cluster_view(reply: v1::StatusReply) -> Result<ClusterView, DecodeError> {
    let mut nodes = BTreeMap::new();
    for node in reply.nodes {
        let (id, view, _) = node_from_wire(node)?;
        if nodes.insert(id, view).is_some() {
            return Err(DecodeError::DuplicateNode(id));
        }
    }
    Ok(ClusterView {
        cluster: reply.cluster_id.map(ClusterId),
        term: Term(reply.term),
        leader: reply.leader.map(NodeId),
        epoch: reply.epoch.map(Into::into),
        primary: reply.primary.map(NodeId),
        applied: LogIndex(reply.applied_index),
        accepted: GtidSet::try_from_wire(&reply.accepted_gtid_set)?,
        nodes,
        retention: retention::from_wire(reply.retention.unwrap_or_default()),
        safety: reply.safety.map(fault_tolerance_from_wire),
        held_up: status_parts::outdated_nodes_from_wire(reply.held_up),
        archive_age_s: reply.archive_age_s,
        restorable_from_age_s: reply.restorable_from_age_s,
        backup_age_s: reply.backup_age_s,
        backup_proof_age_s: reply.backup_proof_age_s,
    })
}

impl From<&NodeStatusReport> for v1::NodeStatusReply {
    fn from(report: &NodeStatusReport) -> Self {
        Self {
            dashboard: None,
            cluster_id: report.cluster.map(|id| id.0),
            node: Some(node_to_wire(report.node, &report.view, report.raft)),
            incarnation: report.incarnation.0,
            server_uuid: report.server_uuid.map(Into::into),
            term: report.term.0,
            leader: report.leader.map(|id| id.0),
            last_index: report.last_index.0,
            applied_index: report.applied.0,
            apply_level: report.apply_level,
            members: report.members.iter().map(|node| node.0).collect(),
            safety: report.safety.as_ref().map(fault_tolerance_to_wire),
            last_archive_ms: report.last_archive_ms,
            restorable_from_ms: report.restorable_from_ms,
            last_backup_ms: report.last_backup_ms,
            last_proof_ms: report.last_trial_restore_ms,
            orders: report
                .admin_events
                .iter()
                .map(status_parts::admin_event_to_wire)
                .collect(),
            // The node adds these, because their types are not known in this crate.
            settings_history: None,
            pending_checks: None,
            data_marks: None,
            late_values: None,
            initial_members: Vec::new(),
            has_orphaned_data: false,
        }
    }
}

impl TryFrom<v1::NodeStatusReply> for NodeStatusReport {
    type Error = DecodeError;

    fn try_from(reply: v1::NodeStatusReply) -> Result<Self, DecodeError> {
        let (node, view, raft) = node_from_wire(required(reply.node, "node")?)?;
        Ok(Self {
            cluster: reply.cluster_id.map(ClusterId),
            node,
            view,
            raft,
            incarnation: Incarnation(reply.incarnation),
            server_uuid: reply.server_uuid.map(Into::into),
            term: Term(reply.term),
            leader: reply.leader.map(NodeId),
            last_index: LogIndex(reply.last_index),
            applied: LogIndex(reply.applied_index),
            apply_level: reply.apply_level,
            members: reply.members.into_iter().map(NodeId).collect(),
            safety: reply.safety.map(fault_tolerance_from_wire),
            last_archive_ms: reply.last_archive_ms,
            restorable_from_ms: reply.restorable_from_ms,
            last_backup_ms: reply.last_backup_ms,
            last_trial_restore_ms: reply.last_proof_ms,
            admin_events: reply
                .orders
                .into_iter()
                .map(status_parts::admin_event_from_wire)
                .collect(),
        })
    }
}

fn node_to_wire(id: NodeId, view: &NodeView, raft: RaftRole) -> v1::Node {
    v1::Node {
        id: id.0,
        role: v1::Role::from(view.role).into(),
        healthy: view.healthy,
        message: view.message.clone(),
        gate_address: view.gate_address.clone(),
        mysql_address: view.mysql_address.clone(),
        executed_gtid_set: view.durable.to_wire().into(),
        visible_gtid_set: Some(view.executed.to_wire().into()),
        lag_transactions: view.lag_transactions,
        lag_ms: view.lag_ms,
        is_stale: view.is_stale,
        is_stopping: view.is_stopping,
        server_version: view.server_version.clone(),
        sessions: view.sessions,
        kept_cuts: view.kept_cuts.iter().map(discarded_to_wire).collect(),
        differs: view.differs.clone(),
        computed_late: view.computed_late.clone(),
        settings: view.settings.iter().map(setting_to_wire).collect(),
        host: view.host.clone(),
        commit_us: view.commit_us,
        busy_ms: view.busy_ms,
        busy_table: view.busy_table.clone(),
        version: view.program_version.clone(),
        bound_sessions: view
            .bound_sessions
            .iter()
            .map(pinned_sessions_to_wire)
            .collect(),
        table_change: view
            .table_change
            .as_ref()
            .map(status_parts::schema_change_to_wire),
        following: view.following.clone().map(Into::into),
        service: Some(status_parts::service_to_wire(&view.service)),
        events_gtid_set: view
            .events_recorded
            .as_ref()
            .map(|set| set.to_wire().into()),
        raft: v1::RaftRole::from(raft).into(),
        placement: placement_to_wire(view.placement),
        log: retention::log_to_wire(&view.log),
    }
}

fn node_from_wire(node: v1::Node) -> Result<(NodeId, NodeView, RaftRole), DecodeError> {
    let raft = raft_role_from_wire(node.raft)?;
    let durable = GtidSet::try_from_wire(&node.executed_gtid_set)?;
    let executed = match &node.visible_gtid_set {
        Some(visible) => GtidSet::try_from_wire(visible)?,
        None => durable.clone(),
    };
    let view = NodeView {
        role: role_from_wire(node.role)?,
        healthy: node.healthy,
        message: node.message,
        gate_address: node.gate_address,
        mysql_address: node.mysql_address,
        executed,
        durable,
        lag_transactions: node.lag_transactions,
        lag_ms: node.lag_ms,
        is_stale: node.is_stale,
        is_stopping: node.is_stopping,
        server_version: node.server_version,
        learner: raft == RaftRole::Learner,
        placement: placement_from_wire(node.placement),
        sessions: node.sessions,
        kept_cuts: node
            .kept_cuts
            .into_iter()
            .map(discarded_from_wire)
            .collect(),
        log: node.log.map(retention::log_from_wire).unwrap_or_default(),
        differs: node.differs,
        events_recorded: node
            .events_gtid_set
            .as_deref()
            .map(GtidSet::try_from_wire)
            .transpose()?,
        computed_late: node.computed_late,
        settings: node
            .settings
            .into_iter()
            .map(|fact| (fact.name, fact.value))
            .collect(),
        host: node.host,
        commit_us: node.commit_us,
        busy_ms: node.busy_ms,
        busy_table: node.busy_table,
        program_version: node.version,
        bound_sessions: node
            .bound_sessions
            .into_iter()
            .map(|pinned| (pinned.reason, pinned.sessions))
            .collect(),
        table_change: node.table_change.map(status_parts::schema_change_from_wire),
        following: node.following.map(Into::into),
        service: status_parts::service_from_wire(node.service.unwrap_or_default()),
    };
    Ok((NodeId(node.id), view, raft))
}

fn setting_to_wire((name, value): (&String, &String)) -> v1::Fact {
    v1::Fact {
        name: name.clone(),
        value: value.clone(),
    }
}

fn pinned_sessions_to_wire((reason, sessions): (&String, &u64)) -> v1::BoundSessions {
    v1::BoundSessions {
        reason: reason.clone(),
        sessions: *sessions,
    }
}

fn fault_tolerance_to_wire(safety: &FaultTolerance) -> v1::Safety {
    v1::Safety {
        survives: safety.survives,
        survives_at_best: safety.survives_at_best,
        reasons: safety.reasons.clone(),
        no_writes: safety.no_writes.clone(),
    }
}

fn fault_tolerance_from_wire(safety: v1::Safety) -> FaultTolerance {
    FaultTolerance {
        survives: safety.survives,
        survives_at_best: safety.survives_at_best,
        reasons: safety.reasons,
        no_writes: safety.no_writes,
    }
}

fn discarded_to_wire(discarded: &DiscardedTransactions) -> v1::KeptCut {
    v1::KeptCut {
        name: discarded.name.clone(),
        bytes: discarded.bytes,
        at_ms: discarded.at_ms,
    }
}

fn discarded_from_wire(discarded: v1::KeptCut) -> DiscardedTransactions {
    DiscardedTransactions {
        at_ms: discarded.at_ms,
        name: discarded.name,
        bytes: discarded.bytes,
    }
}

impl From<Role> for v1::Role {
    fn from(role: Role) -> Self {
        match role {
            Role::Primary => Self::Primary,
            Role::Replica => Self::Replica,
            Role::Promoting => Self::Promoting,
            Role::Fenced => Self::Fenced,
            Role::Demoting => Self::Demoting,
            Role::Repairing => Self::Repairing,
            Role::Cloning => Self::Cloning,
            Role::Witness => Self::Witness,
            Role::Down => Self::Down,
        }
    }
}

impl From<RaftRole> for v1::RaftRole {
    fn from(role: RaftRole) -> Self {
        match role {
            RaftRole::Leader => Self::Leader,
            RaftRole::Follower => Self::Follower,
            RaftRole::Learner => Self::Learner,
        }
    }
}

/// Converts a protobuf enum value into a role.
///
/// # Errors
/// Fails for an unknown value.
pub fn role_from_wire(number: i32) -> Result<Role, DecodeError> {
    Ok(match v1::Role::try_from(number) {
        Ok(v1::Role::Primary) => Role::Primary,
        Ok(v1::Role::Replica) => Role::Replica,
        Ok(v1::Role::Promoting) => Role::Promoting,
        Ok(v1::Role::Fenced) => Role::Fenced,
        Ok(v1::Role::Demoting) => Role::Demoting,
        Ok(v1::Role::Repairing) => Role::Repairing,
        Ok(v1::Role::Cloning) => Role::Cloning,
        Ok(v1::Role::Witness) => Role::Witness,
        Ok(v1::Role::Down) => Role::Down,
        Ok(v1::Role::Unspecified) | Err(_) => return Err(unknown_enum_error("role", number)),
    })
}

fn raft_role_from_wire(number: i32) -> Result<RaftRole, DecodeError> {
    Ok(match v1::RaftRole::try_from(number) {
        Ok(v1::RaftRole::Leader) => RaftRole::Leader,
        Ok(v1::RaftRole::Follower) => RaftRole::Follower,
        Ok(v1::RaftRole::Learner) => RaftRole::Learner,
        Ok(v1::RaftRole::Unspecified) | Err(_) => return Err(unknown_enum_error("raft", number)),
    })
}

fn unknown_enum_error(field: &'static str, number: i32) -> DecodeError {
    DecodeError::InvalidValue {
        field,
        value: u64::from(number.cast_unsigned()),
    }
}

#[cfg(test)]
mod tests;
