//! The `quorate restore` command: checks its arguments and runs a point-in-time recovery with
//! `crate::replay`.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::time::elapsed_ms;
use quorate_types::Gtid;
use serde::Serialize;
use tokio::time::Instant;

use crate::replay::keyring::KeyringArgs;
use crate::replay::plan::BackupsAndBinlogArchive;
use crate::replay::report::RestoredDataSummary;
use crate::replay::restore;
use crate::store::BackupStore;
use crate::store::restore_target::RestoreTarget;
use crate::store::summary::BackupSummary;

/// Restore a data directory from a backup, optionally to a point in time.
///
/// All files are read and verified first. A private mysqld then applies the archived transactions
/// to a copy of the backup, up to the restore target. To bootstrap a cluster from the result, move
/// it to `mysql/` in the first node's `dir`, and start that node with --bootstrap.
#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// The directory that `quorate backup create` and `quorate archive` write to, one cluster's
    /// subdirectory of it, or a single backup.
    #[arg(long, value_name = "DIR")]
    pub from: PathBuf,
    /// The directory with the archive files, if they are not next to the backups.
    #[arg(long, value_name = "DIR")]
    pub archive: Option<PathBuf>,
    /// The restore target: a time such as "2026-12-21 10:30:00", or the last transaction to
    /// include, as UUID:NUMBER [default: the end of the archive].
    #[arg(long, value_name = "TIME|GTID")]
    pub(crate) at: Option<String>,
    /// Restore everything that precedes this transaction, as listed by `quorate binlog find`.
    #[arg(long, value_name = "GTID", conflicts_with = "at")]
    before: Option<Gtid>,
    /// The data directory to create; must be empty or not exist.
    #[arg(long, value_name = "DATADIR")]
    pub out: PathBuf,
    /// The mysqld binary to use, of the same release series as the backup [default: the first in
    /// PATH, then the cache directory; otherwise one is downloaded].
    #[arg(long, env = "QUORATE_MYSQLD", value_name = "PATH")]
    pub mysqld: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) keyring: KeyringArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// The result of `quorate restore`.
#[derive(Debug, Serialize)]
struct RestoreReport {
    /// The restored data directory.
    path: PathBuf,
    /// The keyring file that belongs to that directory.
    keyring: Option<PathBuf>,
    backup: BackupSummary,
    restored: RestoredDataSummary,
    duration_ms: u64,
}

pub async fn run(args: &RestoreArgs) -> anyhow::Result<()> {
    let started = Instant::now();
    let target = match &args.at {
        None => args
            .before
            .map_or(RestoreTarget::Latest, RestoreTarget::Before),
        Some(text) => {
            let (target, description) = RestoreTarget::parse(text)?;
            eprintln!("restoring {description}");
            target
        }
    };
    let archive = args.archive.as_deref();
    let (store, _read_lock) =
        BackupStore::open_locked(|| BackupStore::find_one(&args.from), archive)?;
    let out = std::path::absolute(&args.out)?;
    let occupied = out.exists()
        && out
            .read_dir()
            .map_or(true, |mut files| files.next().is_some());
    ensure!(
        !occupied,
        "{} already exists and is not empty: choose another --out",
        out.display()
    );
    ensure!(
        !is_mount_point(&out),
        "{} is a mount point, but the restore builds the data next to --out and then renames it: \
         choose a directory on that disk, such as {}/mysql",
        out.display(),
        out.display()
    );
    let keyring = keyring_path(args, &out)?;
    let sources = restore_sources(args, store)?;
    let completed = restore(sources, target, args.mysqld.clone(), &args.keyring, &out).await?;
    // The data is useless without its keys, so they are saved first.
    if let (Some(copy), Some(path)) = (&completed.keyring, &keyring) {
        copy.save_as(path)?;
        eprintln!(
            "Saved the keyring of the restored data as {}. Set mysqld.keyring of the first node to it",
            path.display()
        );
    }
    completed.work_dir.finish(&out)?;
    let restored = completed.data;
    print_next_steps(&out, &restored);
    let report = RestoreReport {
        path: out,
        keyring,
        backup: completed.backup,
        restored,
        duration_ms: elapsed_ms(started),
    };
    args.output.print(&report, |_| String::new())?;
    report.restored.tables.ensure_no_mismatch()
}

fn print_next_steps(out: &Path, restored: &RestoredDataSummary) {
    eprintln!(
        "Restored the data to {}. Query it with `quorate sql --restored`, and copy rows with `quorate restore-rows`. \
         To bootstrap a cluster from it, it must be mysql/ in the `dir` \
         of the first node. Start that node with --bootstrap, unless it runs the container image",
        out.display()
    );
    if !restored.mysqld_options.is_empty() {
        let options = restored.mysqld_options.iter();
        eprintln!(
            "The data needs these options. Put them into the section [mysqld] of each new node's config file:\n\n  extra = {:?}\n",
            Vec::from_iter(options.map(|option| format!("--{option}")))
        );
    }
    if !restored.unknown_events.is_empty() {
        eprintln!(
            "These scheduled events will stay disabled, because the backup does not have their status: {}; {}",
            restored.unknown_events.join(", "),
            quorate_mysqld::UNKNOWN_EVENTS_ADVICE
        );
    }
}

/// Returns the new file next to `out` that receives the keyring, if the restore uses one.
fn keyring_path(args: &RestoreArgs, out: &Path) -> anyhow::Result<Option<PathBuf>> {
    if args.keyring.keyring.is_empty() {
        return Ok(None);
    }
    let mut name = out.file_name().unwrap_or_default().to_owned();
    name.push(".keyring");
    let path = out.with_file_name(name);
    ensure!(
        !path.exists(),
        "{} already exists, and the restore would save its keyring there: move it, or choose another --out",
        path.display()
    );
    Ok(Some(path))
}

fn restore_sources(
    args: &RestoreArgs,
    store: BackupStore,
) -> anyhow::Result<BackupsAndBinlogArchive> {
    store.warn_unreadable();
    ensure!(
        !store.backups.is_empty(),
        "no complete backup found in {}: an archive alone cannot be restored",
        store.dir.display()
    );
    let archive = args.archive.clone().unwrap_or(store.archive);
    ensure!(
        args.archive.is_none() || archive.is_dir(),
        "--archive {} is not a directory",
        archive.display()
    );
    BackupsAndBinlogArchive::new(store.backups, archive)
}

/// Returns true if `dir` is on a different file system than its parent.
fn is_mount_point(dir: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let parent_device = dir.parent().and_then(device);
    device(dir).is_some_and(|dir_device| {
        parent_device.is_some_and(|parent_device| dir_device != parent_device)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_fields_are_stable() {
        let report = RestoreReport {
            path: "/srv/mysql".into(),
            keyring: None,
            backup: BackupSummary::example(),
            restored: RestoredDataSummary::example(),
            duration_ms: 9000,
        };
        let expected = json!({
            "path": "/srv/mysql",
            "keyring": null,
            "backup": BackupSummary::example(),
            "restored": RestoredDataSummary::example(),
            "duration_ms": 9000,
        });
        assert_eq!(json!(report), expected);
    }

    #[test]
    fn detects_mount_point() {
        assert!(is_mount_point(Path::new("/proc")));
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        assert!(!is_mount_point(dir.path()));
        assert!(!is_mount_point(&dir.path().join("missing")));
    }
}
