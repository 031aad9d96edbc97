//! A planned change of the primary: the leader is the primary, and gives both away.

use std::time::Duration;

use quorate_proxy::RoleWatch;
use quorate_role::{Candidate, Input, Series};
use quorate_types::{ClusterView, Epoch, NodeId, NodeView, Role};
use tokio::time::timeout;

use crate::context::Context;
use crate::leader::candidates::{candidate, older_member};

/// How long a switchover may take until the new primary serves.
const SWITCHOVER_MAX: Duration = Duration::from_secs(20);
/// How long it waits for a comparison of tables. Whoever asked waits for a minute in all.
const COMPARED_MAX: Duration = Duration::from_secs(45);
const COMPARED_LOOK: Duration = Duration::from_millis(100);
/// How long the next primary may take for what is accepted when it is chosen. Writes go on meanwhile.
const LEVEL_MAX: Duration = Duration::from_secs(5);

/// The node to switch to: the one asked for, else the healthy replica that is nearest.
pub(crate) fn choose(view: &ClusterView, to: Option<NodeId>) -> Result<NodeId, String> {
    let fit = |node: &NodeView| node.role == Role::Replica && node.healthy && !node.learner;
    if let Some(to) = to {
        let Some(node) = view.nodes.get(&to) else {
            return Err(format!("there is no node {to}"));
        };
        if node.role == Role::Primary {
            return Err(format!("node {to} is the primary already"));
        }
        if !fit(node) {
            let learner = if node.learner { " without a vote" } else { "" };
            return Err(format!(
                "node {to} is no healthy replica that votes: {}{learner} {}",
                node.role, node.message
            ));
        }
        if let Some(table) = node.differs.first() {
            return Err(format!(
                "{table} holds other rows on node {to} than on the primary: clone node {to} first, or let \
                 it be compared again (`quorate verify`)"
            ));
        }
        if !node.computed_late.is_empty() {
            return Err(format!(
                "the tables of node {to} are not compared yet: {}. Try again in a while",
                node.message
            ));
        }
        return match older_member(view, node) {
            Some(older) => Err(format!(
                "node {to} runs MySQL {}, and node {older} an older series, which may not be able to apply \
                 what it writes: update node {older} first, or stop it",
                node.server_version
            )),
            None => Ok(to),
        };
    }
    let replicas = view.nodes.iter().filter(|(_, node)| fit(node));
    let of_the_oldest = replicas.filter(|(_, node)| older_member(view, node).is_none());
    let candidates = of_the_oldest.map(|(id, node)| candidate(*id, node, Series::default()));
    Candidate::nearest(&candidates.collect::<Vec<_>>())
        .map(|nearest| nearest.node)
        .ok_or_else(|| "there is no healthy replica, or only of a newer series of MySQL".to_owned())
}

/// Returns when the rows of the node to switch to are known to be this one's, if an `ALTER TABLE` made that
/// doubtful a moment ago: clients have seen them. After some time the switchover goes on without.
pub(crate) async fn wait_until_compared(context: &Context, to: Option<NodeId>) {
    let is_compared = || {
        let view = context.cluster_view();
        let due = context.latest.due.borrow();
        match choose(&view, to) {
            Ok(to) => !due.concerns(to),
            Err(_) if to.is_some_and(|to| !has_a_server_to_compare(&view, to)) => true,
            // It may be replaced just now, since its rows were others.
            Err(_) => due.open().is_empty(),
        }
    };
    let wait = async {
        while !is_compared() {
            tokio::time::sleep(COMPARED_LOOK).await;
        }
    };
    context.latest.due.send_modify(|due| due.wanted = to);
    let compared = timeout(COMPARED_MAX, wait).await;
    context.latest.due.send_modify(|due| due.wanted = None);
    if compared.is_err() {
        tracing::warn!(
            "switching over, though rows that each server computed are not compared yet"
        );
    }
}

