//! Finds the archive files that no backup needs any more.

use std::path::{Path, PathBuf};

use chrono::{DateTime, Utc};
use quorate_mysqld::FileLock;
use quorate_types::GtidSet;

use crate::store::archive::{ARCHIVE_LOCK_FILE, ArchiveCatalog, parse_file_number};

/// Returns the paths and sizes of the leading archive files that are older than `cutoff` and whose
/// transactions are in every one of `backup_sets`, the GTID sets of the remaining backups.
pub(crate) fn expired_archive_files(
    archive: &Path,
    backup_sets: &[GtidSet],
    cutoff: DateTime<Utc>,
) -> anyhow::Result<Vec<(PathBuf, u64)>> {
    let mut files = ArchiveCatalog::read_live(archive)?.files;
    // A file is older than the first transaction of any later file. Its own timestamps are not
    // used, since a clock may have been ahead for a while.
    let old = files.iter().rposition(|file| file.first < cutoff);
    // Always keep the last closed file, which records where archiving resumes.
    let closed = files
        .iter()
        .filter(|file| parse_file_number(&file.name).is_some());
    files.truncate(closed.count().saturating_sub(1).min(old.unwrap_or(0)));
    let mut expired = Vec::new();
    for file in files {
        let gtids = file.gtids()?;
        if !backup_sets.iter().all(|set| set.contains_set(&gtids)) {
            break;
        }
        let path = archive.join(&file.name);
        if path.exists() {
            expired.push((path, file.bytes));
        }
    }
    Ok(expired)
}

/// Removes deleted files from the catalog and the index. Does nothing while `quorate archive` is
/// running, because that process does it itself.
pub(crate) fn sync_catalog_after_prune(archive: &Path) -> anyhow::Result<()> {
    if archive.is_dir()
        && let Some(_lock) = FileLock::try_acquire(&archive.join(ARCHIVE_LOCK_FILE))?
    {
        let mut catalog = ArchiveCatalog::read(archive)?;
        if catalog.remove_deleted_entries(archive)? {
            catalog.save(archive)?;
        }
    }
    Ok(())
}
