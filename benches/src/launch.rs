//! The process setup that all benchmarks share.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

/// Runs a benchmark with the arguments of this process.
///
/// The binary also acts as `quorate` for the nodes of the cluster, so that it measures the current
/// build. Quorate's command lines start with a subcommand, whereas a benchmark takes only options.
pub(crate) fn launch<A: Parser>(benchmark: impl AsyncFnOnce(&A) -> anyhow::Result<()>) -> ExitCode {
    let command = std::env::args_os().nth(1);
    if command.is_some_and(|arg| !arg.as_encoded_bytes().starts_with(b"-")) {
        return quorate::main();
    }
    let args = A::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    let result = runtime
        .context("failed to start the async runtime")
        .and_then(|runtime| runtime.block_on(run_until_signal(Box::pin(benchmark(&args)))));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the benchmark until it finishes, or until SIGINT or SIGTERM arrives.
///
/// The servers run in their own process sessions, so signals from the terminal do not reach them.
/// Cancelling the benchmark drops their handles, which kills them.
async fn run_until_signal(
    benchmark: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let mut terminated =
        signal(SignalKind::terminate()).context("failed to install a SIGTERM handler")?;
    tokio::select! {
        result = benchmark => result,
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
        _ = terminated.recv() => bail!("terminated by SIGTERM"),
    }
}

/// Returns the absolute path of `program`, or else of this binary.
pub(crate) fn quorate_binary(program: Option<&Path>) -> anyhow::Result<String> {
    let path = program.map_or_else(std::env::current_exe, std::fs::canonicalize);
    let path = path.context("failed to find the quorate binary")?;
    let text = path.to_str().map(str::to_owned);
    text.context("the binary's path is not valid UTF-8")
}
