//! Times, as people and nodes say them.

use std::time::{Duration, SystemTime};

use chrono::{DateTime, Utc};
use quorate_types::parse_duration;

#[expect(
    clippy::disallowed_methods,
    reason = "the binary is where the real clock comes in"
)]
pub(crate) fn now() -> DateTime<Utc> {
    SystemTime::now().into()
}

/// A moment in milliseconds since 1970, as nodes say it.
pub(crate) fn from_ms(ms: u64) -> DateTime<Utc> {
    let ms = i64::try_from(ms).unwrap_or(i64::MAX);
    DateTime::from_timestamp_millis(ms).unwrap_or(DateTime::<Utc>::MAX_UTC)
}

/// The reverse of [`from_ms`]. What is before 1970 gives 0.
pub(crate) fn to_ms(at: DateTime<Utc>) -> u64 {
    u64::try_from(at.timestamp_millis()).unwrap_or_default()
}

/// Shows a moment to the millisecond.
pub(crate) fn show_ms(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S%.3f UTC").to_string()
}

/// Shows a moment to the second, in UTC, for people and logs.
pub(crate) fn show(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// Shows a moment as `--at` takes it.
pub(crate) fn show_exactly(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S%.f UTC").to_string()
}

/// Understands how long something may take.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    const LONGEST: Duration = Duration::from_secs(3600);
    let time = parse_duration(text).ok_or("must be a time such as 10s, 500ms or 2m")?;
    match time.is_zero() || time > LONGEST {
        true => Err("must be more than nothing, and an hour at most".to_owned()),
        false => Ok(time),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_has_a_bound() {
        let text = |text| duration(text).ok();
        assert_eq!(text("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(text("1h"), Some(Duration::from_secs(3600)));
        for wrong in ["", "0s", "3601s", "2d", "1.5s"] {
            assert_eq!(text(wrong), None, "{wrong}");
        }
    }
}
