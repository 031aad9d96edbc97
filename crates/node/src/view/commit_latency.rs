//! Computes the mean commit latency of the last minute, for the status and the dashboard.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use crate::history::samples::MOMENT;
use crate::lock::lock;

/// The interval between readings of the commit histogram. It matches the resolution of the live
/// charts.
const LOOK: Duration = MOMENT;
/// The number of readings that the mean covers, which add up to one minute.
const LOOKS: usize = 30;

/// A reading of the commit histogram: the total latency in seconds, and the number of commits.
type Totals = (f64, u64);

/// The mean commit latency of the last minute, derived from a cumulative histogram.
#[derive(Clone, Default)]
pub(crate) struct CommitLatency(Arc<Mutex<Looks>>);

#[derive(Default)]
struct Looks {
    totals: VecDeque<Totals>,
    at: Option<Instant>,
    mean_us: u64,
}

impl CommitLatency {
    /// Returns the mean commit latency of the last minute in microseconds, or 0 if there were no
    /// commits.
    pub(crate) fn mean_us(&self, commits: &Histogram, now: Instant) -> u64 {
        let mut looks = lock(&self.0);
        if looks.at.is_none_or(|at| now.duration_since(at) >= LOOK) {
            looks.at = Some(now);
            looks.add(totals(commits).unwrap_or_default());
        }
        looks.mean_us
    }
}

impl Looks {
    fn add(&mut self, (sum, count): Totals) {
        let (sum_before, count_before) = self.totals.front().copied().unwrap_or((sum, count));
        self.mean_us = match count.saturating_sub(count_before) {
            0 => 0,
            commits => ((sum - sum_before) * 1e6 / commits as f64) as u64,
        };
        if self.totals.len() == LOOKS {
            self.totals.pop_front();
        }
        self.totals.push_back((sum, count));
    }
}

/// Reads the sum and the count of a histogram. `prometheus_client` exposes them only in its text
/// encoding.
fn totals(commits: &Histogram) -> Option<Totals> {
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
    fn the_mean_is_of_the_last_minute() {
        let start = Instant::now();
        let commits = Histogram::new([0.001]);
        let latency = CommitLatency::default();
        let mean = |second| latency.mean_us(&commits, start + Duration::from_secs(second));
        assert_eq!(mean(0), 0);
        commits.observe(0.002);
        commits.observe(0.004);
        assert_eq!((mean(1), mean(2)), (0, 3000));
        commits.observe(0.009);
        let means: Vec<_> = (2..=32).map(|look| mean(2 * look)).collect();
        assert_eq!(means, [vec![5000; 29], vec![9000, 0]].concat());
    }
}
