//! Prometheus metrics of capture and the feed.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

/// Creates the latency histogram for one stage of a commit. All stages are measured from the time
/// at which capture read the transaction's last event.
fn stage_histogram() -> Histogram {
    // 50 µs to 1.6 s.
    Histogram::new(exponential_buckets(50e-6, 2.0, 16))
}

/// Prometheus metrics of capture: the volume read from the primary and the latency of each commit
/// stage.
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
            proposed: stage_histogram(),
            accepted: stage_histogram(),
            acknowledged: stage_histogram(),
        }
    }
}

impl CaptureMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "quorate_captured_transactions",
            "Transactions read from the primary's binlog",
            self.transactions.clone(),
        );
        registry.register_with_unit(
            "quorate_captured",
            "Bytes of binlog events read from the primary",
            Unit::Bytes,
            self.bytes.clone(),
        );
        registry.register(
            "quorate_proposals_refused",
            "Number of times that the Raft leader refused transaction proposals and they were retried",
            self.refused.clone(),
        );
        for (name, milestone, histogram) in [
            (
                "quorate_commit_proposed",
                "proposed to Raft",
                &self.proposed,
            ),
            (
                "quorate_commit_accepted",
                "accepted by the cluster",
                &self.accepted,
            ),
            (
                "quorate_commit_acknowledged",
                "acknowledged to the primary",
                &self.acknowledged,
            ),
        ] {
            let help = format!(
                "Time from reading a transaction from the primary's binlog until it \
                 is {milestone}"
            );
            registry.register_with_unit(name, help, Unit::Seconds, histogram.clone());
        }
    }
}

/// Prometheus metrics of the replication feed.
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
            "Number of consumers that are currently streaming from the replication feed",
            self.consumers.clone(),
        );
        registry.register(
            "quorate_feed_transactions",
            "Transactions sent to consumers of the replication feed",
            self.transactions.clone(),
        );
        registry.register_with_unit(
            "quorate_feed",
            "Bytes of binlog events sent to consumers of the replication feed",
            Unit::Bytes,
            self.bytes.clone(),
        );
        registry.register(
            "quorate_feed_refused",
            "Logins and requests of consumers that the replication feed refused",
            self.refused.clone(),
        );
    }
}
