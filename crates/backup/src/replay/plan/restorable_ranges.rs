//! Computes the restorable time ranges from manifests, the archive catalog and file sizes, without
//! verifying checksums.

use std::path::PathBuf;

use chrono::{DateTime, SubsecRound, TimeDelta, Utc};
use quorate_client::output::time::{format_time, format_time_exact};
use serde::Serialize;

use super::{BackupsAndBinlogArchive, ContiguousArchiveFiles, TIME_RESOLUTION};
use crate::store::StoredBackup;
use crate::store::archive::ArchivedFile;

/// A period in which every point in time can be restored, including both ends.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct RestorableRange {
    pub(crate) from: DateTime<Utc>,
    pub(crate) to: DateTime<Utc>,
}

/// Returns a sentence that describes `ranges`.
pub(crate) fn format_ranges(ranges: &[RestorableRange]) -> String {
    let (mut intervals, mut backup_times) = (Vec::new(), Vec::new());
    for &RestorableRange { from, to } in ranges {
        // Times are shown in whole seconds, so round the start up to keep it restorable.
        let second = (from + TimeDelta::seconds(1) - TIME_RESOLUTION).trunc_subsecs(0);
        match second <= to && from < to {
            true => intervals.push(format!(
                "from {} to {}",
                format_time(second),
                format_time(to)
            )),
            false => backup_times.push(format!("\"{}\"", format_time_exact(from))),
        }
    }
    let gap_note = match intervals.len() + backup_times.len() {
        0 | 1 => "",
        _ => "; the transactions in between are missing",
    };
    let (intervals, backup_times) = (intervals.join(", and "), backup_times.join(" or "));
    match (intervals.is_empty(), backup_times.is_empty()) {
        (true, true) => "Nothing can be restored: no backup is intact".to_owned(),
        (true, false) => {
            format!(
                "Only the state of a backup can be restored, with `--at` {backup_times}{gap_note}"
            )
        }
        (false, true) => format!("Point-in-time recovery is possible {intervals}{gap_note}"),
        (false, false) => format!(
            "Point-in-time recovery is possible {intervals}, and a backup alone can be restored \
             with `--at` {backup_times}{gap_note}"
        ),
    }
}

impl BackupsAndBinlogArchive {
    /// Returns a sentence that describes the restorable time ranges.
    pub(crate) fn describe_ranges(&self) -> anyhow::Result<String> {
        Ok(format_ranges(&self.restorable_ranges()?))
    }

    /// Returns the restorable time ranges, oldest first.
    pub(crate) fn restorable_ranges(&self) -> anyhow::Result<Vec<RestorableRange>> {
        let mut ranges = Vec::<RestorableRange>::new();
        for (number, backup) in self.backups.iter().enumerate() {
            let from = backup.manifest.ended;
            let next = self.backups.get(number + 1);
            let Some(end) = self.restorable_until(backup)? else {
                continue;
            };
            // Later times are restored from the next backup. A backup's own end time needs no
            // archive.
            let to = next.map_or(end, |next| end.min(next.manifest.ended - TIME_RESOLUTION));
            let to = to.max(from);
            match ranges
                .last_mut()
                .filter(|last| last.to >= from - TIME_RESOLUTION)
            {
                Some(last) => last.to = to.max(last.to),
                None => ranges.push(RestorableRange { from, to }),
            }
        }
        Ok(ranges)
    }

    /// Returns the latest time that can be restored from `backup` and the archive, or `None` if
    /// there is none because files are missing or truncated.
    fn restorable_until(&self, backup: &StoredBackup) -> anyhow::Result<Option<DateTime<Utc>>> {
        if backup.first_missing_file().is_some() {
            return Ok(None);
        }
        let chain = ContiguousArchiveFiles::starting_after(
            &backup.manifest.guaranteed_gtids()?,
            &self.catalog,
        )?;
        let mut from_first_missing = chain
            .files
            .iter()
            .skip_while(|file| self.is_present(file))
            .peekable();
        let end = chain
            .end_time(self.complete_until)
            .or(Some(backup.manifest.ended));
        if from_first_missing.peek().is_none() {
            return Ok(end);
        }
        // A restore needs every file up to the last one that has a transaction at or before the
        // target time.
        let first = from_first_missing
            .map(|file| file.earliest(&self.archive))
            .min();
        let before = first.map(|first| first - TIME_RESOLUTION);
        Ok(end.min(before))
    }

    /// Returns the missing or truncated files: the first one of each backup, and all archive files
    /// needed after a backup.
    pub(crate) fn missing_files(&self) -> anyhow::Result<Vec<PathBuf>> {
        let mut missing: Vec<_> = self
            .backups
            .iter()
            .filter_map(StoredBackup::first_missing_file)
            .collect();
        for backup in &self.backups {
            let chain = ContiguousArchiveFiles::starting_after(
                &backup.manifest.guaranteed_gtids()?,
                &self.catalog,
            )?;
            let files = chain
                .files
                .into_iter()
                .filter(|file| !self.is_present(file));
            missing.extend(files.map(|file| file.path(&self.archive)));
        }
        missing.sort();
        missing.dedup();
        Ok(missing)
    }

    fn is_present(&self, file: &ArchivedFile) -> bool {
        let metadata = file.path(&self.archive).metadata();
        metadata.is_ok_and(|metadata| metadata.len() >= file.bytes)
    }
}
