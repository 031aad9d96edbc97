//! The wall clock, and conversion, formatting and parsing of timestamps and durations.

use std::time::{Duration, SystemTime};

use chrono::{DateTime, Utc};
use quorate_types::parse_duration;
use tokio::time::Instant;

#[expect(
    clippy::disallowed_methods,
    reason = "the binary is allowed to read the real clock"
)]
pub fn now() -> DateTime<Utc> {
    SystemTime::now().into()
}

/// Converts Unix milliseconds, as used in the nodes' API, to a timestamp.
pub fn from_unix_ms(ms: u64) -> DateTime<Utc> {
    let ms = i64::try_from(ms).unwrap_or(i64::MAX);
    DateTime::from_timestamp_millis(ms).unwrap_or(DateTime::<Utc>::MAX_UTC)
}

/// Converts a timestamp to Unix milliseconds. Times before 1970 become 0.
pub fn to_unix_ms(at: DateTime<Utc>) -> u64 {
    u64::try_from(at.timestamp_millis()).unwrap_or_default()
}

/// Formats a timestamp in UTC with millisecond precision.
pub fn format_time_ms(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S%.3f UTC").to_string()
}

/// Formats a timestamp in UTC with second precision.
pub fn format_time(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// Formats a timestamp in UTC with full precision, so that it can be passed to `--at`.
pub fn format_time_exact(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S%.f UTC").to_string()
}

/// Converts a duration to whole milliseconds, as used in JSON reports.
pub fn duration_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the whole milliseconds since `started`.
pub fn elapsed_ms(started: Instant) -> u64 {
    duration_ms(started.elapsed())
}

/// Formats a duration in at most two units, such as "45 s" or "2 h 5 min", rounding down.
pub fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let (minutes, hours) = (seconds / 60, seconds / 3600);
    let (major, major_unit, minor, minor_unit) = match seconds {
        0..60 => (seconds, "s", 0, ""),
        60..3600 => (minutes, "min", seconds % 60, "s"),
        3600..86_400 => (hours, "h", minutes % 60, "min"),
        _ => (hours / 24, "d", hours % 24, "h"),
    };
    match minor {
        0 => format!("{major} {major_unit}"),
        _ => format!("{major} {major_unit} {minor} {minor_unit}"),
    }
}

/// The reason why a duration argument is invalid.
#[derive(Debug, thiserror::Error)]
pub enum DurationArgError {
    #[error("must be a duration such as 10s, 500ms or 2m")]
    Malformed,
    #[error("must be greater than zero and at most 1h")]
    OutOfRange,
}

/// Parses a duration argument, which must be greater than zero and at most one hour.
pub fn parse_duration_arg(text: &str) -> Result<Duration, DurationArgError> {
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
    fn formats_duration_in_two_units() {
        let text = [0, 59, 60, 150, 7530, 90_000]
            .map(Duration::from_secs)
            .map(format_duration);
        let expected = ["0 s", "59 s", "1 min", "2 min 30 s", "2 h 5 min", "1 d 1 h"];
        assert_eq!(text, expected);
    }

    #[test]
    fn duration_must_be_positive_and_at_most_one_hour() {
        let text = |text| parse_duration_arg(text).ok();
        assert_eq!(text("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(text("1h"), Some(Duration::from_secs(3600)));
        for invalid in ["", "0s", "3601s", "2d", "1,5s"] {
            assert_eq!(text(invalid), None, "{invalid}");
        }
    }
}
