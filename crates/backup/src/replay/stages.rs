//! Splits a restore plan into stages. A stage ends wherever the cluster's settings changed, around
//! statements that ran with their own session settings, and at the point where the backup's table
//! checksums were taken.

use std::collections::BTreeMap;

use quorate_mysqld::{
    GlobalVariableChange, SettingChangePosition, SettingsHistory, SharedSettings,
};
use quorate_types::{Gtid, GtidSet};

use super::plan::{ArchiveFileRange, RestorePlan};
use crate::store::archive::current_path;
use crate::store::checksums::BackupChecksums;
use crate::store::restore_target::RestoreTarget;
use crate::store::scan::{BinlogTransactionRange, scan_past_corruption};

/// A run of transactions that mysqld applies with one set of settings.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct BinlogReplayStage {
    pub(crate) settings: SharedSettings,
    pub(crate) files: Vec<ArchiveFileRange>,
    /// Transactions that mysqld must have at the end of the stage.
    pub(crate) required_gtids: GtidSet,
    /// Whether to compare the tables with the backup's checksums at the end of this stage.
    pub(crate) compare_checksums: bool,
}

/// A position in the transaction stream at which a stage must end.
struct ReplayStageBoundary {
    /// The index of the setting change in the history, or `None` for the checksum comparison.
    change: Option<usize>,
    position: StageBoundaryPosition,
}

enum StageBoundaryPosition {
    Change(SettingChangePosition),
    /// The boundary comes before the first transaction that is not in this set.
    After(GtidSet),
}

impl ReplayStageBoundary {
    fn precedes(&self, span: &BinlogTransactionRange) -> bool {
        match &self.position {
            StageBoundaryPosition::Change(change) => {
                let committed_us = span.committed.timestamp_micros();
                change.precedes(span.gtid, u64::try_from(committed_us).unwrap_or_default())
            }
            StageBoundaryPosition::After(set) => !set.contains(span.gtid),
        }
    }
}

/// All stages of a restore, from the backup to the restore target.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct BinlogReplayStages {
    /// The stages in order. There is at least one.
    pub(crate) stages: Vec<BinlogReplayStage>,
    /// The cluster's settings at the restore target.
    pub(crate) settings: SharedSettings,
}

/// Walks through the planned transactions and splits them into stages.
struct BinlogReplayPlanner<'a> {
    history: &'a SettingsHistory,
    /// For each change in `history`, whether it is in effect at the current position.
    in_effect: Vec<bool>,
    /// Boundaries that have not been reached yet.
    pending: Vec<ReplayStageBoundary>,
    /// Session settings that apply only to individual transactions, by GTID.
    statement_settings: BTreeMap<Gtid, SharedSettings>,
    /// The session settings of the transactions in the current stage.
    session_settings: SharedSettings,
    in_backup: &'a GtidSet,
    /// Transactions in the backup or assigned to a stage so far.
    covered: GtidSet,
    files: Vec<ArchiveFileRange>,
    /// Whether the current stage has any transaction to apply.
    has_transactions: bool,
    stages: Vec<BinlogReplayStage>,
}

