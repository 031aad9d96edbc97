//! Pauses read-write traffic during a switchover.
//!
//! While a pause is in force, new connections and new transactions wait. The switchover in turn
//! waits for the sessions that are in a command or transaction, which this module counts.
//!
//! A handover for a shutdown pauses read-only sessions too, because it closes those on the replica
//! that it promotes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_types::Epoch;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::backend::route::RoutingState;
use crate::locked::locked;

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

    fn is_in_force(&self, current_epoch: Option<Epoch>) -> bool {
        current_epoch <= Some(self.epoch) && Instant::now() < self.until
    }
}

/// The current switchover pause, if any, and the activity of the sessions that the switchover has
/// to wait for.
#[derive(Clone, Debug, Default)]
pub(crate) struct SwitchoverPause {
    request: watch::Sender<Option<ConnectionPauseRequest>>,
    sessions: Arc<SharedBusySessionCounters>,
    read_only_sessions: Arc<SharedBusySessionCounters>,
}

/// The activity counters shared by all read-write sessions, or by all read-only ones.
#[derive(Debug, Default)]
struct SharedBusySessionCounters {
    busy: Mutex<BusySessionCounts>,
    /// Notified when no busy sessions remain other than long-running ones.
    idle_notify: Notify,
    /// The number of pass-through sessions, whose activity the proxy may be unable to track.
    opaque_count: AtomicUsize,
}

impl SharedBusySessionCounters {
    /// Registers a new session, which starts out busy with its login.
    fn track_session(self: &Arc<Self>) -> SessionBusyFlag {
        let mut activity = SessionBusyFlag {
            sessions: self.clone(),
            busy_since: None,
        };
        activity.set_busy(true);
        activity
    }

    /// Returns true once all sessions are idle or, with `skip_long_running`, false once only
    /// long-running ones are busy.
    async fn wait_until_idle(&self, skip_long_running: bool) -> bool {
        loop {
            let mut notified = std::pin::pin!(self.idle_notify.notified());
            notified.as_mut().enable();
            let (all, long_running) = {
                let busy = locked(&self.busy);
                (busy.all, busy.long_running)
            };
            if all == 0 || skip_long_running && all == long_running {
                return all == 0;
            }
            notified.await;
        }
    }
}

/// The numbers of sessions that are busy with a command, a transaction or their login.
#[derive(Debug, Default)]
struct BusySessionCounts {
    all: usize,
    /// The sessions that have been busy since before the first pause request of `epoch`.
    long_running: usize,
    epoch: Option<Epoch>,
}

/// Tracks whether one session is busy, and stops counting it when dropped.
///
/// A session marks itself busy before it checks for a pause, and a pause is published before the
/// busy sessions are counted. So either the command waits for the pause, or the switchover waits
/// for the command.
pub(crate) struct SessionBusyFlag {
    sessions: Arc<SharedBusySessionCounters>,
    /// `None` while the session is idle. Otherwise the epoch of the latest pause request at the
    /// time it became busy.
    busy_since: Option<Option<Epoch>>,
}

impl SessionBusyFlag {
    pub(crate) fn set_busy(&mut self, is_busy: bool) {
        if self.busy_since.is_some() == is_busy {
            return;
        }
        let mut busy = locked(&self.sessions.busy);
        match self.busy_since.take() {
            None => {
                busy.all += 1;
                self.busy_since = Some(busy.epoch);
            }
            Some(epoch) => {
                busy.all -= 1;
                busy.long_running -= usize::from(epoch != busy.epoch);
                if busy.all == busy.long_running {
                    self.sessions.idle_notify.notify_waiters();
                }
            }
        }
    }
}

impl Drop for SessionBusyFlag {
    fn drop(&mut self) {
        self.set_busy(false);
    }
}

/// A guard that counts a pass-through session, whose activity only the server knows.
pub(crate) struct PassThroughSessionGuard(Arc<SharedBusySessionCounters>);

impl Drop for PassThroughSessionGuard {
    fn drop(&mut self) {
        self.0.opaque_count.fetch_sub(1, Ordering::SeqCst);
    }
}

impl SwitchoverPause {
    pub(crate) fn begin(&self, pause: ConnectionPauseRequest) {
        for sessions in [&self.sessions, &self.read_only_sessions] {
            let mut busy = locked(&sessions.busy);
            if busy.epoch < Some(pause.epoch) {
                busy.epoch = Some(pause.epoch);
                busy.long_running = busy.all;
            }
        }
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

    pub(crate) fn track_opaque_session(&self) -> PassThroughSessionGuard {
        self.sessions.opaque_count.fetch_add(1, Ordering::SeqCst);
        PassThroughSessionGuard(self.sessions.clone())
    }

    /// Waits up to `within` for all sessions to become idle, and returns whether they did. Returns
    /// `None` if there are pass-through sessions, whose activity is unknown. A shutdown pauses those
    /// that are not encrypted, so it first waits for them, and gets `Some(false)` if one stays busy.
    ///
    /// With `skip_long_running`, returns false early once the only busy sessions are those that
    /// have been busy since the first pause request.
    pub(crate) async fn wait_until_idle(
        &self,
        within: Duration,
        skip_long_running: bool,
    ) -> Option<bool> {
        let sessions = &self.sessions;
        let has_opaque = || sessions.opaque_count.load(Ordering::SeqCst) > 0;
        let is_shutdown = self.shutdown_epoch().is_some();
        if has_opaque() && !is_shutdown {
            return None;
        }
        let reads = &self.read_only_sessions;
        let idle = async {
            sessions.wait_until_idle(skip_long_running).await
                && (!is_shutdown || reads.wait_until_idle(skip_long_running).await)
        };
        let is_idle = timeout(within, idle).await.unwrap_or(false);
        (!is_idle || !has_opaque()).then_some(is_idle)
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

    /// Returns whether a pause request exists, even if it has expired. Cheap enough to call for
    /// every command.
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
