//! The backup retention policy (`--keep`), by age or by number of backups.

use std::str::FromStr;

use chrono::{DateTime, TimeDelta, Utc};
use quorate_types::parse_duration;

const NUMBER_MAX: usize = 365_000;
/// Longest accepted retention period. It exceeds any real need and keeps time arithmetic from
/// overflowing.
const TIME_MAX: TimeDelta = TimeDelta::weeks(365_000);

/// The backup retention policy given with `--keep`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    All,
    /// Keep every point in time within this period before the newest backup.
    Time(TimeDelta),
    /// Keep this many of the newest backups.
    Last(usize),
}

impl FromStr for Keep {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let keep = match text.parse() {
            _ if text == "all" => Some(Self::All),
            Ok(number) => (1..=NUMBER_MAX)
                .contains(&number)
                .then_some(Self::Last(number)),
            // Accept only hours, days and weeks: `m` could be mistaken for months.
            Err(_) if !text.ends_with(['h', 'd', 'w']) => None,
            Err(_) => parse_duration(text)
                .and_then(|time| TimeDelta::from_std(time).ok())
                .filter(|time| *time > TimeDelta::zero() && *time <= TIME_MAX)
                .map(Self::Time),
        };
        keep.ok_or_else(|| "expected a period such as 14d or 8w, a number of backups such as 7, or \
             `all`".to_owned())
    }
}

impl Keep {
    /// Returns the earliest point in time that must remain restorable, or `None` if nothing may be
    /// deleted. `whole` holds the end times of the intact backups, oldest first.
    pub(super) fn since(
        self,
        whole: &[DateTime<Utc>],
        now: DateTime<Utc>,
    ) -> Option<DateTime<Utc>> {
        let newest = *whole.last()?;
        match self {
            Self::All => None,
            // Count from the newest backup, so that nothing expires while no backups are taken. Cap
            // it at `now`, in case it came from a node whose clock was ahead.
            Self::Time(time) => newest.min(now).checked_sub_signed(time),
            Self::Last(number) => whole.len().checked_sub(number).map(|first| whole[first]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_and_a_number_are_understood() {
        for (text, keep) in [
            ("14d", Keep::Time(TimeDelta::days(14))),
            ("36h", Keep::Time(TimeDelta::hours(36))),
            ("8w", Keep::Time(TimeDelta::weeks(8))),
            ("7", Keep::Last(7)),
            ("all", Keep::All),
        ] {
            assert_eq!(text.parse(), Ok(keep), "{text}");
        }
        for text in [
            "",
            "0",
            "0d",
            "-1",
            "-1d",
            "1.5d",
            "14m",
            "14D",
            "d",
            "d14",
            "99999999999999999999d",
        ] {
            assert!(text.parse::<Keep>().is_err(), "{text}");
        }
    }

    #[test]
    fn no_backup_becomes_too_old_while_none_is_taken() {
        let day = |day| DateTime::UNIX_EPOCH + TimeDelta::days(day);
        let whole = [day(100), day(110), day(120)];
        let ten_days = Keep::Time(TimeDelta::days(10));
        for (keep, now, since) in [
            (ten_days, 120, Some(day(110))),
            (ten_days, 9000, Some(day(110))),
            // The newest backup came from a server whose clock was ahead.
            (ten_days, 115, Some(day(105))),
            (Keep::Last(2), 9000, Some(day(110))),
            (Keep::Last(3), 9000, Some(day(100))),
            (Keep::Last(4), 9000, None),
            (Keep::All, 9000, None),
        ] {
            assert_eq!(keep.since(&whole, day(now)), since, "{keep:?}, {now}");
            assert_eq!(keep.since(&[], day(now)), None);
        }
    }
}
