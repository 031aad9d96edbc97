//! Summarizes the recent syncs of one disk.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_consensus::SyncSample;
use tokio::time::Instant;

use super::stall::SAMPLE_INTERVAL;

const MEDIAN_WINDOW: Duration = Duration::from_secs(5);
/// Covers the pause between two runs of the disk probe.
const LONGEST_WINDOW: Duration = Duration::from_secs(2);

/// The samples of the last seconds, with the time of each.
#[derive(Default)]
pub(super) struct SyncWindow(VecDeque<(Instant, SyncSample)>);

impl SyncWindow {
    pub(super) fn add(&mut self, sample: SyncSample, now: Instant) {
        self.0
            .retain(|(at, _)| now.duration_since(*at) < MEDIAN_WINDOW);
        self.0.push_back((now, sample));
    }

    /// Returns the typical duration of a sync, or zero if there was none. A sync that hangs counts with its age.
    pub(super) fn median(&self) -> Duration {
        let durations = self.0.iter().filter_map(|(_, sample)| {
            let hanging = Some(sample.waiting).filter(|age| *age >= SAMPLE_INTERVAL);
            sample.mean.max(hanging)
        });
        let mut durations: Vec<Duration> = durations.collect();
        durations.sort_unstable();
        durations
            .get(durations.len() / 2)
            .copied()
            .unwrap_or_default()
    }

    pub(super) fn longest(&self, now: Instant) -> Duration {
        let recent = (self.0.iter()).filter(|(at, _)| now.duration_since(*at) < LONGEST_WINDOW);
        let durations = recent.map(|(_, sample)| sample.longest.max(sample.waiting));
        durations.max().unwrap_or_default()
    }
}
