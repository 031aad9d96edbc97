use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

/// A commit's stages are all measured from the moment when its last event was read here.
fn stage() -> Histogram {
    // 50 µs to 1.6 s.
    Histogram::new(exponential_buckets(50e-6, 2.0, 16))
}

/// What capture counts and measures.
#[derive(Debug)]
pub struct CaptureMetrics {
    pub transactions: Counter,
    pub bytes: Counter,
    pub refused: Counter,
    pub proposed: Histogram,
    pub accepted: Histogram,
    pub acknowledged: Histogram,
}

impl Default for CaptureMetrics {
    fn default() -> Self {
        Self {
            transactions: Counter::default(),
            bytes: Counter::default(),
            refused: Counter::default(),
            proposed: stage(),
            accepted: stage(),
            acknowledged: stage(),
        }
    }
}

impl CaptureMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "quorate_captured_transactions",
            "Transactions read from the primary",
            self.transactions.clone(),
        );
        registry.register(
            "quorate_captured_early_transactions",
            "Always 0: for dashboards of versions that read ahead of a primary's sync",
            Counter::<u64>::default(),
        );
        registry.register_with_unit(
            "quorate_captured",
            "Events read from the primary",
            Unit::Bytes,
            self.bytes.clone(),
        );
        registry.register(
            "quorate_proposals_refused",
            "Times that proposals were refused and made again",
            self.refused.clone(),
        );
        for (name, end, histogram) in [
            ("quorate_commit_proposed", "proposal", &self.proposed),
            ("quorate_commit_accepted", "acceptance", &self.accepted),
            (
                "quorate_commit_acknowledged",
                "ACK, written",
                &self.acknowledged,
            ),
        ] {
            let help = format!("From capture of a transaction to its {end}");
            registry.register_with_unit(name, help, Unit::Seconds, histogram.clone());
        }
    }
}

/// What the feed counts.
#[derive(Debug, Default)]
pub struct FeedMetrics {
    pub consumers: Gauge,
    pub transactions: Counter,
    pub bytes: Counter,
    pub refused: Counter,
}

impl FeedMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "quorate_feed_consumers",
            "Consumers that read the feed now",
            self.consumers.clone(),
        );
        registry.register(
            "quorate_feed_transactions",
            "Transactions sent to consumers",
            self.transactions.clone(),
        );
        registry.register_with_unit(
            "quorate_feed",
            "Events sent to consumers",
            Unit::Bytes,
            self.bytes.clone(),
        );
        registry.register(
            "quorate_feed_refused",
            "Consumers turned away",
            self.refused.clone(),
        );
    }
}
