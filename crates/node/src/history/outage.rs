//! Finds the cause of a failover, and measures its write pause, on the node that takes over.
//!
//! Only that node sees both ends of the pause on one clock. The pause begins with the old primary's last heartbeat
//! before any problem. A primary that cannot commit keeps sending heartbeats, so its last commit counts instead.

use std::time::Duration;

use quorate_types::{ClusterView, NodeId, NodeView, Role};
use tokio::time::Instant;

use crate::history::json::HistoryEvent;

/// A stall is reported sooner than this, so an older commit means that the cluster was idle.
const STALL_REPORT_TIME: Duration = Duration::from_secs(5);

/// The latest observations of a primary that may be failing.
struct ObservedPrimary {
    node: NodeId,
    served_at: Instant,
    committed_at: Instant,
    accepted: u64,
    problem: Option<String>,
}

#[derive(Default)]
pub(crate) struct OutageTracker {
    current: Option<ObservedPrimary>,
    /// The last primary that this node has replaced, and when.
    replaced: Option<(ObservedPrimary, Instant)>,
}

/// Returns the primary if it serves clients.
pub(super) fn serving_primary(view: &ClusterView) -> Option<NodeId> {
    let serves = |id: &NodeId| {
        view.nodes
            .get(id)
            .is_some_and(|node| node.role == Role::Primary)
    };
    view.primary.filter(serves)
}

pub(super) fn find_problem(id: NodeId, node: &NodeView) -> Option<String> {
    let problem = match node.role {
        Role::Down => "crashed, froze or was cut off",
        Role::Fenced => "lost contact with a majority",
        Role::Repairing | Role::Cloning => "lost its mysqld, which exited or had to be stopped",
        _ if !node.service.commit_problem.is_empty() => {
            &format!("could not commit: {}", node.service.commit_problem)
        }
        Role::Primary if !node.healthy => &format!("was unhealthy: {}", node.message),
        _ => return None,
    };
    Some(format!("node {id} {problem}"))
}

impl OutageTracker {
    /// `heard_at` returns the time of a leader's last heartbeat.
    pub(crate) fn observe(
        &mut self,
        own: NodeId,
        view: &ClusterView,
        heard_at: impl Fn(NodeId) -> Option<Instant>,
        now: Instant,
    ) {
        let serving = serving_primary(view);
        let accepted = view.accepted.count();
        if let Some(node) = serving.filter(|id| {
            self.current
                .as_ref()
                .is_none_or(|current| current.node != *id)
        }) {
            let old = self.current.replace(ObservedPrimary {
                node,
                served_at: now,
                committed_at: now,
                accepted,
                problem: None,
            });
            if node == own {
                self.replaced = old.map(|old| (old, now));
            }
        }
        // The old primary's report may show its problem only after the failover.
        if let Some((old, _)) = self
            .replaced
            .as_mut()
            .filter(|(old, _)| old.problem.is_none())
        {
            old.problem = view
                .nodes
                .get(&old.node)
                .and_then(|node| find_problem(old.node, node));
        }
        let Some((node, current)) = self
            .current
            .as_mut()
            .and_then(|current| Some((view.nodes.get(&current.node)?, current)))
        else {
            return;
        };
        let problem = find_problem(current.node, node);
        if current.problem.is_none() {
            let is_stalled = !node.service.commit_problem.is_empty()
                && now - current.committed_at < STALL_REPORT_TIME;
            current.served_at = match is_stalled {
                true => current.committed_at,
                false => heard_at(current.node).unwrap_or(current.served_at),
            };
        }
        if current.problem.is_none() || (serving.is_some() && problem.is_none()) {
            current.problem = problem;
        }
        if serving.is_some()
            && serving == view.leader
            && std::mem::replace(&mut current.accepted, accepted) != accepted
        {
            current.committed_at = now;
        }
    }

    /// Adds the cause and the pause to the failover that happened `at`, if this node took over in it.
    pub(crate) fn annotate(&mut self, failover: &mut HistoryEvent, at: Instant) {
        if let Some((old, _)) = self.replaced.take_if(|(_, replaced_at)| *replaced_at == at) {
            failover.write_pause_ms = (at - old.served_at).as_millis().try_into().ok();
            failover.cause = old.problem.or_else(|| {
                Some(format!(
                    "node {} lost its leadership, as after a short pause or network fault",
                    old.node
                ))
            });
        }
    }
}
