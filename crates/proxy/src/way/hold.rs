//! Pauses read-write traffic during a switchover.
//!
//! While a pause is in force, new connections and new transactions wait. The switchover in turn
//! waits for the sessions that are in a command or transaction, which this module counts.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_types::Epoch;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::locked::locked;
use crate::way::route::Route;

/// A request to pause new read-write connections because the primary of this epoch is about to be
/// replaced.
///
/// The pause ends by itself with the next epoch or at its deadline, so a switchover that fails or
/// whose node dies cannot block clients for long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hold {
    epoch: Epoch,
    until: Instant,
}

impl Hold {
    pub(crate) fn new(epoch: Epoch, longest: Duration) -> Self {
        let until = Instant::now() + longest;
        Self { epoch, until }
    }

    fn lasts(&self, known: Option<Epoch>) -> bool {
        known <= Some(self.epoch) && Instant::now() < self.until
    }
}

/// The current switchover pause, if any, and the activity of the sessions that the switchover has
/// to wait for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Holding {
    order: watch::Sender<Option<Hold>>,
    sessions: Arc<Activities>,
}

/// The activity counters shared by all read-write sessions.
#[derive(Debug, Default)]
struct Activities {
    busy: Mutex<Busy>,
    /// Notified when no busy sessions remain other than long-running ones.
    rest: Notify,
    /// The number of pass-through sessions, whose activity the proxy does not track.
    unseen: AtomicUsize,
}

/// The numbers of sessions that are busy with a command, a transaction or their login.
#[derive(Debug, Default)]
struct Busy {
    all: usize,
    /// The sessions that have been busy since before the first pause request of `epoch`.
    long: usize,
    epoch: Option<Epoch>,
}

/// Tracks whether one session is busy, and stops counting it when dropped.
///
/// A session marks itself busy before it checks for a pause, and a pause is published before the
/// busy sessions are counted. So either the command waits for the pause, or the switchover waits
/// for the command.
pub(crate) struct Activity {
    sessions: Arc<Activities>,
    /// `None` while the session is idle. Otherwise the epoch of the latest pause request at the
    /// time it became busy.
    since: Option<Option<Epoch>>,
}

impl Activity {
    pub(crate) fn set(&mut self, is_busy: bool) {
        if self.since.is_some() == is_busy {
            return;
        }
        let mut busy = locked(&self.sessions.busy);
        match self.since.take() {
            None => {
                busy.all += 1;
                self.since = Some(busy.epoch);
            }
            Some(epoch) => {
                busy.all -= 1;
                busy.long -= usize::from(epoch != busy.epoch);
                if busy.all == busy.long {
                    self.sessions.rest.notify_waiters();
                }
            }
        }
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.set(false);
    }
}

/// A guard that counts a pass-through session, whose activity only the server knows.
pub(crate) struct Unseen(Arc<Activities>);

