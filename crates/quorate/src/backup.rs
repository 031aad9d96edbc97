//! The `quorate backup` command: takes a physical backup from a node, and lists, prunes or verifies
//! existing backups. The on-disk layout is defined in `crate::store`.

mod list;
mod notify;
mod prune;
mod rate;
mod retention;
mod sink;
mod take;
mod verify;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use self::rate::TransferRate;
use self::retention::RetentionPolicy;
use crate::cluster::nodes::NodeListArgs;
use crate::store::cluster_dir;

/// Take a consistent backup of all data without locking the primary.
///
/// A healthy replica clones its data into a directory next to its data directory, which needs
/// enough free space, and then sends the files. A failed backup leaves no files behind. Restore a
/// backup with `quorate restore`. If `quorate archive` is running, you can restore to any point in
/// time after the backup.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("what").required(true).args(["out", "list", "prune", "verify"]))]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    pub(crate) nodes: NodeListArgs,
    /// Root directory for the backups and archives of all clusters; `-` writes a tar archive to
    /// standard output.
    #[arg(long, value_name = "DIR", requires = "addr")]
    pub(crate) out: Option<PathBuf>,
    /// Take the backup from this node [default: the healthy replica with the least lag, preferring
    /// learners].
    #[arg(long, value_name = "ID", requires = "out")]
    pub(crate) node: Option<u64>,
    /// Limit the transfer to this many bytes per second, such as 100MB [default: unlimited].
    #[arg(long, value_name = "BYTES", requires = "out")]
    pub(crate) rate: Option<TransferRate>,
    /// Retention policy: afterwards, delete the backups and archive files that it does not need.
    /// `14d` keeps every point in time from 14 days before the newest backup; `7` keeps the newest
    /// 7 backups and every point in time since [default: all].
    #[arg(long, value_name = "TIME|NUMBER", conflicts_with = "list")]
    pub(crate) keep: Option<RetentionPolicy>,
    /// List the backups in this directory and the time ranges that can be restored.
    #[arg(long, value_name = "DIR")]
    pub(crate) list: Option<PathBuf>,
    /// Apply the --keep retention policy to this directory without taking a backup.
    #[arg(long, value_name = "DIR", requires = "keep")]
    pub(crate) prune: Option<PathBuf>,
    /// With --prune: only show what would be deleted.
    // The conflicts are explicit because clap ignores `requires` if another member of the group
    // excludes the required argument.
    #[arg(long, requires = "prune", conflicts_with_all = ["out", "list", "verify"])]
    pub(crate) dry_run: bool,
    /// Verify the newest backup in this directory, and the archive after it, with a trial restore
    /// on this host. The exit code shows whether they are intact. The restored data is deleted
    /// afterwards.
    ///
    /// The directory needs enough free space for the restored data. With --addr, the result is
    /// reported to the cluster for its metrics.
    #[arg(long, value_name = "DIR")]
    pub(crate) verify: Option<PathBuf>,
    /// The mysqld binary to use for --verify, as for `quorate restore`.
    #[arg(long, env = "QUORATE_MYSQLD", value_name = "PATH")]
    pub(crate) mysqld: Option<PathBuf>,
}

pub(crate) async fn run(args: &BackupArgs) -> anyhow::Result<()> {
    if let Some(dir) = &args.list {
        return list::print(dir);
    }
    if let (Some(dir), Some(keep)) = (&args.prune, args.keep) {
        return prune::run(dir, keep, args.dry_run).await;
    }
    if let Some(dir) = &args.verify {
        return verify::run(args, dir).await;
    }
    let out = args.out.as_deref().context("--out DIR is required")?;
    ensure!(
        out != Path::new("-") || args.keep.is_none(),
        "--keep cannot be used with `--out -`: pass a backup directory to --out"
    );
    let cluster = take::run(args, out).await?;
    match args.keep {
        Some(keep) => prune::after_backup(cluster_dir(out, &cluster), keep).await,
        None => Ok(()),
    }
}
