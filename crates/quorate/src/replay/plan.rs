//! Which backup and which files of the archive make up a moment.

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

/// Backups and transactions have times to the microsecond at most.
const MOMENT: TimeDelta = TimeDelta::microseconds(1);

/// What is to be applied to a backup.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) backup: Backup,
    /// They are applied in this order.
    pub(crate) files: Vec<PlannedFile>,
    /// The restored server has all of these.
    pub(crate) wanted: GtidSet,
    /// And nothing but these.
    pub(crate) at_most: GtidSet,
    pub(crate) last: Option<(Gtid, DateTime<Utc>)>,
    /// Files of the archive that are missing or damaged.
    pub(crate) faults: Vec<String>,
    /// What can be done about them.
    pub(crate) way_out: Option<String>,
    /// It has the cluster's settings, up to the moment at least.
    pub(crate) history: SettingsHistory,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedFile {
    pub(crate) path: PathBuf,
    /// A place before the first transaction that is wanted.
    pub(crate) start: u64,
    /// Where the last transaction that is wanted ends.
    pub(crate) end: u64,
}

/// The files of an archive that go on from a set without a gap.
pub(crate) struct Chain<'a> {
    pub(crate) files: Vec<&'a ArchivedFile>,
    /// There are more behind a gap.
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
        // Nothing may have come behind a gap yet.
        chain.breaks |= !has.contains_set(&list.left_out()?);
        Ok(chain)
    }

    /// The last moment that can be restored; none if it is only the backup itself.
    pub(crate) fn end(&self, reached: Option<DateTime<Utc>>) -> Option<DateTime<Utc>> {
        let latest = self.files.iter().map(|file| file.latest).max();
        match self.breaks {
            true => latest,
            false => latest.max(reached),
        }
    }
}

/// The backups and the archive of a cluster.
pub(crate) struct Sources {
    /// There is at least one, and the oldest comes first.
    pub(crate) backups: Vec<Backup>,
    archive: PathBuf,
    list: List,
    /// The archive has everything up to this moment, if that is known.
    reached: Option<DateTime<Utc>>,
    /// Why it has no longer what it had at its end.
    lost_end: Option<String>,
    /// What it had, without any damage.
    not_copied: Option<GtidSet>,
}

impl Sources {
    /// The archive may grow meanwhile.
    pub(crate) fn new(backups: Vec<Backup>, archive: PathBuf) -> anyhow::Result<Self> {
        let noted = Reached::read(&archive);
        let list = List::look(&archive)?;
        let (mut reached, mut lost_end, mut not_copied) = (None, None, None);
        if let Some(noted) = &noted {
            let lacking = noted.lacking(&list)?;
            reached = lacking.is_empty().then_some(noted.at);
            let damage = list.damage_at_end.as_ref().filter(|_| !lacking.is_empty());
            lost_end = damage.map(|damage| format!("{damage}, and lacks {lacking}"));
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

    /// Chooses what to restore; refuses what cannot be reached, and says what can. Reads the archive, until it
    /// is `stopped`.
    pub(crate) fn plan(&self, moment: Moment, stopped: &AtomicBool) -> anyhow::Result<Plan> {
        let chosen = self.choose(moment, stopped);
        let is_whole = chosen.as_ref().is_ok_and(|plan| plan.faults.is_empty());
        let mut plan = match self.backup_of(moment) {
            Some(backup) if !is_whole && !stopped.load(Ordering::Relaxed) => {
                eprintln!("the archive does not have this moment: the data are the backup's own");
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
                _ if chain.breaks => "the archive has a gap before that moment",
                Some(damage) => damage,
                None => "the archive does not reach that moment yet",
            };
            bail!("{why}. {}", self.range()?);
        }
        let mut plan = Plan::of(backup)?;
        let mut progress = Progress::new();
        // A clock may have been ahead for a while. So a transaction counts with the earliest time of all behind it.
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
            progress.say(|| format!("read {read} files of the archive, of {all} at most"));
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
                    "the archive has a gap, at which the restore ends. {}",
                    self.range()?
                );
                Ok(plan)
            }
            Moment::Latest | Moment::Time(_) => Ok(plan),
        }
    }

    /// What the archive had may be damaged, or missing in a copy.
    fn look_for_the_end(&self, plan: &mut Plan) {
        if let Some(damage) = &self.lost_end {
            let last = plan.last.map(|(_, committed)| committed);
            plan.fault(damage.clone(), last.unwrap_or_default());
        }
        if let Some(lacking) = &self.not_copied {
            eprintln!(
                "the archive had more when this copy was made: {lacking}. These transactions are not restored"
            );
        }
    }

    /// The one whose time this is: without the archive its own moment is left.
    fn backup_of(&self, moment: Moment) -> Option<&Backup> {
        let Moment::Time(at) = moment else {
            return None;
        };
        let mut backups = self.backups.iter().rev();
        backups.find(|backup| backup.manifest.ended == at)
    }

    /// The last one that has nothing which came after the moment.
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
            "the first backup was taken after that moment. {}",
            self.range()?
        )
    }
}

impl Plan {
    /// Plans to restore a backup alone.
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

    /// Adds a file, which is read and checked, up to its last transaction that the moment has.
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

    /// `before` is the last moment that can be restored without it.
    fn fault(&mut self, what: String, before: DateTime<Utc>) {
        self.faults.push(what);
        let before = before.max(self.backup.manifest.ended);
        self.way_out.get_or_insert_with(|| {
            format!(
                "The last moment before that is `--at \"{}\"`. A later one needs a good copy of the file, or a backup \
                 that was taken after the damage",
                show_exactly(before)
            )
        });
    }
}

#[cfg(test)]
mod tests;
