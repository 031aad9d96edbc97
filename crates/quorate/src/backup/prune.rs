//! Deletes expired backups, and the archive files that only those backups needed.
//!
//! **Crash safety.** An expired backup is first renamed to `*.partial`, so it no longer counts as a
//! backup. The next backup or prune removes whatever is left of it. Archive files are deleted
//! oldest first, and only when no remaining backup needs them.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail, ensure};
use chrono::{DateTime, TimeDelta, Utc};
use quorate_mysqld::{FileLock, sync_folder};

use super::keep::Keep;
use super::sink::LOCK;
use crate::say::interrupt::interruptible;
use crate::say::size::size;
use crate::say::time::now;
use crate::store::manifest::{MANIFEST, Manifest};
use crate::store::reading::Deleting;
use crate::store::surplus::{forget_deleted, surplus};
use crate::store::{ARCHIVE, Backup, Store, cluster_of, leftovers};

/// Safety margin for deleting archive files. The next backup may come from a replica that lags
/// behind the source of the previous one, and then needs older transactions.
const LAG_MAX: TimeDelta = TimeDelta::hours(1);

/// The result of an attempt to prune a cluster's backup directory.
pub(super) enum Pruned {
    /// Nothing was deleted, because a backup or restore is using the directory. Holds the reason.
    Busy(String),
    Done(Surplus),
}

/// The backups and archive files of one cluster that the retention policy no longer needs.
#[derive(Default)]
pub(super) struct Surplus {
    backups: Vec<Backup>,
    /// Expired archive files with their sizes in bytes, oldest first.
    files: Vec<(PathBuf, u64)>,
    /// One message for each backup that is exempt from deletion, with the reason.
    stays: Vec<String>,
}

/// Runs `quorate backup --prune`, which applies the retention policy without taking a backup.
pub(super) async fn run(folder: &Path, keep: Keep, dry_run: bool) -> anyhow::Result<()> {
    let is_backup = folder.join(MANIFEST).exists();
    ensure!(
        !is_backup,
        "{} is a single backup: pass its parent directory to --prune",
        folder.display()
    );
    let folder = Store::find_one(folder)?.folder;
    let said = match dry_run {
        true => Surplus::find(&folder, keep, now())?.say("would delete"),
        false => match interruptible(move |stopped| prune(&folder, keep, stopped)).await?? {
            Pruned::Busy(why) => bail!("{why}: nothing was deleted, try again later"),
            Pruned::Done(surplus) => surplus.say("deleted"),
        },
    };
    match said.is_empty() {
        true => println!("nothing to delete"),
        false => print!("{said}"),
    }
    Ok(())
}

/// Applies the retention policy to the cluster's directory after a successful backup.
pub(super) async fn after_backup(folder: PathBuf, keep: Keep) -> anyhow::Result<()> {
    match interruptible(move |stopped| prune(&folder, keep, stopped)).await?? {
        Pruned::Busy(why) => eprintln!("{why}: expired backups are kept until the next backup"),
        Pruned::Done(surplus) => eprint!("{}", surplus.say("deleted")),
    }
    Ok(())
}

/// Deletes the expired backups and archive files in a cluster's directory. Fails early if `stopped`
/// is set.
pub(super) fn prune(folder: &Path, keep: Keep, stopped: &AtomicBool) -> anyhow::Result<Pruned> {
    cluster_of(folder)?;
    let lock = FileLock::try_acquire(&folder.join(LOCK));
    let Some(_lock) = lock.with_context(|| format!("failed to lock backup directory {}", folder.display()))? else {
        let why = format!("a backup is currently being written to {}", folder.display());
        return Ok(Pruned::Busy(why));
    };
    remove(leftovers(folder)?, stopped)?;
    let archive = folder.join(ARCHIVE);
    let Some(deleting) = Deleting::begin(&[folder.to_owned(), archive.clone()])? else {
        let why = format!("a restore is currently reading from {}", folder.display());
        return Ok(Pruned::Busy(why));
    };
    let surplus = Surplus::find(folder, keep, now())?;
    for backup in &surplus.backups {
        let hidden = backup.hidden();
        std::fs::rename(&backup.folder, &hidden)
            .with_context(|| format!("failed to rename {}", backup.folder.display()))?;
    }
    sync_folder(folder).with_context(|| format!("failed to sync {}", folder.display()))?;
    for (path, _) in &surplus.files {
        go_on(stopped)?;
        std::fs::remove_file(path).with_context(|| format!("failed to delete {}", path.display()))?;
    }
    forget_deleted(&archive)?;
    // Release the lock now: removing the renamed backups is slow, and readers no longer see them.
    drop(deleting);
    remove(leftovers(folder)?, stopped)?;
    Ok(Pruned::Done(surplus))
}

