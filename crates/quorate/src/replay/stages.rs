//! Splits a restore plan into stages. A stage ends wherever the cluster's settings changed, around
//! statements that ran with their own session settings, and at the point where the backup's table
//! checksums were taken.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_binlog::notes;
use quorate_mysqld::{ChangePlace, SettingChange, SettingsHistory, SharedSettings};
use quorate_types::{Gtid, GtidSet};

use super::plan::{Plan, PlannedFile};
use crate::store::archive::closed_since;
use crate::store::examine::{Place, examine_all};
use crate::store::moment::Moment;
use crate::store::proof::Proof;

/// A run of transactions that mysqld applies with one set of settings.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Stage {
    pub(crate) settings: SharedSettings,
    pub(crate) files: Vec<PlannedFile>,
    /// Transactions that mysqld must have at the end of the stage.
    pub(crate) wanted: GtidSet,
    /// Whether to compare the tables with the backup's checksums at the end of this stage.
    pub(crate) proves: bool,
}

/// Merges the settings history from the backup, from the archive files to apply, and from the file
/// after them, which may be the only record of a primary's last change.
pub(crate) fn read_history(
    backup: &SettingsHistory,
    archive: &Path,
    files: &[PlannedFile],
) -> anyhow::Result<SettingsHistory> {
    let mut history = backup.clone();
    let mut take = |path: &Path| {
        let found = std::fs::File::open(path).and_then(notes);
        for text in found.with_context(|| format!("failed to read the settings history from {}", path.display()))? {
            // Ignore notes of another kind or from a newer version.
            if let Ok(told) = serde_json::from_slice(&text) {
                history = SettingsHistory::joined([std::mem::take(&mut history), told]);
            }
        }
        anyhow::Ok(())
    };
    for file in files {
        take(&closed_since(&file.path))?;
    }
    let last = files.last().map(|file| closed_since(&file.path));
    if let Some(next) = last.and_then(|last| file_after(archive, &last)) {
        // Ignore errors, because the archiver may be renaming this file right now.
        let _ = take(&next);
    }
    Ok(history)
}

fn file_after(archive: &Path, last: &Path) -> Option<PathBuf> {
    let is_binlog = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name.starts_with("binlog.0"))
    };
    let files = archive.read_dir().ok()?.flatten().map(|entry| entry.path());
    files
        .filter(is_binlog)
        .filter(|path| path.as_path() > last)
        .min()
}

/// A position in the transaction stream at which a stage must end.
struct Mark {
    /// The index of the setting change in the history, or `None` for the checksum comparison.
    change: Option<usize>,
    place: MarkPlace,
}

enum MarkPlace {
    Change(ChangePlace),
    /// The boundary comes before the first transaction that is not in this set.
    After(GtidSet),
}

impl Mark {
    fn precedes(&self, place: &Place) -> bool {
        match &self.place {
            MarkPlace::Change(change) => {
                let committed_us = place.committed.timestamp_micros();
                change.precedes(place.gtid, u64::try_from(committed_us).unwrap_or_default())
            }
            MarkPlace::After(set) => !set.contains(place.gtid),
        }
    }
}

/// All stages of a restore, from the backup to the restore target.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Stages {
    /// The stages in order. There is at least one.
    pub(crate) all: Vec<Stage>,
    /// The cluster's settings at the restore target.
    pub(crate) settings: SharedSettings,
}

/// Walks through the planned transactions and splits them into stages.
struct Cutter<'a> {
    history: &'a SettingsHistory,
    /// For each change in `history`, whether it is in effect at the current position.
    made: Vec<bool>,
    /// Boundaries that have not been reached yet.
    open: Vec<Mark>,
    /// Session settings that apply only to individual transactions, by GTID.
    of_statements: BTreeMap<Gtid, SharedSettings>,
    /// The session settings of the transactions in the current stage.
    own: SharedSettings,
    surely: &'a GtidSet,
    /// Transactions in the backup or assigned to a stage so far.
    has: GtidSet,
    files: Vec<PlannedFile>,
    /// Whether the current stage has any transaction to apply.
    is_new: bool,
    stages: Vec<Stage>,
}

