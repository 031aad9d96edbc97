//! The `quorate backup` commands: take a physical backup from a node, and list, verify or prune
//! existing backups. The on-disk layout is defined in `crate::store`.

mod create;
mod list;
mod notify;
mod prune;
mod rate;
mod retention;
mod schedule;
mod sink;
mod verify;

use self::create::BackupCreateArgs;
use self::list::BackupListArgs;
use self::prune::PruneArgs;
use self::schedule::ScheduleArgs;
use self::verify::VerifyArgs;

/// Create, list, verify and prune backups.
///
/// Restore a backup with `quorate restore`. If `quorate archive` is running, you can restore to any
/// point in time after the backup.
#[derive(Debug, clap::Args)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, clap::Subcommand)]
enum BackupCommand {
    Create(BackupCreateArgs),
    List(BackupListArgs),
    Verify(VerifyArgs),
    Prune(PruneArgs),
    Schedule(ScheduleArgs),
}

pub async fn run(args: &BackupArgs) -> anyhow::Result<()> {
    match &args.command {
        BackupCommand::Create(args) => create::run(args).await,
        BackupCommand::List(args) => list::run(args),
        BackupCommand::Verify(args) => Box::pin(verify::run(args)).await,
        BackupCommand::Prune(args) => prune::run(args).await,
        BackupCommand::Schedule(args) => Box::pin(schedule::run(args)).await,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCommand {
        #[command(flatten)]
        backup: BackupArgs,
    }

    fn parse(line: &str) -> anyhow::Result<BackupCommand> {
        let args = std::iter::once("backup").chain(line.split_whitespace());
        Ok(TestCommand::try_parse_from(args)?.backup.command)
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
}
