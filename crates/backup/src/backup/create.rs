//! `quorate backup create`: takes a backup, and then applies the retention policy.

mod take;

use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use quorate_client::cluster::nodes::NodeListArgs;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::time::elapsed_ms;
use serde::Serialize;
use tokio::time::Instant;

use super::prune::{self, PruneReport};
use super::rate::TransferRate;
use super::retention::RetentionPolicy;
use crate::store::cluster_dir;
use crate::store::summary::BackupSummary;

/// Take a consistent backup of all data without locking the primary.
///
/// A healthy replica clones its data into a directory next to its data directory, which needs
/// enough free space, and then sends the files. A failed backup leaves no files behind.
#[derive(Clone, Debug, clap::Args)]
#[command(mut_arg("addr", |addr| addr.required(true)))]
pub(super) struct BackupCreateArgs {
    /// Root directory for the backups and archives of all clusters; `-` writes a tar archive to
    /// standard output, and cannot be combined with --json or --keep.
    #[arg(value_name = "DIR")]
    pub(super) dir: PathBuf,
    #[command(flatten)]
    pub(super) nodes: NodeListArgs,
    /// Take the backup from this node [default: the healthy replica with the least lag, preferring
    /// learners].
    #[arg(long, value_name = "ID")]
    pub(super) node: Option<u64>,
    /// Limit the transfer to this many bytes per second, such as 100MB [default: unlimited].
    #[arg(long, value_name = "BYTES")]
    pub(super) rate: Option<TransferRate>,
    /// Retention policy: afterwards, delete the backups and archive files that it does not need.
    /// `14d` keeps every point in time from 14 days before the newest backup; `7` keeps the newest
    /// 7 backups and every point in time since [default: all].
    #[arg(long, value_name = "TIME|NUMBER")]
    pub(super) keep: Option<RetentionPolicy>,
    /// If the disk has no room for the backup, a trial restore and the growth of the archive, first
    /// delete the oldest backups, even if --keep needs them. The newest intact one is never deleted.
    #[arg(long, requires = "keep")]
    pub(super) prune_if_full: bool,
    /// Store the files as they are, for storage that deduplicates or compresses. A tar archive is
    /// never compressed.
    #[arg(long)]
    pub(super) no_compress: bool,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

impl BackupCreateArgs {
    /// Rejects the options that conflict with a tar archive on standard output. The parser cannot,
    /// because the conflict depends on the value of an argument.
    pub(super) fn check_conflicts(&self) -> Result<(), clap::Error> {
        let option = match (self.output.json, self.keep) {
            _ if self.dir != Path::new("-") => return Ok(()),
            (false, None) => return Ok(()),
            (true, _) => "--json",
            (false, Some(_)) => "--keep",
        };
        let message = format!(
            "{option} cannot be used with `-`, which writes a tar archive to standard output: pass \
             a backup directory instead\n"
        );
        Err(clap::Error::raw(ErrorKind::ArgumentConflict, message))
    }
}

/// The result of `quorate backup create`.
#[derive(Debug, Serialize)]
struct BackupCreateReport {
    backup: BackupSummary,
    /// `None` without `--keep`, or if the retention policy could not be applied.
    pruned: Option<PruneReport>,
    duration_ms: u64,
}

pub(super) async fn run(args: &BackupCreateArgs) -> anyhow::Result<()> {
    if let Err(error) = args.check_conflicts() {
        error.exit();
    }
    let started = Instant::now();
    let backup = take::run(args).await?;
    let pruned = match args.keep {
        Some(keep) => prune::after_backup(cluster_dir(&args.dir, &backup.cluster_id), keep).await,
        None => Ok(None),
    };
    // The backup is complete even if pruning failed, so it is reported in both cases.
    let (pruned, result) = match pruned {
        Ok(pruned) => (pruned, Ok(())),
        Err(error) => (None, Err(error)),
    };
    let report = BackupCreateReport {
        backup,
        pruned,
        duration_ms: elapsed_ms(started),
    };
    // The text went to standard error, because standard output may carry the tar archive.
    args.output.print(&report, |_| String::new())?;
    result
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_fields_are_stable() {
        let report = BackupCreateReport {
            backup: BackupSummary::example(),
            pruned: None,
            duration_ms: 1500,
        };
        let expected =
            json!({"backup": BackupSummary::example(), "pruned": null, "duration_ms": 1500});
        assert_eq!(json!(report), expected);
    }
}
