//! The pause between two sends to a consumer that has caught up.
//!
//! Under load, the consumer then receives several transactions at once, which share its wakeups and
//! writes. An isolated transaction is not delayed.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The pause for other consumers, and for the local mysqld while something waits for it.
const SHORT_PAUSE: Duration = Duration::from_millis(5);
/// The usual pause for the local mysqld.
const LONG_PAUSE: Duration = Duration::from_millis(25);
/// How long the pause stays short after a request. One fresh read is usually followed by more, and
/// these should not have to wait until a long pause's worth of transactions is applied.
const HURRY_TIME: Duration = Duration::from_secs(10);

/// Decides how often the feed sends to the local mysqld. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct LocalFeedPace {
    hurried_at: watch::Sender<Option<Instant>>,
}

impl LocalFeedPace {
    /// Shortens the current pause and those of the next seconds. Call this before waiting for the
    /// local mysqld to execute a recent transaction.
    pub fn hurry(&self) {
        self.hurried_at.send_replace(Some(Instant::now()));
    }

    async fn pause(&self) {
        let start = Instant::now();
        let is_recent = |at: &Option<Instant>| at.is_some_and(|at| at.elapsed() < HURRY_TIME);
        let mut hurried_at = self.hurried_at.subscribe();
        let is_hurried = timeout(LONG_PAUSE, hurried_at.wait_for(is_recent))
            .await
            .is_ok();
        if is_hurried {
            sleep_until(start + SHORT_PAUSE).await;
        }
    }
}

/// Waits before the next send. `local` is set if the consumer is the local mysqld.
pub(super) async fn pause(local: Option<&LocalFeedPace>) {
    match local {
        Some(pace) => pace.pause().await,
        None => sleep(SHORT_PAUSE).await,
    }
}
