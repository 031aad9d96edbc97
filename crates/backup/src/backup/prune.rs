//! Deletes expired backups, and the archive files that only those backups needed.
//!
//! **Crash safety.** An expired backup is first renamed to `*.partial`, so it no longer counts as a
//! backup. The next backup or prune removes whatever is left of it. Archive files are deleted
//! oldest first, and only when no remaining backup needs them.

mod report;
mod room;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail, ensure};
use chrono::{DateTime, TimeDelta, Utc};
use quorate_mysqld::{FileLock, sync_dir};

pub(super) use self::report::PruneReport;
pub(super) use self::room::make_room;
use quorate_client::output::interrupt::run_interruptible;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::time::now;

use self::report::RetentionExemptBackup;
use super::retention::RetentionPolicy;
use super::sink::BACKUP_LOCK_FILE;
use crate::store::expired::{expired_archive_files, sync_catalog_after_prune};
use crate::store::locks::StoreDeleteLock;
use crate::store::manifest::{BackupManifest, MANIFEST_FILE};
use crate::store::{ARCHIVE_DIR, BackupStore, StoredBackup, cluster_id_from_dir, partial_backups};

/// Safety margin for deleting archive files. The next backup may come from a replica that lags
/// behind the source of the previous one, and then needs older transactions.
const REPLICA_LAG_MARGIN: TimeDelta = TimeDelta::hours(1);

/// Delete the backups and archive files that a retention policy no longer needs.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct PruneArgs {
    /// The directory that `quorate backup create` writes to, or one cluster's subdirectory of it.
    #[arg(value_name = "DIR")]
    pub(super) dir: PathBuf,
    /// Retention policy: `14d` keeps every point in time from 14 days before the newest backup; `7`
    /// keeps the newest 7 backups and every point in time since.
    #[arg(long, value_name = "TIME|NUMBER")]
    pub(super) keep: RetentionPolicy,
    /// Only show what would be deleted.
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// The result of an attempt to prune a cluster's backup directory.
pub(super) enum PruneOutcome {
    /// Nothing was deleted, because a backup or restore is using the directory. Holds the reason.
    Busy(String),
    Done(PruneReport),
}

/// The backups and archive files of one cluster that the retention policy no longer needs.
#[derive(Default)]
pub(super) struct PrunePlan {
    backups: Vec<StoredBackup>,
    /// Expired archive files with their sizes in bytes, oldest first.
    files: Vec<(PathBuf, u64)>,
    exemptions: Vec<RetentionExemptBackup>,
}

/// Runs `quorate backup prune`, which applies the retention policy without taking a backup.
pub(super) async fn run(args: &PruneArgs) -> anyhow::Result<()> {
    let is_backup = args.dir.join(MANIFEST_FILE).exists();
    ensure!(
        !is_backup,
        "{} is a single backup: pass its parent directory to `quorate backup prune`",
        args.dir.display()
    );
    let (dir, policy) = (BackupStore::find_one(&args.dir)?.dir, args.keep);
    let report = match args.dry_run {
        true => PruneReport::new(&dir, PrunePlan::find(&dir, policy, now())?, true),
        false => match run_interruptible(move |cancelled| prune(&dir, policy, cancelled)).await?? {
            PruneOutcome::Busy(reason) => bail!("{reason}: nothing was deleted, try again later"),
            PruneOutcome::Done(report) => report,
        },
    };
    args.output
        .print(&report, |report| match report.to_string() {
            text if text.is_empty() => "nothing to delete\n".to_owned(),
            text => text,
        })
}

/// Applies the retention policy to the cluster's directory after a successful backup. Returns
/// `None` if the directory is in use.
pub(super) async fn after_backup(
    dir: PathBuf,
    policy: RetentionPolicy,
) -> anyhow::Result<Option<PruneReport>> {
    match run_interruptible(move |cancelled| prune(&dir, policy, cancelled)).await?? {
        PruneOutcome::Busy(reason) => {
            eprintln!("{reason}: expired backups are kept until the next backup");
            Ok(None)
        }
        PruneOutcome::Done(report) => {
            eprint!("{report}");
            Ok(Some(report))
        }
    }
}

/// Deletes the expired backups and archive files in a cluster's directory. Fails early if `cancelled`
/// is set.
pub(super) fn prune(
    dir: &Path,
    policy: RetentionPolicy,
    cancelled: &AtomicBool,
) -> anyhow::Result<PruneOutcome> {
    cluster_id_from_dir(dir)?;
    let lock = FileLock::try_acquire(&dir.join(BACKUP_LOCK_FILE));
    let Some(_lock) =
        lock.with_context(|| format!("failed to lock backup directory {}", dir.display()))?
    else {
        let reason = format!("a backup is currently being written to {}", dir.display());
        return Ok(PruneOutcome::Busy(reason));
    };
    prune_locked(dir, policy, cancelled)
}

