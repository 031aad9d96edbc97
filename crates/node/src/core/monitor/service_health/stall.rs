//! Detects that commits have stopped: something is waiting, and nothing has advanced.
//!
//! The size of the work does not matter, only its progress, so a large transaction is not a stall.

use std::time::Duration;

use quorate_config::Config;
use quorate_consensus::SyncSample;
use tokio::time::Instant;

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The time between the report of a stall and a handover, in which the peers can report a common cause.
const HANDOVER_DELAY: Duration = Duration::from_millis(400);
/// A shortage of disk space that is briefer than this causes no handover.
const FULL_DISK_DELAY: Duration = Duration::from_secs(2);
/// The progress of replication shows only once per append request, which has up to this size.
const REQUEST_BYTES_MAX: u64 = 1 << 20;
/// The bandwidth that each of two followers gets on the slowest supported link.
const FOLLOWER_BYTES_PER_S: f64 = 250_000.0;

/// The state of everything that a commit passes through.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CommitPathSample {
    /// On the leader, a number that changes whenever an entry reaches a majority or is applied.
    pub(super) progress: Option<u64>,
    /// Whether this node leads with a lease, and has entries that wait for a majority.
    pub(super) has_unapplied_entries: bool,
    pub(super) proposed_bytes: u64,
    pub(super) log_syncs: SyncSample,
    pub(super) data_syncs: SyncSample,
    pub(super) is_disk_full: bool,
    pub(super) is_server_asleep: bool,
    /// Whether mysqld is moving much data, which shows that its disk works.
    pub(super) is_disk_busy: bool,
}

/// The reason why commits cannot complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommitObstacle {
    DataDiskFull,
    /// mysqld has found the disk full, and has not tried again yet.
    ServerAsleep,
    DataDiskHung,
    LogDiskHung,
    /// The voters answer heartbeats, but no majority stores new entries.
    NotReplicated,
}

