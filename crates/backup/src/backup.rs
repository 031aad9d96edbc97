//! The `quorate backup` commands: take a physical backup from a node, and list, verify or prune
//! existing backups. The on-disk layout is defined in `crate::store`.

mod create;
mod legacy;
mod list;
mod notify;
mod prune;
mod rate;
mod retention;
mod schedule;
mod sink;
mod verify;

use self::create::BackupCreateArgs;
use self::legacy::LegacyBackupArgs;
use self::list::BackupListArgs;
use self::prune::PruneArgs;
use self::schedule::ScheduleArgs;
use self::verify::VerifyArgs;

/// Create, list, verify and prune backups.
///
/// Restore a backup with `quorate restore`. If `quorate archive` is running, you can restore to any
/// point in time after the backup.
#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    arg_required_else_help = true,
    override_usage = "quorate backup <COMMAND>"
)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    #[command(flatten)]
    legacy: LegacyBackupArgs,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum BackupCommand {
    Create(BackupCreateArgs),
    List(BackupListArgs),
    Verify(VerifyArgs),
    Prune(PruneArgs),
    Schedule(ScheduleArgs),
}

impl BackupArgs {
    /// Returns the subcommand that was given, or the one that the legacy flags select.
    fn to_command(&self) -> anyhow::Result<BackupCommand> {
        match &self.command {
            Some(command) => Ok(command.clone()),
            None => self.legacy.to_command(),
        }
    }
}

pub async fn run(args: &BackupArgs) -> anyhow::Result<()> {
    match args.to_command()? {
        BackupCommand::Create(args) => create::run(&args).await,
        BackupCommand::List(args) => list::run(&args),
        BackupCommand::Verify(args) => Box::pin(verify::run(&args)).await,
        BackupCommand::Prune(args) => prune::run(&args).await,
        BackupCommand::Schedule(args) => Box::pin(schedule::run(&args)).await,
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    #[derive(Parser)]
    struct TestCommand {
        #[command(flatten)]
        backup: BackupArgs,
    }

    fn parse(line: &str) -> anyhow::Result<BackupCommand> {
        let args = std::iter::once("backup").chain(line.split_whitespace());
        TestCommand::try_parse_from(args)?.backup.to_command()
    }

    #[test]
    fn legacy_flags_select_the_same_command() {
        let create = "--addr a:1,b:1 --certs tls --node 2 --rate 1MB --keep 7";
        for (flag, subcommand, options) in [
            ("--out dir", "create dir", create),
            ("--out -", "create -", "--addr a:1"),
            ("--out list", "create list", "--addr a:1"),
            ("--list dir", "list dir", ""),
            ("--verify dir", "verify dir", ""),
            ("--verify dir", "verify dir", "--addr a:1 --mysqld bin"),
            ("--prune dir", "prune dir", "--keep 14d"),
            ("--prune dir", "prune dir", "--keep 14d --dry-run"),
        ] {
            let [old, new] = [flag, subcommand].map(|form| parse(&format!("{form} {options}")));
            assert_eq!(format!("{:?}", old.unwrap()), format!("{:?}", new.unwrap()));
        }
    }

    #[test]
    fn rejects_missing_and_foreign_options() {
        for line in [
            "",
            "create dir",
            "create dir --addr a:1 --dry-run",
            "list dir --keep 1",
            "verify dir --keep 1",
            "prune dir",
            "--dry-run prune dir --keep 1",
            "--addr a:1",
            "--out dir",
            "--out - --addr a:1 --keep 1",
            "--list dir --verify dir",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn tar_output_conflicts_with_json_and_keep() {
        for (line, is_valid) in [
            ("create - --addr a:1", true),
            ("create - --addr a:1 --json", false),
            ("create - --addr a:1 --keep 1", false),
            ("create dir --addr a:1 --json --keep 1", true),
        ] {
            let Ok(BackupCommand::Create(args)) = parse(line) else {
                panic!("failed to parse {line}");
            };
            assert_eq!(args.check_conflicts().is_ok(), is_valid, "{line}");
        }
    }

    #[test]
    fn help_hides_legacy_flags() {
        let help = TestCommand::command().render_long_help().to_string();
        for flag in ["--out", "--list", "--prune", "--verify", "--addr", "--keep"] {
            assert!(!help.contains(flag), "{flag} in:\n{help}");
        }
    }
}
