//! Reports the clients that are refused because all connections are in use.

use std::time::Duration;

use tokio::time::Instant;

use crate::connection_counter::ConnectionUsage;
use crate::core::context::NodeContext;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct ConnectionWatch {
    warned_at: Option<Instant>,
    /// The number of refusals since the last warning.
    refused: u64,
}

impl ConnectionWatch {
    /// Counts and logs new refusals. Returns the reason why the next client would be refused, if it would.
    pub(super) fn observe(
        &mut self,
        context: &NodeContext,
        server: &ConnectionUsage,
        now: Instant,
    ) -> Option<String> {
        let ports = &context.port_sessions;
        let refused = server.counter.take_refused() + ports.counter.take_refused();
        context.metrics.ports.record_connection_limit(refused);
        self.refused += refused;
        let is_due = (self.warned_at).is_none_or(|at| now.duration_since(at) >= WARNING_INTERVAL);
        if self.refused > 0 && is_due {
            self.warned_at = Some(now);
            let (node, refused) = (context.node(), std::mem::take(&mut self.refused));
            tracing::warn!(
                refused,
                "refused clients because all connections were in use"
            );
            let event = format!("node {node} refused clients because all connections were in use");
            context.recent.record(event);
        }
        match (server.reached_limit(), ports.reached_limit()) {
            (Some(max), _) => Some(format!(
                "all {max} client connections to mysqld are in use; close some, or raise max_connections"
            )),
            (None, Some(max)) => Some(format!(
                "all {max} sessions of the node's ports are in use; close some, or raise the open file limit"
            )),
            (None, None) => None,
        }
    }
}
