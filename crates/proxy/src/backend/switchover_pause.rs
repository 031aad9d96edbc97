//! Pauses read-write traffic during a switchover.
//!
//! While a pause is in force, new connections and new transactions wait. The switchover in turn
//! waits for the sessions that are in a command or transaction, which this module counts.
//!
//! A handover for a shutdown pauses read-only sessions too, because it closes those on the replica
//! that it promotes.

mod busy_sessions;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_types::Epoch;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use self::busy_sessions::BusySessions;
pub(crate) use self::busy_sessions::SessionBusyFlag;
use crate::backend::route::RoutingState;

/// A request to pause new read-write connections because the primary of this epoch is about to be
/// replaced.
///
/// The pause ends by itself with the next epoch or at its deadline, so a switchover that fails or
/// whose node dies cannot block clients for long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionPauseRequest {
    epoch: Epoch,
    until: Instant,
    /// Whether the primary hands over because its node shuts down.
    is_shutdown: bool,
}

impl ConnectionPauseRequest {
    pub(crate) fn new(epoch: Epoch, max_duration: Duration) -> Self {
        let until = Instant::now() + max_duration;
        Self {
            epoch,
            until,
            is_shutdown: false,
        }
    }

    pub(crate) fn for_shutdown(epoch: Epoch, max_duration: Duration) -> Self {
        Self {
            is_shutdown: true,
            ..Self::new(epoch, max_duration)
        }
    }

    pub(crate) fn has_expired(&self) -> bool {
        Instant::now() >= self.until
    }

    fn is_in_force(&self, current_epoch: Option<Epoch>) -> bool {
        current_epoch <= Some(self.epoch) && !self.has_expired()
    }
}

/// The current switchover pause, if any, and the activity of the sessions that the switchover has
/// to wait for.
#[derive(Clone, Debug, Default)]
pub(crate) struct SwitchoverPause {
    request: watch::Sender<Option<ConnectionPauseRequest>>,
    sessions: Arc<BusySessions>,
    read_only_sessions: Arc<BusySessions>,
    /// The number of sessions whose packets the proxy cannot read.
    opaque_count: Arc<AtomicUsize>,
}

/// A guard that counts an opaque session, whose activity only the server knows.
pub(crate) struct OpaqueSessionGuard(Arc<AtomicUsize>);

impl Drop for OpaqueSessionGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl SwitchoverPause {
    pub(crate) fn begin(&self, pause: ConnectionPauseRequest) {
        self.sessions.on_pause(pause.epoch);
        self.read_only_sessions.on_pause(pause.epoch);
        self.request.send_replace(Some(pause));
    }

    /// Ends the pause if it belongs to this epoch or an earlier one. A pause for a later epoch
    /// stays in force.
    pub(crate) fn end(&self, epoch: Epoch) {
        self.request
            .send_if_modified(|request| request.take_if(|pause| pause.epoch <= epoch).is_some());
    }

    /// Registers a new session, which starts out busy with its login.
    pub(crate) fn track_session(&self) -> SessionBusyFlag {
        self.sessions.track_session()
    }

    /// Like [`Self::track_session`], for a session that only a shutdown waits for.
    pub(crate) fn track_read_only_session(&self) -> SessionBusyFlag {
        self.read_only_sessions.track_session()
    }

    pub(crate) fn track_opaque_session(&self) -> OpaqueSessionGuard {
        self.opaque_count.fetch_add(1, Ordering::SeqCst);
        OpaqueSessionGuard(self.opaque_count.clone())
    }

    /// Waits up to `within` for all sessions to become idle, and returns whether they did. Returns
    /// `None` if there are opaque sessions, whose activity is unknown, and all others are idle.
    ///
    /// With `skip_long_running`, returns false early once the only busy sessions are those that
    /// have been busy since the first pause request.
    pub(crate) async fn wait_until_idle(
        &self,
        within: Duration,
        skip_long_running: bool,
    ) -> Option<bool> {
        let sessions = &self.sessions;
        let is_shutdown = self.shutdown_epoch().is_some();
        let reads = &self.read_only_sessions;
        let idle = async {
            sessions.wait_until_idle(skip_long_running).await
                && (!is_shutdown || reads.wait_until_idle(skip_long_running).await)
        };
        let is_idle = timeout(within, idle).await.unwrap_or(false);
        (!is_idle || self.opaque_count.load(Ordering::SeqCst) == 0).then_some(is_idle)
    }

