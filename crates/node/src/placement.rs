//! Moves the primary from a drained node, and back to one with a higher priority, by a normal switchover.

mod policy;

use std::sync::Arc;
use std::time::Duration;

use quorate_role::MysqldLifecycleState;
use quorate_types::NodeId;
use tokio::time::Instant;

use self::policy::{PlacementDecision, PlacementPolicy, PrimarySituation};
use crate::core::context::NodeContext;
use crate::core::leader::switchover::{RetryBudget, Switchover, SwitchoverError};
use crate::core::shared_state::warnings::WarningKind;
use crate::feature_state::FeatureState;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs on every node, because the next primary must know how the nodes have behaved before.
pub(crate) async fn keep_primary_placed(context: Arc<NodeContext>) {
    let mut policy = PlacementPolicy::new(context.config.placement.return_after, Instant::now());
    let features = FeatureState::of(&context);
    loop {
        context.clock.sleep_aligned(POLL_INTERVAL).await;
        let (view, epoch) = (context.cluster_view(), context.led_epoch());
        policy.observe(&view, Instant::now());
        let mut proxy_reports = features.proxies.list().filter_map(|proxy| proxy.report);
        let situation = PrimarySituation {
            own: context.node(),
            view: &view,
            members: &context.members(),
            is_held: epoch.is_some() && *features.held_epoch.borrow() == epoch,
            has_pinned_sessions: view
                .nodes
                .values()
                .any(|node| !node.bound_sessions.is_empty())
                || proxy_reports.any(|report| !report.pinned_sessions.is_empty()),
        };
        // An operator's switchover goes first.
        let is_free = matches!(context.phase(), MysqldLifecycleState::Primary { .. })
            && !context.shared.pending_checks.borrow().is_switchover_waiting;
        let warning = match policy.decide(&situation, Instant::now()) {
            PlacementDecision::Stay => None,
            PlacementDecision::Wait(delay) => Some(delay),
            PlacementDecision::Move(to) if is_free => {
                switch_over(&context, &mut policy, to).await;
                continue;
            }
            PlacementDecision::Move(_) => continue,
        };
        let warning =
            warning.map(|delay| format!("the primary is not on a preferred node: {delay}"));
        context
            .shared
            .warnings
            .set(WarningKind::PrimaryNotPreferred, warning);
    }
}

/// Makes one attempt, so that the policy decides again before the next.
async fn switch_over(context: &NodeContext, policy: &mut PlacementPolicy, to: NodeId) {
    let cause = match context.placement().is_drained {
        true => "automatic, because the primary's node is drained",
        false => "automatic, because that node has a higher priority",
    };
    let mut switchover = Switchover::new(context, Some(to), cause.to_owned());
    let Err(error) = switchover.attempt(&RetryBudget::new(Instant::now())).await else {
        return;
    };
    if matches!(
        error,
        SwitchoverError::Abandoned(_)
            | SwitchoverError::OtherPrimary { .. }
            | SwitchoverError::TimedOut(_)
    ) {
        tracing::info!(%to, %error, "failed to move the primary to a preferred node, will retry");
        policy.on_setback(to, Instant::now());
    }
    policy.on_failed_move(to, error.to_string(), Instant::now());
}
