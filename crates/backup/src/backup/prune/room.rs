//! Deletes the oldest backups early, so that a new one fits on the disk (`--prune-if-full`).

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::AtomicBool;

use anyhow::Context;
use quorate_client::output::time::now;
use quorate_storage::free_bytes;

use super::{PruneOutcome, PrunePlan, check_cancelled, prune_locked, remove_dirs};
use crate::backup::retention::RetentionPolicy;
use crate::replay::MYSQLD_OVERHEAD_BYTES;
use crate::store::archive::ArchiveCatalog;
use crate::store::{BackupStore, cluster_id_from_dir, partial_backups};

/// Makes room for a backup in a cluster's directory, whose backup lock the caller holds. Deletes
/// nothing if the backup would not fit anyway.
pub(in crate::backup) fn make_room(
    dir: &Path,
    stored_bytes: u64,
    restored_bytes: u64,
    cancelled: &AtomicBool,
) -> anyhow::Result<()> {
    remove_dirs(partial_backups(dir)?, cancelled)?;
    let free = free_bytes(dir)
        .with_context(|| format!("failed to determine the free space in {}", dir.display()))?;
    // Also leave room for as much archive as since the last backup, and for a trial restore, which
    // writes that archive twice more.
    let spare = MYSQLD_OVERHEAD_BYTES + 3 * recent_archive_bytes(dir)?;
    let wanted = stored_bytes
        .saturating_add(restored_bytes)
        .saturating_add(spare);
    let Some(count) = count_to_keep(dir, stored_bytes..=wanted, free, cancelled)? else {
        return Ok(());
    };
    check_cancelled(cancelled)?;
    eprintln!(
        "warning: the disk of {} is too small for the retention policy: keeping only the newest \
         {count} of the existing backups",
        dir.display()
    );
    match prune_locked(dir, RetentionPolicy::Count(count), cancelled)? {
        PruneOutcome::Busy(reason) => eprintln!("{reason}: nothing was deleted"),
        PruneOutcome::Done(report) => eprint!("{report}"),
    }
    Ok(())
}

/// Returns how many of the newest backups to keep, or `None` if nothing should be deleted. `goal`
/// ranges from the size of the backup to the free space that is wanted before it.
pub(super) fn count_to_keep(
    dir: &Path,
    goal: RangeInclusive<u64>,
    free: u64,
    cancelled: &AtomicBool,
) -> anyhow::Result<Option<usize>> {
    let (cluster, store) = (cluster_id_from_dir(dir)?, BackupStore::open(dir)?);
    let (bytes, wanted) = goal.into_inner();
    if free >= wanted {
        return Ok(None);
    }
    // These are the backups that `RetentionPolicy::Count` counts.
    let complete: Vec<_> = (store.backups.iter().rev())
        .filter(|backup| backup.manifest.cluster == cluster)
        .filter(|backup| backup.first_missing_file().is_none())
        .collect();
    let newest_good = complete.iter().position(|backup| {
        let problems = backup.manifest.verify_files(&backup.dir, cancelled, drop);
        problems.is_empty()
    });
    check_cancelled(cancelled)?;
    let Some(newest_good) = newest_good else {
        return Ok(None);
    };
    let mut chosen = None;
    for count in (newest_good + 1..=complete.len()).rev() {
        let freed = PrunePlan::find(dir, RetentionPolicy::Count(count), now())?.size_bytes();
        chosen = (freed > 0 && free + freed > bytes).then_some(count);
        if free + freed >= wanted {
            break;
        }
    }
    Ok(chosen)
}

/// Returns the size of the archive files that end after the newest backup.
fn recent_archive_bytes(dir: &Path) -> anyhow::Result<u64> {
    let store = BackupStore::open(dir)?;
    let since = store.backups.last().map(|backup| backup.manifest.ended);
    let files = ArchiveCatalog::read_live(&store.archive)?.files.into_iter();
    let recent = files.filter(|file| Some(file.latest) > since);
    Ok(recent.map(|file| file.bytes).sum())
}
