//! Predicts whether a new client of this node's read-write or read-only port would be served.

use quorate_proxy::RoleWatch;
use quorate_types::{ClusterView, ClusterWriteMode, NodeId, NodeView, Role};

use crate::core::context::NodeContext;
use crate::feature_state::FeatureState;

/// Returns the reason why a new client of the read-write port could not commit, if there is one.
pub(super) fn read_write_problem(context: &NodeContext) -> Option<String> {
    let view = context.cluster_view();
    let no_writes = view.safety.as_ref().map(|safety| safety.no_writes.clone());
    let has_other_writer = context.applied_state().settings.writer != ClusterWriteMode::Clients;
    port_problem(context)
        .or(no_writes.filter(|reason| !reason.is_empty()))
        .or_else(|| primary_problem(context, &view))
        .or_else(|| {
            has_other_writer.then(|| "the cluster follows another, and rejects writes".to_owned())
        })
}

/// Returns the reason why a new client of the read-only port could not read, if there is one.
pub(super) fn read_only_problem(context: &NodeContext) -> Option<String> {
    let (view, config) = (context.cluster_view(), &context.config.read_only);
    let has_leader_contact = context.participation.has_leader_contact();
    let is_for_reports = context.config.placement.reporting;
    let serves_reads = |(id, node): &(&NodeId, &NodeView)| {
        let lags =
            node.is_stale || !is_for_reports && node.lag_transactions > config.max_lag_transactions;
        let is_fit =
            node.role == Role::Replica && node.has_trusted_server() && !node.is_stopping && !lags;
        let is_own = **id == context.node() && context.serving.may_serve_reads();
        let is_eligible =
            node.placement.is_reporting == is_for_reports && !node.placement.is_drained;
        is_eligible && (is_fit && has_leader_contact || is_own)
    };
    let replicas = view.nodes.iter().filter(serves_reads);
    // `None` sorts first, so any replica that admits clients is enough.
    let best_replica = replicas.map(|(id, node)| login_problem(*id, node)).min();
    port_problem(context).or_else(|| match best_replica {
        Some(problem) => problem,
        None if config.fall_back_to_primary && !is_for_reports => primary_problem(context, &view),
        None => Some("no replica serves reads".to_owned()),
    })
}

fn port_problem(context: &NodeContext) -> Option<String> {
    if context.serving.is_stopping() {
        return Some("this node is shutting down".to_owned());
    }
    // A load balancer must keep a node to send its clients to.
    let is_in_service = |node: &NodeView| {
        node.has_fit_server() && !node.is_stopping && node.placement.serves_applications()
    };
    if context.placement().is_drained && context.cluster_view().nodes.values().any(is_in_service) {
        return Some("this node is drained".to_owned());
    }
    let max = context.port_sessions.reached_limit()?;
    Some(format!(
        "all {max} sessions of this node's ports are in use"
    ))
}

fn primary_problem(context: &NodeContext, view: &ClusterView) -> Option<String> {
    if !context.participation.has_leader_contact() || view.safety.is_none() {
        return Some("this node has no contact with a Raft leader".to_owned());
    }
    match view
        .nodes
        .iter()
        .find(|(_, node)| node.role == Role::Primary)
    {
        Some((id, node)) => login_problem(*id, node)
            .or_else(|| FeatureState::of(context).unreachable_gate.borrow().clone()),
        None => Some("no node is the primary".to_owned()),
    }
}

fn login_problem(id: NodeId, node: &NodeView) -> Option<String> {
    let problem = &node.service.login_problem;
    (!problem.is_empty()).then(|| format!("node {id} admits no clients: {problem}"))
}
