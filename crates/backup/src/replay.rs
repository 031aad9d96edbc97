//! Point-in-time recovery: rebuilds a data directory from a backup and the binlog archive.
//!
//! `plan` selects the backup and the archive files, and `stages` splits them wherever the cluster's
//! settings changed. `server` starts a private mysqld on a copy of the backup and replicates the
//! archive into it. Both `quorate restore` and `quorate backup verify` use this module.

mod applier;
pub(crate) mod archive_log;
pub(crate) mod compare;
pub(crate) mod keyring;
pub(crate) mod plan;
pub(crate) mod report;
pub(crate) mod restored_server;
pub(crate) mod server;
pub(crate) mod stages;
pub(crate) mod time_zone;
pub(crate) mod trial;

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use anyhow::{Context, ensure};
use quorate_client::files::access::create_private_dir;
use quorate_client::output::interrupt::{run_interruptible, unless_interrupted};
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit};
use quorate_client::output::size::format_size;
use quorate_client::output::time::{format_time, format_time_ms};
use quorate_mysqld::{
    FileLock, InstallationSearchOptions, MysqlInstallation, MysqlSearch, RESTORED_SETTINGS_FILE,
    Version, VersionRequirement, default_cache, replace_file, sync_dir, sync_tree,
};
use quorate_storage::free_bytes;

use crate::replay::keyring::{KeyringArgs, KeyringCopy};
use crate::replay::plan::{BackupsAndBinlogArchive, RestorePlan};
use crate::replay::report::{DamagedFilesError, RestoredDataSummary};
use crate::replay::restored_server::RestoredStartOptions;
use crate::replay::server::{RestoreMysqldController, RestoreResult};
use crate::replay::stages::BinlogReplayStages;
use crate::store::backup_file::ExtractError;
use crate::store::restore_target::RestoreTarget;
use crate::store::summary::BackupSummary;

/// Extra disk space that the restore's mysqld needs for its redo log and relay log.
pub(crate) const MYSQLD_OVERHEAD_BYTES: u64 = 256 << 20;
/// Lock file that allows only one restore at a time in a work directory.
const RESTORE_LOCK_FILE: &str = "restore.lock";
/// The permissions that mysqld gives its files.
const DATA_FILE_MODE: u32 = 0o640;

/// A restored data directory that is still in its work directory.
pub(crate) struct CompletedRestore {
    /// Call [`RestoreWorkDir::finish`] to move the data into place, or drop this to discard it.
    pub(crate) work_dir: RestoreWorkDir,
    pub(crate) backup: BackupSummary,
    pub(crate) data: RestoredDataSummary,
    /// The keyring that the restored data needs, if one was given as a file.
    pub(crate) keyring: Option<KeyringCopy>,
}

/// Restores the data up to `target` in a work directory next to `out`. Fails with a
/// [`DamagedFilesError`] if files of the backup or the archive are missing or corrupt.
pub(crate) async fn restore(
    sources: BackupsAndBinlogArchive,
    target: RestoreTarget,
    mysqld: Option<PathBuf>,
    keyring: &KeyringArgs,
    out: &Path,
) -> anyhow::Result<CompletedRestore> {
    let plan = run_interruptible(move |cancelled| sources.plan(target, cancelled)).await??;
    print_plan(&plan);
    let installation = find_mysqld(mysqld.clone(), &plan.backup.manifest.server_version).await?;
    let fixed = plan
        .backup
        .manifest
        .settings
        .iter()
        .map(|(name, value)| format!("{name}={value}"));
    let mut start = RestoredStartOptions {
        server_version: installation.version.to_string(),
        mysqld: mysqld.map(std::path::absolute).transpose()?,
        options: fixed.chain(keyring.mysqld_option.clone()).collect(),
        system_time_zone: None,
    };
    let (installation, keyring) = keyring.apply(installation, &plan.backup.manifest).await?;
    if !plan.problems.is_empty() {
        return Err(run_interruptible(move |cancelled| list_damage(&plan, cancelled)).await?);
    }

    // The path must be absolute, because mysqld runs in a different working directory.
    let work = RestoreWorkDir::new(&std::path::absolute(out)?)?;
    let server = RestoreMysqldController::new(&work.path, installation, &plan)?;
    // Stop a mysqld left behind by a restore that was killed.
    server.stop_any().await?;
    work.remove_datadir()?;
    let backup = BackupSummary::from(&plan.backup);
    let result = build_datadir(&work, &server, plan, target).await;
    // Stop mysqld whether or not the restore succeeded.
    server.stop_any().await?;
    let data = result?;
    start.options.extend(data.mysqld_options.clone());
    start.system_time_zone.clone_from(&data.system_time_zone);
    start.save(&work.datadir())?;
    Ok(CompletedRestore {
        work_dir: work,
        backup,
        data,
        keyring,
    })
}

