//! Plans a restore: selects the backup and the ranges of archive files that lead to a restore
//! target.

mod restorable_ranges;
mod selection;
mod settings_history;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::bail;
use chrono::{DateTime, TimeDelta, Utc};
use quorate_mysqld::SettingsHistory;
use quorate_types::{Gtid, GtidSet};

pub(crate) use self::restorable_ranges::{RestorableRange, format_ranges};
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit};
use quorate_client::output::time::format_time_exact;

use self::selection::BinlogRangesToReplay;
use self::settings_history::read_settings_history;
use crate::store::StoredBackup;
use crate::store::archive::{ArchiveCatalog, ArchiveWatermark, ArchivedFile};
use crate::store::restore_target::RestoreTarget;

/// The resolution of backup and commit timestamps. Subtracting it gives the last instant before a
/// timestamp.
const TIME_RESOLUTION: TimeDelta = TimeDelta::microseconds(1);

/// The backup to restore and the archived transactions to apply to it.
#[derive(Debug)]
pub(crate) struct RestorePlan {
    pub(crate) backup: StoredBackup,
    /// The archive files to apply, in order.
    pub(crate) files: Vec<ArchiveFileRange>,
    /// Transactions that the restored server must have.
    pub(crate) required_gtids: GtidSet,
    /// Upper bound on the restored transactions. It can exceed `required_gtids` if there were writes during
    /// the backup.
    pub(crate) allowed_gtids: GtidSet,
    /// The GTID and commit time of the last transaction to apply from the archive.
    pub(crate) last_transaction: Option<(Gtid, DateTime<Utc>)>,
    /// One message for each needed archive file that is missing or corrupt.
    pub(crate) problems: Vec<String>,
    /// Advice that names the latest restore target which avoids the first bad file.
    pub(crate) advice: Option<String>,
    /// The history of the cluster's settings, at least up to the restore target.
    pub(crate) settings_history: SettingsHistory,
}

/// The byte range of one archive file that a restore applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ArchiveFileRange {
    pub(crate) path: PathBuf,
    /// A byte offset at or before the first transaction to apply.
    pub(crate) start: u64,
    /// The byte offset at which the last transaction to apply ends.
    pub(crate) end: u64,
}

/// The archive files that continue from a GTID set without a gap.
pub(crate) struct ContiguousArchiveFiles<'a> {
    pub(crate) files: Vec<&'a ArchivedFile>,
    /// Whether the chain stops at a gap instead of at the end of the archive.
    pub(crate) ends_at_gap: bool,
}

impl<'a> ContiguousArchiveFiles<'a> {
    pub(crate) fn starting_after(
        set: &GtidSet,
        catalog: &'a ArchiveCatalog,
    ) -> anyhow::Result<Self> {
        let mut covered = set.clone();
        let mut chain = Self {
            files: Vec::new(),
            ends_at_gap: false,
        };
        for file in &catalog.files {
            let gtids = file.gtids()?;
            if covered.contains_set(&gtids) {
                continue;
            }
            if !covered.contains_set(&file.previous_gtids()?) {
                chain.ends_at_gap = true;
                break;
            }
            covered.union(&gtids);
            chain.files.push(file);
        }
        // A gap counts even if no file has been written after it yet.
        chain.ends_at_gap |= !covered.contains_set(&catalog.skipped()?);
        Ok(chain)
    }

    /// Returns the latest time that the chain can restore, or `None` if it adds nothing to the
    /// backup. `complete_until` is the archive's watermark.
    pub(crate) fn end_time(&self, complete_until: Option<DateTime<Utc>>) -> Option<DateTime<Utc>> {
        let latest = self.files.iter().map(|file| file.latest).max();
        match self.ends_at_gap {
            true => latest,
            false => latest.max(complete_until),
        }
    }
}

/// The backups and the binlog archive of one cluster, from which a restore is planned.
pub(crate) struct BackupsAndBinlogArchive {
    /// The backups, oldest first. Planning requires at least one.
    pub(crate) backups: Vec<StoredBackup>,
    archive: PathBuf,
    catalog: ArchiveCatalog,
    /// The time up to which the archive is known to be complete.
    complete_until: Option<DateTime<Utc>>,
    /// A description of corruption that destroyed transactions at the end of the archive.
    tail_corruption: Option<String>,
    /// Transactions that are in the watermark but missing from the files, although no file is
    /// corrupt. This happens in a copy that was made while the archive grew.
    missing_from_copy: Option<GtidSet>,
}

