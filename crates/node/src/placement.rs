//! Moves the primary from a drained node, and back to one with a higher priority, by a normal switchover.

mod policy;

use std::sync::Arc;
use std::time::Duration;

use quorate_types::{Epoch, NodeId};
use tokio::time::{Instant, sleep};

use self::policy::{PlacementDecision, PlacementPolicy, PrimarySituation};
use crate::core::context::NodeContext;
use crate::core::leader::switchover::{RETRY_INTERVAL, RetryBudget, Switchover, SwitchoverError};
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
        let warning = match (policy.decide(&situation, Instant::now()), epoch) {
            (PlacementDecision::Wait(delay), _) => Some(delay.to_string()),
            (PlacementDecision::Move(to), Some(epoch)) => {
                if let Err(error) = switch_over(&context, epoch, to).await {
                    tracing::info!(%to, %error, "failed to move the primary to a preferred node, will retry");
                    policy.on_failed_move(to, error.to_string(), Instant::now());
                }
                continue;
            }
            _ => None,
        };
        let warning =
            warning.map(|delay| format!("the primary is not on a preferred node: {delay}"));
        context
            .shared
            .warnings
            .set(WarningKind::PrimaryNotPreferred, warning);
    }
}

async fn switch_over(
    context: &NodeContext,
    epoch: Epoch,
    to: NodeId,
) -> Result<(), SwitchoverError> {
    let cause = match context.placement().is_drained {
        true => "automatic, because the primary's node is drained",
        false => "automatic, because that node has a higher priority",
    };
    let mut switchover = Switchover::new(context, Some(to), cause.to_owned());
    let mut budget = RetryBudget::new(Instant::now());
    while context.led_epoch() == Some(epoch) {
        match switchover.attempt(&budget).await {
            // Only this obstacle needs the attempts, which make the consistency check hurry.
            Err(error @ SwitchoverError::NotCompared(_))
                if budget.allows_retry(&error, Instant::now()) =>
            {
                sleep(RETRY_INTERVAL).await;
            }
            result => return result.map(drop),
        }
    }
    Ok(())
}