fn print_plan(plan: &RestorePlan) {
    let manifest = &plan.backup.manifest;
    let (dir, taken_at) = (plan.backup.dir.display(), format_time(manifest.ended));
    eprintln!(
        "using backup {dir}, taken at {taken_at} ({})",
        format_size(manifest.total_bytes())
    );
    match plan.last_transaction {
        Some((gtid, at)) => {
            let (files, at) = (plan.files.len(), format_time_ms(at));
            let noun = if files == 1 { "file" } else { "files" };
            eprintln!(
                "the last transaction to restore is {gtid}, committed at {at}; replaying \
                 {files} archive {noun}"
            );
        }
        None => eprintln!("no archived transactions need to be applied to the backup"),
    }
}

/// Finds or downloads a mysqld that can run crash recovery on the cloned files of the backup.
async fn find_mysqld(
    mysqld: Option<PathBuf>,
    server_version: &str,
) -> anyhow::Result<MysqlInstallation> {
    let find = InstallationSearchOptions {
        explicit: mysqld,
        cache: default_cache(),
    };
    let required = Version::parse(server_version)?;
    let requirement = VersionRequirement::Backup(required);
    let search = MysqlSearch::new(&find, requirement.clone());
    let installation = search
        .find_or_fetch(&|message| eprintln!("{message}"))
        .await?;
    ensure!(
        requirement.accepts(installation.version),
        "the backup was taken with MySQL {required}, but the mysqld found is version {}: use \
         --mysqld to select one of series {} that is not older than the backup",
        installation.version,
        required.series_name()
    );
    Ok(installation)
}

/// Returns the error that lists every missing or corrupt file of the backup and the archive.
fn list_damage(plan: &RestorePlan, cancelled: &AtomicBool) -> anyhow::Error {
    let (mut progress, mut read) = (ProgressMeter::new(ProgressUnit::Bytes), 0);
    let manifest = &plan.backup.manifest;
    let total = ProgressTotal::Exact(manifest.total_bytes());
    let mut problems = plan.problems.clone();
    problems.extend(manifest.verify_files(&plan.backup.dir, cancelled, |bytes| {
        read += bytes;
        progress.update(read, total, |amount| format!("checked {amount}"));
    }));
    let advice = plan.advice.clone();
    DamagedFilesError { problems, advice }.into()
}

/// Copies the backup into the work directory and applies the planned transactions to it.
async fn build_datadir(
    work: &RestoreWorkDir,
    server: &RestoreMysqldController,
    plan: RestorePlan,
    target: RestoreTarget,
) -> anyhow::Result<RestoredDataSummary> {
    let applied: u64 = plan.files.iter().map(|file| file.end).sum();
    // mysqld writes each applied transaction twice, to the tables and to its binlog, and needs
    // space for its own files.
    let needed = plan.backup.manifest.total_bytes() + 2 * applied + MYSQLD_OVERHEAD_BYTES;
    let free = free_bytes(&work.path).with_context(|| {
        format!(
            "failed to determine the free space in {}",
            work.path.display()
        )
    })?;
    ensure!(
        free > needed,
        "not enough disk space: {} has {} free, but the restore needs {}",
        work.path.display(),
        format_size(free),
        format_size(needed)
    );
    let data = work.datadir();
    let plan =
        run_interruptible(move |cancelled| copy_backup(&plan, &data, cancelled).map(|()| plan))
            .await??;
    let in_backup = plan.backup.manifest.guaranteed_gtids()?;
    // The backup may already have some of them, if they were committed while it was taken.
    eprintln!(
        "applying at most {} transactions",
        plan.required_gtids.difference(&in_backup).count()
    );
    let (plan, stages) = run_interruptible(move |_| {
        let stages = BinlogReplayStages::from_plan(&plan, target);
        (plan, stages)
    })
    .await?;
    let message = format!(
        "interrupted: the incomplete restore in {} is discarded",
        work.path.display()
    );
    let apply = Box::pin(server.apply(&plan.backup.manifest, stages?));
    let applied = unless_interrupted(&message, apply).await?;
    if !applied.settings.is_empty() {
        let text = serde_json::to_vec_pretty(&applied.settings)?;
        let written = replace_file(
            &work.datadir(),
            RESTORED_SETTINGS_FILE,
            "settings.new",
            &text,
        );
        written.context("failed to write the cluster's settings to the restored data directory")?;
    }
    print_result(&plan, &applied);
    Ok(RestoredDataSummary::new(&plan, applied))
}

