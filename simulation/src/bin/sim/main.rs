//! The `sim` command: runs seeds with random faults, replays a seed, and runs scenarios, mutation
//! tests and the model checker.

#[macro_use]
extern crate quorate_client;

mod check;

use std::path::PathBuf;
use std::process::{Command as Process, ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, Parser, Subcommand};
use quorate_simulation::Setup;
use quorate_simulation::deployment::DeploymentFileError;
use quorate_simulation::model::{self, ModelCheckerVerdict};
use quorate_simulation::mutation::{self, MUTATIONS};
use quorate_simulation::report::{Summary, Total, failure, html};
use quorate_simulation::run::{Report, run};
use quorate_simulation::scenarios::{self, SCENARIOS, Scenario};

const CARGO_COMMAND: &str = "cargo run --release -p quorate-simulation --bin sim --";
const PACKAGED_NAME: &str = "quorate-sim";

/// Simulate Quorate clusters deterministically, inject faults and check invariants.
#[derive(Parser)]
#[command(name = "sim", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Simulate your own nodes, round-trip times and timing under the faults in a file, and check its expectations.
    Check(check::CheckArgs),
    /// Run many seeds with random faults, each in a separate process, and print totals.
    Run {
        /// Number of seeds to run.
        #[arg(long, default_value_t = 100)]
        seeds: u64,
        /// First seed to run.
        #[arg(long, default_value_t = 1)]
        from: u64,
        #[command(flatten)]
        options: SimRunArgs,
    },
    /// Run one seed with random faults and print its trace.
    Replay {
        /// Seed to replay.
        seed: u64,
        /// Also write the trace to this file as an HTML page.
        #[arg(long)]
        html: Option<PathBuf>,
        #[command(flatten)]
        options: SimRunArgs,
    },
    /// Run consecutive seeds until a time limit is reached.
    Soak {
        /// Time limit, in minutes of real time.
        #[arg(long)]
        minutes: u64,
        /// First seed to run. The default is derived from today's date.
        #[arg(long)]
        from: Option<u64>,
        #[command(flatten)]
        options: SimRunArgs,
    },
    /// Run scripted fault scenarios, or list them.
    Scenario {
        /// Name of the scenario, `all` to run every scenario, or `list` to print their names.
        name: String,
        /// Seed for latencies and other random choices.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Disable the safety rule with this mutation name (see `sim mutations`).
        #[arg(long)]
        mutation: Option<String>,
    },
    /// Disable one safety rule at a time, and check that the simulation then finds a violation.
    Mutations {
        /// Name of the mutation to check. The default is all mutations.
        name: Option<String>,
    },
    /// Model-check the protocol, with all safety rules and with one rule disabled at a time.
    Model {
        /// Search larger state spaces, with all rules enabled. Takes minutes and gigabytes of
        /// memory.
        #[arg(long)]
        large: bool,
    },
    /// Run the short checks: determinism, all scenarios and 16 seeds. Takes a few minutes.
    Quick,
    /// Run the full checks: determinism, all scenarios, all mutations and 88 seeds.
    Ci,
    /// Run one seed and print its summary as JSON. The other commands run this in child processes.
    #[command(hide = true)]
    One {
        seed: u64,
        #[command(flatten)]
        options: SimRunArgs,
    },
}

#[derive(Args, Clone)]
struct SimRunArgs {
    /// Simulated seconds of random faults, after which all faults are healed.
    #[arg(long, default_value_t = 30)]
    chaos: u64,
    /// Number of nodes in the cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=7))]
    nodes: u64,
    /// Disable the safety rule with this mutation name (see `sim mutations`).
    #[arg(long)]
    mutation: Option<String>,
    /// Run this scenario instead of injecting random faults.
    #[arg(long, hide = true)]
    scenario: Option<String>,
    /// Number of simulations to run in parallel. The default is one per CPU core.
    #[arg(long)]
    jobs: Option<usize>,
}

impl SimRunArgs {
    /// Returns the default options with `chaos` simulated seconds of faults.
    const fn with_chaos(chaos: u64) -> Self {
        Self {
            chaos,
            nodes: 3,
            mutation: None,
            scenario: None,
            jobs: None,
        }
    }

    fn setup(&self, seed: u64) -> anyhow::Result<Setup> {
        let mut setup = Setup {
            seed,
            nodes: self.nodes,
            ..Setup::default()
        };
        if let Some(name) = &self.mutation {
            mutation::find(name)
                .with_context(|| format!("unknown mutation `{name}`"))?
                .apply(&mut setup);
        }
        Ok(setup)
    }

