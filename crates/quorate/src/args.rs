//! What can be said on the command line.

use std::ffi::OsString;

use clap::{Parser, Subcommand};

use crate::account::AccountArgs;
use crate::alter::AlterArgs;
use crate::archive::ArchiveArgs;
use crate::backup::BackupArgs;
use crate::binlog::BinlogCommand;
use crate::certs::CertsArgs;
use crate::check::CheckArgs;
use crate::cluster::address::Address;
use crate::compact::LogCommand;
use crate::demo::DemoArgs;
use crate::drill::DrillArgs;
use crate::follow::FollowCommand;
use crate::init::InitArgs;
use crate::load::LoadArgs;
use crate::manual::ManualArgs;
use crate::members::MembersCommand;
use crate::mysqld::MysqldArgs;
use crate::node::NodeArgs;
use crate::outcome::OutcomeArgs;
use crate::passwords::PasswordsCommand;
use crate::recover::RecoverArgs;
use crate::restore::RestoreArgs;
use crate::status::StatusArgs;
use crate::switchover::SwitchoverArgs;

/// A group of MySQL servers that behave as one strongly consistent database.
///
/// Start with `quorate demo`: it runs three nodes on this machine, each with its own MySQL.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Demo(DemoArgs),
    Node(NodeArgs),
    Account(AccountArgs),
    /// Change the passwords of the node's own accounts, while all nodes run.
    ///
    /// `new` draws them and prints the commands for each machine. MySQL accepts the old and the new ones
    /// until `drop-old`, so that the nodes can restart one after the other.
    #[command(subcommand)]
    Passwords(PasswordsCommand),
    Status(StatusArgs),
    Outcome(OutcomeArgs),
    Switchover(SwitchoverArgs),
    Alter(AlterArgs),
    /// Let a cluster follow a running MySQL or another cluster, and move the writes between them.
    ///
    /// A small TOML file describes each side. A server has [sql] with address, user and password. A cluster has
    /// [cluster] with the gRPC addresses of its nodes, and [binlog] with those of its feeds and their password.
    #[command(subcommand)]
    Follow(FollowCommand),
    /// Show and change the members of a cluster.
    #[command(subcommand)]
    Members(MembersCommand),
    Check(CheckArgs),
    /// Compare the tables of all replicas with the primary's, now.
    ///
    /// One table after the other, each at one moment of the log: writes to it wait until all have a
    /// snapshot, a second at most. The exit code is 1 if a table differs, or could not be compared.
    Verify(Address),
    /// Look at binlogs.
    #[command(subcommand)]
    Binlog(BinlogCommand),
    Recover(RecoverArgs),
    Certs(CertsArgs),
    /// Look after a node's log.
    #[command(subcommand)]
    Log(LogCommand),
    Init(InitArgs),
    Manual(ManualArgs),
    Backup(BackupArgs),
    Archive(ArchiveArgs),
    Restore(RestoreArgs),
    Load(LoadArgs),
    Drill(DrillArgs),
    Mysqld(MysqldArgs),
    /// Become a server process. For the sidecar itself.
    #[command(hide = true, name = quorate_mysqld::EXEC_SERVER)]
    ExecServer {
        /// The server's lock, program and options.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<OsString>,
    },
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    #[test]
    fn an_address_is_needed_only_where_a_node_must_be_asked() {
        for (line, is_right) in [
            ("quorate binlog inspect n1", true),
            ("quorate binlog inspect n1 --addr db1:7013", true),
            ("quorate recover --force-new-cluster --config n1.toml", true),
            ("quorate recover --accept-errant 1", false),
            ("quorate status", false),
        ] {
            let parsed = super::Args::try_parse_from(line.split(' '));
            assert_eq!(parsed.is_ok(), is_right, "{line}");
        }
    }

    #[test]
    fn a_dry_run_is_refused_where_it_would_be_ignored() {
        let parses = |what| {
            let line = format!("quorate backup --addr db1:7013 --keep 1 --dry-run {what} backups");
            super::Args::try_parse_from(line.split(' ')).is_ok()
        };
        assert_eq!(
            ["--prune", "--out", "--verify"].map(parses),
            [true, false, false]
        );
    }

    #[test]
    fn the_command_line_is_consistent_and_every_option_is_explained() {
        let mut command = super::Args::command();
        command.build();
        command.clone().debug_assert();
        let mut open = vec![command];
        while let Some(command) = open.pop() {
            assert!(command.get_about().is_some(), "{}", command.get_name());
            for argument in command.get_arguments() {
                let explained = argument.get_help().is_some();
                assert!(explained, "{} {}", command.get_name(), argument.get_id());
            }
            open.extend(command.get_subcommands().cloned());
        }
    }
}
