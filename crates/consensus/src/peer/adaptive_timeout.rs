//! Request timeouts that adapt to each peer's measured round-trip time.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::NodeId;

/// Per-peer timeouts for heartbeats and control requests, which grow with the peer's round-trip
/// time.
///
/// A request that times out before its response can arrive leads to a new connection, whose handshake makes the
/// next request fail too.
#[derive(Debug)]
pub(crate) struct AdaptiveTimeouts {
    /// Upper limit for an adapted timeout.
    max_timeout: Duration,
    /// The highest response time at which the lease is always renewed before it expires.
    slow_threshold: Duration,
    nodes: Mutex<BTreeMap<NodeId, PeerLatency>>,
}

#[derive(Clone, Copy, Debug)]
struct PeerLatency {
    /// Smoothed recent response time.
    round_trip: Duration,
    /// Number of consecutive responses that were slower than `slow_threshold`.
    slow_responses: u32,
}

/// Round trips to allow per request: three for a new connection with TLS, and one for the request
/// itself.
const ROUND_TRIPS: u32 = 4;
/// Minimum round-trip estimate after a timeout, which may mean that the network route has become
/// slower.
const MIN_ROUND_TRIP_ON_TIMEOUT: Duration = Duration::from_millis(10);
/// Number of consecutive slow responses after which a warning is logged. That many indicate a
/// distant peer rather than a transient delay.
const SLOW_RESPONSES_TO_WARN: u32 = 30;

impl AdaptiveTimeouts {
    /// Creates the timeouts. They are capped at `max_timeout` and at `election_max`, which determines the
    /// lease duration.
    pub(crate) fn new(election_max: Duration, max_timeout: Duration) -> Self {
        Self {
            max_timeout: max_timeout.min(election_max),
            slow_threshold: election_max / 3,
            nodes: Mutex::default(),
        }
    }

    /// Returns the timeout for a request to `node`, where `base` is the timeout for a peer without
    /// network latency. A peer that has never responded gets the maximum, because its latency is
    /// unknown.
    pub(crate) fn timeout_for(&self, node: NodeId, base: Duration) -> Duration {
        let latency = self
            .nodes
            .lock()
            .get(&node)
            .map(|latency| latency.round_trip);
        let timeout = latency.map_or(self.max_timeout, |latency| base + latency * ROUND_TRIPS);
        timeout.min(self.max_timeout).max(base)
    }

    /// Records a response time. The estimate rises immediately, and falls gradually.
    pub(crate) fn on_response(&self, node: NodeId, took: Duration) {
        let mut nodes = self.nodes.lock();
        let latency = nodes.entry(node).or_insert(PeerLatency {
            round_trip: took,
            slow_responses: 0,
        });
        latency.round_trip = took.max((latency.round_trip * 3 + took) / 4);
        if took <= self.slow_threshold {
            latency.slow_responses = 0;
            return;
        }
        latency.slow_responses = latency.slow_responses.saturating_add(1);
        if latency.slow_responses == SLOW_RESPONSES_TO_WARN {
            let suggested_ms = (took * 6).as_millis();
            tracing::warn!(
                %node,
                ?took,
                suggested_election_max_ms = suggested_ms,
                "peer responds too slowly for the Raft timing settings; on all nodes, set \
                 timing.election_max_ms to at least the suggested value and election_min_ms to \
                 half of it"
            );
        }
    }

    /// Records a timeout, and doubles the round-trip estimate of `node`.
    pub(crate) fn on_timeout(&self, node: NodeId) {
        if let Some(latency) = self.nodes.lock().get_mut(&node) {
            latency.round_trip =
                (latency.round_trip * 2).clamp(MIN_ROUND_TRIP_ON_TIMEOUT, self.max_timeout);
        }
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
    fn timeout_allows_for_reconnect_at_any_latency() {
        let timeouts = AdaptiveTimeouts::new(ms(300), ms(1000));
        assert_eq!(
            timeouts.timeout_for(NODE, ms(50)),
            ms(300),
            "unknown latency gets the maximum"
        );
        timeouts.on_response(NODE, ms(1));
        assert_eq!(timeouts.timeout_for(NODE, ms(50)), ms(54));
        timeouts.on_response(NODE, ms(40));
        assert_eq!(timeouts.timeout_for(NODE, ms(50)), ms(210));
        timeouts.on_response(NODE, ms(200));
        assert_eq!(timeouts.timeout_for(NODE, ms(50)), ms(300));
        assert_eq!(
            timeouts.timeout_for(NODE, ms(1000)),
            ms(1000),
            "never below the requested timeout"
        );
    }

    #[test]
    fn estimate_grows_on_timeouts_and_shrinks_on_responses() {
        let timeouts = AdaptiveTimeouts::new(ms(300), ms(1000));
        timeouts.on_response(NODE, ms(1));
        let round_trip = ms(120);
        let tries = (1..10).find(|_| {
            let is_long_enough = timeouts.timeout_for(NODE, ms(50)) > round_trip;
            timeouts.on_timeout(NODE);
            is_long_enough
        });
        assert_eq!(tries, Some(3));
        for _ in 0..30 {
            timeouts.on_response(NODE, ms(1));
        }
        assert!(timeouts.timeout_for(NODE, ms(50)) < ms(56));
    }
}
