use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_types::Epoch;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::locked::locked;
use crate::way::route::Route;

/// An order to keep new read-write connections waiting, since the primary of this epoch is about
/// to be replaced. It needs nobody to end it: it is over with the next epoch, or when its time is
/// up, so a switchover that failed, or whose node died, holds nobody for long.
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

/// The order in force, if there is one, and the sessions that it has to wait for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Holding {
    order: watch::Sender<Option<Hold>>,
    sessions: Arc<Activities>,
}

/// The read-write sessions.
#[derive(Debug, Default)]
struct Activities {
    busy: Mutex<Busy>,
    rest: Notify,
    /// Number of those whose packets are not followed.
    unseen: AtomicUsize,
}

/// Numbers of sessions in a command, a transaction or their login.
#[derive(Debug, Default)]
struct Busy {
    all: usize,
    /// Those that have been so since the first order for this epoch.
    long: usize,
    epoch: Option<Epoch>,
}

/// A session that counts as busy while it is.
///
/// It becomes busy before it looks for an order, and an order is given before the busy ones are counted: a
/// command either waits for the order, or the order for the command.
pub(crate) struct Activity {
    sessions: Arc<Activities>,
    /// The epoch of the last order when it became busy.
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

/// A session of which only the server knows what it does.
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

    /// Ends only the order that concerns this epoch: one of a later epoch stays.
    pub(crate) fn end(&self, epoch: Epoch) {
        self.order
            .send_if_modified(|order| order.take_if(|hold| hold.epoch <= epoch).is_some());
    }

    /// Counts a session that begins, and is busy with that.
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

    /// Whether no session is busy, at the latest after this time; none if that cannot be told of all. Those that
    /// have been busy since the first order may be left out: then nobody waits for them.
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

    /// Those that come from now on.
    pub(crate) fn orders(&self) -> watch::Receiver<Option<Hold>> {
        self.order.subscribe()
    }

    /// Whether there is an order, in force or not. Cheap: asked for every command.
    pub(crate) fn is_ordered(&self) -> bool {
        self.order.borrow().is_some()
    }

    pub(crate) fn holds(&self, route: &Route) -> bool {
        self.order
            .borrow()
            .is_some_and(|hold| hold.lasts(route.epoch))
    }

    /// Returns when no order is in force.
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
            // The senders live as long as the proxy, which this is a part of.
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
        // Said twice, it counts once.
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
        assert_eq!(begun.elapsed(), LONG, "a short one may end");
        drop(short);
        assert_eq!(holding.is_quiet(LONG, true).await, Some(false));
        assert_eq!(begun.elapsed(), LONG, "the long one had its time");
        long.set(false);
        long.set(true);
        assert_eq!(holding.is_quiet(LONG, true).await, Some(false));
        assert_eq!(begun.elapsed(), LONG * 2, "it is a short one now");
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
