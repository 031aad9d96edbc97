//! Top-level command line definition. Each subcommand defines its arguments in its own module.
//!
//! This definition requires `--addr` wherever a node is needed. `command_line` supplies the address
//! if the user omits it.

use std::ffi::OsString;

use clap::{Parser, Subcommand};
use quorate_backup::archive::ArchiveArgs;
use quorate_backup::backup::BackupArgs;
use quorate_backup::binlog::BinlogCommand;
use quorate_backup::restore::RestoreArgs;
use quorate_migration::follow::FollowCommand;

use crate::account::AccountArgs;
use crate::alter::AlterArgs;
use crate::certs::CertsArgs;
use crate::check::CheckArgs;
use crate::compact::LogCommand;
use crate::demo::DemoArgs;
use crate::drill::DrillArgs;
use crate::history::HistoryArgs;
use crate::init::InitArgs;
use crate::init::add_node::AddNodeArgs;
use crate::init::add_proxy::AddProxyArgs;
use crate::install::InstallArgs;
use crate::load::DumpImportArgs;
use crate::manual::ManualArgs;
use crate::members::MembersCommand;
use crate::mysqld::MysqldArgs;
use crate::node::NodeArgs;
use crate::outcome::CommitStatusLookupArgs;
use crate::passwords::PasswordsCommand;
use crate::proxy::ProxyArgs;
use crate::recover::RecoverArgs;
use crate::restart::RestartArgs;
use crate::restore_rows::RestoreRowsArgs;
use crate::sessions::SessionsArgs;
use crate::settings::SettingsCommand;
use crate::sql::SqlArgs;
use crate::status::StatusArgs;
use crate::support_bundle::SupportBundleArgs;
use crate::switchover::SwitchoverArgs;
use crate::tool::ToolArgs;
use crate::verify::VerifyArgs;

/// Strongly consistent high availability for MySQL, with binlog replication through Raft.
///
/// To try it, run `quorate demo`, which starts three nodes on this machine, each with its own MySQL
/// server.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = env!("QUORATE_VERSION_AND_COMMIT"), arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Demo(DemoArgs),
    Node(NodeArgs),
    Account(AccountArgs),
    /// Rotate the passwords of Quorate's internal MySQL accounts without downtime.
    ///
    /// `passwords new` generates the passwords and prints the commands to run on each machine.
    /// MySQL accepts both the old and the new passwords until `passwords drop-old`, which allows a
    /// rolling restart of the nodes.
    #[command(subcommand)]
    Passwords(PasswordsCommand),
    Status(StatusArgs),
    Sql(SqlArgs),
    Tool(ToolArgs),
    Outcome(CommitStatusLookupArgs),
    Switchover(SwitchoverArgs),
    History(HistoryArgs),
    Sessions(SessionsArgs),
    Restart(RestartArgs),
    /// Show or change MySQL's settings.
    #[command(subcommand)]
    Settings(SettingsCommand),
    AddNode(AddNodeArgs),
    Proxy(ProxyArgs),
    AddProxy(AddProxyArgs),
    Alter(AlterArgs),
    /// Replicate between a cluster and an external MySQL server or cluster, and switch writes
    /// between them.
    ///
    /// Each side (the source and the follower) is described by a small TOML file. For a server, the
    /// file has a [sql] section with address, user and password. For a cluster, it has [cluster]
    /// with the gRPC addresses of the nodes, and [binlog] with the addresses and the password of
    /// their feeds.
    #[command(subcommand)]
    Follow(FollowCommand),
    /// List, add, promote, drain and remove cluster members, and set their priorities.
    #[command(subcommand)]
    Members(MembersCommand),
    Check(CheckArgs),
    /// Check that the tables, definitions and accounts on all replicas match the primary.
    ///
    /// Tables are compared one at a time, in key ranges, each at a single position in the log. No
    /// table is locked, but commits pause briefly for each range. The exit code is 1 if a table
    /// differs or could not be compared. A replica that differs is then cloned, unless `verify.repair` is false.
    Verify(VerifyArgs),
    /// Search, inspect and export binlogs.
    #[command(subcommand)]
    Binlog(BinlogCommand),
    Recover(RecoverArgs),
    Certs(CertsArgs),
    /// Maintain a node's Raft log.
    #[command(subcommand)]
    Log(LogCommand),
    Init(InitArgs),
    Install(InstallArgs),
    Manual(ManualArgs),
    Backup(Box<BackupArgs>),
    Archive(ArchiveArgs),
    Restore(RestoreArgs),
    RestoreRows(RestoreRowsArgs),
    Load(DumpImportArgs),
    Drill(DrillArgs),
    Mysqld(MysqldArgs),
    SupportBundle(SupportBundleArgs),
    /// Replace this process with mysqld. Used internally by the node.
    #[command(hide = true, name = quorate_mysqld::EXEC_SERVER)]
    ExecServer {
        /// The lock file, the mysqld binary and its options.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<OsString>,
    },
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    #[test]
    fn addr_is_required_only_to_contact_node() {
        for (line, is_valid) in [
            ("quorate binlog inspect n1", true),
            ("quorate binlog inspect n1 --addr db1:7013", true),
            ("quorate recover --force-new-cluster --config n1.toml", true),
            ("quorate recover --accept-errant 1", false),
            ("quorate status", false),
        ] {
            let parsed = super::Args::try_parse_from(line.split(' '));
            assert_eq!(parsed.is_ok(), is_valid, "{line}");
        }
    }

    #[test]
    fn cli_is_valid_and_every_option_has_help() {
        let mut command = super::Args::command();
        command.build();
        command.clone().debug_assert();
        let mut pending = vec![command];
        while let Some(command) = pending.pop() {
            assert!(command.get_about().is_some(), "{}", command.get_name());
            for argument in command.get_arguments() {
                let has_help = argument.get_help().is_some();
                assert!(has_help, "{} {}", command.get_name(), argument.get_id());
            }
            pending.extend(command.get_subcommands().cloned());
        }
    }
}
