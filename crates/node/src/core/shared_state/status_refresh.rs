//! Lets a status request wait for a cluster view that is newer than the request.
//!
//! Peers report periodically, so the last view may still show a node that was killed a moment ago. Operators decide
//! on their next restart by the status, so a status request polls all peers first.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// A peer whose last report is older than this counts as failed in the summary, and no request waits for it.
pub(crate) const REPORT_OVERDUE: Duration = Duration::from_millis(700);
/// Long enough for a silent peer to become overdue, and below the one-second timeout of common probes.
const WAIT_MAX: Duration = Duration::from_millis(850);

/// Connects status requests with the tasks that poll the peers and publish the view.
#[derive(Debug, Default)]
pub(crate) struct StatusRefreshSignal {
    /// The time of the latest request.
    requested_at: watch::Sender<Option<Instant>>,
    /// The published view reflects everything that happened before this time.
    confirmed_at: watch::Sender<Option<Instant>>,
}

impl StatusRefreshSignal {
    /// Returns when the published view reflects everything that happened before the call, or after a timeout.
    pub(crate) async fn wait(&self) {
        let now = Some(Instant::now());
        self.requested_at.send_replace(now);
        let mut confirmed_at = self.confirmed_at.subscribe();
        drop(timeout(WAIT_MAX, confirmed_at.wait_for(|at| *at >= now)).await);
    }

    /// Returns a receiver that changes with each request.
    pub(crate) fn requests(&self) -> watch::Receiver<Option<Instant>> {
        self.requested_at.subscribe()
    }

    pub(crate) fn is_pending(&self) -> bool {
        let requested_at = *self.requested_at.borrow();
        requested_at > *self.confirmed_at.borrow()
    }

    /// Releases the requests that were made up to `at`.
    pub(crate) fn confirm(&self, at: Instant) {
        self.confirmed_at.send_replace(Some(at));
    }
}