impl Stages {
    pub(crate) fn of(plan: &Plan, moment: Moment) -> anyhow::Result<Self> {
        let (manifest, history) = (&plan.backup.manifest, &plan.history);
        let surely = manifest.surely_has()?;
        let places: Vec<_> = history.changes.iter().map(SettingChange::place).collect();
        // Changes that precede the backup are in effect from the start.
        let made: Vec<_> = places
            .iter()
            .map(|place| place.is_behind(&surely))
            .collect();
        let changes = places.into_iter().enumerate();
        let changes = changes.filter(|(i, _)| !made[*i]).map(|(i, place)| Mark {
            change: Some(i),
            place: MarkPlace::Change(place),
        });
        let proof = manifest.proof.as_ref().map(Proof::executed).transpose()?;
        let proof = proof.map(|executed| Mark {
            change: None,
            place: MarkPlace::After(executed),
        });
        let open = changes.chain(proof).collect();
        let mut of_statements = history.of_statements();
        of_statements.retain(|gtid, _| plan.wanted.contains(*gtid) && !surely.contains(*gtid));
        let mut cutter = Cutter {
            history,
            made,
            open,
            of_statements,
            own: SharedSettings::new(),
            surely: &surely,
            has: surely.clone(),
            files: Vec::new(),
            is_new: false,
            stages: Vec::new(),
        };
        for file in &plan.files {
            cutter.add(file)?;
        }
        Ok(cutter.finish(plan.wanted.clone(), moment))
    }
}

