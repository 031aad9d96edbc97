//! `quorate backup verify`: runs a trial restore of the newest backup and reports success to the
//! cluster.

use std::path::PathBuf;

use anyhow::Context;
use quorate_client::cluster::nodes::NodeListArgs;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::time::{elapsed_ms, format_time, now, to_unix_ms};
use quorate_types::ClusterId;
use quorate_wire::v1::NoteBackupRequest;
use serde::Serialize;
use tokio::time::Instant;

use super::notify::report_backup;
use crate::replay::keyring::KeyringArgs;
use crate::replay::report::{DamagedFilesError, RestoredDataSummary};
use crate::replay::trial::trial_restore;
use crate::store::summary::BackupSummary;
use crate::store::{BackupStore, VERIFIED_FILE, cluster_dir};

/// Verify the newest backup, and the archive after it, with a trial restore on this host.
///
/// The exit code shows whether they are intact. The directory needs enough free space for the
/// restored data, which is deleted afterwards. With --addr, the result is reported to the cluster
/// for its metrics.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct VerifyArgs {
    /// The directory that `quorate backup create` writes to, one cluster's subdirectory of it, or a
    /// single backup.
    #[arg(value_name = "DIR")]
    pub(super) dir: PathBuf,
    #[command(flatten)]
    pub(super) nodes: NodeListArgs,
    /// The mysqld binary to use, as for `quorate restore`.
    #[arg(long, env = "QUORATE_MYSQLD", value_name = "PATH")]
    pub(super) mysqld: Option<PathBuf>,
    #[command(flatten)]
    pub(super) keyring: KeyringArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

/// The result of `quorate backup verify`.
#[derive(Debug, Serialize)]
struct BackupVerifyReport {
    intact: bool,
    backup: BackupSummary,
    /// One message for each missing or corrupt file.
    file_problems: Vec<String>,
    /// `None` if missing or corrupt files prevented the trial restore.
    restored: Option<RestoredDataSummary>,
    duration_ms: u64,
}

impl BackupVerifyReport {
    /// Builds the report of a trial restore, and the error to exit with if it found a problem.
    /// Fails if the trial restore failed for a reason other than missing or corrupt files.
    fn new(
        backup: BackupSummary,
        trial: anyhow::Result<RestoredDataSummary>,
        duration_ms: u64,
    ) -> anyhow::Result<(Self, anyhow::Result<()>)> {
        let (result, file_problems, restored) = match trial {
            Ok(data) => (data.tables.ensure_no_mismatch(), Vec::new(), Some(data)),
            Err(error) => {
                let damage = error.downcast::<DamagedFilesError>()?;
                let problems = damage.problems.clone();
                (Err(damage.into()), problems, None)
            }
        };
        let report = Self {
            intact: result.is_ok(),
            backup,
            file_problems,
            restored,
            duration_ms,
        };
        Ok((report, result))
    }

    /// Returns no text for a damaged backup, because the command's error describes the damage.
    fn to_text(&self) -> String {
        let taken_at = format_time(self.backup.finished_at);
        match self.intact {
            true => format!("The backup taken at {taken_at} is intact.\n"),
            false => String::new(),
        }
    }
}

pub(super) async fn run(args: &VerifyArgs) -> anyhow::Result<()> {
    let (dir, started) = (&args.dir, Instant::now());
    let snapshot = match args.nodes.addr.is_empty() {
        true => None,
        // Verify the backup even if the cluster is down, which is when it matters most.
        false => match args.nodes.fetch_status().await {
            Ok(snapshot) => Some(snapshot),
            Err(error) => {
                eprintln!("warning: the result will not be reported to the cluster: {error:#}");
                None
            }
        },
    };
    let matching_dir = snapshot
        .as_ref()
        .map(|snapshot| cluster_dir(dir, &snapshot.status.cluster));
    let matching_dir = matching_dir.filter(|matching_dir| matching_dir.is_dir());
    let find = || match &matching_dir {
        Some(matching_dir) => BackupStore::open(matching_dir),
        None => BackupStore::find_one(dir),
    };
    let (store, _read_lock) = BackupStore::open_locked(find, None)?;
    let newest = store.backups.last().map(BackupSummary::from);
    let backup =
        newest.with_context(|| format!("no complete backup found in {}", store.dir.display()))?;
    let verified_file = store.dir.join(VERIFIED_FILE);
    let trial = trial_restore(store, args.mysqld.clone(), &args.keyring).await;
    let (report, result) = BackupVerifyReport::new(backup, trial, elapsed_ms(started))?;
    args.output.print(&report, BackupVerifyReport::to_text)?;
    result?;
    let backup = report.backup;
    if let Err(error) = std::fs::write(&verified_file, format!("{}\n", backup.path.display())) {
        let path = verified_file.display();
        eprintln!("warning: failed to record the trial restore in {path}: {error}");
    }
    let cluster: ClusterId = backup.cluster_id.parse()?;
    if let Some(snapshot) = snapshot.filter(|snapshot| snapshot.status.cluster == backup.cluster_id)
    {
        let request = NoteBackupRequest {
            cluster_id: cluster.0,
            ended_ms: to_unix_ms(backup.finished_at),
            proved_ms: Some(to_unix_ms(now())),
        };
        report_backup(&snapshot.responder, request).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn damaged_files_are_reported_and_fail_the_command() {
        let damage = DamagedFilesError {
            problems: vec!["a is missing".to_owned(), "b is corrupt".to_owned()],
            advice: Some("Advice".to_owned()),
        };
        let (report, result) =
            BackupVerifyReport::new(BackupSummary::example(), Err(damage.into()), 7).unwrap();
        let expected = json!({
            "intact": false,
            "backup": BackupSummary::example(),
            "file_problems": ["a is missing", "b is corrupt"],
            "restored": null,
            "duration_ms": 7,
        });
        assert_eq!(json!(report), expected);
        let error = result.unwrap_err().to_string();
        assert!(
            error.ends_with(":\n  a is missing\n  b is corrupt\nAdvice"),
            "{error}"
        );
    }

    #[test]
    fn backup_is_intact_only_if_all_tables_match() {
        let verify = |trial| BackupVerifyReport::new(BackupSummary::example(), trial, 7);
        let (report, result) = verify(Ok(RestoredDataSummary::example())).unwrap();
        assert!(!report.intact && result.is_err() && report.to_text().is_empty());
        assert_eq!(
            json!(report)["restored"],
            json!(RestoredDataSummary::example())
        );

        let mut matching = RestoredDataSummary::example();
        matching.tables.mismatches.clear();
        let (report, result) = verify(Ok(matching)).unwrap();
        assert!(report.intact && result.is_ok());

        assert!(verify(Err(anyhow::anyhow!("the disk is full"))).is_err());
    }
}