impl BinlogReplayStages {
    pub(crate) fn from_plan(plan: &RestorePlan, target: RestoreTarget) -> anyhow::Result<Self> {
        let (manifest, history) = (&plan.backup.manifest, &plan.settings_history);
        let in_backup = manifest.guaranteed_gtids()?;
        let places: Vec<_> = history
            .changes
            .iter()
            .map(GlobalVariableChange::position)
            .collect();
        // Changes that precede the backup are in effect from the start.
        let in_effect: Vec<_> = places
            .iter()
            .map(|place| place.is_covered_by(&in_backup))
            .collect();
        let changes = places.into_iter().enumerate();
        let changes =
            changes
                .filter(|(i, _)| !in_effect[*i])
                .map(|(i, place)| ReplayStageBoundary {
                    change: Some(i),
                    position: StageBoundaryPosition::Change(place),
                });
        let proof = manifest
            .proof
            .as_ref()
            .map(BackupChecksums::executed)
            .transpose()?;
        let proof = proof.map(|executed| ReplayStageBoundary {
            change: None,
            position: StageBoundaryPosition::After(executed),
        });
        let pending = changes.chain(proof).collect();
        let mut statement_settings = history.statement_settings();
        statement_settings
            .retain(|gtid, _| plan.required_gtids.contains(*gtid) && !in_backup.contains(*gtid));
        let mut splitter = BinlogReplayPlanner {
            history,
            in_effect,
            pending,
            statement_settings,
            session_settings: SharedSettings::new(),
            in_backup: &in_backup,
            covered: in_backup.clone(),
            files: Vec::new(),
            has_transactions: false,
            stages: Vec::new(),
        };
        for file in &plan.files {
            splitter.add_file(file)?;
        }
        Ok(splitter.finish(plan.required_gtids.clone(), target))
    }
}

