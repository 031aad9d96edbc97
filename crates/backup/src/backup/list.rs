//! `quorate backup list`: shows the backups and the restorable time ranges.

use std::fmt::Write as _;
use std::path::PathBuf;

use quorate_client::output::json::OutputArgs;
use quorate_client::output::size::format_size;
use quorate_client::output::table::format_table;
use quorate_client::output::time::format_time;
use serde::Serialize;

use crate::replay::plan::{BackupsAndBinlogArchive, RestorableRange, format_ranges};
use crate::store::BackupStore;
use crate::store::summary::BackupSummary;

/// List the backups in a directory, and the time ranges that can be restored.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct BackupListArgs {
    /// The directory that `quorate backup create` writes to, one cluster's subdirectory of it, or a
    /// single backup.
    #[arg(value_name = "DIR")]
    pub(super) dir: PathBuf,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// The result of `quorate backup list`.
#[derive(Debug, Default, Serialize)]
struct BackupListReport {
    clusters: Vec<ClusterBackups>,
}

/// The contents of one cluster's backup directory.
#[derive(Debug, Serialize)]
struct ClusterBackups {
    path: PathBuf,
    backups: Vec<BackupSummary>,
    unreadable_backups: Vec<UnreadableBackup>,
    missing_files: Vec<PathBuf>,
    restorable_ranges: Vec<RestorableRange>,
}

#[derive(Debug, Serialize)]
struct UnreadableBackup {
    path: PathBuf,
    error: String,
}

pub(super) fn run(args: &BackupListArgs) -> anyhow::Result<()> {
    let mut report = BackupListReport::default();
    let mut stores = BackupStore::find_all(&args.dir)?.into_iter();
    let result = stores.try_for_each(|store| {
        store.warn_unreadable();
        report.clusters.push(ClusterBackups::read(store)?);
        anyhow::Ok(())
    });
    // A partial list helps a person, but a script could mistake it for the complete one.
    if result.is_ok() || !args.output.json {
        args.output.print(&report, |report| {
            report.clusters.iter().map(format_cluster).collect()
        })?;
    }
    result
}

impl ClusterBackups {
    fn read(store: BackupStore) -> anyhow::Result<Self> {
        let sources = BackupsAndBinlogArchive::new(store.backups, store.archive)?;
        let unreadable = store.unreadable.into_iter();
        Ok(Self {
            path: store.dir,
            backups: sources.backups.iter().map(BackupSummary::from).collect(),
            unreadable_backups: unreadable
                .map(|(path, error)| UnreadableBackup { path, error })
                .collect(),
            missing_files: sources.missing_files()?,
            restorable_ranges: sources.restorable_ranges()?,
        })
    }
}

fn format_cluster(cluster: &ClusterBackups) -> String {
    let mut text = format!("{}\n\n", cluster.path.display());
    if cluster.backups.is_empty() {
        return text + "Found an archive but no complete backup: nothing can be restored.\n\n";
    }
    let headers = ["TAKEN", "NODE", "MYSQL", "SIZE", "BACKUP"];
    let rows = cluster.backups.iter().map(backup_row);
    let _ = writeln!(text, "{}", format_table(headers, rows));
    for path in &cluster.missing_files {
        let _ = writeln!(text, "{} is missing or truncated.", path.display());
    }
    let _ = writeln!(text, "{}.\n", format_ranges(&cluster.restorable_ranges));
    text
}

fn backup_row(backup: &BackupSummary) -> [String; 5] {
    let name = backup.path.file_name().unwrap_or_default();
    [
        format_time(backup.finished_at),
        backup.node_id.to_string(),
        backup.mysql_version.clone(),
        format_size(backup.size_bytes),
        name.to_string_lossy().into_owned(),
    ]
}

#[cfg(test)]
mod tests {
    use quorate_client::output::time::from_unix_ms;
    use serde_json::json;

    use super::*;

    fn cluster() -> ClusterBackups {
        ClusterBackups {
            path: "cluster-ab".into(),
            backups: vec![BackupSummary::example()],
            unreadable_backups: vec![UnreadableBackup {
                path: "cluster-ab/backup-2".into(),
                error: "corrupt".to_owned(),
            }],
            missing_files: vec!["cluster-ab/archive/binlog.000002".into()],
            restorable_ranges: vec![RestorableRange {
                from: from_unix_ms(61_500),
                to: from_unix_ms(120_000),
            }],
        }
    }

    #[test]
    fn json_fields_are_stable() {
        let expected = json!({"clusters": [{
            "path": "cluster-ab",
            "backups": [BackupSummary::example()],
            "unreadable_backups": [{"path": "cluster-ab/backup-2", "error": "corrupt"}],
            "missing_files": ["cluster-ab/archive/binlog.000002"],
            "restorable_ranges": [
                {"from": "1970-01-01T00:01:01.500Z", "to": "1970-01-01T00:02:00Z"},
            ],
        }]});
        let clusters = vec![cluster()];
        assert_eq!(json!(BackupListReport { clusters }), expected);
    }

    #[test]
    fn text_shows_backups_missing_files_and_ranges() {
        let expected = "\
cluster-ab

TAKEN                    NODE  MYSQL  SIZE   BACKUP
1970-01-01 00:01:01 UTC  2     9.7.4  2 KiB  backup-1

cluster-ab/archive/binlog.000002 is missing or truncated.
Point-in-time recovery is possible from 1970-01-01 00:01:02 UTC to 1970-01-01 00:02:00 UTC.

";
        assert_eq!(format_cluster(&cluster()), expected);
    }
}
