//! Planned switchovers: the node that is both the Raft leader and the primary hands both roles to
//! another node.
//!
//! A request waits for short-lived obstacles to pass. Writes continue meanwhile.

mod error;
mod target;

use std::time::Duration;

use quorate_proxy::ClusterWatch;
use quorate_role::{MysqldLifecycleState, RoleInput};
use quorate_types::{ClusterView, Epoch, NodeId, NodeView, Role};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::error::{RetryBudget, SwitchoverError};
pub(crate) use self::target::choose_target;
use crate::core::context::NodeContext;
use crate::core::leadership::LeaderLookupError;
use crate::core::shared_state::NodeRoleStatus;

/// The pause between two attempts of a switchover request.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The time within which the new primary must start serving after the handover begins.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// The time within which the target must execute the transactions that were accepted when it was
/// chosen.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after which a node that is still serving as the primary is considered to have ignored
/// or abandoned the switchover.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);

/// How long a switchover waits for the check for unlogged writes. A primary that does not respond must still be able to hand over.
const UNLOGGED_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// A switchover request that the Raft leader is processing.
pub(crate) struct Switchover<'c> {
    context: &'c NodeContext,
    requested_target: Option<NodeId>,
    /// The sender of the request. Taken when the request is recorded in the timeline.
    requester: Option<String>,
}

impl<'c> Switchover<'c> {
    pub(crate) fn new(
        context: &'c NodeContext,
        requested_target: Option<NodeId>,
        requester: String,
    ) -> Self {
        Self {
            context,
            requested_target,
            requester: Some(requester),
        }
    }

    /// Switches over unless there is an obstacle. Returns the new primary and its epoch.
    pub(crate) async fn attempt(
        &mut self,
        budget: &RetryBudget,
    ) -> Result<(NodeId, Option<Epoch>), SwitchoverError> {
        let context = self.context;
        // Ask the consistency check to compare the target's tables first.
        context.shared.pending_checks.send_modify(|checks| {
            (checks.priority_node, checks.is_switchover_waiting) = (self.requested_target, true);
        });
        context.shared.status_refresh.wait().await;
        let to = self.choose_target(budget)?;
        wait_until_caught_up(context, to).await?;
        check_for_unlogged_writes(context).await;
        self.check_consistency(to, budget)?;
        if let Some(requester) = self.requester.take() {
            let description = format!("switchover to node {to}");
            let recent = &context.recent;
            recent.record_admin_request(to, &description, requester);
        }
        let (primary, epoch) = hand_over(context, to).await?;
        match self.requested_target {
            Some(_) if primary != to => Err(SwitchoverError::OtherPrimary { to, primary }),
            _ => Ok((primary, epoch)),
        }
    }

    fn choose_target(&self, budget: &RetryBudget) -> Result<NodeId, SwitchoverError> {
        let context = self.context;
        match choose_target(
            &context.cluster_view(),
            &context.members(),
            self.requested_target,
        ) {
            // A replica that computed different values is cloned automatically. The last attempt names its tables.
            Err(SwitchoverError::Differs { to, .. })
                if !budget.is_spent(Instant::now() + RETRY_INTERVAL)
                    && !context
                        .shared
                        .pending_checks
                        .borrow()
                        .unresolved()
                        .is_empty() =>
            {
                Err(SwitchoverError::NotCompared(to))
            }
            chosen => chosen,
        }
    }

    /// Checks that the values which each server computed itself (such as in DDL), and tables that may have been
    /// written without the binlog, are known to be equal on `to`, because clients have seen the primary's values. On the
    /// last attempt the switchover proceeds anyway, unless an unlogged write is likely, or the operator named the target
    /// and the target itself reports unchecked values.
    fn check_consistency(&self, to: NodeId, budget: &RetryBudget) -> Result<(), SwitchoverError> {
        let (is_pending, must_finish) = {
            let checks = self.context.shared.pending_checks.borrow();
            let is_unlogged = checks.awaits_unlogged_check();
            (
                checks.may_affect(to) || is_unlogged,
                is_unlogged && checks.is_unlogged_write_likely,
            )
        };
        let view = self.context.cluster_view();
        let node = view.nodes.get(&to);
        // The comparison that has just ended may have marked the target.
        if node.is_some_and(NodeView::is_marked) {
            return Err(SwitchoverError::NotCompared(to));
        }
        let computed_late = node.is_some_and(|node| !node.computed_late.is_empty());
        if !computed_late && !is_pending {
            return Ok(());
        }
        // This is the last attempt if the next one could start after the end of the budget.
        let is_last = budget.is_spent(Instant::now() + RETRY_INTERVAL);
        if !is_last || must_finish || (computed_late && self.requested_target.is_some()) {
            return Err(SwitchoverError::NotCompared(to));
        }
        tracing::warn!(
            "switching over before the consistency check of values that each server computed \
             itself has finished"
        );
        Ok(())
    }
}

