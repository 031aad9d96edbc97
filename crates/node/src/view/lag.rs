//! Measures the replication lag of this node's server, and decides when the replica is too stale to
//! serve reads.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::LogIndex;
use tokio::time::Instant;

use crate::view::arrival_times::LogPositionTimestamps;

/// Tracks the replication lag of this node's server: the age of the oldest accepted transaction
/// that it has not executed.
///
/// Servers commit in log order, so the missing transactions are always the newest ones. Their count
/// identifies the oldest of them without a lookup in the log.
#[derive(Clone, Default)]
pub(crate) struct ReplicationLagTracker(Arc<Mutex<ReplicationLagTimestamps>>);

#[derive(Default)]
struct ReplicationLagTimestamps {
    /// The times at which this node's count of accepted transactions reached each value.
    accepted: LogPositionTimestamps,
    /// The times at which the leader applied each log index. This reveals lag in this node's own
    /// Raft log.
    leader: LogPositionTimestamps,
    is_stale: bool,
}

/// How far this node has applied the Raft log, and how far its server is behind that.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicationProgress {
    /// The number of accepted transactions in this node's log.
    pub(crate) accepted: u64,
    /// The number of accepted transactions that the server has not executed.
    pub(crate) missing: u64,
    /// The index up to which this node has applied its Raft log.
    pub(crate) applied: LogIndex,
}

impl ReplicationLagTracker {
    pub(crate) fn record_leader_applied(&self, applied: LogIndex, now: Instant) {
        self.0.lock().leader.record(applied.0, now);
    }

    /// Returns the replication lag, and whether the replica is stale. It becomes stale when the lag
    /// exceeds `max_lag`, and recovers when the lag falls to half of that. A limit of zero disables
    /// the check.
    pub(crate) fn observe(
        &self,
        progress: ReplicationProgress,
        max_lag: Duration,
        now: Instant,
    ) -> (Duration, bool) {
        let mut state = self.0.lock();
        state.accepted.record(progress.accepted, now);
        let server_lag = match progress.missing {
            0 => Duration::ZERO,
            missing => state
                .accepted
                .age((progress.accepted + 1).saturating_sub(missing), now),
        };
        let lag = server_lag.max(state.leader.age(progress.applied.0 + 1, now));
        let threshold = if state.is_stale { max_lag / 2 } else { max_lag };
        state.is_stale = !max_lag.is_zero() && lag > threshold;
        (lag, state.is_stale)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_age_of_oldest_missing_transaction() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let lag = ReplicationLagTracker::default();
        let observe = |accepted, missing, applied, seconds| {
            let progress = ReplicationProgress {
                accepted,
                missing,
                applied: LogIndex(applied),
            };
            let (lag, is_stale) = lag.observe(progress, Duration::from_secs(30), at(seconds));
            (lag.as_secs(), is_stale)
        };
        assert_eq!(observe(100, 0, 7, 0), (0, false));
        // An hour without a transaction is no lag.
        assert_eq!(observe(101, 1, 8, 3600), (0, false));
        assert_eq!(observe(105, 5, 9, 3620), (20, false));
        // The server has executed the first four of the five.
        assert_eq!(observe(105, 1, 9, 3620), (0, false));
        assert_eq!(observe(105, 1, 9, 3651), (31, true));
        // The replica serves reads again only when its lag is well below the limit.
        assert_eq!(observe(106, 1, 10, 3655), (0, false));
        assert_eq!(observe(106, 1, 10, 3690), (35, true));
        assert_eq!(observe(107, 1, 11, 3700), (0, false));
        // This node's own Raft log is behind the leader's.
        lag.record_leader_applied(LogIndex(12), at(3700));
        assert_eq!(observe(107, 0, 11, 3705), (5, false));
        assert_eq!(observe(108, 0, 12, 3705), (0, false));
    }

    #[test]
    fn staleness_does_not_flap_at_limit() {
        let start = Instant::now();
        let lag = ReplicationLagTracker::default();
        let max_lag = Duration::from_secs(30);
        // The replica applies each transaction `behind` seconds after it was accepted.
        let observe = |second: u64, behind: u64| {
            let progress = ReplicationProgress {
                accepted: second,
                missing: behind,
                applied: LogIndex(second),
            };
            lag.observe(progress, max_lag, start + Duration::from_secs(second))
                .1
        };
        for second in 1..100 {
            observe(second, 0);
        }
        let stale = [
            (100, 31),
            (101, 32),
            (102, 29),
            (103, 17),
            (104, 16),
            (105, 15),
            (106, 29),
        ];
        let stale = stale.map(|(second, behind)| observe(second, behind));
        assert_eq!(stale, [false, true, true, true, false, false, false]);
    }
}