    fn run(&self, seed: u64) -> anyhow::Result<Summary> {
        let setup = self.setup(seed)?;
        let Some(name) = &self.scenario else {
            return Ok(Summary::from(&run(&setup, self.chaos())));
        };
        let result = find_scenario(name)?.run(&setup);
        Ok(Summary {
            seed,
            violation: result.violation.map(|violation| violation.to_string()),
            nodes: result.nodes,
            ..Summary::default()
        })
    }

    fn chaos(&self) -> Duration {
        Duration::from_secs(self.chaos)
    }

    fn to_args(&self) -> Vec<String> {
        let mut args = vec!["--chaos".to_owned(), self.chaos.to_string()];
        if self.nodes != 3 {
            args.extend(["--nodes".to_owned(), self.nodes.to_string()]);
        }
        if let Some(name) = &self.mutation {
            args.extend(["--mutation".to_owned(), name.clone()]);
        }
        if let Some(name) = &self.scenario {
            args.extend(["--scenario".to_owned(), name.clone()]);
        }
        args
    }

    fn jobs(&self) -> usize {
        self.jobs.unwrap_or_else(cpu_count).max(1)
    }
}

fn main() -> ExitCode {
    let filter = tracing_subscriber::EnvFilter::try_from_default_env();
    tracing_subscriber::fmt()
        .with_env_filter(filter.unwrap_or_else(|_| "off".into()))
        .without_time()
        .log_internal_errors(false)
        .with_writer(std::io::stderr)
        .init();
    match execute(Cli::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::from(if error.is::<DeploymentFileError>() {
                2
            } else {
                1
            })
        }
    }
}

/// Runs a subcommand, and returns whether all of its checks passed.
fn execute(command: Command) -> anyhow::Result<bool> {
    match command {
        Command::Check(args) => check::run(&args),
        Command::Run {
            seeds,
            from,
            options,
        } => run_seeds(&options, from, |done| done < seeds),
        Command::Soak {
            minutes,
            from,
            options,
        } => {
            let time_limit = std::time::Duration::from_secs(minutes * 60);
            let started = now()?;
            let from = from.unwrap_or(started.as_secs() / 86_400 * 1_000_000);
            run_seeds(&options, from, |_| {
                now().is_ok_and(|now| now < started + time_limit)
            })
        }
        Command::Replay {
            seed,
            html: html_path,
            options,
        } => replay(seed, html_path, &options),
        Command::One { seed, options } => {
            let summary = options.run(seed)?;
            println!("{}", serde_json::to_string(&summary)?);
            Ok(true)
        }
        Command::Scenario {
            name,
            seed,
            mutation,
        } => run_scenario(&name, seed, mutation),
        Command::Mutations { name } => check_mutations(name.as_deref()),
        Command::Model { large } => Ok(check_model(large)),
        Command::Quick => run_checks(2, false, &QUICK_BATCHES),
        Command::Ci => run_checks(4, true, &CI_BATCHES),
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "only used for `sim soak`; simulated code never sees the wall clock"
)]
fn now() -> anyhow::Result<Duration> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.context("failed to read the system clock")
}

fn replay(seed: u64, html_path: Option<PathBuf>, options: &SimRunArgs) -> anyhow::Result<bool> {
    let setup = options.setup(seed)?;
    let report = match &options.scenario {
        Some(name) => scenario_report(find_scenario(name)?, &setup),
        None => run(&setup, options.chaos()),
    };
    for line in &report.trace {
        println!("{line}");
    }
    let summary = Summary::from(&report);
    if let Some(html_path) = html_path {
        std::fs::write(&html_path, html(&report))
            .with_context(|| format!("failed to write HTML trace {}", html_path.display()))?;
    }
    let mut total = Total::default();
    total.add(summary);
    // A scenario collects no statistics.
    if options.scenario.is_none() {
        print!("{}", total.to_text());
    }
    print_failures(&total, options);
    Ok(report.violation.is_none())
}

/// Runs a scenario, and returns its result as a report without statistics.
fn scenario_report(scenario: &Scenario, setup: &Setup) -> Report {
    let result = scenario.run(setup);
    Report {
        seed: setup.seed,
        violation: result.violation,
        nodes: result.nodes,
        trace: result.trace,
        ..Report::default()
    }
}

