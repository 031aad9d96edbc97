//! Brief pauses of the primary's commits, in which a snapshot can be opened at a known position (protocol 4.11).

use std::time::Duration;

use crate::core::context::NodeContext;

/// The length of the pause for each attempt to open such a snapshot.
pub(crate) const COMMIT_PAUSES: [Duration; 7] = {
    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }
    [ms(0), ms(3), ms(6), ms(12), ms(25), ms(50), ms(150)]
};

/// Holds back ACKs for `duration`. Returns when the commits that were already acknowledged have probably finished.
pub(crate) async fn pause_commits(context: &NodeContext, duration: Duration) {
    if !duration.is_zero() {
        context.ack_delay().pause_for(duration);
        tokio::time::sleep(duration / 3).await;
    }
}
