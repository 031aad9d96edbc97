//! Request timeouts that adapt to each peer's measured round-trip time.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_types::NodeId;

/// Per-peer timeouts for heartbeats and control requests, which grow with the peer's round-trip
/// time.
///
/// A heartbeat that times out before its response can arrive closes the connection, which makes the
/// next heartbeat fail too.
#[derive(Debug)]
pub(crate) struct Patience {
    /// Upper limit for an adapted timeout.
    most: Duration,
    /// The highest response time at which the lease is always renewed before it expires.
    timely: Duration,
    nodes: Mutex<BTreeMap<NodeId, Distance>>,
}

#[derive(Clone, Copy, Debug)]
struct Distance {
    /// Smoothed recent response time.
    round_trip: Duration,
    /// Number of consecutive responses that were slower than `timely`.
    late: u32,
}

/// Round trips to allow per request: three for a new connection with TLS, and one for the request
/// itself.
const ROUND_TRIPS: u32 = 4;
/// Minimum round-trip estimate after a timeout, which may mean that the network route has become
/// slower.
const FIRST_GUESS: Duration = Duration::from_millis(10);
/// Number of consecutive slow responses after which a warning is logged. That many indicate a
/// distant peer rather than a transient delay.
const LATE_MAX: u32 = 30;

impl Patience {
    /// Creates the timeouts. They are capped at `most` and at `election_max`, which determines the
    /// lease duration.
    pub(crate) fn new(election_max: Duration, most: Duration) -> Self {
        Self {
            most: most.min(election_max),
            timely: election_max / 3,
            nodes: Mutex::default(),
        }
    }

    /// Returns the timeout for a request to `node`, where `least` is the timeout for a peer without
    /// network latency. A peer that has never responded gets the maximum, because its latency is
    /// unknown.
    pub(crate) fn with(&self, node: NodeId, least: Duration) -> Duration {
        let known = self.nodes().get(&node).map(|known| known.round_trip);
        let longest = known.map_or(self.most, |known| least + known * ROUND_TRIPS);
        longest.min(self.most).max(least)
    }

    /// Records a response time. The estimate rises immediately, and falls gradually.
    pub(crate) fn on_answer(&self, node: NodeId, took: Duration) {
        let mut nodes = self.nodes();
        let known = nodes.entry(node).or_insert(Distance {
            round_trip: took,
            late: 0,
        });
        known.round_trip = took.max((known.round_trip * 3 + took) / 4);
        if took <= self.timely {
            known.late = 0;
            return;
        }
        known.late = known.late.saturating_add(1);
        if known.late == LATE_MAX {
            let needed = (took * 6).as_millis();
            tracing::warn!(
                %node,
                ?took,
                suggested_election_max_ms = needed,
                "peer responds too slowly for the Raft timing settings; on all nodes, set \
                 timing.election_max_ms to at least the suggested value and election_min_ms to \
                 half of it"
            );
        }
    }

    /// Records a timeout, and doubles the round-trip estimate of `node`.
    pub(crate) fn on_silence(&self, node: NodeId) {
        if let Some(known) = self.nodes().get_mut(&node) {
            known.round_trip = (known.round_trip * 2).clamp(FIRST_GUESS, self.most);
        }
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<NodeId, Distance>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_node_has_time_for_a_new_connection_wherever_it_is() {
        let patience = Patience::new(ms(300), ms(1000));
        assert_eq!(patience.with(NODE, ms(50)), ms(300), "unknown latency gets the maximum");
        patience.on_answer(NODE, ms(1));
        assert_eq!(patience.with(NODE, ms(50)), ms(54));
        patience.on_answer(NODE, ms(40));
        assert_eq!(patience.with(NODE, ms(50)), ms(210));
        patience.on_answer(NODE, ms(200));
        assert_eq!(patience.with(NODE, ms(50)), ms(300));
        assert_eq!(patience.with(NODE, ms(1000)), ms(1000), "never below the requested timeout");
    }

    #[test]
    fn a_way_that_became_longer_is_found_out_by_silence_and_a_shorter_one_by_answers() {
        let patience = Patience::new(ms(300), ms(1000));
        patience.on_answer(NODE, ms(1));
        let far = ms(120);
        let tries = (1..10).find(|_| {
            let answered = patience.with(NODE, ms(50)) > far;
            patience.on_silence(NODE);
            answered
        });
        assert_eq!(tries, Some(3));
        for _ in 0..30 {
            patience.on_answer(NODE, ms(1));
        }
        assert!(patience.with(NODE, ms(50)) < ms(56));
    }
}