impl Cutter<'_> {
    fn add(&mut self, file: &PlannedFile) -> anyhow::Result<()> {
        let mut rest = file.clone();
        if self.open.is_empty() && self.of_statements.is_empty() && self.own.is_empty() {
            self.is_new = true;
        } else {
            let mut is_begun = false;
            examine_all(&closed_since(&file.path), |place| {
                if place.end > file.end || self.surely.contains(place.gtid) {
                    return;
                }
                let passed = self.open.extract_if(.., |mark| mark.precedes(place));
                let passed: Vec<_> = passed.map(|mark| mark.change).collect();
                let own = self.of_statements.remove(&place.gtid).unwrap_or_default();
                if !passed.is_empty() || own != self.own {
                    if std::mem::take(&mut is_begun) {
                        self.files.push(PlannedFile {
                            end: place.start,
                            ..rest.clone()
                        });
                    }
                    rest.start = place.start;
                    let proves = passed.contains(&None);
                    if self.is_new || proves {
                        self.end_stage(proves, self.has.clone());
                    }
                    for change in passed.into_iter().flatten() {
                        self.made[change] = true;
                    }
                    self.own = own;
                }
                self.has.insert(place.gtid);
                (self.is_new, is_begun) = (true, true);
            })?;
        }
        self.files.push(rest);
        Ok(())
    }

    fn end_stage(&mut self, proves: bool, wanted: GtidSet) {
        let mut files = std::mem::take(&mut self.files);
        if !std::mem::take(&mut self.is_new) {
            // These files contain only transactions that the backup already has.
            files.clear();
        }
        let mut settings = self.settings();
        settings.extend(self.own.clone());
        self.stages.push(Stage {
            settings,
            files,
            wanted,
            proves,
        });
    }

    fn settings(&self) -> SharedSettings {
        self.history.without(|change| !self.made[change])
    }

    fn finish(mut self, wanted: GtidSet, moment: Moment) -> Stages {
        let proves = self.open.iter().any(|mark| mark.change.is_none());
        if self.is_new || proves || self.stages.is_empty() {
            self.end_stage(proves, wanted);
        }
        // No restored transaction follows these changes, so the target decides whether they are in
        // effect.
        for change in self.open.iter().filter_map(|mark| mark.change) {
            let at_us = self.history.changes[change].at_us;
            self.made[change] = match moment {
                Moment::Latest => true,
                Moment::Time(at) => {
                    at.timestamp_micros() >= i64::try_from(at_us).unwrap_or(i64::MAX)
                }
                Moment::Gtid(_) => false,
            };
        }
        Stages {
            settings: self.settings(),
            all: self.stages,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::store::Backup;
    use crate::store::manifest::tests::manifest;
    use crate::store::testing::{file, gtid, set};

    /// Builds a history in which `sql_mode` changes to each value just before the numbered
    /// transaction. Transaction N commits at second N.
    fn history(changes: &[(u64, &str)]) -> SettingsHistory {
        let mut history = SettingsHistory::default();
        for (number, value) in changes {
            let now = [("sql_mode".to_owned(), (*value).to_owned())].into();
            let executed = set(&format!("1-{}", number.saturating_sub(1).max(1)));
            history.note(now, &executed, |_| number * 1_000_000 - 500_000);
        }
        history
    }

    /// A stage's last transaction, `sql_mode`, number of files, and whether checksums are compared
    /// after it.
    type Line = (String, String, usize, bool);

    /// Computes the stages for a backup with transactions up to 2 and an archive with those up to
    /// 8.
    fn stages(history: SettingsHistory, proved: Option<&str>) -> Vec<Line> {
        let archive = tempfile::tempdir().unwrap();
        let mut files = Vec::new();
        for (name, before, numbers) in [("a", "1", 2..=5), ("b", "1-5", 6..=8)] {
            let path = archive.path().join(name);
            let (bytes, _) = file(&set(before), numbers);
            fs::write(&path, &bytes).unwrap();
            let (start, end) = (0, bytes.len() as u64);
            files.push(PlannedFile { path, start, end });
        }
        let mut manifest = manifest(&[]);
        manifest.gtid_set = set("1-2").to_string();
        manifest.proof = proved.map(|proved| Proof::for_tests(&set(proved)));
        let plan = Plan {
            backup: Backup {
                folder: archive.path().to_owned(),
                manifest,
            },
            history,
            files,
            wanted: set("1-8"),
            at_most: set("1-8"),
            last: None,
            faults: Vec::new(),
            way_out: None,
        };
        let stages = Stages::of(&plan, Moment::Gtid(gtid(8))).unwrap().all;
        let line = |stage: Stage| {
            let wanted = stage.wanted.to_string();
            let last = wanted.rsplit(['-', ':']).next().unwrap().to_owned();
            let mode = stage.settings.get("sql_mode").cloned().unwrap_or_default();
            (last, mode, stage.files.len(), stage.proves)
        };
        stages.into_iter().map(line).collect()
    }

    fn stage(last: &str, mode: &str, files: usize, proves: bool) -> Line {
        (last.to_owned(), mode.to_owned(), files, proves)
    }

    #[test]
    fn each_stage_has_the_settings_of_its_transactions() {
        assert_eq!(
            stages(history(&[(1, "a")]), None),
            [stage("8", "a", 2, false)]
        );
        let changes = [(1, "a"), (2, "b"), (4, "c"), (7, "d"), (9, "e")];
        let expected = [
            stage("3", "b", 1, false),
            stage("6", "c", 2, false),
            stage("8", "d", 1, false),
        ];
        assert_eq!(stages(history(&changes), None), expected);
    }

    #[test]
    fn a_statement_has_the_settings_of_its_session() {
        let mut history = history(&[(1, "a"), (6, "b")]);
        for number in [2, 4, 5, 7] {
            let own = [("sql_mode".to_owned(), "own".to_owned())].into();
            history.note_statement((gtid(number), number), own, &SharedSettings::new());
        }
        let expected = [
            stage("3", "a", 1, false),
            stage("5", "own", 1, false),
            stage("6", "b", 1, false),
            stage("7", "own", 1, false),
            stage("8", "b", 1, false),
        ];
        assert_eq!(stages(history, None), expected);
    }

    #[test]
    fn the_tables_are_compared_at_the_moment_of_their_checksums() {
        let proved = |at| stages(history(&[(1, "a")]), Some(at));
        let expected = [stage("2", "a", 0, true), stage("8", "a", 2, false)];
        assert_eq!(proved("1-2"), expected);
        let expected = [stage("5", "a", 1, true), stage("8", "a", 1, false)];
        assert_eq!(proved("1-5"), expected);
        assert_eq!(proved("1-8"), [stage("8", "a", 2, true)]);
        assert_eq!(proved("1-9"), [stage("8", "a", 2, true)]);
    }
}
