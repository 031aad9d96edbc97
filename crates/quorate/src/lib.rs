//! The `quorate` command line tool: runs a node or a local demo cluster, and administers running
//! clusters.
//!
//! This crate is the top layer of the workspace. `quorate node` connects the `quorate_node` library
//! to the real network, disk and mysqld. Most other commands are clients of a node's gRPC admin
//! API, or generate and read local files. Each command is a top-level module with its own
//! arguments, and does not depend on other commands.
//!
//! # Invariants
//! - The demo deletes a directory only if it contains the demo's marker file, and terminates only
//!   processes that it started.
//! - Once a node has started, other users of the machine cannot access its directory.

#[macro_use]
extern crate quorate_client;

mod account;
mod alter;
mod args;
mod certs;
mod check;
mod command_line;
mod compact;
mod demo;
mod drill;
mod history;
mod init;
mod install;
mod load;
mod machine;
mod manual;
mod members;
mod mysqld;
mod node;
mod outcome;
mod passwords;
mod proxy;
mod recover;
mod restart;
mod restore_rows;
mod sessions;
mod settings;
mod sql;
mod status;
mod support_bundle;
mod switchover;
mod tool;
mod verify;

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use args::Command;
use quorate_backup::binlog::BinlogCommand;
use quorate_backup::{archive, backup, binlog, restore};
use quorate_migration::follow;

use crate::compact::LogCommand;

/// Parses the command line, runs the command and prints any error. Every `quorate` binary calls
/// this from its `main`.
pub fn main() -> ExitCode {
    let invocation = match command_line::parse(std::env::args_os().collect()) {
        Ok(invocation) => invocation,
        Err(error) => {
            // clap reports `--help` and `--version` as errors, and prints those to standard output.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(1));
        }
    };
    match execute(invocation.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let note = invocation.failure_note;
            print_exit_message(format!("quorate: {error:#}\n{note}"));
            let failure = error.downcast_ref::<demo::RunFailure>();
            failure.map_or(ExitCode::FAILURE, |failure| failure.exit_code().into())
        }
    }
}

/// How long an exiting process waits for its final error message to be written to standard error.
const EXIT_MESSAGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes a message to standard error, with a timeout: it may be a pipe that is never read, and a
/// node must still be able to exit.
fn print_exit_message(text: String) {
    let (done_tx, done_rx) = std::sync::mpsc::channel();
    let write_message = move || {
        let _ = std::io::stderr().write_all(text.as_bytes());
        let _ = done_tx.send(());
    };
    if std::thread::Builder::new().spawn(write_message).is_ok() {
        let _ = done_rx.recv_timeout(EXIT_MESSAGE_TIMEOUT);
    }
}

fn execute(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Node(args) => node::run(&args),
        Command::Account(args) => block_on(account::run(&args)),
        Command::Passwords(command) => block_on(passwords::run(&command)),
        Command::Binlog(BinlogCommand::Inspect(args)) => block_on(binlog::inspect(args)),
        Command::Binlog(BinlogCommand::Export(args)) => block_on(binlog::export(args)),
        Command::Binlog(BinlogCommand::Find(args)) => binlog::find(&args),
        Command::Check(args) => block_on(check::run(&args)),
        Command::Verify(args) => block_on(verify::run(&args)),
        Command::Certs(args) => certs::run(&args),
        Command::Log(LogCommand::Compact(args)) => compact::run(&args),
        Command::Init(args) => block_on(init::run(&args)),
        Command::Install(args) => block_on(install::run(&args)),
        Command::Manual(args) => manual::run(&args, &command_line::definition()),
        Command::Backup(args) => block_on(backup::run(&args)),
        Command::Archive(args) => block_on(archive::run(&args)),
        Command::Load(args) => block_on(load::run(&args)),
        Command::Restore(args) => block_on(restore::run(&args)),
        Command::RestoreRows(args) => block_on(restore_rows::run(&args)),
        Command::Drill(args) => block_on(drill::run(&args)),
        Command::ExecServer { words } => {
            Err(quorate_mysqld::exec_server(words)).context("failed to execute mysqld")
        }
        Command::Mysqld(args) => mysqld::run(&args),
        Command::Demo(args) => block_on(demo::run(args)),
        Command::Status(args) => block_on(status::run(args)),
        Command::Sql(args) => block_on(sql::run(&args)),
        Command::Tool(args) => block_on(tool::run(&args)),
        Command::SupportBundle(args) => block_on(support_bundle::run(&args)),
        Command::Outcome(args) => block_on(outcome::run(&args)),
        Command::Switchover(args) => block_on(switchover::run(&args)),
        Command::History(args) => block_on(history::run(&args)),
        Command::Sessions(args) => block_on(sessions::run(&args)),
        Command::Restart(args) => block_on(restart::run(&args)),
        Command::Settings(args) => block_on(settings::run(&args)),
        Command::AddNode(args) => block_on(init::add_node::run(&args)),
        Command::Proxy(args) => proxy::run(&args),
        Command::AddProxy(args) => init::add_proxy::run(&args),
        Command::Alter(args) => block_on(alter::run(&args)),
        Command::Follow(command) => block_on(follow::run(command)),
        Command::Recover(args) => block_on(recover::run(&args)),
        Command::Members(command) => block_on(members::run(command)),
    }
}

/// Runs an async command to completion (`quorate node` builds its own runtimes instead).
/// Connections are driven by a separate worker thread, so they stay alive while the command blocks
/// on a disk or a pipe.
fn block_on(future: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?
        .block_on(future)
}
