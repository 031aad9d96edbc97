//! Computes the restorable time ranges from manifests, the archive catalog and file sizes, without
//! verifying checksums.

use std::path::PathBuf;

use chrono::{DateTime, SubsecRound, TimeDelta, Utc};

use super::{Chain, MOMENT, Sources};
use crate::say::time::{show, show_exactly};
use crate::store::Backup;
use crate::store::archive::ArchivedFile;

impl Sources {
    /// Returns a sentence that describes the restorable time ranges.
    pub(crate) fn range(&self) -> anyhow::Result<String> {
        let mut ranges = Vec::<(DateTime<Utc>, DateTime<Utc>)>::new();
        for (number, backup) in self.backups.iter().enumerate() {
            let from = backup.manifest.ended;
            let next = self.backups.get(number + 1);
            let Some(end) = self.end_of(backup)? else {
                continue;
            };
            // Later times are restored from the next backup. A backup's own end time needs no
            // archive.
            let to = next.map_or(end, |next| end.min(next.manifest.ended - MOMENT));
            let to = to.max(from);
            match ranges.last_mut().filter(|(_, last)| *last >= from - MOMENT) {
                Some((_, last)) => *last = to.max(*last),
                None => ranges.push((from, to)),
            }
        }
        let (mut any, mut alone) = (Vec::new(), Vec::new());
        for (from, to) in ranges {
            // Times are shown in whole seconds, so round the start up to keep it restorable.
            let second = (from + TimeDelta::seconds(1) - MOMENT).trunc_subsecs(0);
            match second <= to && from < to {
                true => any.push(format!("from {} to {}", show(second), show(to))),
                false => alone.push(format!("\"{}\"", show_exactly(from))),
            }
        }
        let between = match any.len() + alone.len() {
            0 | 1 => "",
            _ => "; the transactions in between are missing",
        };
        let (any, alone) = (any.join(", and "), alone.join(" or "));
        Ok(match (any.is_empty(), alone.is_empty()) {
            (true, true) => "Nothing can be restored: no backup is intact".to_owned(),
            (true, false) => {
                format!("Only the state of a backup can be restored, with `--at` {alone}{between}")
            }
            (false, true) => format!("Point-in-time recovery is possible {any}{between}"),
            (false, false) => format!(
                "Point-in-time recovery is possible {any}, and a backup alone can be restored with \
                 `--at` {alone}{between}"
            ),
        })
    }

    /// Returns the latest time that can be restored from `backup` and the archive, or `None` if
    /// there is none because files are missing or truncated.
    fn end_of(&self, backup: &Backup) -> anyhow::Result<Option<DateTime<Utc>>> {
        if backup.lacks().is_some() {
            return Ok(None);
        }
        let chain = Chain::from(&backup.manifest.surely_has()?, &self.list)?;
        let mut behind = chain
            .files
            .iter()
            .skip_while(|file| self.is_there(file))
            .peekable();
        let end = chain.end(self.reached).or(Some(backup.manifest.ended));
        if behind.peek().is_none() {
            return Ok(end);
        }
        // A restore needs every file up to the last one that has a transaction at or before the
        // target time.
        let first = behind.map(|file| file.earliest(&self.archive)).min();
        let before = first.map(|first| first - MOMENT);
        Ok(end.min(before))
    }

    /// Returns the missing or truncated files: the first one of each backup, and all archive files
    /// needed after a backup.
    pub(crate) fn lost(&self) -> anyhow::Result<Vec<PathBuf>> {
        let mut lost: Vec<_> = self.backups.iter().filter_map(Backup::lacks).collect();
        for backup in &self.backups {
            let chain = Chain::from(&backup.manifest.surely_has()?, &self.list)?;
            let files = chain.files.into_iter().filter(|file| !self.is_there(file));
            lost.extend(files.map(|file| file.path(&self.archive)));
        }
        lost.sort();
        lost.dedup();
        Ok(lost)
    }

    fn is_there(&self, file: &ArchivedFile) -> bool {
        let found = file.path(&self.archive).metadata();
        found.is_ok_and(|found| found.len() >= file.bytes)
    }
}
