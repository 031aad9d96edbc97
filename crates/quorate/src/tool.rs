//! `quorate tool`: runs a program of the MySQL installation that Quorate uses.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use quorate_mysqld::{VersionRequirement, datadir_version, is_node_datadir};

use crate::machine::mysql_client::{client_command, installation};

const PROGRAMS: [&str; 6] = [
    "mysql",
    "mysql_tzinfo_to_sql",
    "mysqladmin",
    "mysqlbinlog",
    "mysqld",
    "mysqldump",
];

/// Run one of MySQL's programs, even if MySQL is not installed.
///
/// Runs the program on PATH, or else that of the MySQL that Quorate finds or downloads. Use mysqld
/// only for a temporary server on restored data: it reads no option file, and has the series of the
/// data in --datadir=DIR.
#[derive(Debug, clap::Args)]
pub(crate) struct ToolArgs {
    /// The program to run.
    #[arg(value_parser = PROGRAMS)]
    program: String,
    /// The program's arguments, after `--`.
    #[arg(last = true, value_name = "ARGUMENTS")]
    arguments: Vec<OsString>,
}

/// Replaces this process with the program. Returns only on error.
pub(crate) async fn run(args: &ToolArgs) -> anyhow::Result<()> {
    let mut command = match args.program.as_str() {
        "mysqld" => server_command(&args.arguments).await?,
        client => client_command(client).await?,
    };
    Err(command.args(&args.arguments).exec())
        .with_context(|| format!("failed to run {}", args.program))
}

async fn server_command(arguments: &[OsString]) -> anyhow::Result<Command> {
    let mut options = arguments
        .iter()
        .rev()
        .filter_map(|argument| argument.to_str());
    let datadir = options
        .find_map(|option| option.strip_prefix("--datadir="))
        .map(Path::new);
    let datadir = datadir.context("mysqld needs the option --datadir=DIR")?;
    let name = datadir.display();
    ensure!(
        !is_node_datadir(datadir),
        "{name} belongs to a node, which must check its data before mysqld starts: use `quorate sql --local`"
    );
    let version = datadir_version(datadir);
    let installation =
        installation(version.map_or(VersionRequirement::Any, VersionRequirement::Backup)).await?;
    let (program, leading) = installation
        .mysqld
        .split_first()
        .context("the installation has no mysqld")?;
    let mut command = Command::new(program);
    command
        .args(leading)
        .arg("--no-defaults")
        .args(&installation.options);
    Ok(command)
}
