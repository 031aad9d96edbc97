//! The wall clock, and conversion, formatting and parsing of timestamps and durations.

use std::time::{Duration, SystemTime};

use chrono::{DateTime, Utc};
use quorate_types::parse_duration;

#[expect(
    clippy::disallowed_methods,
    reason = "the binary is allowed to read the real clock"
)]
pub(crate) fn now() -> DateTime<Utc> {
    SystemTime::now().into()
}

/// Converts Unix milliseconds, as used in the nodes' API, to a timestamp.
pub(crate) fn from_unix_ms(ms: u64) -> DateTime<Utc> {
    let ms = i64::try_from(ms).unwrap_or(i64::MAX);
    DateTime::from_timestamp_millis(ms).unwrap_or(DateTime::<Utc>::MAX_UTC)
}

/// Converts a timestamp to Unix milliseconds. Times before 1970 become 0.
pub(crate) fn to_unix_ms(at: DateTime<Utc>) -> u64 {
    u64::try_from(at.timestamp_millis()).unwrap_or_default()
}

/// Formats a timestamp in UTC with millisecond precision.
pub(crate) fn format_time_ms(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S%.3f UTC").to_string()
}

/// Formats a timestamp in UTC with second precision.
pub(crate) fn format_time(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// Formats a timestamp in UTC with full precision, so that it can be passed to `--at`.
pub(crate) fn format_time_exact(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S%.f UTC").to_string()
}

/// The reason why a duration argument is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DurationArgError {
    #[error("must be a duration such as 10s, 500ms or 2m")]
    Malformed,
    #[error("must be greater than zero and at most 1h")]
    OutOfRange,
}

/// Parses a duration argument, which must be greater than zero and at most one hour.
pub(crate) fn parse_duration_arg(text: &str) -> Result<Duration, DurationArgError> {
    const MAX_DURATION: Duration = Duration::from_secs(3600);
    let time = parse_duration(text).ok_or(DurationArgError::Malformed)?;
    match time.is_zero() || time > MAX_DURATION {
        true => Err(DurationArgError::OutOfRange),
        false => Ok(time),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_must_be_positive_and_at_most_one_hour() {
        let text = |text| parse_duration_arg(text).ok();
        assert_eq!(text("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(text("1h"), Some(Duration::from_secs(3600)));
        for invalid in ["", "0s", "3601s", "2d", "1.5s"] {
            assert_eq!(text(invalid), None, "{invalid}");
        }
    }
}