/// Formats the options as flags to append to a replay command.
fn format_options(options: &SimRunArgs) -> String {
    let args = options.to_args();
    args.iter().map(|arg| format!(" {arg}")).collect()
}

/// Returns the command that runs this binary again.
fn own_command() -> &'static str {
    match std::env::current_exe().is_ok_and(|binary| binary.ends_with(PACKAGED_NAME)) {
        true => PACKAGED_NAME,
        false => CARGO_COMMAND,
    }
}

fn git_commit() -> String {
    // A packaged binary runs in the user's repository.
    if own_command() == PACKAGED_NAME {
        return concat!("of release ", env!("CARGO_PKG_VERSION")).to_owned();
    }
    let output = Process::new("git")
        .args(["describe", "--always", "--dirty"])
        .output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.ok()
        .filter(|text| !text.is_empty())
        .unwrap_or_else(|| "unknown".to_owned())
}

/// Runs one seed in a child process, and returns its summary.
fn run_in_subprocess(seed: u64, options: &SimRunArgs) -> anyhow::Result<Summary> {
    let binary = std::env::current_exe().context("failed to find the path of the sim binary")?;
    let output = Process::new(binary)
        .arg("one")
        .arg(seed.to_string())
        .args(options.to_args())
        .stdin(Stdio::null())
        .output()
        .context("failed to start a simulation process")?;
    let text = String::from_utf8_lossy(&output.stdout);
    match serde_json::from_str(text.trim()) {
        Ok(summary) => Ok(summary),
        // The child printed no summary, so it crashed. Report that as a violation too.
        Err(_) => Ok(Summary {
            seed,
            violation: Some(format!(
                "the simulation process failed with {}: {}",
                output.status,
                String::from_utf8_lossy(&output.stderr).trim()
            )),
            ..Summary::default()
        }),
    }
}

/// Runs consecutive seeds starting at `from`, prints the results, and returns whether all passed.
/// `should_continue` gets the number of seeds started so far.
fn run_seeds(
    options: &SimRunArgs,
    from: u64,
    should_continue: impl Fn(u64) -> bool + Sync,
) -> anyhow::Result<bool> {
    let total = run_batch(options, from, &should_continue, |_| false)?;
    print!("{}", total.to_text());
    Ok(print_failures(&total, options) == 0)
}

/// Prints each failed run with its replay command, and returns the number of failures.
fn print_failures(total: &Total, options: &SimRunArgs) -> u64 {
    let mut failed = 0;
    for run in total.failed() {
        failed += 1;
        let text = failure(run, &git_commit(), &format_options(options));
        print!("{}", text.replace(CARGO_COMMAND, own_command()));
    }
    failed
}

/// Prints a result line in the format of `cargo test`, so that tools that count tests include these
/// checks. Returns whether all passed.
fn print_test_result(label: &str, passed: u64, failed: u64) -> bool {
    let status = if failed == 0 { "ok" } else { "FAILED" };
    println!("test result: {status}. {passed} passed; {failed} failed; {label}");
    failed == 0
}

fn cpu_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs `work` on `jobs` threads, and waits for all of them to finish.
fn run_in_parallel(
    jobs: usize,
    work: impl Fn() -> anyhow::Result<()> + Sync,
) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(&work)).collect();
        for worker in workers {
            match worker.join() {
                Ok(result) => result?,
                Err(_) => bail!("a worker thread panicked"),
            }
        }
        Ok(())
    })
}

/// Runs consecutive seeds in parallel child processes, until `should_continue` returns false or
/// `should_stop` returns true for a finished run.
fn run_batch(
    options: &SimRunArgs,
    from: u64,
    should_continue: &(impl Fn(u64) -> bool + Sync),
    should_stop: impl Fn(&Summary) -> bool + Sync,
) -> anyhow::Result<Total> {
    let next_offset = AtomicU64::new(0);
    let stop = std::sync::atomic::AtomicBool::new(false);
    let total = Mutex::new(Total::default());
    let work = || -> anyhow::Result<()> {
        loop {
            let offset = next_offset.fetch_add(1, Ordering::Relaxed);
            if !should_continue(offset) || stop.load(Ordering::Relaxed) {
                return Ok(());
            }
            let summary = run_in_subprocess(from + offset, options)?;
            if should_stop(&summary) {
                stop.store(true, Ordering::Relaxed);
            }
            total.lock().expect("mutex is not poisoned").add(summary);
        }
    };
    run_in_parallel(options.jobs(), work)?;
    Ok(total.into_inner().expect("mutex is not poisoned"))
}

