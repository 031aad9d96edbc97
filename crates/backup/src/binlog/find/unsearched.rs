//! The periods whose transactions a search of the archive cannot see.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::Path;

use chrono::{DateTime, Utc};
use quorate_client::output::time::format_time;
use quorate_types::GtidSet;
use serde::Serialize;

use crate::store::archive::ArchiveCatalog;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum UnsearchedReason {
    BeforeArchive,
    Gap,
    MissingFile,
    CorruptFile,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct UnsearchedPeriod {
    since: DateTime<Utc>,
    until: DateTime<Utc>,
    reason: UnsearchedReason,
}

impl UnsearchedPeriod {
    /// Returns the part of `missing` that lies within `searched`, if any.
    pub(super) fn within(
        searched: &RangeInclusive<DateTime<Utc>>,
        missing: RangeInclusive<DateTime<Utc>>,
        reason: UnsearchedReason,
    ) -> Option<Self> {
        let since = *searched.start().max(missing.start());
        let until = *searched.end().min(missing.end());
        (since <= until).then_some(Self {
            since,
            until,
            reason,
        })
    }

    /// Returns the parts of `searched` with transactions that were pruned or never archived. `end` is the time that the
    /// archive reaches.
    pub(super) fn outside_of(
        catalog: &ArchiveCatalog,
        dir: &Path,
        searched: &RangeInclusive<DateTime<Utc>>,
        end: DateTime<Utc>,
    ) -> anyhow::Result<Vec<Self>> {
        let (mut periods, mut covered) = (Vec::new(), GtidSet::default());
        let (mut since, mut reason) = (DateTime::<Utc>::MIN_UTC, UnsearchedReason::BeforeArchive);
        for file in &catalog.files {
            let before = file.previous_gtids()?;
            if reason == UnsearchedReason::BeforeArchive || !before.difference(&covered).is_empty()
            {
                periods.extend(Self::within(searched, since..=file.earliest(dir), reason));
            }
            covered.union(&before);
            covered.union(&file.gtids()?);
            (since, reason) = (file.latest, UnsearchedReason::Gap);
        }
        if catalog.files.is_empty() || !catalog.skipped()?.difference(&covered).is_empty() {
            periods.extend(Self::within(searched, since..=end, reason));
        }
        Ok(periods)
    }
}

impl fmt::Display for UnsearchedPeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            UnsearchedReason::BeforeArchive => "the archive starts later",
            UnsearchedReason::Gap => "the archive has a gap",
            UnsearchedReason::MissingFile => "a file of the archive is missing",
            UnsearchedReason::CorruptFile => "a file of the archive is partly corrupt",
        };
        let [since, until] = [self.since, self.until].map(format_time);
        write!(f, "{since} to {until}, because {reason}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::testing::{binlog_file, record_gap, set};

    #[test]
    fn start_and_gaps_of_the_archive_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let files = [("1-9", 10..20), ("1-19", 20..30), ("1-39", 40..50)];
        for (number, (before, sequences)) in (1..).zip(files) {
            let path = dir.path().join(format!("binlog.00000{number}"));
            std::fs::write(path, binlog_file(&set(before), sequences).0).unwrap();
        }
        record_gap(dir.path(), &set("1-55"));
        let catalog = ArchiveCatalog::read_live(dir.path()).unwrap();
        let at = |second| DateTime::from_timestamp(second, 0).unwrap();
        let search = |since, until| -> Vec<_> {
            let periods = UnsearchedPeriod::outside_of(
                &catalog,
                dir.path(),
                &(at(since)..=at(until)),
                at(60),
            );
            let periods = periods.unwrap().into_iter();
            periods
                .map(|it| (it.since.timestamp(), it.until.timestamp(), it.reason))
                .collect()
        };
        let (start, gap) = (UnsearchedReason::BeforeArchive, UnsearchedReason::Gap);
        assert_eq!(
            search(5, 99),
            [(5, 10, start), (29, 40, gap), (49, 60, gap)]
        );
        assert_eq!(search(12, 28), []);
    }
}