impl BackupsAndBinlogArchive {
    /// Reads the archive's watermark and catalog. The archiver may keep writing meanwhile.
    pub(crate) fn new(backups: Vec<StoredBackup>, archive: PathBuf) -> anyhow::Result<Self> {
        let watermark = ArchiveWatermark::read(&archive);
        let catalog = ArchiveCatalog::read_live(&archive)?;
        let (mut complete_until, mut tail_corruption, mut missing_from_copy) = (None, None, None);
        if let Some(watermark) = &watermark {
            let missing = watermark.missing_from(&catalog)?;
            complete_until = missing.is_empty().then_some(watermark.at);
            let damage = catalog
                .damage_at_end
                .as_ref()
                .filter(|_| !missing.is_empty());
            tail_corruption =
                damage.map(|damage| format!("{damage}; missing transactions: {missing}"));
            missing_from_copy =
                Some(missing).filter(|all| !all.is_empty() && tail_corruption.is_none());
        }
        Ok(Self {
            backups,
            archive,
            catalog,
            complete_until,
            tail_corruption,
            missing_from_copy,
        })
    }

    /// Plans a restore to `target`, reading and checking the archive files that it needs. If the
    /// target is unreachable, the error lists the restorable time ranges. Fails early if `cancelled`
    /// is set.
    pub(crate) fn plan(
        &self,
        target: RestoreTarget,
        cancelled: &AtomicBool,
    ) -> anyhow::Result<RestorePlan> {
        let chosen = self.plan_with_archive(target, cancelled);
        let is_intact = chosen.as_ref().is_ok_and(|plan| plan.problems.is_empty());
        let mut plan = match self.backup_at(target) {
            Some(backup) if !is_intact && !cancelled.load(Ordering::Relaxed) => {
                eprintln!(
                    "the archive does not cover this point in time: restoring only the \
                     backup that was taken then"
                );
                RestorePlan::backup_only(backup)?
            }
            _ => chosen?,
        };
        let backup_history = &plan.backup.manifest.settings_history;
        plan.settings_history = read_settings_history(backup_history, &self.archive, &plan.files)?;
        Ok(plan)
    }

    fn plan_with_archive(
        &self,
        target: RestoreTarget,
        cancelled: &AtomicBool,
    ) -> anyhow::Result<RestorePlan> {
        let backup = self.backup_before(target)?;
        let in_backup = backup.manifest.guaranteed_gtids()?;
        let chain = ContiguousArchiveFiles::starting_after(&in_backup, &self.catalog)?;
        let end = chain.end_time(self.complete_until);
        if let RestoreTarget::Time(at) = target
            && end.is_none_or(|end| at > end)
        {
            let reason = match &self.tail_corruption {
                _ if chain.ends_at_gap => "the archive has a gap before the requested time",
                Some(damage) => damage,
                None => "the archive does not reach the requested time yet",
            };
            bail!("{reason}. {}", self.describe_ranges()?);
        }
        let mut plan = RestorePlan::backup_only(backup)?;
        // A primary's clock may have been ahead for a while. So a transaction's effective time is
        // the earliest commit time among itself and all later transactions.
        let files = match target {
            RestoreTarget::Time(at) => {
                let is_needed = |file: &&ArchivedFile| file.earliest(&self.archive) <= at;
                let last = chain.files.iter().rposition(is_needed);
                &chain.files[..last.map_or(0, |last| last + 1)]
            }
            _ => &chain.files[..],
        };
        let (mut progress, mut read_bytes) = (ProgressMeter::new(ProgressUnit::Bytes), 0);
        // The target may be reached before the end of the files.
        let total = ProgressTotal::Approximate(files.iter().map(|file| file.bytes).sum());
        for (read, file) in files.iter().enumerate() {
            if cancelled.load(Ordering::Relaxed) {
                bail!("interrupted");
            }
            progress.update(read_bytes, total, |amount| {
                format!("reading the archive: {amount}")
            });
            read_bytes += file.bytes;
            let end = match target {
                RestoreTarget::Gtid(gtid) | RestoreTarget::Before(gtid)
                    if file.gtids()?.contains(gtid) =>
                {
                    target
                }
                RestoreTarget::Time(_) if read + 1 == files.len() => target,
                _ => RestoreTarget::Latest,
            };
            plan.add_file(&self.archive, file, (end, &in_backup))?;
            if end != RestoreTarget::Latest {
                return Ok(plan);
            }
        }
        if target == RestoreTarget::Latest && !chain.ends_at_gap {
            self.check_archive_tail(&mut plan);
        }
        match target {
            RestoreTarget::Gtid(gtid) | RestoreTarget::Before(gtid) => {
                bail!("{gtid} is not in the archive. {}", self.describe_ranges()?)
            }
            RestoreTarget::Latest if chain.ends_at_gap => {
                eprintln!(
                    "warning: the restore stops at a gap in the archive. {}",
                    self.describe_ranges()?
                );
                Ok(plan)
            }
            RestoreTarget::Latest | RestoreTarget::Time(_) => Ok(plan),
        }
    }