impl Drop for Switchover<'_> {
    fn drop(&mut self) {
        let checks = &self.context.shared.pending_checks;
        checks.send_modify(|checks| {
            (checks.priority_node, checks.is_switchover_waiting) = (None, false)
        });
    }
}

/// Waits for a new run of the check that finds writes without the binlog.
async fn check_for_unlogged_writes(context: &NodeContext) {
    let (requested_at, mut report) = (Instant::now(), context.shared.unlogged_writes.subscribe());
    context.shared.unlogged_check_requested.notify_one();
    let has_run = report.wait_for(|report| report.checked_at >= Some(requested_at));
    drop(timeout(UNLOGGED_CHECK_TIMEOUT, has_run).await);
}

/// Switches over for the removal of the primary, whose rows nothing compares afterwards.
pub(crate) async fn switch_over_for_removal(
    context: &NodeContext,
    to: NodeId,
) -> Result<(), SwitchoverError> {
    check_for_unlogged_writes(context).await;
    if context
        .shared
        .pending_checks
        .borrow()
        .awaits_unlogged_check()
    {
        return Err(SwitchoverError::NotCompared(to));
    }
    switch_over_once(context, to).await
}

/// Switches over without retrying, and without waiting for a consistency check. Any node may end up as the primary.
pub(crate) async fn switch_over_once(
    context: &NodeContext,
    to: NodeId,
) -> Result<(), SwitchoverError> {
    wait_until_caught_up(context, to).await?;
    hand_over(context, to).await.map(drop)
}

/// Waits until `to` has executed everything that was accepted at the time of the call. A replica
/// that cannot do so would block all writes after the switchover, even if its replication threads
/// are running.
async fn wait_until_caught_up(context: &NodeContext, to: NodeId) -> Result<(), SwitchoverError> {
    let accepted = context.accepted();
    let missing = |view: &ClusterView| match view.nodes.get(&to) {
        Some(node) => accepted.difference(&node.executed).count(),
        None => accepted.count(),
    };
    let mut view = context.serving.view();
    drop(timeout(CATCH_UP_TIMEOUT, view.wait_for(|view| missing(view) == 0)).await);
    match missing(&context.cluster_view()) {
        0 => Ok(()),
        missing => Err(SwitchoverError::Lagging { to, missing }),
    }
}

/// Asks role control to hand over to `to`. Returns the node that is the primary afterwards, which
/// may be a third node, and its epoch.
async fn hand_over(
    context: &NodeContext,
    to: NodeId,
) -> Result<(NodeId, Option<Epoch>), SwitchoverError> {
    if !context.raft_view().is_leader {
        return Err(SwitchoverError::NoLeader(LeaderLookupError::Changed));
    }
    let epoch = context.applied_state().epoch;
    context.notify_control(RoleInput::Switchover { to }).await;
    let mut view = context.serving.view();
    let other_primary =
        |view: &ClusterView| serving_primary(view).filter(|node| *node != context.node());
    let mut control = context.shared.control.subscribe();
    let serves_again = async {
        sleep(ABANDONED_AFTER).await;
        let is_primary = |control: &NodeRoleStatus| {
            matches!(control.phase, MysqldLifecycleState::Primary { .. })
        };
        drop(control.wait_for(is_primary).await);
    };
    tokio::select! {
        biased;
        Ok(view) = view.wait_for(|view| other_primary(view).is_some()) => {
            Ok((other_primary(&view).unwrap_or(to), view.epoch))
        }
        () = serves_again => Err(match context.applied_state().epoch == epoch {
            true => SwitchoverError::Abandoned(to),
            // The handover has already interrupted the applications once, so it is not repeated.
            false => SwitchoverError::OtherPrimary { to, primary: context.node() },
        }),
        () = sleep(SWITCHOVER_TIMEOUT) => Err(SwitchoverError::TimedOut(to)),
    }
}

fn serving_primary(view: &ClusterView) -> Option<NodeId> {
    let primary = view.primary?;
    let serves = view.nodes.get(&primary)?.role == Role::Primary;
    serves.then_some(primary)
}