impl CommitObstacle {
    pub(super) fn describe(self, config: &Config) -> String {
        let disk =
            |dir: std::path::PathBuf, state| format!("the disk of {} {state}", dir.display());
        match self {
            Self::DataDiskFull => disk(config.mysql_dir(), "is full"),
            Self::ServerAsleep => disk(
                config.mysql_dir(),
                "is or was full, and mysqld waits for space",
            ),
            Self::DataDiskHung => disk(config.mysql_dir(), "is not responding"),
            Self::LogDiskHung => disk(config.raft_dir(), "is not responding"),
            Self::NotReplicated => {
                "no majority stores its Raft entries, although the nodes respond: their \
                disks hang, or the network drops large packets"
                    .to_owned()
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CommitStall {
    pub(super) obstacle: CommitObstacle,
    /// Whether the stall has lasted long enough for a handover.
    pub(super) is_lasting: bool,
}

/// Measures for how long each part of the commit path has kept work waiting without any progress.
#[derive(Debug, Default)]
pub(super) struct CommitStallDetector {
    /// The time and the progress of the previous sample.
    previous: Option<(Instant, Option<u64>)>,
    full_disk: Duration,
    data_disk: Duration,
    log_disk: Duration,
    replication: Duration,
}

impl CommitStallDetector {
    /// Returns the current stall, if there has been no progress for `limit`.
    pub(super) fn observe(
        &mut self,
        sample: &CommitPathSample,
        limit: Duration,
        now: Instant,
    ) -> Option<CommitStall> {
        let (previous_at, previous) = self.previous.replace((now, sample.progress))?;
        // While the whole machine was frozen, nothing had a chance to advance.
        let elapsed = now.duration_since(previous_at).min(2 * SAMPLE_INTERVAL);
        let has_advanced = sample.progress != previous;
        let disk_stall =
            |stall: Duration, syncs: SyncSample| match has_advanced || sample.is_disk_busy {
                true => Duration::ZERO,
                false => (stall + elapsed).min(syncs.waiting),
            };
        self.data_disk = disk_stall(self.data_disk, sample.data_syncs);
        self.log_disk = disk_stall(self.log_disk, sample.log_syncs);
        self.replication = match sample.has_unapplied_entries && !has_advanced {
            true => self.replication + elapsed,
            false => Duration::ZERO,
        };
        let request_bytes = sample.proposed_bytes.min(REQUEST_BYTES_MAX);
        let transfer = Duration::from_secs_f64(request_bytes as f64 / FOLLOWER_BYTES_PER_S);
        if sample.is_disk_full || sample.is_server_asleep {
            self.full_disk += elapsed;
            return Some(CommitStall {
                obstacle: match sample.is_disk_full {
                    true => CommitObstacle::DataDiskFull,
                    false => CommitObstacle::ServerAsleep,
                },
                is_lasting: self.full_disk > FULL_DISK_DELAY,
            });
        }
        self.full_disk = Duration::ZERO;
        let stalls = [
            (CommitObstacle::DataDiskHung, self.data_disk),
            (CommitObstacle::LogDiskHung, self.log_disk),
            (
                CommitObstacle::NotReplicated,
                self.replication.saturating_sub(transfer),
            ),
        ];
        let (obstacle, duration) = stalls
            .into_iter()
            .find(|(_, duration)| *duration >= limit)?;
        Some(CommitStall {
            obstacle,
            is_lasting: duration >= limit + HANDOVER_DELAY,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds a sample for each interval of a minute, and returns the first obstacle with its time in milliseconds.
    fn first_stall(
        sample: impl Fn(Duration) -> CommitPathSample,
    ) -> Option<(CommitObstacle, u128)> {
        let (mut detector, start) = (CommitStallDetector::default(), Instant::now());
        (0..300).map(|step| SAMPLE_INTERVAL * step).find_map(|at| {
            let stall = detector.observe(&sample(at), Duration::from_secs(2), start + at)?;
            Some((stall.obstacle, at.as_millis()))
        })
    }

    fn waiting(waiting: Duration) -> SyncSample {
        SyncSample {
            waiting,
            ..SyncSample::default()
        }
    }

    #[test]
    fn waiting_entries_stall_only_without_progress() {
        let replicating = |step_s: u64, proposed_bytes| {
            first_stall(|at| CommitPathSample {
                progress: Some(at.as_secs() / step_s),
                has_unapplied_entries: true,
                proposed_bytes,
                ..CommitPathSample::default()
            })
        };
        assert_eq!(replicating(1, 3000), None);
        assert_eq!(
            replicating(60, 3000),
            Some((CommitObstacle::NotReplicated, 2200))
        );
        // A large transaction on a slow link.
        assert_eq!(replicating(5, 8 << 20), None);
        assert_eq!(
            replicating(60, 8 << 20),
            Some((CommitObstacle::NotReplicated, 6200))
        );
    }

    #[test]
    fn long_sync_is_a_stall_unless_data_moves() {
        let syncing = |is_disk_busy, commits: bool| {
            first_stall(|at| CommitPathSample {
                progress: Some(if commits { at.as_secs() } else { 0 }),
                data_syncs: waiting(at),
                is_disk_busy,
                ..CommitPathSample::default()
            })
        };
        assert_eq!(
            syncing(false, false),
            Some((CommitObstacle::DataDiskHung, 2000))
        );
        assert_eq!(syncing(true, false), None);
        assert_eq!(syncing(false, true), None);
    }

    #[test]
    fn frozen_machine_is_not_a_stall() {
        let (mut detector, start) = (CommitStallDetector::default(), Instant::now());
        for at in [Duration::ZERO, Duration::from_secs(30)] {
            let sample = CommitPathSample {
                has_unapplied_entries: true,
                log_syncs: waiting(at),
                ..CommitPathSample::default()
            };
            assert_eq!(
                detector.observe(&sample, Duration::from_secs(2), start + at),
                None
            );
        }
    }
}
