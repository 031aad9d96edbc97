//! Records the members in the node's directory, for a start without a usable Raft log.

use std::sync::Arc;
use std::time::Duration;

use crate::core::context::NodeContext;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn keep_current(context: Arc<NodeContext>) {
    // A generated configuration lists all members.
    if context.config.source.is_none() {
        return;
    }
    let mut recorded = Arc::default();
    loop {
        context.clock.sleep_aligned(POLL_INTERVAL).await;
        let members = context.members();
        // A node that is still replaying the log from before it joined knows less than the file.
        let has_joined = members
            .get(&context.node())
            .is_some_and(|own| own.incarnation == context.identity.incarnation);
        if has_joined && members != recorded {
            let config = context.config.clone();
            let write = tokio::task::spawn_blocking(move || {
                config.record_members(&members).map(|()| members)
            });
            match write.await.unwrap_or_else(|error| Err(error.into())) {
                Ok(members) => recorded = members,
                Err(error) => tracing::debug!(%error, "failed to record the members, will retry"),
            }
        }
    }
}