/// No comparison makes a switchover to any other node possible, so it is refused at once.
fn has_a_server_to_compare(view: &ClusterView, node: NodeId) -> bool {
    let node = view.nodes.get(&node);
    node.is_some_and(|node| !matches!(node.role, Role::Primary | Role::Witness))
}

/// Returns when a node has executed all that was accepted at the time of the call. One that cannot would hold up
/// all writes, and perhaps for ever: that its server replicates does not tell.
pub(crate) async fn wait_until_level(context: &Context, to: NodeId) -> Result<(), String> {
    let accepted = context.accepted();
    let lacks = |view: &ClusterView| {
        let node = view.nodes.get(&to);
        node.map_or(u64::MAX, |node| accepted.difference(&node.executed).count())
    };
    let mut view = context.roles.view();
    let level = timeout(LEVEL_MAX, view.wait_for(|view| lacks(view) == 0)).await;
    if matches!(level, Ok(Ok(_))) {
        return Ok(());
    }
    Err(format!(
        "writes would wait for node {to}: {} s after the order its server still lacks {} transactions that were \
         accepted before. `quorate status` shows how far it is",
        LEVEL_MAX.as_secs(),
        lacks(&context.cluster_view())
    ))
}

/// Makes `to` the primary, and gives the one that serves then. If nobody asked for that node, another one
/// that takes over will do.
pub(crate) async fn switch(
    context: &Context,
    to: NodeId,
    asked_for: bool,
) -> Result<(NodeId, Option<Epoch>), String> {
    wait_until_level(context, to).await?;
    let mut view = context.roles.view();
    if context.inputs.send(Input::Switchover { to }).await.is_err() {
        return Err("the node is stopping".to_owned());
    }
    let own = context.node();
    let took_over = |view: &ClusterView| {
        let wanted = |node: &NodeId| *node == to || !asked_for && *node != own;
        serving_primary(view).filter(wanted)
    };
    // Where a third node was faster, nobody follows the order any more.
    let is_over = view.wait_for(|view| serving_primary(view).is_some_and(|node| node != own));
    if let Ok(Ok(view)) = timeout(SWITCHOVER_MAX, is_over).await
        && let Some(primary) = took_over(&view)
    {
        return Ok((primary, view.epoch));
    }
    let now = match serving_primary(&context.cluster_view()) {
        Some(node) => format!("node {node} is"),
        None => "none is".to_owned(),
    };
    Err(format!("node {to} did not become primary: {now}"))
}

fn serving_primary(view: &ClusterView) -> Option<NodeId> {
    let primary = view.primary?;
    let serves = view.nodes.get(&primary)?.role == Role::Primary;
    serves.then_some(primary)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cluster;

    fn replica(lag_transactions: u64, server_version: &str) -> NodeView {
        NodeView {
            role: Role::Replica,
            healthy: true,
            lag_transactions,
            server_version: server_version.to_owned(),
            ..NodeView::default()
        }
    }

    #[test]
    fn the_nearest_replica_that_others_can_follow_takes_over() {
        let primary = NodeView {
            role: Role::Primary,
            ..replica(0, "9.7.4")
        };
        let mut view = cluster([
            primary,
            replica(9, "9.7.4"),
            replica(5, "9.7.1"),
            replica(0, "10.2.0"),
        ]);
        assert_eq!(choose(&view, None), Ok(NodeId(3)));
        assert_eq!(choose(&view, Some(NodeId(2))), Ok(NodeId(2)));
        let waits_for = |to| has_a_server_to_compare(&view, NodeId(to));
        assert_eq!([1, 2, 5].map(waits_for), [false, true, false]);
        let differs = &mut view.nodes.get_mut(&NodeId(3)).unwrap().differs;
        differs.push("app.t".to_owned());
        assert_eq!(choose(&view, None), Ok(NodeId(2)));
        for (to, why) in [
            (1, "is the primary already"),
            (3, "holds other rows"),
            (4, "an older series"),
            (5, "there is no node 5"),
        ] {
            let refused = choose(&view, Some(NodeId(to))).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }
}
