//! The backup retention policy (`--keep`), by age or by number of backups.

use std::str::FromStr;

use chrono::{DateTime, TimeDelta, Utc};
use quorate_types::parse_duration;

const MAX_BACKUP_COUNT: usize = 365_000;
/// Longest accepted retention period. It exceeds any real need and keeps time arithmetic from
/// overflowing.
const MAX_RETENTION: TimeDelta = TimeDelta::weeks(365_000);

/// The backup retention policy given with `--keep`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetentionPolicy {
    All,
    /// Keep every point in time within this period before the newest backup.
    Period(TimeDelta),
    /// Keep this many of the newest backups.
    Count(usize),
}

/// The error returned when a string is not a valid [`RetentionPolicy`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a period such as 14d or 8w, a number of backups such as 7, or `all`")]
pub(crate) struct ParseRetentionError;

impl FromStr for RetentionPolicy {
    type Err = ParseRetentionError;

    fn from_str(text: &str) -> Result<Self, ParseRetentionError> {
        let policy = match text.parse() {
            _ if text == "all" => Some(Self::All),
            Ok(number) => (1..=MAX_BACKUP_COUNT)
                .contains(&number)
                .then_some(Self::Count(number)),
            // Accept only hours, days and weeks: `m` could be mistaken for months.
            Err(_) if !text.ends_with(['h', 'd', 'w']) || text.contains(['m', 's']) => None,
            Err(_) => parse_duration(text)
                .and_then(|time| TimeDelta::from_std(time).ok())
                .filter(|time| *time > TimeDelta::zero() && *time <= MAX_RETENTION)
                .map(Self::Period),
        };
        policy.ok_or(ParseRetentionError)
    }
}

impl RetentionPolicy {
    /// Returns the earliest point in time that must remain restorable, or `None` if nothing may be
    /// deleted. `backup_times` holds the end times of the intact backups, oldest first.
    pub(super) fn cutoff(
        self,
        backup_times: &[DateTime<Utc>],
        now: DateTime<Utc>,
    ) -> Option<DateTime<Utc>> {
        let newest = *backup_times.last()?;
        match self {
            Self::All => None,
            // Count from the newest backup, so that nothing expires while no backups are taken. Cap
            // it at `now`, in case it came from a node whose clock was ahead.
            Self::Period(time) => newest.min(now).checked_sub_signed(time),
            Self::Count(number) => backup_times
                .len()
                .checked_sub(number)
                .map(|first| backup_times[first]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_period_and_count() {
        for (text, policy) in [
            ("14d", RetentionPolicy::Period(TimeDelta::days(14))),
            ("36h", RetentionPolicy::Period(TimeDelta::hours(36))),
            ("8w", RetentionPolicy::Period(TimeDelta::weeks(8))),
            ("7", RetentionPolicy::Count(7)),
            ("all", RetentionPolicy::All),
        ] {
            assert_eq!(text.parse(), Ok(policy), "{text}");
        }
        for text in [
            "",
            "0",
            "0d",
            "-1",
            "-1d",
            "1.5",
            "6m2w",
            "1second",
            "14m",
            "14D",
            "d",
            "d14",
            "99999999999999999999d",
        ] {
            assert!(text.parse::<RetentionPolicy>().is_err(), "{text}");
        }
    }

    #[test]
    fn nothing_expires_while_no_backups_are_taken() {
        let day = |day| DateTime::UNIX_EPOCH + TimeDelta::days(day);
        let backup_times = [day(100), day(110), day(120)];
        let ten_days = RetentionPolicy::Period(TimeDelta::days(10));
        for (policy, now, expected) in [
            (ten_days, 120, Some(day(110))),
            (ten_days, 9000, Some(day(110))),
            // The newest backup came from a server whose clock was ahead.
            (ten_days, 115, Some(day(105))),
            (RetentionPolicy::Count(2), 9000, Some(day(110))),
            (RetentionPolicy::Count(3), 9000, Some(day(100))),
            (RetentionPolicy::Count(4), 9000, None),
            (RetentionPolicy::All, 9000, None),
        ] {
            assert_eq!(
                policy.cutoff(&backup_times, day(now)),
                expected,
                "{policy:?}, {now}"
            );
            assert_eq!(policy.cutoff(&[], day(now)), None);
        }
    }
}
