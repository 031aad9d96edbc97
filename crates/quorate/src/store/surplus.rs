//! Finds the archive files that no backup needs any more.

use std::path::{Path, PathBuf};

use chrono::{DateTime, Utc};
use quorate_mysqld::FileLock;
use quorate_types::GtidSet;

use crate::store::archive::{LOCK, List, number};

/// Returns the paths and sizes of the leading archive files that are older than `until` and whose
/// transactions are in every one of `sets`, the GTID sets of the remaining backups.
pub(crate) fn surplus(
    archive: &Path,
    sets: &[GtidSet],
    until: DateTime<Utc>,
) -> anyhow::Result<Vec<(PathBuf, u64)>> {
    let mut files = List::look(archive)?.files;
    // A file is older than the first transaction of any later file. Its own timestamps are not
    // used, since a clock may have been ahead for a while.
    let old = files.iter().rposition(|file| file.first < until);
    // Always keep the last closed file, which records where archiving resumes.
    let whole = files.iter().filter(|file| number(&file.name).is_some());
    files.truncate(whole.count().saturating_sub(1).min(old.unwrap_or(0)));
    let mut surplus = Vec::new();
    for file in files {
        let gtids = file.gtids()?;
        if !sets.iter().all(|set| set.contains_set(&gtids)) {
            break;
        }
        let path = archive.join(&file.name);
        if path.exists() {
            surplus.push((path, file.bytes));
        }
    }
    Ok(surplus)
}

/// Removes deleted files from the catalog and the index. Does nothing while `quorate archive` is
/// running, because that process does it itself.
pub(crate) fn forget_deleted(archive: &Path) -> anyhow::Result<()> {
    if archive.is_dir()
        && let Some(_lock) = FileLock::try_acquire(&archive.join(LOCK))?
    {
        let mut list = List::read(archive)?;
        if list.forget_deleted(archive)? {
            list.save(archive)?;
        }
    }
    Ok(())
}
