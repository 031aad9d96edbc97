//! Measures the replication lag of this node's server, and decides when the replica is too stale to
//! serve reads.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_types::LogIndex;
use tokio::time::Instant;

use crate::lock::lock;
use crate::view::reached::Reached;

/// Tracks the replication lag of this node's server: the age of the oldest accepted transaction
/// that it has not executed.
///
/// Servers commit in log order, so the missing transactions are always the newest ones. Their count
/// identifies the oldest of them without a lookup in the log.
#[derive(Clone, Default)]
pub(crate) struct Lag(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    /// The times at which this node's count of accepted transactions reached each value.
    accepted: Reached,
    /// The times at which the leader applied each log index. This reveals lag in this node's own
    /// Raft log.
    leader: Reached,
    is_stale: bool,
}

/// How far this node has applied the Raft log, and how far its server is behind that.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// The number of accepted transactions in this node's log.
    pub(crate) accepted: u64,
    /// The number of accepted transactions that the server has not executed.
    pub(crate) lacks: u64,
    /// The index up to which this node has applied its Raft log.
    pub(crate) applied: LogIndex,
}

impl Lag {
    pub(crate) fn on_leader(&self, applied: LogIndex, now: Instant) {
        lock(&self.0).leader.note(applied.0, now);
    }

    /// Returns the replication lag, and whether the replica is stale. It becomes stale when the lag
    /// exceeds `most`, and recovers when the lag falls to half of that. A limit of zero disables
    /// the check.
    pub(crate) fn look(&self, at: Progress, most: Duration, now: Instant) -> (Duration, bool) {
        let mut seen = lock(&self.0);
        seen.accepted.note(at.accepted, now);
        let of_server = match at.lacks {
            0 => Duration::ZERO,
            lacks => seen
                .accepted
                .age((at.accepted + 1).saturating_sub(lacks), now),
        };
        let lag = of_server.max(seen.leader.age(at.applied.0 + 1, now));
        let bound = if seen.is_stale { most / 2 } else { most };
        seen.is_stale = !most.is_zero() && lag > bound;
        (lag, seen.is_stale)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_the_age_of_the_oldest_transaction_that_is_lacked() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let lag = Lag::default();
        let look = |accepted, lacks, applied, seconds| {
            let progress = Progress {
                accepted,
                lacks,
                applied: LogIndex(applied),
            };
            let (lag, is_stale) = lag.look(progress, Duration::from_secs(30), at(seconds));
            (lag.as_secs(), is_stale)
        };
        assert_eq!(look(100, 0, 7, 0), (0, false));
        // An hour without a transaction is no lag.
        assert_eq!(look(101, 1, 8, 3600), (0, false));
        assert_eq!(look(105, 5, 9, 3620), (20, false));
        // The server has executed the first four of the five.
        assert_eq!(look(105, 1, 9, 3620), (0, false));
        assert_eq!(look(105, 1, 9, 3651), (31, true));
        // The replica serves reads again only when its lag is well below the limit.
        assert_eq!(look(106, 1, 10, 3655), (0, false));
        assert_eq!(look(106, 1, 10, 3690), (35, true));
        assert_eq!(look(107, 1, 11, 3700), (0, false));
        // This node's own Raft log is behind the leader's.
        lag.on_leader(LogIndex(12), at(3700));
        assert_eq!(look(107, 0, 11, 3705), (5, false));
        assert_eq!(look(108, 0, 12, 3705), (0, false));
    }

    #[test]
    fn a_replica_at_the_bound_does_not_come_and_go() {
        let start = Instant::now();
        let lag = Lag::default();
        let most = Duration::from_secs(30);
        // The replica applies each transaction `behind` seconds after it was accepted.
        let look = |second: u64, behind: u64| {
            let progress = Progress {
                accepted: second,
                lacks: behind,
                applied: LogIndex(second),
            };
            lag.look(progress, most, start + Duration::from_secs(second))
                .1
        };
        for second in 1..100 {
            look(second, 0);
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
        let stale = stale.map(|(second, behind)| look(second, behind));
        assert_eq!(stale, [false, true, true, true, false, false, false]);
    }
}
