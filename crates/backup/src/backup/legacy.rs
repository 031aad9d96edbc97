//! The flags that selected the operation before `quorate backup` had subcommands. They are hidden
//! from the help, and remain supported for existing scripts.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_client::cluster::nodes::NodeListArgs;
use quorate_client::output::json::OutputArgs;

use super::BackupCommand;
use super::create::BackupCreateArgs;
use super::list::BackupListArgs;
use super::prune::PruneArgs;
use super::rate::TransferRate;
use super::retention::RetentionPolicy;
use super::verify::VerifyArgs;
use crate::replay::keyring::KeyringArgs;

#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("operation").required(true).args(["out", "list", "prune", "verify"]),
    mut_arg("addr", |addr| addr.hide(true)),
    mut_arg("certs", |certs| certs.hide(true))
)]
pub(super) struct LegacyBackupArgs {
    #[command(flatten)]
    nodes: NodeListArgs,
    /// The same as `quorate backup create DIR`.
    #[arg(long, hide = true, value_name = "DIR", requires = "addr")]
    out: Option<PathBuf>,
    /// See `quorate backup create`.
    #[arg(long, hide = true, value_name = "ID", requires = "out")]
    node: Option<u64>,
    /// See `quorate backup create`.
    #[arg(long, hide = true, value_name = "BYTES", requires = "out")]
    rate: Option<TransferRate>,
    /// See `quorate backup prune`.
    #[arg(long, hide = true, value_name = "TIME|NUMBER", conflicts_with = "list")]
    keep: Option<RetentionPolicy>,
    /// The same as `quorate backup list DIR`.
    #[arg(long, hide = true, value_name = "DIR")]
    list: Option<PathBuf>,
    /// The same as `quorate backup prune DIR`.
    #[arg(long, hide = true, value_name = "DIR", requires = "keep")]
    prune: Option<PathBuf>,
    /// See `quorate backup prune`.
    // The conflicts are explicit because clap ignores `requires` if another member of the group
    // excludes the required argument.
    #[arg(long, hide = true, requires = "prune", conflicts_with_all = ["out", "list", "verify"])]
    dry_run: bool,
    /// The same as `quorate backup verify DIR`.
    #[arg(long, hide = true, value_name = "DIR")]
    verify: Option<PathBuf>,
    /// Only for the older syntax without a subcommand. See `quorate backup verify`.
    // This stays in the long help, where the compatibility test looks for the variable.
    #[arg(
        long,
        hide_short_help = true,
        env = "QUORATE_MYSQLD",
        value_name = "PATH"
    )]
    mysqld: Option<PathBuf>,
}

impl LegacyBackupArgs {
    /// Returns the subcommand that does the same as these flags.
    pub(super) fn to_command(&self) -> anyhow::Result<BackupCommand> {
        let output = OutputArgs::default();
        if let Some(dir) = self.list.clone() {
            return Ok(BackupCommand::List(BackupListArgs { dir, output }));
        }
        if let (Some(dir), Some(keep)) = (self.prune.clone(), self.keep) {
            return Ok(BackupCommand::Prune(PruneArgs {
                dir,
                keep,
                dry_run: self.dry_run,
                output,
            }));
        }
        if let Some(dir) = self.verify.clone() {
            return Ok(BackupCommand::Verify(VerifyArgs {
                dir,
                nodes: self.nodes.clone(),
                mysqld: self.mysqld.clone(),
                keyring: KeyringArgs::default(),
                output,
            }));
        }
        let dir = self.out.clone().context("--out DIR is required")?;
        ensure!(
            dir != Path::new("-") || self.keep.is_none(),
            "--keep cannot be used with `--out -`: pass a backup directory to --out"
        );
        Ok(BackupCommand::Create(BackupCreateArgs {
            dir,
            nodes: self.nodes.clone(),
            node: self.node,
            rate: self.rate,
            keep: self.keep,
            prune_if_full: false,
            output,
        }))
    }
}
