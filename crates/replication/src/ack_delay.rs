//! The delay that flow control and consistency checks add to semi-sync ACKs.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use tokio::time::Instant;

/// The time for which capture delays the semi-sync ACK of an accepted transaction, zero by default.
/// Flow control uses it to throttle a primary whose replicas cannot keep up. Clones share one
/// value.
#[derive(Clone, Debug, Default)]
pub struct SemiSyncAckDelay {
    seconds: Gauge<f64, AtomicU64>,
    paused_until: Arc<Mutex<Option<Instant>>>,
}

impl SemiSyncAckDelay {
    /// Sets the delay for future ACKs. An ACK that is already being delayed keeps its deadline.
    pub fn set(&self, delay: Duration) {
        self.seconds.set(delay.as_secs_f64());
    }

    #[must_use]
    pub fn get(&self) -> Duration {
        Duration::try_from_secs_f64(self.seconds.get()).unwrap_or_default()
    }

    /// Holds back the ACKs that become due within `duration`, so that the primary commits nothing for that long.
    pub fn pause_for(&self, duration: Duration) {
        let mut until = self.paused_until.lock();
        *until = (*until).max(Some(Instant::now() + duration));
    }

    /// Returns how long an ACK that is due now must wait.
    pub(crate) fn for_next_ack(&self) -> Duration {
        let until = *self.paused_until.lock();
        let paused = until.map(|until| until.saturating_duration_since(Instant::now()));
        self.get().max(paused.unwrap_or_default())
    }

    pub fn register(&self, registry: &mut Registry) {
        registry.register_with_unit(
            "quorate_ack_delay",
            "Delay that flow control adds to each commit because the replicas are lagging",
            Unit::Seconds,
            self.seconds.clone(),
        );
    }
}