impl BinlogReplayPlanner<'_> {
    fn add_file(&mut self, file: &ArchiveFileRange) -> anyhow::Result<()> {
        let mut rest = file.clone();
        if self.pending.is_empty()
            && self.statement_settings.is_empty()
            && self.session_settings.is_empty()
        {
            self.has_transactions = true;
        } else {
            let mut has_prefix = false;
            scan_past_corruption(&current_path(&file.path), |span| {
                if span.end > file.end || self.in_backup.contains(span.gtid) {
                    return;
                }
                let crossed = self
                    .pending
                    .extract_if(.., |boundary| boundary.precedes(span));
                let crossed: Vec<_> = crossed.map(|boundary| boundary.change).collect();
                let session_settings = self
                    .statement_settings
                    .remove(&span.gtid)
                    .unwrap_or_default();
                if !crossed.is_empty() || session_settings != self.session_settings {
                    if std::mem::take(&mut has_prefix) {
                        self.files.push(ArchiveFileRange {
                            end: span.start,
                            ..rest.clone()
                        });
                    }
                    rest.start = span.start;
                    let compare_checksums = crossed.contains(&None);
                    if self.has_transactions || compare_checksums {
                        self.end_stage(compare_checksums, self.covered.clone());
                    }
                    for change in crossed.into_iter().flatten() {
                        self.in_effect[change] = true;
                    }
                    self.session_settings = session_settings;
                }
                self.covered.insert(span.gtid);
                (self.has_transactions, has_prefix) = (true, true);
            })?;
        }
        self.files.push(rest);
        Ok(())
    }

    fn end_stage(&mut self, compare_checksums: bool, required_gtids: GtidSet) {
        let mut files = std::mem::take(&mut self.files);
        if !std::mem::take(&mut self.has_transactions) {
            // These files contain only transactions that the backup already has.
            files.clear();
        }
        let mut settings = self.settings();
        settings.extend(self.session_settings.clone());
        self.stages.push(BinlogReplayStage {
            settings,
            files,
            required_gtids,
            compare_checksums,
        });
    }

    fn settings(&self) -> SharedSettings {
        self.history.with_undone(|change| !self.in_effect[change])
    }

    fn finish(mut self, required_gtids: GtidSet, target: RestoreTarget) -> BinlogReplayStages {
        let compare_checksums = self
            .pending
            .iter()
            .any(|boundary| boundary.change.is_none());
        if self.has_transactions || compare_checksums || self.stages.is_empty() {
            self.end_stage(compare_checksums, required_gtids);
        }
        // No restored transaction follows these changes, so the target decides whether they are in
        // effect.
        for change in self.pending.iter().filter_map(|boundary| boundary.change) {
            let at_us = self.history.changes[change].at_us;
            self.in_effect[change] = match target {
                RestoreTarget::Latest => true,
                RestoreTarget::Time(at) => {
                    at.timestamp_micros() >= i64::try_from(at_us).unwrap_or(i64::MAX)
                }
                RestoreTarget::Gtid(_) | RestoreTarget::Before(_) => false,
            };
        }
        BinlogReplayStages {
            settings: self.settings(),
            stages: self.stages,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::store::StoredBackup;
    use crate::store::manifest::tests::manifest;
    use crate::store::testing::{binlog_file, gtid, set};

    /// Builds a history in which `sql_mode` changes to each value just before the numbered
    /// transaction. Transaction N commits at second N.
    fn history(changes: &[(u64, &str)]) -> SettingsHistory {
        let mut history = SettingsHistory::default();
        for (number, value) in changes {
            let now = [("sql_mode".to_owned(), (*value).to_owned())].into();
            let executed = set(&format!("1-{}", number.saturating_sub(1).max(1)));
            history.record(now, &executed, |_| number * 1_000_000 - 500_000);
        }
        history
    }

    /// A stage's last transaction, `sql_mode`, number of files, and whether checksums are compared
    /// after it.
    type StageSummary = (String, String, usize, bool);

    /// Computes the stages for a backup with transactions up to 2 and an archive with those up to
    /// 8.
    fn stages(history: SettingsHistory, checksummed: Option<&str>) -> Vec<StageSummary> {
        let archive = tempfile::tempdir().unwrap();
        let mut files = Vec::new();
        for (name, before, numbers) in [("a", "1", 2..=5), ("b", "1-5", 6..=8)] {
            let path = archive.path().join(name);
            let (bytes, _) = binlog_file(&set(before), numbers);
            fs::write(&path, &bytes).unwrap();
            let (start, end) = (0, bytes.len() as u64);
            files.push(ArchiveFileRange { path, start, end });
        }
        let mut manifest = manifest(&[]);
        manifest.gtid_set = set("1-2").to_string();
        manifest.proof =
            checksummed.map(|checksummed| BackupChecksums::for_tests(&set(checksummed)));
        let plan = RestorePlan {
            backup: StoredBackup {
                dir: archive.path().to_owned(),
                manifest,
            },
            settings_history: history,
            files,
            required_gtids: set("1-8"),
            allowed_gtids: set("1-8"),
            last_transaction: None,
            problems: Vec::new(),
            advice: None,
        };
        let stages = BinlogReplayStages::from_plan(&plan, RestoreTarget::Gtid(gtid(8)))
            .unwrap()
            .stages;
        let summarize = |stage: BinlogReplayStage| {
            let required_gtids = stage.required_gtids.to_string();
            let last = required_gtids.rsplit(['-', ':']).next().unwrap().to_owned();
            let mode = stage.settings.get("sql_mode").cloned().unwrap_or_default();
            (last, mode, stage.files.len(), stage.compare_checksums)
        };
        stages.into_iter().map(summarize).collect()
    }

    fn stage(last: &str, mode: &str, files: usize, compare_checksums: bool) -> StageSummary {
        (last.to_owned(), mode.to_owned(), files, compare_checksums)
    }

    #[test]
    fn splits_stages_at_setting_changes() {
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
    fn applies_session_settings_per_statement() {
        let mut history = history(&[(1, "a"), (6, "b")]);
        for number in [2, 4, 5, 7] {
            let session_settings = [("sql_mode".to_owned(), "own".to_owned())].into();
            history.record_statement(
                (gtid(number), number),
                session_settings,
                &SharedSettings::new(),
            );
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
    fn compares_tables_at_checksum_position() {
        let checksummed = |at| stages(history(&[(1, "a")]), Some(at));
        let expected = [stage("2", "a", 0, true), stage("8", "a", 2, false)];
        assert_eq!(checksummed("1-2"), expected);
        let expected = [stage("5", "a", 1, true), stage("8", "a", 1, false)];
        assert_eq!(checksummed("1-5"), expected);
        assert_eq!(checksummed("1-8"), [stage("8", "a", 2, true)]);
        assert_eq!(checksummed("1-9"), [stage("8", "a", 2, true)]);
    }
}
