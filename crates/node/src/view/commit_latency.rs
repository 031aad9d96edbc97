//! Computes the mean commit latency of the last minute, for the status and the dashboard.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use crate::history::samples::LIVE_SAMPLE_INTERVAL;

/// The interval between readings of the commit histogram. It matches the resolution of the live
/// charts.
const READING_INTERVAL: Duration = LIVE_SAMPLE_INTERVAL;
/// The number of readings that the mean covers, which add up to one minute.
const WINDOW_READINGS: usize = 30;

/// A reading of the commit histogram: the total latency in seconds, and the number of commits.
type HistogramTotals = (f64, u64);

/// The mean commit latency of the last minute, derived from a cumulative histogram.
#[derive(Clone, Default)]
pub(crate) struct CommitLatency(Arc<Mutex<LatencyWindow>>);

#[derive(Default)]
struct LatencyWindow {
    totals: VecDeque<HistogramTotals>,
    last_read_at: Option<Instant>,
    mean_us: u64,
}

impl CommitLatency {
    /// Returns the mean commit latency of the last minute in microseconds, or 0 if there were no
    /// commits.
    pub(crate) fn mean_us(&self, commits: &Histogram, now: Instant) -> u64 {
        let mut window = self.0.lock();
        if window
            .last_read_at
            .is_none_or(|last_read_at| now.duration_since(last_read_at) >= READING_INTERVAL)
        {
            window.last_read_at = Some(now);
            window.add(read_totals(commits).unwrap_or_default());
        }
        window.mean_us
    }
}

impl LatencyWindow {
    fn add(&mut self, (sum, count): HistogramTotals) {
        let (sum_before, count_before) = self.totals.front().copied().unwrap_or((sum, count));
        self.mean_us = match count.saturating_sub(count_before) {
            0 => 0,
            commits => ((sum - sum_before) * 1e6 / commits as f64) as u64,
        };
        if self.totals.len() == WINDOW_READINGS {
            self.totals.pop_front();
        }
        self.totals.push_back((sum, count));
    }
}

/// Reads the sum and the count of a histogram. `prometheus_client` exposes them only in its text
/// encoding.
fn read_totals(commits: &Histogram) -> Option<HistogramTotals> {
    let mut registry = Registry::default();
    registry.register("commits", "", commits.clone());
    let mut text = String::new();
    encode(&mut text, &registry).ok()?;
    let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
    let (sum, count) = (value("commits_sum ")?, value("commits_count ")?);
    Some((sum.parse().ok()?, count.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mean_covers_last_minute() {
        let start = Instant::now();
        let commits = Histogram::new([0.001]);
        let latency = CommitLatency::default();
        let mean = |second| latency.mean_us(&commits, start + Duration::from_secs(second));
        assert_eq!(mean(0), 0);
        commits.observe(0.002);
        commits.observe(0.004);
        assert_eq!((mean(1), mean(2)), (0, 3000));
        commits.observe(0.009);
        let means: Vec<_> = (2..=32).map(|reading| mean(2 * reading)).collect();
        assert_eq!(means, [vec![5000; 29], vec![9000, 0]].concat());
    }
}
