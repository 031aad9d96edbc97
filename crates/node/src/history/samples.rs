//! Samples the cluster's throughput, commit latency and replication lag for the dashboard's charts.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{ClusterView, NodeView, Role};
use tokio::time::Instant;

use crate::history::json::ChartSample;

/// The interval between the samples that are retained for a day.
pub(crate) const DAY_SAMPLE_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between the samples of the last five minutes. It is short so that a failover of
/// about one second is visible.
pub(crate) const LIVE_SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// Aggregates the cluster views of each interval into one chart sample.
pub(crate) struct DashboardMetricsSampler {
    interval: Duration,
    interval_start: Instant,
    /// The primary's count of executed transactions at the last sample, and the time of that
    /// reading.
    executed: Option<(u64, Instant)>,
    lag_ms: BTreeMap<u64, u64>,
}

impl DashboardMetricsSampler {
    pub(crate) fn new(interval: Duration, now: Instant) -> Self {
        Self {
            interval,
            interval_start: now,
            executed: None,
            lag_ms: BTreeMap::new(),
        }
    }

    /// Adds a view to the current interval. Returns a sample when the interval is over. The caller
    /// sets its timestamp.
    pub(crate) fn observe(&mut self, view: &ClusterView, now: Instant) -> Option<ChartSample> {
        for (id, node) in &view.nodes {
            if has_lag(node) {
                let longest = self.lag_ms.entry(id.0).or_default();
                *longest = node.lag_ms.max(*longest);
            }
        }
        let primary = view
            .nodes
            .values()
            .find(|node| node.role == Role::Primary && node.healthy);
        if self.executed.is_none() {
            self.executed = primary.map(|primary| (primary.executed.count(), now));
        }
        if now.duration_since(self.interval_start) < self.interval {
            return None;
        }
        self.interval_start = now;
        Some(ChartSample {
            at_ms: 0,
            transactions_per_s: primary.map(|primary| self.rate(primary.executed.count(), now)),
            commit_us: primary
                .map(|primary| primary.commit_us)
                .filter(|time| *time > 0),
            lag_ms: std::mem::take(&mut self.lag_ms),
        })
    }

    /// Returns the transactions per second since the last sample that had a primary. That may have
    /// been another node, since all servers execute the same log.
    fn rate(&mut self, executed: u64, now: Instant) -> f64 {
        let (before, at) = self
            .executed
            .replace((executed, now))
            .unwrap_or((executed, now));
        let seconds = now.duration_since(at).as_secs_f64().max(1.0);
        (executed.saturating_sub(before) as f64 / seconds * 10.0).round() / 10.0
    }
}

/// Returns whether a node's lag is meaningful: it is reachable, and has a server that has executed
/// transactions.
fn has_lag(node: &NodeView) -> bool {
    !matches!(node.role, Role::Down | Role::Witness) && !node.executed.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, up_to};

    fn node(role: Role, executed: u64, lag_ms: u64) -> NodeView {
        NodeView {
            role,
            healthy: role != Role::Down,
            executed: up_to(executed),
            lag_ms,
            commit_us: if role == Role::Primary { 1900 } else { 0 },
            ..NodeView::default()
        }
    }

    #[test]
    fn live_samples_show_failover() {
        let start = Instant::now();
        let mut sampler = DashboardMetricsSampler::new(LIVE_SAMPLE_INTERVAL, start);
        let rates = (0..=80).filter_map(|tenth| {
            let primary = match tenth {
                30..=50 => node(Role::Down, 1, 0),
                _ => node(Role::Primary, 1 + 10 * tenth, 0),
            };
            let view = cluster([primary]);
            let now = start + Duration::from_millis(100 * tenth);
            Some(sampler.observe(&view, now)?.transactions_per_s)
        });
        let rates: Vec<_> = rates.collect();
        assert_eq!(rates, [Some(100.0), None, Some(100.0), Some(100.0)]);
    }

    #[test]
    fn sample_has_rate_and_maximum_lag() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut sampler = DashboardMetricsSampler::new(DAY_SAMPLE_INTERVAL, start);
        let mut observe =
            |second, nodes: [NodeView; 3]| sampler.observe(&cluster(nodes), at(second));
        let (primary, replica) = (Role::Primary, Role::Replica);
        let down = || node(Role::Down, 1, 0);
        assert_eq!(
            observe(0, [node(primary, 100, 0), node(replica, 90, 0), down()]),
            None
        );
        assert_eq!(
            observe(30, [node(primary, 400, 0), node(replica, 90, 7000), down()]),
            None
        );
        let sample = observe(60, [node(primary, 700, 0), node(replica, 700, 0), down()]).unwrap();
        assert_eq!(sample.transactions_per_s, Some(10.0));
        assert_eq!(sample.commit_us, Some(1900));
        assert_eq!(sample.lag_ms, [(1, 0), (2, 7000)].into());

        // There is no primary for a minute, and then another node takes over.
        let sample = observe(120, [down(), node(replica, 700, 0), down()]).unwrap();
        assert_eq!((sample.transactions_per_s, sample.commit_us), (None, None));
        assert_eq!(sample.lag_ms, [(2, 0)].into());
        let sample = observe(180, [down(), node(primary, 820, 0), down()]).unwrap();
        assert_eq!(sample.transactions_per_s, Some(1.0));
    }
}
