//! The serving state that the proxy and the gate consult: which node is the primary, and whether
//! this node may forward client traffic to its mysqld (protocol 4.3).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use quorate_consensus::{Consensus, LeaderLease};
use quorate_proxy::{ClusterWatch, FreshReadSource, RoleWatch, StoredPrograms};
use quorate_types::{ClusterView, Epoch, Rule};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::Clock;
use crate::core::shared_state::views::SqlViewCache;

/// How often an expired lease is rechecked. The gate checks the lease itself for every chunk, so
/// this only determines how soon idle connections are closed and new ones are admitted again.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The longest interval between checks of a valid lease. After the machine was suspended, the lease
/// expires sooner than a timer would indicate.
const MAX_LEASE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long after a ping the responses of mysqld are trusted. A shutdown kills all sessions at once, and
/// acknowledges the waiting commits after 8 s (protocol 4.5).
const PING_VALIDITY: Duration = Duration::from_secs(4);

/// The cluster view, gate state and lease that decide whether this node's ports serve clients.
/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct ClientAdmissionState {
    consensus: Consensus,
    lease: Arc<LeaderLease>,
    view: watch::Sender<Arc<ClusterView>>,
    /// The epoch for which role control opened the gate.
    open: watch::Sender<Option<Epoch>>,
    /// A copy of `open` that the gate reads for every statement, without a lock.
    open_copy: Arc<ArcSwapOption<Epoch>>,
    /// The epoch for which the gate is open, but only while the lease is valid.
    serving: watch::Sender<Option<Epoch>>,
    /// The epoch whose lease expired while the gate was open, and the boot time at which that was
    /// noticed.
    expired: Arc<Mutex<Option<(Epoch, Duration)>>>,
    /// The boot time in milliseconds at which mysqld was last known not to be shutting down.
    pinged_at_ms: Arc<AtomicU64>,
    /// Whether mysqld has responded to a client since the watchdog last asked.
    has_responded: Arc<AtomicBool>,
    serves_reads: Arc<AtomicBool>,
    is_primary_silent: Arc<AtomicBool>,
    is_stopping: Arc<AtomicBool>,
    /// The number of tasks that must finish before the `/ready` probe passes.
    pub(crate) pending_setups: Arc<AtomicUsize>,
    /// When a health endpoint was last requested, presumably by a load balancer.
    health_checked_at: Arc<Mutex<Option<Instant>>>,
    /// The implementation of fresh reads. Set once during startup, after the server components
    /// exist.
    pub(crate) fresh_reads: Arc<OnceLock<Arc<dyn FreshReadSource>>>,
    pub(crate) views: Arc<SqlViewCache>,
}

impl ClientAdmissionState {
    pub(crate) fn new(consensus: Consensus) -> Self {
        Self {
            lease: consensus.lease(),
            consensus,
            view: watch::Sender::default(),
            open: watch::Sender::default(),
            open_copy: Arc::default(),
            serving: watch::Sender::default(),
            expired: Arc::default(),
            pinged_at_ms: Arc::default(),
            has_responded: Arc::default(),
            serves_reads: Arc::default(),
            is_primary_silent: Arc::default(),
            is_stopping: Arc::default(),
            pending_setups: Arc::default(),
            health_checked_at: Arc::default(),
            fresh_reads: Arc::default(),
            views: Arc::default(),
        }
    }

    pub(crate) fn publish(&self, view: ClusterView, is_primary_silent: bool) {
        self.view.send_if_modified(|current| {
            let was_silent = self
                .is_primary_silent
                .swap(is_primary_silent, Ordering::SeqCst);
            let changed = **current != view || was_silent != is_primary_silent;
            if changed {
                *current = Arc::new(view);
            }
            changed
        });
    }

    pub(super) fn set_serves_reads(&self, allowed: bool) {
        self.serves_reads.store(allowed, Ordering::Release);
    }

    /// Fails all health checks from now on, and stops admitting read-only sessions at the gate.
    pub(crate) fn mark_stopping(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
    }

    /// Records a request to a health endpoint. Returns false if the check must fail because the node
    /// shuts down.
    pub(crate) fn on_health_check(&self) -> bool {
        *self.health_checked_at.lock() = Some(Instant::now());
        !self.is_stopping()
    }

    pub(crate) fn was_health_checked(&self, within: Duration) -> bool {
        self.health_checked_at
            .lock()
            .is_some_and(|at| at.elapsed() < within)
    }

    pub(super) fn take_client_response(&self) -> bool {
        self.has_responded.swap(false, Ordering::Relaxed)
    }

    /// Records that mysqld has accepted a connection, or answered two commands of one session, all after this boot time.
    /// One command would prove nothing, because an idle session that a shutdown has killed still answers once.
    pub(super) fn on_ping(&self, sent_at: Duration) {
        self.pinged_at_ms
            .fetch_max(sent_at.as_millis() as u64, Ordering::AcqRel);
    }

    pub(super) fn open_gate(&self, epoch: Epoch, now: Duration) {
        // A mysqld that is already shutting down admits none of this epoch's sessions.
        self.on_ping(now);
        self.open_copy.store(Some(Arc::new(epoch)));
        self.open.send_replace(Some(epoch));
        self.refresh(now);
    }

