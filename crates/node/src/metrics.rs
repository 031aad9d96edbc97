//! The Prometheus metrics that a node's components update as events happen.
//!
//! Metrics that are derived from the cluster status at scrape time are in `api::metrics`.

pub(crate) mod log;

use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate_replication::{CaptureMetrics, FeedMetrics, SemiSyncAckDelay};

use self::log::RaftLogMetrics;

/// Handles to the metrics of all components of a node.
pub(crate) struct NodeMetrics {
    pub(crate) feed: Arc<FeedMetrics>,
    pub(crate) ports: quorate_proxy::ProxyMetrics,
    pub(crate) capture: Arc<CaptureMetrics>,
    pub(crate) log: RaftLogMetrics,
    pub(crate) primary_changes: Counter,
    pub(crate) failovers: Counter,
    pub(crate) consistency: ConsistencyMetrics,
}

/// Metrics of the background consistency check.
#[derive(Default)]
pub(crate) struct ConsistencyMetrics {
    pub(crate) pass_age: Gauge,
    pub(crate) skipped_ranges: Counter,
    pub(crate) repairs: Counter,
}

impl ConsistencyMetrics {
    fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "quorate_consistency_check_age_seconds",
            "Time since the consistency check last finished comparing all tables on all servers; 0 if it is disabled",
            metrics.pass_age.clone(),
        );
        registry.register(
            "quorate_consistency_skipped_ranges",
            "Key ranges that the consistency check failed to compare while this node was the primary",
            metrics.skipped_ranges.clone(),
        );
        registry.register(
            "quorate_consistency_repairs",
            "Clones of differing replicas that the consistency check started while this node was the primary",
            metrics.repairs.clone(),
        );
        metrics
    }
}

impl NodeMetrics {
    pub(crate) fn register(registry: &mut Registry, ack_delay: &SemiSyncAckDelay) -> Self {
        let feed = Arc::<FeedMetrics>::default();
        feed.register(registry);
        let ports = quorate_proxy::ProxyMetrics::new(registry);
        let capture = Arc::<CaptureMetrics>::default();
        capture.register(registry);
        ack_delay.register(registry);
        let log = RaftLogMetrics::default();
        log.register(registry);
        let primary_changes = Counter::default();
        let help =
            "Number of primary changes (failovers and switchovers) since this process started";
        registry.register("quorate_primary_changes", help, primary_changes.clone());
        let failovers = Counter::default();
        let help =
            "Number of failovers since this process started, excluding requested switchovers";
        registry.register("quorate_failovers", help, failovers.clone());
        Self {
            feed,
            ports,
            capture,
            log,
            primary_changes,
            failovers,
            consistency: ConsistencyMetrics::register(registry),
        }
    }
}
