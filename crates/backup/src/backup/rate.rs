//! Bandwidth limit for backups (`--rate`).

use std::time::Duration;

use quorate_types::parse_size;
use tokio::time::{Instant, sleep_until};

/// How far the throttle may catch up after falling behind its schedule. This compensates for sleeps
/// that overshoot, without allowing large bursts.
const MAX_CATCH_UP: Duration = Duration::from_millis(100);

/// The maximum number of bytes per second that a backup transfers from its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransferRate {
    pub(super) bytes_per_second: u64,
}

/// The error returned when a string is not a valid [`TransferRate`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected bytes per second with a unit, such as 100MB or 1.5GB")]
pub(crate) struct ParseRateError;

impl std::str::FromStr for TransferRate {
    type Err = ParseRateError;

    fn from_str(text: &str) -> Result<Self, ParseRateError> {
        let normalized = text.trim().to_ascii_uppercase();
        let normalized = normalized.strip_suffix("/S").unwrap_or(&normalized);
        let has_unit = normalized.ends_with(|c: char| c.is_ascii_alphabetic());
        match parse_size(normalized, 1000).filter(|bytes| has_unit && *bytes >= 1000) {
            Some(bytes) => Ok(Self {
                bytes_per_second: bytes,
            }),
            None => Err(ParseRateError),
        }
    }
}

/// Delays a transfer so that it does not exceed a rate limit.
pub(super) struct TransferThrottle {
    rate: Option<TransferRate>,
    /// The time at which the bytes transferred so far are within the rate limit.
    due: Instant,
}

impl TransferThrottle {
    pub(super) fn new(rate: Option<TransferRate>) -> Self {
        Self {
            rate,
            due: Instant::now(),
        }
    }

    /// Accounts for `bytes` transferred bytes, and sleeps until the rate limit allows more.
    pub(super) async fn consume(&mut self, bytes: u64) {
        let Some(rate) = self.rate else { return };
        let now = Instant::now();
        let earliest = now.checked_sub(MAX_CATCH_UP).unwrap_or(now);
        self.due = self.due.max(earliest)
            + Duration::from_secs_f64(bytes as f64 / rate.bytes_per_second as f64);
        if self.due > now {
            sleep_until(self.due).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_rate_with_unit() {
        let parse = |text: &str| {
            text.parse::<TransferRate>()
                .map(|rate| rate.bytes_per_second)
        };
        for (text, bytes) in [
            ("100MB", 100_000_000),
            ("100 mb/s", 100_000_000),
            ("1.5GB", 1_500_000_000),
            ("64MiB", 64 << 20),
            ("500K", 500_000),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
        for text in [
            "", "100", "0MB", "-1MB", "MB", "1.2.3MB", "100Mbit", "1e3MB", "inf",
        ] {
            assert_eq!(parse(text), Err(ParseRateError), "{text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn throttle_enforces_rate() {
        let started = Instant::now();
        let mut throttle = TransferThrottle::new("1MB".parse().ok());
        for _ in 0..40 {
            throttle.consume(250_000).await;
        }
        let elapsed = started.elapsed();
        assert!(
            (Duration::from_secs(9)..Duration::from_secs(11)).contains(&elapsed),
            "{elapsed:?}"
        );
        // Idle time does not accumulate credit for a burst.
        tokio::time::sleep(Duration::from_secs(60)).await;
        let started = Instant::now();
        throttle.consume(1_000_000).await;
        assert!(started.elapsed() >= Duration::from_millis(900));
        let started = Instant::now();
        TransferThrottle::new(None).consume(u64::MAX).await;
        assert_eq!(started.elapsed(), Duration::ZERO);
    }
}
