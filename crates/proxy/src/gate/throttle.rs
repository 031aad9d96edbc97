//! Paces connections that commit heavy transactions, without slowing the others.
//!
//! A connection waits only before its first request after a commit, so it normally holds no row locks meanwhile. The
//! gate cannot see commits in an encrypted session. It relies on [`WriteThrottle::record_commit`] being called before the
//! commit is acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The longest wait of one request. Common client timeouts start at 30 s.
const MAX_PAUSE: Duration = Duration::from_secs(20);
/// A connection whose transactions cost less than this on average is no longer paced.
const LIGHT_COST: Duration = Duration::from_micros(500);
/// A connection is no longer tracked after this long without a transaction.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Unused credit is kept up to this amount, or up to the cost of the heaviest connection.
const BURST: Duration = Duration::from_millis(100);

/// A token bucket of apply time, shared by the heavy connections of the primary. All clones share one state.
#[derive(Clone, Debug, Default)]
pub struct WriteThrottle(Arc<WriteThrottleInner>);

/// The state shared by all clones of a [`WriteThrottle`].
#[derive(Debug, Default)]
struct WriteThrottleInner {
    /// Lets commits and requests skip the lock while no connection is heavy.
    has_heavy: AtomicBool,
    state: Mutex<TokenBucket>,
    waiting: Gauge,
    waited: Counter<f64, AtomicU64>,
}

#[derive(Debug, Default)]
struct TokenBucket {
    heavy: BTreeMap<u32, ConnectionApplyTimeStats>,
    /// The apply time that connections may still cause. None while there is no limit.
    credit: Option<Duration>,
    waiters: Vec<ThrottledClientRequest>,
}

#[derive(Debug)]
struct ConnectionApplyTimeStats {
    /// Moving average of the apply time of its transactions.
    cost: Duration,
    active_at: Instant,
    /// Commits since its last request. More than one means that one request commits repeatedly, as a stored procedure
    /// may, or that the connection does not use the gate.
    commits: u32,
    uses_gate: bool,
}

/// A request that is paused until there is enough credit.
#[derive(Debug)]
struct ThrottledClientRequest {
    cost: Duration,
    since: Instant,
    /// Dropping it lets the request continue.
    resume: oneshot::Sender<()>,
}

impl WriteThrottle {
    /// Records the apply time of an accepted transaction. `is_heavy` starts the pacing of its connection.
    ///
    /// Returns whether the gate is able to pace this connection.
    pub fn record_cost(&self, connection: u32, cost: Duration, is_heavy: bool) -> bool {
        if !is_heavy && !self.has_heavy_connections() {
            return false;
        }
        let active_at = Instant::now();
        let mut state = self.0.state.lock();
        if let Some(tracked) = state.heavy.get_mut(&connection) {
            (tracked.cost, tracked.active_at) = (tracked.cost / 2 + cost / 2, active_at);
            return tracked.uses_gate && tracked.commits <= 1;
        }
        if is_heavy {
            let heavy = ConnectionApplyTimeStats {
                cost,
                active_at,
                commits: 0,
                uses_gate: false,
            };
            state.heavy.insert(connection, heavy);
            self.0.has_heavy.store(true, Ordering::Release);
        }
        false
    }

    /// Whether [`Self::record_commit`] can have an effect. Costs one atomic load.
    #[must_use]
    pub fn has_heavy_connections(&self) -> bool {
        self.0.has_heavy.load(Ordering::Acquire)
    }

    /// Returns the connections whose requests after a commit have to wait for credit at present.
    #[must_use]
    pub fn paced_connections(&self) -> BTreeSet<u32> {
        let state = self.0.state.lock();
        let is_limited = state.credit.is_some();
        let heavy = state.heavy.iter();
        let paced = heavy.filter(|(_, heavy)| is_limited && heavy.uses_gate);
        paced.map(|(id, _)| *id).collect()
    }

    /// Marks the connection's next request as the first after a commit.
    pub fn record_commit(&self, connection: u32) {
        if let Some(heavy) = self.0.state.lock().heavy.get_mut(&connection) {
            heavy.commits = heavy.commits.saturating_add(1);
        }
    }

    /// Adds apply time to the bucket and resumes the requests that it pays for. None lifts the limit and resumes all.
    /// Must be called periodically.
    pub fn refill(&self, amount: Option<Duration>) {
        let now = Instant::now();
        let mut state = self.0.state.lock();
        state.heavy.retain(|_, heavy| {
            heavy.cost >= LIGHT_COST && now.duration_since(heavy.active_at) < IDLE_TIMEOUT
        });
        let has_heavy = !state.heavy.is_empty();
        self.0.has_heavy.store(has_heavy, Ordering::Release);
        let waited_before = state.total_wait(now);
        match amount {
            Some(amount) => state.spend(amount, now),
            None => (state.credit, state.waiters) = (None, Vec::new()),
        }
        let waited = waited_before.saturating_sub(state.total_wait(now));
        self.0.waited.inc_by(waited.as_secs_f64());
        self.0.waiting.set(state.waiters.len() as i64);
    }

