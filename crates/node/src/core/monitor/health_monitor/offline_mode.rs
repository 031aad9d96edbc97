//! Handles a server with `offline_mode=ON`, which refuses the connections of applications.
//!
//! The setting is left as the operator made it. The server is unhealthy, and so no failover candidate. A primary hands
//! over as soon as another server can take over.

use std::time::Duration;

use quorate_role::{MysqldLifecycleState, RoleInput};
use quorate_types::TakeoverPurpose;
use tokio::time::Instant;

use crate::core::context::NodeContext;

const OFFLINE_MESSAGE: &str =
    "mysqld has offline_mode=ON and refuses client connections; run SET GLOBAL offline_mode=OFF";
/// The pause before another switchover is requested, if the last one was abandoned.
const SWITCHOVER_RETRY: Duration = Duration::from_secs(5);

/// The last known value of `offline_mode`.
#[derive(Debug, Default)]
pub(super) struct OfflineModeTracker {
    is_on: bool,
    switchover_requested_at: Option<Instant>,
}

impl OfflineModeTracker {
    /// Returns the reason why the server is unhealthy, if the setting is on.
    pub(super) fn problem(&self) -> Option<String> {
        self.is_on.then(|| OFFLINE_MESSAGE.to_owned())
    }

    /// Records the current value, and starts a switchover if this server is an offline primary.
    pub(super) async fn update(&mut self, context: &NodeContext, is_on: bool) {
        match (std::mem::replace(&mut self.is_on, is_on), is_on) {
            (false, true) => tracing::warn!("{OFFLINE_MESSAGE}"),
            (true, false) => tracing::info!("mysqld has offline_mode=OFF again"),
            _ => {}
        }
        let requested_at = self.switchover_requested_at;
        let is_due = requested_at.is_none_or(|at| at.elapsed() >= SWITCHOVER_RETRY);
        if is_on
            && is_due
            && matches!(context.phase(), MysqldLifecycleState::Primary { .. })
            && let Some(to) = context
                .cluster_view()
                .best_successor(TakeoverPurpose::Handover, |_, _| true)
        {
            self.switchover_requested_at = Some(Instant::now());
            tracing::info!(%to, "switching over because the primary has offline_mode=ON");
            context.notify_control(RoleInput::Switchover { to }).await;
        }
    }
}
