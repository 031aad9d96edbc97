//! `sim check`: runs a deployment file with several seeds, each in a separate process.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;
use quorate_simulation::deployment::{Deployment, DeploymentRun};

use crate::{cpu_count, run_in_parallel};

#[derive(clap::Args)]
pub(crate) struct CheckArgs {
    /// A TOML file with the nodes, round-trip times, timing, faults and expectations.
    file: PathBuf,
    /// Number of runs, each with other random timeouts.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Run only this seed, and print its trace.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Print only the result, as JSON for the parent process.
    #[arg(long, hide = true, requires = "seed")]
    child: bool,
}

pub(crate) fn run(args: &CheckArgs) -> anyhow::Result<bool> {
    let deployment = Deployment::load(&args.file)?;
    let runs = match args.seed.map(|seed| deployment.run(seed)) {
        Some((run, _)) if args.child => {
            println!("{}", serde_json::to_string(&run)?);
            return Ok(true);
        }
        Some((run, trace)) => {
            println!("{}", trace.join("\n"));
            vec![run]
        }
        None => {
            println!("{}", deployment.describe());
            run_seeds(args)?
        }
    };
    println!("{}", deployment.format_table(&runs));
    let mut failed = 0;
    for run in &runs {
        let failures = deployment.failures(run);
        failed += u64::from(!failures.is_empty());
        for failure in failures {
            println!("seed {} failed: {failure}", run.seed);
        }
    }
    if failed > 0 && args.seed.is_none() {
        println!("To see the trace of a seed, pass --seed N.");
    }
    println!(
        "{} of {} seeds passed",
        runs.len() as u64 - failed,
        runs.len()
    );
    Ok(failed == 0)
}

fn run_seeds(args: &CheckArgs) -> anyhow::Result<Vec<DeploymentRun>> {
    let binary = std::env::current_exe().context("failed to find the path of the sim binary")?;
    // Each process reads the file again, and would find a pipe empty.
    anyhow::ensure!(
        args.file.is_file() && !args.file.starts_with("/dev/stdin"),
        "{} is not a regular file",
        args.file.display()
    );
    let (next, runs) = (AtomicU64::new(1), Mutex::new(Vec::<DeploymentRun>::new()));
    run_in_parallel(cpu_count(), || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed > args.seeds {
                return Ok(());
            }
            let mut command = Command::new(&binary);
            command
                .args(["check", "--child", "--seed", &seed.to_string(), "--"])
                .arg(&args.file);
            let output = command
                .stderr(Stdio::inherit())
                .output()
                .context("failed to start a simulation process")?;
            let run = serde_json::from_slice(&output.stdout).with_context(|| {
                format!(
                    "the simulation of seed {seed} failed with {}",
                    output.status
                )
            })?;
            runs.lock().expect("mutex is not poisoned").push(run);
        }
    })?;
    let mut runs = runs.into_inner().expect("mutex is not poisoned");
    runs.sort_by_key(|run| run.seed);
    Ok(runs)
}
