//! Point-in-time recovery: rebuilds a data directory from a backup and the binlog archive.
//!
//! `plan` selects the backup and the archive files, and `stages` splits them wherever the cluster's
//! settings changed. `server` starts a private mysqld on a copy of the backup and replicates the
//! archive into it. Both `quorate restore` and `quorate backup --verify` use this module.

pub(crate) mod compare;
pub(crate) mod log;
pub(crate) mod plan;
pub(crate) mod server;
pub(crate) mod stages;
pub(crate) mod trial;
pub(crate) mod zone;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail, ensure};
use quorate_mysqld::{
    FileLock, FindOptions, Installation, RESTORED_SETTINGS, Version, default_cache, find_or_fetch,
    replace_file,
};
use quorate_storage::free_bytes;

use crate::files::access::make_folder;
use crate::replay::plan::{Plan, Sources};
use crate::replay::server::{Applied, Server};
use crate::replay::stages::Stages;
use crate::say::interrupt::{interruptible, unless_interrupted};
use crate::say::progress::Progress;
use crate::say::size::size;
use crate::say::time::{show, show_ms};
use crate::store::manifest::Manifest;
use crate::store::moment::Moment;

/// Extra disk space that the restore's mysqld needs for its redo log and relay log.
const OWN_BYTES: u64 = 256 << 20;
/// Lock file that allows only one restore at a time in a work directory.
const LOCK: &str = "restore.lock";

/// Restores the data up to `moment` in a work directory next to `out`. Call [`Work::finish`] to
/// move the result to `out`, or drop the work directory to discard it.
pub(crate) async fn restore(
    sources: Sources,
    moment: Moment,
    mysqld: Option<PathBuf>,
    out: &Path,
) -> anyhow::Result<(Work, Applied)> {
    let plan = interruptible(move |ended| sources.plan(moment, ended)).await??;
    say(&plan);
    let installation = find_mysqld(mysqld, &plan.backup.manifest).await?;
    let plan = interruptible(move |ended| check(plan, ended)).await??;

    // The path must be absolute, because mysqld runs in a different working directory.
    let work = Work::new(&std::path::absolute(out)?)?;
    let server = Server::new(&work.path, installation, &plan.backup.manifest)?;
    // Stop a mysqld left behind by a restore that was killed.
    server.end().await?;
    work.clear()?;
    let made = make(&work, &server, plan, moment).await;
    // Stop mysqld whether or not the restore succeeded.
    server.end().await?;
    Ok((work, made?))
}

fn say(plan: &Plan) {
    let manifest = &plan.backup.manifest;
    let (folder, ended) = (plan.backup.folder.display(), show(manifest.ended));
    eprintln!(
        "using backup {folder}, taken at {ended} ({})",
        size(manifest.bytes())
    );
    match plan.last {
        Some((gtid, at)) => {
            let (files, at) = (plan.files.len(), show_ms(at));
            eprintln!("the last transaction to restore is {gtid}, committed at {at}; replaying \
                 {files} archive files");
        }
        None => eprintln!("no archived transactions need to be applied to the backup"),
    }
}

/// Finds or downloads a mysqld that can run crash recovery on the cloned files of the backup.
async fn find_mysqld(mysqld: Option<PathBuf>, manifest: &Manifest) -> anyhow::Result<Installation> {
    let find = FindOptions {
        explicit: mysqld,
        cache: default_cache(),
    };
    let found = find_or_fetch(&find, &|what| eprintln!("{what}")).await?;
    let wanted = Version::parse(&manifest.server_version)?;
    ensure!(
        found.version.recovers(wanted) && found.version >= wanted,
        "the backup was taken with MySQL {wanted}, but the mysqld found is version {}: use \
         --mysqld to select one of series {} that is not older than the backup",
        found.version,
        wanted.series_name()
    );
    Ok(found)
}

/// Verifies the checksums of all backup files. The error lists every missing or corrupt file of the
/// backup and the archive.
fn check(plan: Plan, ended: &AtomicBool) -> anyhow::Result<Plan> {
    let (mut progress, mut read) = (Progress::new(), 0);
    let manifest = &plan.backup.manifest;
    let all = size(manifest.bytes());
    let mut faults = plan.faults.clone();
    faults.extend(manifest.faults(&plan.backup.folder, ended, |bytes| {
        read += bytes;
        progress.say(|| format!("checked {} of {all}", size(read)));
    }));
    if !faults.is_empty() {
        let way_out = plan.way_out.iter().map(|way_out| format!("\n{way_out}"));
        let way_out: String = way_out.collect();
        bail!("cannot restore because files are missing or corrupt; nothing was written:\n  {}{way_out}", faults.join("\n  "));
    }
    Ok(plan)
}

