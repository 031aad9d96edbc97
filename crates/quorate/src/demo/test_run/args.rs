//! The options of `quorate demo -- PROGRAM`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use quorate_client::output::time::parse_duration_arg;

use super::result::{COMPLETION_CHECK, RunFailure, RunResult};
use super::schedule::FaultKind;
use crate::demo::scripts;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Testing a program")]
pub(in crate::demo) struct TestRunArgs {
    /// The faults to inject while the program runs, separated by commas. Each must hit the primary while the program works.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "partition,crash,freeze",
        requires = "program"
    )]
    faults: Vec<FaultKind>,
    /// Run the program again until each kind of fault has hit it. The invariants must hold after every run.
    #[arg(long, requires = "program")]
    pub(super) repeat: bool,
    /// Fixes the order, the delays and the durations of the faults.
    #[arg(long, default_value_t = 1, requires = "program")]
    pub(super) seed: u64,
    /// Load this SQL file into the database `app` first. Can be repeated.
    #[arg(long, value_name = "FILE", requires = "program")]
    pub(super) schema: Vec<PathBuf>,
    /// Run this shell command, such as your migrations, after --schema and before any fault. It gets the program's
    /// variables. Can be repeated.
    #[arg(long, value_name = "COMMAND", requires = "program")]
    pub(super) setup: Vec<String>,
    /// A query that must return 1 at the end, such as `SELECT SUM(balance) = 100 FROM accounts`. Can be repeated.
    #[arg(long, value_name = "SQL", requires = "program")]
    pub(super) invariant: Vec<String>,
    /// Inject no fault for this long after the program's first connection, for example while it starts.
    #[arg(long, value_name = "TIME", value_parser = parse_duration_arg, requires = "program")]
    pub(super) warmup: Option<Duration>,
    /// Also write the result to this file, as JUnit XML.
    #[arg(long, value_name = "FILE", requires = "program")]
    junit: Option<PathBuf>,
    /// The program and its arguments, after `--`. It gets the address in DATABASE_URL and the MYSQL_* variables.
    #[arg(last = true, conflicts_with_all = ["base_port", "load"])]
    pub(in crate::demo) program: Vec<OsString>,
}

impl TestRunArgs {
    /// Returns each requested kind of fault once.
    pub(super) fn fault_kinds(&self) -> Vec<FaultKind> {
        let mut kinds = Vec::new();
        for kind in &self.faults {
            if *kind != FaultKind::None && !kinds.contains(kind) {
                kinds.push(*kind);
            }
        }
        kinds
    }

    /// Finds the mistakes that need no cluster.
    pub(super) fn validate(&self) -> anyhow::Result<()> {
        // This also keeps the result of an earlier run from passing for that of a refused or killed one.
        let mut unfinished = RunResult::default();
        let error = anyhow!("it ended without a result");
        unfinished.check(COMPLETION_CHECK, RunFailure::Setup, Err(error));
        self.write_junit(&unfinished)?;
        ensure!(
            !self.faults.contains(&FaultKind::None) || self.fault_kinds().is_empty(),
            "--faults has both `none` and a fault; remove one of them"
        );
        // A setup command may build the program.
        let name = &self.program[0];
        ensure!(
            scripts::is_installed(name) || Path::new(name).is_file() || !self.setup.is_empty(),
            "found no program `{}`; for a shell command, write `-- sh -c '…'`",
            name.display()
        );
        for file in &self.schema {
            file.metadata()
                .with_context(|| format!("failed to read {}", file.display()))?;
        }
        Ok(())
    }

    pub(super) fn write_junit(&self, result: &RunResult) -> anyhow::Result<()> {
        let Some(file) = &self.junit else {
            return Ok(());
        };
        let created = file.parent().map_or(Ok(()), std::fs::create_dir_all);
        created
            .and_then(|()| std::fs::write(file, result.to_junit(self.seed)))
            .with_context(|| format!("failed to write {}", file.display()))
    }
}
