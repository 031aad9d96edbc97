//! `quorate restore-rows`: copies rows from the result of a restore to the running cluster.

use std::path::PathBuf;

use quorate_backup::with_restored_server;
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::files::password::read_password_file;
use quorate_client::output::interrupt::unless_interrupted;
use quorate_client::output::json::OutputArgs;
use quorate_migration::restore_rows::{RestoreRowsOptions, RestoreRowsReport, restore_rows};
use quorate_mysql_wire::ConnectOptions;
use quorate_net::Endpoint;

use crate::machine::client_options::{port_tls, read_write_address};
use crate::machine::password_prompt::read_password;
use crate::machine::sessions::{restored_sessions, sessions};

/// Copy deleted or overwritten rows from restored data back into the cluster.
///
/// Inserts the rows of one table that the cluster no longer has, in small transactions that block no reader. A transaction
/// commits only if its rows have exactly the restored values. The command can be repeated.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreRowsArgs {
    /// The result of `quorate restore`.
    #[arg(value_name = "DATADIR")]
    restored: PathBuf,
    #[command(flatten)]
    options: RestoreRowsOptions,
    /// The MySQL account that writes the rows.
    #[arg(long, value_name = "NAME")]
    user: String,
    /// Read its password from this file [default: prompt for the password].
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The read-write port [default: that of the node, as for `quorate sql`].
    #[arg(long, value_name = "HOST:PORT")]
    write: Option<Endpoint>,
    #[command(flatten)]
    at: NodeAddressArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(args: &RestoreRowsArgs) -> anyhow::Result<()> {
    let address = match &args.write {
        Some(address) => address.clone(),
        None => read_write_address(&args.at).await,
    };
    let login = ConnectOptions {
        user: args.user.clone(),
        tls: Some(port_tls(&args.at, &address)?),
        password: args
            .password_file
            .as_deref()
            .map_or_else(|| read_password(false), read_password_file)?,
        ..ConnectOptions::default()
    };
    let live = sessions(address, login);
    let copy = with_restored_server(&args.restored, async |socket| {
        let restored = restored_sessions(socket);
        unless_interrupted(
            "interrupted; the command can be repeated",
            restore_rows(&args.options, &restored, &live),
        )
        .await
    });
    args.output.print(&Box::pin(copy).await?, |report| {
        describe(report, &args.options)
    })
}

fn describe(report: &RestoreRowsReport, options: &RestoreRowsOptions) -> String {
    let state = if options.inserts() {
        "missing from"
    } else {
        "to revert in"
    };
    let mut text = format!(
        "Rows {state} {}: {} of {}.\n",
        options.table, report.affected_rows, report.restored_rows
    );
    let reason = match options.inserts() {
        true => "their key exists with other values (updated since, or a reused key)",
        false => "they are missing, or do not match --only-if",
    };
    if report.skipped_rows > 0 {
        text += &format!(
            "Rows left alone because {reason}: {}.\n",
            report.skipped_rows
        );
    }
    text + &match options.yes {
        true => format!(
            "Rows restored: {}. Their values were compared with the restored ones, and match.\n",
            report.written_rows
        ),
        false if report.affected_rows == 0 => "Nothing was changed.\n".to_owned(),
        false => "Nothing was changed. Pass --yes to write the rows.\n".to_owned(),
    }
}
