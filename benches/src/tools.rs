//! The `tools` benchmark, which times Quorate's commands beside the tools that a DBA would otherwise use.
//!
//! The peers have a source and two replicas with the sync settings of the nodes. The two systems run one after the
//! other, and a time includes the replicas' catching up.

mod commands;
mod data;
mod peers;
mod plain_server;
mod timings;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

use self::data::Inputs;
use self::timings::Timings;
use crate::launch::{launch, quorate_binary};
use crate::machine;

/// Time Quorate's commands and their peers, on a small and a tenfold input. Needs pt-table-checksum, mydumper,
/// myloader, zstd and MySQL's client programs in PATH.
#[derive(Debug, Parser)]
struct Args {
    /// Varies the columns, keys and indexes of the tables.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// The size of the inputs, in percent. At 100, the larger ones have 381,000 rows, 500 tables and 50,000 commits.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(10..))]
    percent: u64,
    /// Path of a `quorate` binary to measure. Repeat it to compare builds [default: the version built into this benchmark].
    #[arg(long)]
    program: Vec<PathBuf>,
}

/// Runs the `tools` benchmark with the arguments of this process.
#[must_use]
pub fn tools() -> ExitCode {
    launch(run_benchmark)
}

async fn run_benchmark(args: &Args) -> anyhow::Result<()> {
    println!("{}", machine::describe()?);
    let (inputs, mut timings) = (Inputs::new(args.seed, args.percent)?, Timings::default());
    let mut programs: Vec<_> = args
        .program
        .iter()
        .map(|path| Some(path.as_path()))
        .collect();
    programs.resize(programs.len().max(1), None);
    let programs: Vec<_> = programs
        .into_iter()
        .map(quorate_binary)
        .collect::<Result<_, _>>()?;
    Box::pin(peers::dump_and_copy(&inputs, &programs, &mut timings)).await?;
    Box::pin(peers::measure(&inputs, &mut timings)).await?;
    for program in &programs {
        Box::pin(commands::measure(&inputs, program, &mut timings)).await?;
    }
    print!("{}", timings.format(&programs));
    Ok(())
}