    /// Closes the gate, so that no further chunk passes. The gate's own handle reports when the
    /// last write has finished.
    pub(super) fn close_gate(&self) {
        self.open_copy.store(None);
        self.open.send_replace(None);
        self.serving.send_replace(None);
    }

    pub(crate) fn has_valid_lease(&self, now: Duration) -> bool {
        let view = self.consensus.view().borrow().clone();
        view.is_leader
            && view
                .leader
                .is_some_and(|leader| self.lease.is_valid(leader, now))
    }

    /// Stops serving when the lease expires, and resumes if the lease is renewed.
    pub(crate) async fn watch_lease(self, clock: Clock) {
        let mut open = self.open.subscribe();
        loop {
            let opened = *open.borrow_and_update();
            if let Some(epoch) = opened {
                let now = clock.boot_time();
                self.refresh(now);
                let expiry = self.lease.valid_until(epoch.0.leader, now);
                let remaining = expiry.map_or(Duration::ZERO, |expiry| expiry.saturating_sub(now));
                let checked_at = Instant::now();
                let next_poll = clock.timers.round(checked_at, MAX_LEASE_POLL_INTERVAL);
                tokio::time::sleep_until(match remaining {
                    Duration::ZERO => checked_at + LEASE_POLL_INTERVAL,
                    remaining => next_poll.min(checked_at + remaining),
                })
                .await;
            } else if open.changed().await.is_err() {
                return;
            }
        }
    }

    /// Logs the loss of the lease, with the time since each peer last responded. That distinguishes
    /// a broken link from an overloaded node, which may be this one.
    fn log_lease_expiry(&self, now: Duration) {
        let last_responses = self.lease.acked_heartbeats();
        let silent_for: BTreeMap<_, _> = last_responses
            .into_iter()
            .map(|(node, at)| (node.0, now.saturating_sub(at)))
            .collect();
        tracing::warn!(
            ?silent_for,
            "leader lease expired; pausing read-write sessions, which are closed unless a quorum \
             responds soon"
        );
    }

    fn lease_allows(&self, epoch: Epoch, now: Duration) -> bool {
        self.lease.is_valid(epoch.0.leader, now) || !Rule::GateNeedsLease.holds()
    }

    /// Recomputes whether the node is serving, and logs the expiry or renewal of the lease.
    fn refresh(&self, now: Duration) {
        let (mut open, mut before, mut next) = (None, None, None);
        // Read `open` under the lock of `serving`, so that a check which began earlier cannot undo
        // `close_gate`.
        let changed = self.serving.send_if_modified(|serving| {
            open = *self.open.borrow();
            next = open.filter(|epoch| self.lease_allows(*epoch, now));
            before = std::mem::replace(serving, next);
            before != next
        });
        if !changed {
            return;
        }
        let mut expired = self.expired.lock();
        if next.is_none() && before == open {
            *expired = before.map(|epoch| (epoch, now));
            self.log_lease_expiry(now);
        } else if let Some((expired_epoch, at)) = expired.take()
            && next == Some(expired_epoch)
        {
            let after = now.saturating_sub(at);
            tracing::info!(?after, "leader lease renewed; serving clients again");
        }
    }
}

impl ClusterWatch for ClientAdmissionState {
    fn view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.view.subscribe()
    }

    fn is_primary_silent(&self) -> bool {
        self.is_primary_silent.load(Ordering::SeqCst)
    }

    fn stored_programs(&self) -> watch::Receiver<Arc<StoredPrograms>> {
        self.views.programs.subscribe()
    }

    fn fresh_reads(&self) -> Option<Arc<dyn FreshReadSource>> {
        self.fresh_reads.get().cloned()
    }
}

impl RoleWatch for ClientAdmissionState {
    fn opened_epoch(&self) -> watch::Receiver<Option<Epoch>> {
        self.open.subscribe()
    }

    fn serving_epoch(&self) -> watch::Receiver<Option<Epoch>> {
        self.serving.subscribe()
    }

    fn may_serve(&self, epoch: Epoch, now: Duration) -> bool {
        let is_open = self.open_copy.load().as_deref() == Some(&epoch);
        let allowed = is_open && self.lease_allows(epoch, now);
        if !allowed {
            // Publish the expiry here too, because `watch_lease` could miss a short one.
            self.refresh(now);
        }
        allowed
    }

    fn on_client_response(&self) {
        // Reading first keeps the cache line shared between the gate's threads.
        if !self.has_responded.load(Ordering::Relaxed) {
            self.has_responded.store(true, Ordering::Relaxed);
        }
    }

    fn may_respond(&self, now: Duration) -> bool {
        let pinged_at = Duration::from_millis(self.pinged_at_ms.load(Ordering::Acquire));
        now < pinged_at + PING_VALIDITY || !Rule::ResponsesNeedPing.holds()
    }

    fn may_serve_reads(&self) -> bool {
        self.serves_reads.load(Ordering::Acquire)
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    fn local_views_version(&self) -> watch::Receiver<u64> {
        self.views.names_added.subscribe()
    }
}
