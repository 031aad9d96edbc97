//! `quorate backup`.

mod keep;
mod list;
mod note;
mod prune;
mod rate;
mod sink;
mod take;
mod verify;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use self::keep::Keep;
use self::rate::Rate;
use crate::cluster::nodes::Nodes;
use crate::store::cluster_folder;

/// Take a consistent copy of all data, without a lock on the primary.
///
/// A healthy replica copies its data into a folder beside them, which needs the room, and sends the files.
/// A backup that fails leaves nothing. Restore it with `quorate restore`; with `quorate archive` running,
/// to any moment after it.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("what").required(true).args(["out", "list", "prune", "verify"]))]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    pub(crate) nodes: Nodes,
    /// Folder for the backups and archives of all clusters; `-` writes a tar archive to standard output.
    #[arg(long, value_name = "DIR", requires = "addr")]
    pub(crate) out: Option<PathBuf>,
    /// Take it from this node [default: the healthy replica with the least lag, one without a vote first].
    #[arg(long, value_name = "ID", requires = "out")]
    pub(crate) node: Option<u64>,
    /// Take at most so many bytes a second from the node, as 100MB [default: as fast as it goes].
    #[arg(long, value_name = "BYTES", requires = "out")]
    pub(crate) rate: Option<Rate>,
    /// Then delete the backups and the files of the archive that are no longer needed. `14d` keeps all that gives the
    /// moments of the 14 days before the last backup, `7` the last 7 backups and the moments since [default: all].
    #[arg(long, value_name = "TIME|NUMBER", conflicts_with = "list")]
    pub(crate) keep: Option<Keep>,
    /// Show the backups in this folder, and the moments that can be restored.
    #[arg(long, value_name = "DIR")]
    pub(crate) list: Option<PathBuf>,
    /// Take no backup: only delete what --keep does not keep in this folder.
    #[arg(long, value_name = "DIR", requires = "keep")]
    pub(crate) prune: Option<PathBuf>,
    /// With --prune: only show what would be deleted.
    // clap asks for no required argument that another one of its group rules out.
    #[arg(long, requires = "prune", conflicts_with_all = ["out", "list", "verify"])]
    pub(crate) dry_run: bool,
    /// Restore the newest backup in this folder and the archive behind it as a trial, on this machine. The exit code
    /// says whether they are whole; nothing stays.
    ///
    /// It takes room for the data in this folder. With --addr the cluster is told of it, for the metrics.
    #[arg(long, value_name = "DIR")]
    pub(crate) verify: Option<PathBuf>,
    /// The mysqld for --verify, as for `quorate restore`.
    #[arg(long, env = "QUORATE_MYSQLD", value_name = "PATH")]
    pub(crate) mysqld: Option<PathBuf>,
}

pub(crate) async fn run(args: &BackupArgs) -> anyhow::Result<()> {
    if let Some(folder) = &args.list {
        return list::print(folder);
    }
    if let (Some(folder), Some(keep)) = (&args.prune, args.keep) {
        return prune::run(folder, keep, args.dry_run).await;
    }
    if let Some(folder) = &args.verify {
        return verify::run(args, folder).await;
    }
    let out = args.out.as_deref().context("--out DIR is missing")?;
    ensure!(
        out != Path::new("-") || args.keep.is_none(),
        "--keep needs a folder of backups: name it with --out"
    );
    let cluster = take::run(args, out).await?;
    match args.keep {
        Some(keep) => prune::after_backup(cluster_folder(out, &cluster), keep).await,
        None => Ok(()),
    }
}