/// Does the work of [`prune`] for a caller that holds the directory's backup lock.
fn prune_locked(
    dir: &Path,
    policy: RetentionPolicy,
    cancelled: &AtomicBool,
) -> anyhow::Result<PruneOutcome> {
    remove_dirs(partial_backups(dir)?, cancelled)?;
    let archive = dir.join(ARCHIVE_DIR);
    let Some(delete_lock) = StoreDeleteLock::try_acquire(&[dir.to_owned(), archive.clone()])?
    else {
        let reason = format!("a restore is currently reading from {}", dir.display());
        return Ok(PruneOutcome::Busy(reason));
    };
    let plan = PrunePlan::find(dir, policy, now())?;
    for backup in &plan.backups {
        let partial_path = backup.partial_path();
        std::fs::rename(&backup.dir, &partial_path)
            .with_context(|| format!("failed to rename {}", backup.dir.display()))?;
    }
    sync_dir(dir).with_context(|| format!("failed to sync {}", dir.display()))?;
    for (path, _) in &plan.files {
        check_cancelled(cancelled)?;
        std::fs::remove_file(path)
            .with_context(|| format!("failed to delete {}", path.display()))?;
    }
    sync_catalog_after_prune(&archive)?;
    // Release the lock now: removing the renamed backups is slow, and readers no longer see them.
    drop(delete_lock);
    remove_dirs(partial_backups(dir)?, cancelled)?;
    Ok(PruneOutcome::Done(PruneReport::new(dir, plan, false)))
}

fn remove_dirs(dirs: Vec<PathBuf>, cancelled: &AtomicBool) -> anyhow::Result<()> {
    for dir in dirs {
        check_cancelled(cancelled)?;
        std::fs::remove_dir_all(&dir)
            .with_context(|| format!("failed to delete {}", dir.display()))?;
    }
    Ok(())
}

fn check_cancelled(cancelled: &AtomicBool) -> anyhow::Result<()> {
    match cancelled.load(Ordering::Relaxed) {
        true => bail!("interrupted: the next prune will delete the remaining files"),
        false => Ok(()),
    }
}

impl PrunePlan {
    /// Determines what `policy` allows to be deleted from a cluster's directory, without changing
    /// anything.
    pub(super) fn find(
        dir: &Path,
        policy: RetentionPolicy,
        now: DateTime<Utc>,
    ) -> anyhow::Result<Self> {
        let cluster = cluster_id_from_dir(dir)?;
        let store = BackupStore::open(dir)?;
        let mut plan = Self::default();
        let (own, foreign): (Vec<_>, Vec<_>) =
            (store.backups.into_iter()).partition(|backup| backup.manifest.cluster == cluster);
        for backup in foreign {
            plan.exempt(&backup.dir, "the backup belongs to a different cluster");
        }
        let intact = own
            .iter()
            .filter(|backup| backup.first_missing_file().is_none());
        let intact: Vec<_> = intact.map(|backup| backup.manifest.ended).collect();
        let Some(cutoff) = policy.cutoff(&intact, now) else {
            return Ok(plan);
        };
        // Restoring to the cutoff needs the newest backup taken at or before it.
        let oldest_needed = intact.iter().rfind(|ended| **ended <= cutoff);
        let oldest_needed = *oldest_needed.unwrap_or(&intact[0]);
        let (mut backup_sets, mut until) = (Vec::new(), cutoff);
        for backup in own {
            let BackupManifest { ended, begun, .. } = backup.manifest;
            if ended < oldest_needed && backup.has_original_name() {
                plan.backups.push(backup);
                continue;
            }
            if ended < oldest_needed {
                plan.exempt(&backup.dir, "the backup was renamed or is a symbolic link");
            }
            backup_sets.push(backup.manifest.guaranteed_gtids()?);
            until = until.min(begun - REPLICA_LAG_MARGIN);
        }
        // A backup with an unreadable manifest (from a newer Quorate version, for example) may need
        // any archive file.
        let unreadable = store.unreadable.iter();
        let unreadable: Vec<_> = unreadable
            .filter(|(dir, _)| dir.join(MANIFEST_FILE).try_exists().unwrap_or(true))
            .collect();
        for (dir, reason) in &unreadable {
            plan.exempt(dir, &format!("{reason}. The entire archive is kept too"));
        }
        if unreadable.is_empty() {
            plan.files = self::expired_archive_files(&store.archive, &backup_sets, until)?;
        }
        Ok(plan)
    }

    /// Returns the total size of the expired backups and archive files.
    fn size_bytes(&self) -> u64 {
        let backups = self.backups.iter();
        let backup_bytes: u64 = backups.map(|backup| backup.manifest.stored_bytes()).sum();
        backup_bytes + self.files.iter().map(|(_, bytes)| bytes).sum::<u64>()
    }

    fn exempt(&mut self, path: &Path, reason: &str) {
        self.exemptions.push(RetentionExemptBackup {
            path: path.to_owned(),
            reason: reason.to_owned(),
        });
    }
}

#[cfg(test)]
mod restorable;
#[cfg(test)]
pub(super) mod tests;