    /// Returns the epoch of the last pause request, if its primary's node shuts down. Unlike the
    /// pause, this outlasts the epoch until the request's deadline.
    pub(crate) fn shutdown_epoch(&self) -> Option<Epoch> {
        let pause = (*self.request.borrow())?;
        (pause.is_shutdown && Instant::now() < pause.until).then_some(pause.epoch)
    }

    /// Subscribes to future changes of the pause request.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<ConnectionPauseRequest>> {
        self.request.subscribe()
    }

    /// Returns whether a pause request exists, even if it has expired.
    pub(crate) fn is_requested(&self) -> bool {
        self.request.borrow().is_some()
    }

    pub(crate) fn is_paused(&self, route: &RoutingState) -> bool {
        self.request
            .borrow()
            .is_some_and(|pause| pause.is_in_force(route.epoch))
    }

    /// Waits until no pause is in force.
    pub(crate) async fn wait_until_resumed(&self, mut route: watch::Receiver<RoutingState>) {
        let mut request = self.request.subscribe();
        loop {
            let current_epoch = route.borrow_and_update().epoch;
            let Some(pause) = *request.borrow_and_update() else {
                return;
            };
            if !pause.is_in_force(current_epoch) {
                return;
            }
            // The senders live as long as the proxy that owns this value, so these waits cannot
            // fail.
            tokio::select! {
                _ = request.changed() => {}
                _ = route.changed() => {}
                () = sleep_until(pause.until) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::epoch;

    const WAIT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn reports_idle_when_last_busy_session_finishes() {
        let switchover = SwitchoverPause::default();
        assert_eq!(switchover.wait_until_idle(WAIT, false).await, Some(true));
        let mut one = switchover.track_session();
        let other = switchover.track_session();
        assert_eq!(switchover.wait_until_idle(WAIT, false).await, Some(false));
        let start = Instant::now();
        let finish = async {
            one.set_busy(false);
            drop(other);
        };
        let (idle, ()) = tokio::join!(switchover.wait_until_idle(WAIT, false), finish);
        assert_eq!((idle, start.elapsed()), (Some(true), Duration::ZERO));
        // Marking a session busy twice counts it once.
        one.set_busy(true);
        one.set_busy(true);
        one.set_busy(false);
        assert_eq!(switchover.wait_until_idle(WAIT, false).await, Some(true));
    }

    #[tokio::test(start_paused = true)]
    async fn can_skip_sessions_busy_since_first_pause() {
        let switchover = SwitchoverPause::default();
        let mut long_running = switchover.track_session();
        switchover.begin(ConnectionPauseRequest::new(epoch(5), WAIT));
        let short = switchover.track_session();
        switchover.begin(ConnectionPauseRequest::new(epoch(5), WAIT));
        let start = Instant::now();
        assert_eq!(switchover.wait_until_idle(WAIT, true).await, Some(false));
        assert_eq!(
            start.elapsed(),
            WAIT,
            "waits for a recently started session"
        );
        drop(short);
        assert_eq!(switchover.wait_until_idle(WAIT, true).await, Some(false));
        assert_eq!(
            start.elapsed(),
            WAIT,
            "does not wait for the long-running session"
        );
        long_running.set_busy(false);
        long_running.set_busy(true);
        assert_eq!(switchover.wait_until_idle(WAIT, true).await, Some(false));
        assert_eq!(
            start.elapsed(),
            WAIT * 2,
            "the session is no longer long-running"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn idleness_is_unknown_with_opaque_sessions() {
        let switchover = SwitchoverPause::default();
        let opaque = switchover.track_opaque_session();
        assert_eq!(switchover.wait_until_idle(WAIT, false).await, None);
        drop(opaque);
        assert_eq!(switchover.wait_until_idle(WAIT, false).await, Some(true));
    }
}