/// Prints the restored GTID set, the last applied transaction and the result of the checksum
/// comparison.
fn print_result(plan: &RestorePlan, result: &RestoreResult) {
    let taken_at = format_time(plan.backup.manifest.ended);
    let up_to = match plan.last_transaction {
        Some((gtid, at)) => format!("{gtid}, committed at {}", format_time_ms(at)),
        None => format!("the end of the backup at {taken_at}"),
    };
    eprintln!("restored GTID set: {}", result.executed);
    eprintln!(
        "applied {} transactions, up to {up_to}",
        result.transactions
    );
    eprintln!("{}", result.comparison);
}

/// Copies the files of the backup, and verifies them on the way.
fn copy_backup(plan: &RestorePlan, data: &Path, cancelled: &AtomicBool) -> anyhow::Result<()> {
    let (backup, manifest) = (&plan.backup.dir, &plan.backup.manifest);
    create_private_dir(data)?;
    for dir in &manifest.folders {
        create_private_dir(&data.join(dir))?;
    }
    let (mut progress, mut copied) = (ProgressMeter::new(ProgressUnit::Bytes), 0);
    let total = ProgressTotal::Exact(manifest.total_bytes());
    let mut on_read = |bytes| {
        copied += bytes;
        progress.update(copied, total, |amount| format!("copied {amount}"));
    };
    for file in &manifest.files {
        let to = data.join(&file.path);
        let target = File::options()
            .write(true)
            .create_new(true)
            .mode(DATA_FILE_MODE)
            .open(&to);
        let target = target.map_err(ExtractError::Write);
        match target
            .and_then(|mut target| file.extract(backup, &mut target, cancelled, &mut on_read))
        {
            Err(ExtractError::Damaged(_)) => return Err(list_damage(plan, cancelled)),
            copied => copied
                .with_context(|| format!("failed to copy a backup file to {}", to.display()))?,
        }
    }
    Ok(())
}

/// The temporary `<out>.partial` directory in which a restore builds the data directory. It is
/// removed on drop.
pub struct RestoreWorkDir {
    path: PathBuf,
    _lock: FileLock,
}

impl RestoreWorkDir {
    fn new(out: &Path) -> anyhow::Result<Self> {
        let path = Self::path_for(out);
        create_private_dir(&path)?;
        let lock = FileLock::try_acquire(&path.join(RESTORE_LOCK_FILE));
        let lock =
            lock.with_context(|| format!("failed to lock restore directory {}", path.display()))?;
        let busy = || format!("another restore is already running in {}", path.display());
        Ok(Self {
            _lock: lock.with_context(busy)?,
            path,
        })
    }

    fn path_for(out: &Path) -> PathBuf {
        let mut path = out.as_os_str().to_owned();
        path.push(".partial");
        path.into()
    }

    /// Fails if a restore to `out` is running or was killed.
    pub fn ensure_no_unfinished_restore(out: &Path) -> anyhow::Result<()> {
        let path = Self::path_for(out);
        ensure!(
            out.exists() || !path.join(RESTORE_LOCK_FILE).exists(),
            "a restore to {} has not finished: wait for it, or run it again. To start without its \
             data, remove {}",
            out.display(),
            path.display()
        );
        Ok(())
    }

    fn datadir(&self) -> PathBuf {
        self.path.join("mysql")
    }

    fn remove_datadir(&self) -> anyhow::Result<()> {
        let data = self.datadir();
        match data.exists() {
            true => std::fs::remove_dir_all(&data)
                .with_context(|| format!("failed to remove {}", data.display())),
            false => Ok(()),
        }
    }

    /// Moves the restored data directory to `out`. Removes `auto.cnf` first, so that each copy of
    /// the data generates its own `server_uuid`.
    pub(crate) fn finish(&self, out: &Path) -> anyhow::Result<()> {
        let auto_cnf = self.datadir().join("auto.cnf");
        if auto_cnf.exists() {
            std::fs::remove_file(auto_cnf)?;
        }
        // mysqld has synced only the files that it modified.
        sync_tree(&self.datadir()).context("failed to sync the restored data")?;
        // `rename` replaces `out` if it is an empty directory.
        std::fs::rename(self.datadir(), out)
            .and_then(|()| out.parent().map_or(Ok(()), sync_dir))
            .with_context(|| format!("failed to move the restored data to {}", out.display()))
    }
}

impl Drop for RestoreWorkDir {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprintln!(
                "quorate: failed to remove temporary directory {}: {error}",
                self.path.display()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_is_unfinished_until_its_data_is_moved() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("mysql");
        let check = || RestoreWorkDir::ensure_no_unfinished_restore(&out);
        check().unwrap();
        let work = RestoreWorkDir::new(&out).unwrap();
        std::fs::create_dir(work.datadir()).unwrap();
        assert!(
            check()
                .unwrap_err()
                .to_string()
                .contains("has not finished")
        );
        work.finish(&out).unwrap();
        check().unwrap();
    }
}