fn remove(folders: Vec<PathBuf>, stopped: &AtomicBool) -> anyhow::Result<()> {
    for folder in folders {
        go_on(stopped)?;
        std::fs::remove_dir_all(&folder).with_context(|| format!("failed to delete {}", folder.display()))?;
    }
    Ok(())
}

fn go_on(stopped: &AtomicBool) -> anyhow::Result<()> {
    match stopped.load(Ordering::Relaxed) {
        true => bail!("interrupted: the next prune will delete the remaining files"),
        false => Ok(()),
    }
}

impl Surplus {
    /// Determines what `keep` allows to be deleted from a cluster's directory, without changing
    /// anything.
    pub(super) fn find(folder: &Path, keep: Keep, now: DateTime<Utc>) -> anyhow::Result<Self> {
        let cluster = cluster_of(folder)?;
        let store = Store::open(folder)?;
        let mut surplus = Self::default();
        let (own, foreign): (Vec<_>, Vec<_>) =
            (store.backups.into_iter()).partition(|backup| backup.manifest.cluster == cluster);
        for backup in foreign {
            surplus.stay(&backup.folder, "the backup belongs to a different cluster");
        }
        let whole = own.iter().filter(|backup| backup.lacks().is_none());
        let whole: Vec<_> = whole.map(|backup| backup.manifest.ended).collect();
        let Some(since) = keep.since(&whole, now) else {
            return Ok(surplus);
        };
        // Restoring to the cutoff needs the newest backup taken at or before it.
        let first = whole.iter().rfind(|ended| **ended <= since);
        let first = *first.unwrap_or(&whole[0]);
        let (mut sets, mut until) = (Vec::new(), since);
        for backup in own {
            let Manifest { ended, begun, .. } = backup.manifest;
            if ended < first && backup.has_its_name() {
                surplus.backups.push(backup);
                continue;
            }
            if ended < first {
                surplus.stay(&backup.folder, "the backup was renamed or is a symbolic link");
            }
            sets.push(backup.manifest.surely_has()?);
            until = until.min(begun - LAG_MAX);
        }
        // A backup with an unreadable manifest (from a newer Quorate version, for example) may need
        // any archive file.
        let unread = store.unread.iter();
        let unread: Vec<_> = unread
            .filter(|(folder, _)| folder.join(MANIFEST).exists())
            .collect();
        for (folder, why) in &unread {
            surplus.stay(folder, &format!("{why}. The entire archive is kept too"));
        }
        if unread.is_empty() {
            surplus.files = self::surplus(&store.archive, &sets, until)?;
        }
        Ok(surplus)
    }

    fn stay(&mut self, what: &Path, why: &str) {
        self.stays.push(format!("keeping {}: {why}", what.display()));
    }

    /// Returns a human-readable summary. `deleted` is the verb to use: "deleted" or "would delete".
    pub(super) fn say(&self, deleted: &str) -> String {
        let mut lines = Vec::new();
        for backup in &self.backups {
            let (folder, bytes) = (backup.folder.display(), size(backup.manifest.bytes()));
            lines.push(format!("{deleted} {folder} ({bytes})"));
        }
        if let Some((last, _)) = self.files.last() {
            let bytes = size(self.files.iter().map(|(_, bytes)| bytes).sum());
            let count = self.files.len();
            let last = last.display();
            lines.push(format!(
                "{deleted} {count} archive files, up to {last} ({bytes})"
            ));
        }
        lines.extend(self.stays.iter().cloned());
        lines.iter().map(|line| format!("{line}\n")).collect()
    }
}

#[cfg(test)]
mod restorable;
#[cfg(test)]
mod tests;
