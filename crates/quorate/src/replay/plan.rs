//! Plans a restore: selects the backup and the ranges of archive files that lead to a restore
//! target.

mod needed;
mod range;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::bail;
use chrono::{DateTime, TimeDelta, Utc};
use quorate_mysqld::SettingsHistory;
use quorate_types::{Gtid, GtidSet};

use self::needed::Needed;
use super::stages::read_history;
use crate::say::progress::Progress;
use crate::say::time::show_exactly;
use crate::store::Backup;
use crate::store::archive::{ArchivedFile, List, Reached};
use crate::store::moment::Moment;

/// The resolution of backup and commit timestamps. Subtracting it gives the last instant before a
/// timestamp.
const MOMENT: TimeDelta = TimeDelta::microseconds(1);

/// The backup to restore and the archived transactions to apply to it.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) backup: Backup,
    /// The archive files to apply, in order.
    pub(crate) files: Vec<PlannedFile>,
    /// Transactions that the restored server must have.
    pub(crate) wanted: GtidSet,
    /// Upper bound on the restored transactions. It can exceed `wanted` if there were writes during
    /// the backup.
    pub(crate) at_most: GtidSet,
    /// The GTID and commit time of the last transaction to apply from the archive.
    pub(crate) last: Option<(Gtid, DateTime<Utc>)>,
    /// One message for each needed archive file that is missing or corrupt.
    pub(crate) faults: Vec<String>,
    /// Advice that names the latest restore target which avoids the first bad file.
    pub(crate) way_out: Option<String>,
    /// The history of the cluster's settings, at least up to the restore target.
    pub(crate) history: SettingsHistory,
}

/// The byte range of one archive file that a restore applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedFile {
    pub(crate) path: PathBuf,
    /// A byte offset at or before the first transaction to apply.
    pub(crate) start: u64,
    /// The byte offset at which the last transaction to apply ends.
    pub(crate) end: u64,
}

/// The archive files that continue from a GTID set without a gap.
pub(crate) struct Chain<'a> {
    pub(crate) files: Vec<&'a ArchivedFile>,
    /// Whether the chain stops at a gap instead of at the end of the archive.
    pub(crate) breaks: bool,
}

impl<'a> Chain<'a> {
    pub(crate) fn from(set: &GtidSet, list: &'a List) -> anyhow::Result<Self> {
        let mut has = set.clone();
        let mut chain = Self {
            files: Vec::new(),
            breaks: false,
        };
        for file in &list.files {
            let gtids = file.gtids()?;
            if has.contains_set(&gtids) {
                continue;
            }
            if !has.contains_set(&file.before()?) {
                chain.breaks = true;
                break;
            }
            has.union(&gtids);
            chain.files.push(file);
        }
        // A gap counts even if no file has been written after it yet.
        chain.breaks |= !has.contains_set(&list.left_out()?);
        Ok(chain)
    }

    /// Returns the latest time that the chain can restore, or `None` if it adds nothing to the
    /// backup. `reached` is the archive's watermark.
    pub(crate) fn end(&self, reached: Option<DateTime<Utc>>) -> Option<DateTime<Utc>> {
        let latest = self.files.iter().map(|file| file.latest).max();
        match self.breaks {
            true => latest,
            false => latest.max(reached),
        }
    }
}

/// The backups and the binlog archive of one cluster, from which a restore is planned.
pub(crate) struct Sources {
    /// The backups, oldest first. Planning requires at least one.
    pub(crate) backups: Vec<Backup>,
    archive: PathBuf,
    list: List,
    /// The time up to which the archive is known to be complete.
    reached: Option<DateTime<Utc>>,
    /// A description of corruption that destroyed transactions at the end of the archive.
    lost_end: Option<String>,
    /// Transactions that are in the watermark but missing from the files, although no file is
    /// corrupt. This happens in a copy that was made while the archive grew.
    not_copied: Option<GtidSet>,
}

impl Sources {
    /// Reads the archive's watermark and catalog. The archiver may keep writing meanwhile.
    pub(crate) fn new(backups: Vec<Backup>, archive: PathBuf) -> anyhow::Result<Self> {
        let noted = Reached::read(&archive);
        let list = List::look(&archive)?;
        let (mut reached, mut lost_end, mut not_copied) = (None, None, None);
        if let Some(noted) = &noted {
            let lacking = noted.lacking(&list)?;
            reached = lacking.is_empty().then_some(noted.at);
            let damage = list.damage_at_end.as_ref().filter(|_| !lacking.is_empty());
            lost_end = damage.map(|damage| format!("{damage}; missing transactions: {lacking}"));
            not_copied = Some(lacking).filter(|all| !all.is_empty() && lost_end.is_none());
        }
        Ok(Self {
            backups,
            archive,
            list,
            reached,
            lost_end,
            not_copied,
        })
    }

    /// Plans a restore to `moment`, reading and checking the archive files that it needs. If the
    /// target is unreachable, the error lists the restorable time ranges. Fails early if `stopped`
    /// is set.
    pub(crate) fn plan(&self, moment: Moment, stopped: &AtomicBool) -> anyhow::Result<Plan> {
        let chosen = self.choose(moment, stopped);
        let is_whole = chosen.as_ref().is_ok_and(|plan| plan.faults.is_empty());
        let mut plan = match self.backup_of(moment) {
            Some(backup) if !is_whole && !stopped.load(Ordering::Relaxed) => {
                eprintln!("the archive does not cover this point in time: restoring only the \
                     backup that was taken then");
                Plan::of(backup)?
            }
            _ => chosen?,
        };
        let of_backup = &plan.backup.manifest.settings_history;
        plan.history = read_history(of_backup, &self.archive, &plan.files)?;
        Ok(plan)
    }

