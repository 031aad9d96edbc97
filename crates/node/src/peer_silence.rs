//! Decides when a node that sends nothing counts as gone for client sessions (protocol 6).
//!
//! A partition closes no connections. The primary's gate closes the sessions of a silent node, but that node cannot
//! notice it, and its clients would wait for a TCP timeout.

use std::time::Duration;

use quorate_config::Config;
use quorate_types::NodeId;
use tokio::time::Instant;

const PEER_SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// On a slow network, the timeout is at least this many election timeouts.
const PEER_SILENCE_ELECTIONS: u32 = 3;
/// The most that one poll adds to the silence, so that a pause of this process does not make the primary look silent.
const POLL_GAP_MAX: Duration = Duration::from_millis(200);

/// Returns how long another node may be silent before the sessions between it and this node are given up.
pub(crate) fn peer_silence_timeout(config: &Config) -> Duration {
    PEER_SILENCE_TIMEOUT.max(PEER_SILENCE_ELECTIONS * config.timing.election_max)
}

/// Measures for how long the primary's node has sent neither a heartbeat nor a status report.
#[derive(Default)]
pub(crate) struct PrimarySilence {
    /// The primary at the previous poll, and the time of that poll.
    previous: Option<(NodeId, Instant)>,
    silent_for: Duration,
}

impl PrimarySilence {
    /// Returns the length of the silence. `primary` is `None` if there is none, or if it is this node.
    pub(crate) fn on_poll(
        &mut self,
        primary: Option<NodeId>,
        heard_at: Option<Instant>,
        now: Instant,
    ) -> Duration {
        let previous = std::mem::replace(&mut self.previous, primary.map(|primary| (primary, now)));
        self.silent_for = match previous {
            Some((node, polled_at)) if Some(node) == primary && heard_at < Some(polled_at) => {
                self.silent_for + now.duration_since(polled_at).min(POLL_GAP_MAX)
            }
            _ => Duration::ZERO,
        };
        self.silent_for
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_excludes_pauses_and_ends_with_a_message_or_another_primary() {
        let (start, mut silence) = (Instant::now(), PrimarySilence::default());
        let at = |ms| start + Duration::from_millis(ms);
        for (now_ms, primary, heard_ms, expected_ms) in [
            (50, Some(2), Some(40), 0),
            (100, Some(2), Some(40), 50),
            (150, Some(2), None, 100),
            (9000, Some(2), Some(40), 300),
            (9050, Some(2), Some(9010), 0),
            (9100, Some(2), Some(9010), 50),
            (9150, Some(3), None, 0),
            (9200, None, None, 0),
            (9250, None, None, 0),
        ] {
            let silent_for = silence.on_poll(primary.map(NodeId), heard_ms.map(at), at(now_ms));
            assert_eq!(silent_for.as_millis(), expected_ms, "at {now_ms} ms");
        }
    }
}