/// Copies the backup into the work directory and applies the planned transactions to it.
async fn make(work: &Work, server: &Server, plan: Plan, moment: Moment) -> anyhow::Result<Applied> {
    let applied: u64 = plan.files.iter().map(|file| file.end).sum();
    // mysqld writes each applied transaction twice, to the tables and to its binlog, and needs
    // space for its own files.
    let needed = plan.backup.manifest.bytes() + 2 * applied + OWN_BYTES;
    let free = free_bytes(&work.path)
        .with_context(|| format!("failed to determine the free space in {}", work.path.display()))?;
    ensure!(
        free > needed,
        "not enough disk space: {} has {} free, but the restore needs {}",
        work.path.display(),
        size(free),
        size(needed)
    );
    let (backup, data) = (plan.backup.clone(), work.data());
    interruptible(move |ended| copy(&backup.folder, &backup.manifest, &data, ended)).await??;
    let surely = plan.backup.manifest.surely_has()?;
    eprintln!(
        "applying {} transactions",
        plan.wanted.difference(&surely).count()
    );
    let (plan, stages) = interruptible(move |_| {
        let stages = Stages::of(&plan, moment);
        (plan, stages)
    })
    .await?;
    let why = format!("interrupted: the incomplete restore in {} is discarded", work.path.display());
    let apply = Box::pin(server.apply(&plan.backup.manifest, stages?));
    let applied = unless_interrupted(&why, apply).await?;
    if !applied.settings.is_empty() {
        let text = serde_json::to_vec_pretty(&applied.settings)?;
        let written = replace_file(&work.data(), RESTORED_SETTINGS, "settings.new", &text);
        written.context("failed to write the cluster's settings to the restored data directory")?;
    }
    say_applied(&plan, &applied);
    Ok(applied)
}

/// Prints the restored GTID set, the last applied transaction and the result of the checksum
/// comparison.
fn say_applied(plan: &Plan, applied: &Applied) {
    let ended = show(plan.backup.manifest.ended);
    let up_to = match plan.last {
        Some((gtid, at)) => format!("{gtid}, committed at {}", show_ms(at)),
        None => format!("the end of the backup at {ended}"),
    };
    eprintln!("restored GTID set: {}", applied.executed);
    eprintln!(
        "applied {} transactions, up to {up_to}",
        applied.transactions
    );
    eprintln!("{}", applied.compared);
}

fn copy(backup: &Path, manifest: &Manifest, data: &Path, ended: &AtomicBool) -> anyhow::Result<()> {
    make_folder(data)?;
    for folder in &manifest.folders {
        make_folder(&data.join(folder))?;
    }
    let (mut progress, mut copied) = (Progress::new(), 0);
    for file in &manifest.files {
        if ended.load(Ordering::Relaxed) {
            bail!("interrupted");
        }
        let (from, to) = (
            Manifest::data(backup).join(&file.path),
            data.join(&file.path),
        );
        std::fs::copy(&from, &to).with_context(|| format!("failed to copy a backup file to {}", to.display()))?;
        copied += file.bytes;
        progress.say(|| format!("copied {} of {}", size(copied), size(manifest.bytes())));
    }
    Ok(())
}

/// The temporary `<out>.partial` directory in which a restore builds the data directory. It is
/// removed on drop.
pub(crate) struct Work {
    path: PathBuf,
    _lock: FileLock,
}

impl Work {
    fn new(out: &Path) -> anyhow::Result<Self> {
        let mut path = out.as_os_str().to_owned();
        path.push(".partial");
        let path = PathBuf::from(path);
        make_folder(&path)?;
        let lock = FileLock::try_acquire(&path.join(LOCK));
        let lock = lock.with_context(|| format!("failed to lock restore directory {}", path.display()))?;
        let busy = || format!("another restore is already running in {}", path.display());
        Ok(Self {
            _lock: lock.with_context(busy)?,
            path,
        })
    }

    fn data(&self) -> PathBuf {
        self.path.join("mysql")
    }

    fn clear(&self) -> anyhow::Result<()> {
        let data = self.data();
        match data.exists() {
            true => {
                std::fs::remove_dir_all(&data).with_context(|| format!("failed to remove {}", data.display()))
            }
            false => Ok(()),
        }
    }

    /// Moves the restored data directory to `out`. Removes `auto.cnf` first, so that each copy of
    /// the data generates its own `server_uuid`.
    pub(crate) fn finish(&self, out: &Path) -> anyhow::Result<()> {
        let identity = self.data().join("auto.cnf");
        if identity.exists() {
            std::fs::remove_file(identity)?;
        }
        // `rename` replaces `out` if it is an empty directory.
        std::fs::rename(self.data(), out).with_context(|| format!("failed to move the restored data to {}", out.display()))
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprintln!("quorate: failed to remove temporary directory {}: {error}", self.path.display());
        }
    }
}