    /// Reports transactions that are missing at the end of the archive: as a problem in the plan if
    /// they are corrupt, or as a warning if they were just not copied.
    fn check_archive_tail(&self, plan: &mut RestorePlan) {
        if let Some(damage) = &self.tail_corruption {
            let last = plan.last_transaction.map(|(_, committed)| committed);
            plan.add_problem(damage.clone(), last.unwrap_or_default());
        }
        if let Some(missing) = &self.missing_from_copy {
            eprintln!(
                "warning: this copy of the archive is missing transactions that the original had, \
                 and they will not be restored: {missing}"
            );
        }
    }

    /// Returns the backup that ended exactly at the target time. It can be restored without the
    /// archive.
    fn backup_at(&self, target: RestoreTarget) -> Option<&StoredBackup> {
        let RestoreTarget::Time(at) = target else {
            return None;
        };
        let mut backups = self.backups.iter().rev();
        backups.find(|backup| backup.manifest.ended == at)
    }

    /// Returns the newest backup that contains nothing committed after the target.
    fn backup_before(&self, target: RestoreTarget) -> anyhow::Result<&StoredBackup> {
        for backup in self.backups.iter().rev() {
            let manifest = &backup.manifest;
            let is_usable = match target {
                RestoreTarget::Latest => true,
                RestoreTarget::Time(at) => manifest.ended <= at,
                RestoreTarget::Gtid(gtid) | RestoreTarget::Before(gtid) => {
                    !manifest.possible_gtids()?.contains(gtid)
                }
            };
            if is_usable {
                return Ok(backup);
            }
        }
        bail!(
            "the oldest backup was taken after the restore target. {}",
            self.describe_ranges()?
        )
    }
}

impl RestorePlan {
    /// Creates a plan that restores only the backup.
    fn backup_only(backup: &StoredBackup) -> anyhow::Result<Self> {
        Ok(Self {
            backup: backup.clone(),
            files: Vec::new(),
            required_gtids: backup.manifest.guaranteed_gtids()?,
            allowed_gtids: backup.manifest.possible_gtids()?,
            last_transaction: None,
            problems: Vec::new(),
            advice: None,
            settings_history: SettingsHistory::default(),
        })
    }

    /// Reads and checks an archive file, and adds its transactions up to the target `end` to the
    /// plan.
    fn add_file(
        &mut self,
        archive: &Path,
        file: &ArchivedFile,
        (end, in_backup): (RestoreTarget, &GtidSet),
    ) -> anyhow::Result<()> {
        let path = file.path(archive);
        if !path.exists() {
            let before = file.earliest(archive) - TIME_RESOLUTION;
            self.add_problem(format!("{} is missing", path.display()), before);
            return Ok(());
        }
        let selection = BinlogRangesToReplay::scan(&path, file, end, in_backup)?;
        if let Some(problem) = selection.problem {
            self.add_problem(problem.message, problem.safe_until);
        }
        for span in &selection.spans {
            self.required_gtids.insert(span.gtid);
            self.allowed_gtids.insert(span.gtid);
        }
        if let Some(last) = selection.spans.last() {
            self.last_transaction = Some((last.gtid, last.committed));
            let (start, end) = (0, last.end);
            self.files.push(ArchiveFileRange { path, start, end });
        }
        Ok(())
    }

    /// Records a missing or corrupt file. `before` is the latest time that can be restored without
    /// the lost data.
    fn add_problem(&mut self, message: String, before: DateTime<Utc>) {
        self.problems.push(message);
        let before = before.max(self.backup.manifest.ended);
        self.advice.get_or_insert_with(|| {
            format!(
                "The latest restorable point before the problem is `--at \"{}\"`. Restoring a \
                 later one needs an intact copy of the file, or a backup taken after the lost \
                 transactions",
                format_time_exact(before)
            )
        });
    }
}

#[cfg(test)]
mod tests;