    fn choose(&self, moment: Moment, stopped: &AtomicBool) -> anyhow::Result<Plan> {
        let backup = self.backup_before(moment)?;
        let surely = backup.manifest.surely_has()?;
        let chain = Chain::from(&surely, &self.list)?;
        let end = chain.end(self.reached);
        if let Moment::Time(at) = moment
            && end.is_none_or(|end| at > end)
        {
            let why = match &self.lost_end {
                _ if chain.breaks => "the archive has a gap before the requested time",
                Some(damage) => damage,
                None => "the archive does not reach the requested time yet",
            };
            bail!("{why}. {}", self.range()?);
        }
        let mut plan = Plan::of(backup)?;
        let mut progress = Progress::new();
        // A primary's clock may have been ahead for a while. So a transaction's effective time is
        // the earliest commit time among itself and all later transactions.
        let files = match moment {
            Moment::Time(at) => {
                let has_some = |file: &&ArchivedFile| file.earliest(&self.archive) <= at;
                let last = chain.files.iter().rposition(has_some);
                &chain.files[..last.map_or(0, |last| last + 1)]
            }
            _ => &chain.files[..],
        };
        for (read, file) in files.iter().enumerate() {
            if stopped.load(Ordering::Relaxed) {
                bail!("interrupted");
            }
            let all = files.len();
            progress.say(|| format!("read {read} of at most {all} archive files"));
            let end = match moment {
                Moment::Gtid(gtid) if file.gtids()?.contains(gtid) => moment,
                Moment::Time(_) if read + 1 == all => moment,
                _ => Moment::Latest,
            };
            plan.take(&self.archive, file, (end, &surely))?;
            if end != Moment::Latest {
                return Ok(plan);
            }
        }
        if moment == Moment::Latest && !chain.breaks {
            self.look_for_the_end(&mut plan);
        }
        match moment {
            Moment::Gtid(gtid) => bail!("{gtid} is not in the archive. {}", self.range()?),
            Moment::Latest if chain.breaks => {
                eprintln!(
                    "warning: the restore stops at a gap in the archive. {}",
                    self.range()?
                );
                Ok(plan)
            }
            Moment::Latest | Moment::Time(_) => Ok(plan),
        }
    }

    /// Reports transactions that are missing at the end of the archive: as a problem in the plan if
    /// they are corrupt, or as a warning if they were just not copied.
    fn look_for_the_end(&self, plan: &mut Plan) {
        if let Some(damage) = &self.lost_end {
            let last = plan.last.map(|(_, committed)| committed);
            plan.fault(damage.clone(), last.unwrap_or_default());
        }
        if let Some(lacking) = &self.not_copied {
            eprintln!(
                "warning: this copy of the archive is missing transactions that the original had, \
                 and they will not be restored: {lacking}"
            );
        }
    }

    /// Returns the backup that ended exactly at the target time. It can be restored without the
    /// archive.
    fn backup_of(&self, moment: Moment) -> Option<&Backup> {
        let Moment::Time(at) = moment else {
            return None;
        };
        let mut backups = self.backups.iter().rev();
        backups.find(|backup| backup.manifest.ended == at)
    }

    /// Returns the newest backup that contains nothing committed after the target.
    fn backup_before(&self, moment: Moment) -> anyhow::Result<&Backup> {
        for backup in self.backups.iter().rev() {
            let manifest = &backup.manifest;
            let fits = match moment {
                Moment::Latest => true,
                Moment::Time(at) => manifest.ended <= at,
                Moment::Gtid(gtid) => !manifest.has_at_most()?.contains(gtid),
            };
            if fits {
                return Ok(backup);
            }
        }
        bail!(
            "the oldest backup was taken after the restore target. {}",
            self.range()?
        )
    }
}

impl Plan {
    /// Creates a plan that restores only the backup.
    fn of(backup: &Backup) -> anyhow::Result<Self> {
        Ok(Self {
            backup: backup.clone(),
            files: Vec::new(),
            wanted: backup.manifest.surely_has()?,
            at_most: backup.manifest.has_at_most()?,
            last: None,
            faults: Vec::new(),
            way_out: None,
            history: SettingsHistory::default(),
        })
    }

    /// Reads and checks an archive file, and adds its transactions up to the target `end` to the
    /// plan.
    fn take(
        &mut self,
        archive: &Path,
        file: &ArchivedFile,
        (end, surely): (Moment, &GtidSet),
    ) -> anyhow::Result<()> {
        let path = file.path(archive);
        if !path.exists() {
            let before = file.earliest(archive) - MOMENT;
            self.fault(format!("{} is missing", path.display()), before);
            return Ok(());
        }
        let needed = Needed::look(&path, file, end, surely)?;
        if let Some(fault) = needed.fault {
            self.fault(fault.what, fault.before);
        }
        for place in &needed.places {
            self.wanted.insert(place.gtid);
            self.at_most.insert(place.gtid);
        }
        if let Some(last) = needed.places.last() {
            self.last = Some((last.gtid, last.committed));
            let (start, end) = (0, last.end);
            self.files.push(PlannedFile { path, start, end });
        }
        Ok(())
    }

    /// Records a missing or corrupt file. `before` is the latest time that can be restored without
    /// the lost data.
    fn fault(&mut self, what: String, before: DateTime<Utc>) {
        self.faults.push(what);
        let before = before.max(self.backup.manifest.ended);
        self.way_out.get_or_insert_with(|| {
            format!(
                "The latest restorable point before the problem is `--at \"{}\"`. Restoring a \
                 later one needs an intact copy of the file, or a backup taken after the lost \
                 transactions",
                show_exactly(before)
            )
        });
    }
}

#[cfg(test)]
mod tests;