fn run_scenario(name: &str, seed: u64, mutation: Option<String>) -> anyhow::Result<bool> {
    if name == "list" {
        for scenario in SCENARIOS.iter().chain(scenarios::LONG_SCENARIOS) {
            println!("{:<48} {}", scenario.name, scenario.answers);
        }
        return Ok(true);
    }
    let options = SimRunArgs {
        mutation,
        ..SimRunArgs::with_chaos(0)
    };
    // This also rejects an unknown mutation before any child process starts.
    let setup = options.setup(seed)?;
    if name != "all" {
        let result = find_scenario(name)?.run(&setup);
        for line in &result.trace {
            println!("{line}");
        }
        for line in &result.nodes {
            println!("  {line}");
        }
        match &result.violation {
            None => println!("{name}: passed"),
            Some(violation) => println!("{name}: {violation}"),
        }
        return Ok(result.violation.is_none());
    }
    run_all_scenarios(seed, options.mutation.as_deref())
}

fn find_scenario(name: &str) -> anyhow::Result<&'static Scenario> {
    scenarios::find(name).with_context(|| {
        format!("unknown scenario `{name}`; `scenario list` prints the valid names")
    })
}

/// Returns the arguments with which `sim` runs one scenario.
fn scenario_args(name: &str, seed: u64, mutation: Option<&str>) -> Vec<String> {
    let seed = seed.to_string();
    let mut args = vec!["scenario", name, "--seed", &seed];
    if let Some(mutation) = mutation {
        args.extend(["--mutation", mutation]);
    }
    args.into_iter().map(str::to_owned).collect()
}

/// Runs every scenario in a separate process, and returns whether all passed.
fn run_all_scenarios(seed: u64, mutation: Option<&str>) -> anyhow::Result<bool> {
    let binary = std::env::current_exe().context("failed to find the path of the sim binary")?;
    let mut failed = 0;
    for scenario in SCENARIOS {
        let args = scenario_args(scenario.name, seed, mutation);
        let output = Process::new(&binary)
            .args(&args)
            .output()
            .context("failed to start a scenario process")?;
        let ok = output.status.success();
        println!(
            "{} {} ({})",
            if ok { "ok    " } else { "FAILED" },
            scenario.name,
            scenario.answers
        );
        if !ok {
            failed += 1;
            let text = String::from_utf8_lossy(&output.stdout);
            let last: Vec<&str> = text.lines().rev().take(8).collect();
            for line in last.iter().rev() {
                println!("    {line}");
            }
            println!("    replay with: {} {}", own_command(), args.join(" "));
        }
    }
    let passed = SCENARIOS.len() as u64 - failed;
    Ok(print_test_result("scenarios", passed, failed))
}

/// Checks the named mutation, or all of them, and returns whether each caused a violation.
fn check_mutations(name: Option<&str>) -> anyhow::Result<bool> {
    let selected: Vec<_> = MUTATIONS
        .iter()
        .filter(|mutation| name.is_none_or(|name| mutation.name == name))
        .collect();
    if selected.is_empty() {
        bail!("unknown mutation; omit the name to check all mutations");
    }
    let (next, missed) = (AtomicU64::new(0), AtomicU64::new(0));
    let work = || -> anyhow::Result<()> {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed) as usize;
            let Some(mutation) = selected.get(index) else {
                return Ok(());
            };
            if !is_detected(mutation)? {
                missed.fetch_add(1, Ordering::Relaxed);
            }
        }
    };
    // Parallelize over mutations rather than seeds, because the first seed usually fails already.
    run_in_parallel(cpu_count(), work)?;
    let missed = missed.into_inner();
    Ok(print_test_result(
        "mutations",
        selected.len() as u64 - missed,
        missed,
    ))
}

/// Returns whether any of the mutation's seeds produces a violation, and prints the result.
fn is_detected(mutation: &mutation::Mutation) -> anyhow::Result<bool> {
    let options = SimRunArgs {
        mutation: Some(mutation.name.to_owned()),
        scenario: mutation.scenario.map(str::to_owned),
        jobs: Some(1),
        ..SimRunArgs::with_chaos(mutation.chaos_s)
    };
    let should_stop = |run: &Summary| run.violation.is_some();
    let should_continue = |done| done < mutation.seeds;
    let total = run_batch(&options, mutation.from, &should_continue, should_stop)?;
    let found = total.failed().min_by_key(|run| run.seed);
    match found {
        Some(run) => {
            let violation = run.violation.as_deref().unwrap_or_default();
            let violation: String = violation.chars().take(160).collect();
            println!(
                "detected {} with seed {}: {violation}",
                mutation.name, run.seed
            );
        }
        None => println!(
            "MISSED   {} in {} seeds: {}",
            mutation.name, mutation.seeds, mutation.leaves_out
        ),
    }
    Ok(found.is_some())
}