impl Drop for Unseen {
    fn drop(&mut self) {
        self.0.unseen.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Holding {
    pub(crate) fn begin(&self, hold: Hold) {
        let mut busy = locked(&self.sessions.busy);
        if busy.epoch < Some(hold.epoch) {
            busy.epoch = Some(hold.epoch);
            busy.long = busy.all;
        }
        drop(busy);
        self.order.send_replace(Some(hold));
    }

    /// Ends the pause if it belongs to this epoch or an earlier one. A pause for a later epoch
    /// stays in force.
    pub(crate) fn end(&self, epoch: Epoch) {
        self.order
            .send_if_modified(|order| order.take_if(|hold| hold.epoch <= epoch).is_some());
    }

    /// Registers a new session, which starts out busy with its login.
    pub(crate) fn activity(&self) -> Activity {
        let mut activity = Activity {
            sessions: self.sessions.clone(),
            since: None,
        };
        activity.set(true);
        activity
    }

    pub(crate) fn unseen(&self) -> Unseen {
        self.sessions.unseen.fetch_add(1, Ordering::SeqCst);
        Unseen(self.sessions.clone())
    }

    /// Waits up to `within` for all sessions to become idle, and returns whether they did. Returns
    /// `None` if there are pass-through sessions, whose activity is unknown.
    ///
    /// With `skip_long_running`, returns false early once the only busy sessions are those that
    /// have been busy since the first pause request.
    pub(crate) async fn is_quiet(&self, within: Duration, leaves_long_out: bool) -> Option<bool> {
        let sessions = &self.sessions;
        let quiet = async {
            loop {
                let mut rest = std::pin::pin!(sessions.rest.notified());
                rest.as_mut().enable();
                let (all, long) = {
                    let busy = locked(&sessions.busy);
                    (busy.all, busy.long)
                };
                if all == 0 || leaves_long_out && all == long {
                    return all == 0;
                }
                rest.await;
            }
        };
        let is_quiet = timeout(within, quiet).await.unwrap_or(false);
        (sessions.unseen.load(Ordering::SeqCst) == 0).then_some(is_quiet)
    }

    /// Subscribes to future changes of the pause request.
    pub(crate) fn orders(&self) -> watch::Receiver<Option<Hold>> {
        self.order.subscribe()
    }

    /// Returns whether a pause request exists, even if it has expired. Cheap enough to call for
    /// every command.
    pub(crate) fn is_ordered(&self) -> bool {
        self.order.borrow().is_some()
    }

    pub(crate) fn holds(&self, route: &Route) -> bool {
        self.order
            .borrow()
            .is_some_and(|hold| hold.lasts(route.epoch))
    }

    /// Waits until no pause is in force.
    pub(crate) async fn over(&self, mut route: watch::Receiver<Route>) {
        let mut order = self.order.subscribe();
        loop {
            let known = route.borrow_and_update().epoch;
            let Some(hold) = *order.borrow_and_update() else {
                return;
            };
            if !hold.lasts(known) {
                return;
            }
            // The senders live as long as the proxy that owns this value, so these waits cannot
            // fail.
            tokio::select! {
                _ = order.changed() => {}
                _ = route.changed() => {}
                () = sleep_until(hold.until) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::epoch;

    const LONG: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_port_is_quiet_when_its_last_busy_session_rests() {
        let holding = Holding::default();
        assert_eq!(holding.is_quiet(LONG, false).await, Some(true));
        let mut one = holding.activity();
        let other = holding.activity();
        assert_eq!(holding.is_quiet(LONG, false).await, Some(false));
        let begun = Instant::now();
        let rests = async {
            one.set(false);
            drop(other);
        };
        let (quiet, ()) = tokio::join!(holding.is_quiet(LONG, false), rests);
        assert_eq!((quiet, begun.elapsed()), (Some(true), Duration::ZERO));
        // Marking a session busy twice counts it once.
        one.set(true);
        one.set(true);
        one.set(false);
        assert_eq!(holding.is_quiet(LONG, false).await, Some(true));
    }

    #[tokio::test(start_paused = true)]
    async fn in_the_end_nobody_waits_for_what_has_run_since_the_first_order() {
        let holding = Holding::default();
        let mut long = holding.activity();
        holding.begin(Hold::new(epoch(5), LONG));
        let short = holding.activity();
        holding.begin(Hold::new(epoch(5), LONG));
        let begun = Instant::now();
        assert_eq!(holding.is_quiet(LONG, true).await, Some(false));
        assert_eq!(begun.elapsed(), LONG, "waits for a recently started session");
        drop(short);
        assert_eq!(holding.is_quiet(LONG, true).await, Some(false));
        assert_eq!(begun.elapsed(), LONG, "does not wait for the long-running session");
        long.set(false);
        long.set(true);
        assert_eq!(holding.is_quiet(LONG, true).await, Some(false));
        assert_eq!(begun.elapsed(), LONG * 2, "the session is no longer long-running");
    }

    #[tokio::test(start_paused = true)]
    async fn a_port_does_not_speak_for_sessions_that_it_cannot_see_into() {
        let holding = Holding::default();
        let unseen = holding.unseen();
        assert_eq!(holding.is_quiet(LONG, false).await, None);
        drop(unseen);
        assert_eq!(holding.is_quiet(LONG, false).await, Some(true));
    }
}