    /// Called before bytes of a client go to the server. If they must wait, returns a channel that closes when they may
    /// continue.
    pub(super) fn admit(&self, connection: u32) -> Option<oneshot::Receiver<()>> {
        let mut guard = self.0.state.lock();
        let state = &mut *guard;
        let heavy = state.heavy.get_mut(&connection)?;
        heavy.uses_gate = true;
        if std::mem::take(&mut heavy.commits) == 0 {
            return None;
        }
        let credit = state.credit.as_mut()?;
        if state.waiters.is_empty() && *credit >= heavy.cost {
            *credit -= heavy.cost;
            return None;
        }
        let (resume, resumed) = oneshot::channel();
        state.waiters.push(ThrottledClientRequest {
            cost: heavy.cost,
            since: Instant::now(),
            resume,
        });
        Some(resumed)
    }

    /// Creates a throttle and registers its metrics.
    #[must_use]
    pub fn registered(registry: &mut Registry) -> Self {
        let throttle = Self::default();
        registry.register(
            "quorate_throttled_connections",
            "Connections that flow control is pausing because their transactions make replicas lag",
            throttle.0.waiting.clone(),
        );
        registry.register_with_unit(
            "quorate_throttle_wait",
            "Time that flow control has paused connections with heavy transactions",
            Unit::Seconds,
            throttle.0.waited.clone(),
        );
        throttle
    }
}

impl TokenBucket {
    fn total_wait(&self, now: Instant) -> Duration {
        let waits = self.waiters.iter();
        waits.map(|waiter| now.duration_since(waiter.since)).sum()
    }

    /// Serves the waiter with the highest ratio of wait to cost first. Connections of equal cost thus take turns, and
    /// cheaper ones wait less without starving the others.
    fn spend(&mut self, amount: Duration, now: Instant) {
        let waited = |waiter: &ThrottledClientRequest| now.duration_since(waiter.since);
        let ratio = |waiter: &ThrottledClientRequest| {
            waited(waiter).div_duration_f64(waiter.cost.max(LIGHT_COST))
        };
        let waiters = &mut self.waiters;
        waiters.retain(|waiter| !waiter.resume.is_closed() && waited(waiter) < MAX_PAUSE);
        waiters.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
        let mut credit = self.credit.unwrap_or_default().saturating_add(amount);
        while let Some(resumed) = waiters.pop_if(|next| next.cost <= credit) {
            credit -= resumed.cost;
        }
        let costs = self.heavy.values().map(|heavy| heavy.cost);
        let costs = costs.chain(waiters.iter().map(|waiter| waiter.cost));
        self.credit = Some(credit.min(costs.fold(BURST, Duration::max)));
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;
    use tokio::time::advance;

    use super::*;

    const COST: Duration = Duration::from_millis(50);

    /// Commits a heavy transaction and sends the next request, which must be paused.
    fn pause(throttle: &WriteThrottle, connection: u32, cost: Duration) -> oneshot::Receiver<()> {
        throttle.record_cost(connection, cost, true);
        throttle.record_commit(connection);
        throttle.admit(connection).expect("the request is paused")
    }

    fn is_paused(request: &mut oneshot::Receiver<()>) -> bool {
        request.try_recv() == Err(TryRecvError::Empty)
    }

    fn without_credit() -> WriteThrottle {
        let throttle = WriteThrottle::default();
        throttle.refill(Some(Duration::ZERO));
        throttle
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_only_heavy_connections_and_only_after_a_commit() {
        let throttle = without_credit();
        throttle.record_cost(1, COST, true);
        assert!(throttle.admit(1).is_none());
        throttle.record_cost(2, COST, false);
        throttle.record_commit(2);
        assert!(throttle.admit(2).is_none());

        let mut request = pause(&throttle, 1, COST);
        throttle.refill(None);
        assert!(!is_paused(&mut request));
        throttle.record_commit(1);
        assert!(throttle.admit(1).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn credit_resumes_cheap_requests_first_and_equal_ones_in_order() {
        let throttle = without_credit();
        let mut requests = Vec::new();
        for (connection, cost) in [(1, COST), (2, COST), (3, COST / 10)] {
            requests.push(pause(&throttle, connection, cost));
            advance(COST).await;
        }
        let mut paused_after = |amount| {
            throttle.refill(Some(amount));
            requests.iter_mut().map(is_paused).collect::<Vec<_>>()
        };
        assert_eq!(paused_after(COST / 2), [true, true, false]);
        assert_eq!(paused_after(COST), [false, true, false]);
        assert_eq!(paused_after(COST), [false, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_is_bounded_and_idle_connections_are_forgotten() {
        let throttle = without_credit();
        let mut request = pause(&throttle, 1, Duration::from_secs(100));
        advance(MAX_PAUSE).await;
        throttle.refill(Some(Duration::ZERO));
        assert!(!is_paused(&mut request));
        advance(IDLE_TIMEOUT).await;
        throttle.refill(None);
        assert!(!throttle.has_heavy_connections());
    }

    #[tokio::test(start_paused = true)]
    async fn connection_that_commits_without_requests_is_not_paced() {
        let throttle = WriteThrottle::default();
        assert!(!throttle.record_cost(1, COST, true));
        throttle.admit(1);
        throttle.record_commit(1);
        assert!(throttle.record_cost(1, COST, true));
        throttle.record_commit(1);
        assert!(!throttle.record_cost(1, COST, true));
    }
}