/// Runs each seed twice, in separate processes, and returns whether the traces always matched.
fn check_determinism(seeds: std::ops::Range<u64>) -> anyhow::Result<bool> {
    let options = SimRunArgs::with_chaos(10);
    let count = seeds.end - seeds.start;
    let (mut same, from) = (0, seeds.start);
    for seed in seeds {
        let (first, second) = (
            run_in_subprocess(seed, &options)?,
            run_in_subprocess(seed, &options)?,
        );
        if (first.trace_hash, first.trace_lines) == (second.trace_hash, second.trace_lines)
            && first.trace_lines > 0
        {
            same += 1;
        } else {
            println!(
                "seed {seed} is not deterministic: its two traces differ ({} and {} lines)",
                first.trace_lines, second.trace_lines
            );
        }
    }
    let label = format!("determinism of seeds from {from}");
    Ok(print_test_result(&label, same, count - same))
}

/// Runs the model checker. Returns whether the complete protocol is correct, and each disabled rule
/// produces a counterexample.
fn check_model(large: bool) -> bool {
    let (mut passed, mut failed) = (0, 0);
    let mut count = |ok: bool| if ok { passed += 1 } else { failed += 1 };
    for bounds in if large { model::LARGE } else { model::SMALL } {
        let checked = model::check(bounds, None);
        println!("{bounds}: {checked:#}");
        count(checked.verdict == ModelCheckerVerdict::Holds);
    }
    for (omission, bounds) in model::DISABLED_RULE_CASES.iter().filter(|_| !large) {
        let checked = model::check(bounds, Some(*omission));
        println!("without {omission:?}, {bounds}: {checked:#}");
        count(checked.is_broken());
    }
    print_test_result("model checks", passed, failed)
}

/// A batch of random runs: first seed, number of seeds, cluster size and seconds of faults.
type SeedBatch = (u64, u64, u64, u64);

/// The seeds that `sim ci` runs. Short runs cover every kind of fault, and longer runs find bugs
/// that need several faults in a row.
const CI_BATCHES: [SeedBatch; 3] = [(1, 60, 3, 10), (1_001, 20, 3, 30), (2_001, 8, 5, 30)];
const QUICK_BATCHES: [SeedBatch; 2] = [(1, 12, 3, 10), (1_001, 4, 3, 30)];

/// Runs the checks of `sim quick` and `sim ci`. Determinism is checked for the seeds below
/// `end_seed`.
fn run_checks(end_seed: u64, with_mutations: bool, batches: &[SeedBatch]) -> anyhow::Result<bool> {
    let mut ok = check_determinism(1..end_seed)?;
    ok &= run_all_scenarios(1, None)?;
    if with_mutations {
        ok &= check_mutations(None)?;
    }
    for (from, seeds, nodes, chaos) in batches.iter().copied() {
        let options = SimRunArgs {
            nodes,
            ..SimRunArgs::with_chaos(chaos)
        };
        let total = run_batch(&options, from, &|done| done < seeds, |_| false)?;
        print!("{}", total.to_text());
        let failed = print_failures(&total, &options);
        let label = format!("seeds of {nodes} nodes with {chaos} s of faults");
        ok &= print_test_result(&label, seeds - failed, failed);
        // Only `sim ci` has enough seeds to require that every kind of rare event occurs.
        for (label, count, _) in total.rare().into_iter().filter(|_| with_mutations) {
            if count == 0 {
                println!("insufficient coverage: no {label} in {seeds} seeds");
                ok = false;
            }
        }
    }
    Ok(ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenario_process_gets_seed_and_mutation() {
        for expected in [None, Some("cut-skipped")] {
            let args = scenario_args("isolated-primary", 7, expected);
            let cli = Cli::parse_from(std::iter::once("sim".to_owned()).chain(args));
            let Command::Scenario {
                name,
                seed,
                mutation,
            } = cli.command
            else {
                panic!("expected the scenario command");
            };
            assert_eq!(
                (&*name, seed, mutation.as_deref()),
                ("isolated-primary", 7, expected)
            );
        }
    }
}
