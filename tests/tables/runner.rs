//! Command line and main loop of the random table test. It runs all cases, and then shrinks one
//! failure of each kind.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Parser, ValueEnum};
use quorate_tests::Cluster;
use tokio::time::Instant;

use crate::alter::AlterTestbed;
use crate::case::Case;
use crate::copy::CopyTestbed;
use crate::generator::{generate, generate_script};
use crate::replicate::ReplicateTestbed;
use crate::report::{FailureGroup, Report, Verdict};
use crate::shrink::smaller_cases;
use crate::undo::UndoTestbed;

/// The number of cases that share one `quorate follow copy`, or one restore.
const CASES_PER_BATCH: usize = 25;
/// Ends a run in which `--only` matches nothing.
const CASES_MAX: u64 = 1_000_000;
const PROGRESS_INTERVAL_CASES: u64 = 100;

/// Change, copy or restore random tables with Quorate, and compare the results with those of MySQL.
#[derive(Debug, Parser)]
#[command(name = "tables")]
struct Args {
    #[arg(long, value_enum, default_value_t = Mode::Alter)]
    mode: Mode,
    /// Random seed, which determines the cases.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of cases [default: 100, or unlimited with --seconds].
    #[arg(long)]
    cases: Option<usize>,
    /// Start no case after this many seconds.
    #[arg(long)]
    seconds: Option<u64>,
    /// Number of the first case.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Run only the cases whose SQL contains this text. May be repeated.
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// With --mode replicate, run only the scripts whose table `t` has a primary key.
    #[arg(long)]
    keyed: bool,
    /// Print the cases as SQL and as JSON for --replay, without starting a server.
    #[arg(long)]
    list: bool,
    /// Print every case with its result.
    #[arg(long)]
    verbose: bool,
    /// Run the cases in these files, which a failed run has saved, instead of random ones.
    #[arg(long, value_name = "FILE", num_args = 1..)]
    replay: Vec<PathBuf>,
    /// Time limit for shrinking each kind of failure.
    #[arg(long, default_value_t = 60)]
    shrink_seconds: u64,
    /// Use three nodes, and kill the primary during half of the online schema changes.
    #[arg(long)]
    failovers: bool,
    /// The time zone of all servers, as a value of TZ. It also adds columns and indexes that depend on it [default: UTC].
    #[arg(long, value_name = "TZ")]
    time_zone: Option<String>,
    /// Path of the `quorate` binary to test [default: the version built into this test].
    #[arg(long)]
    program: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Online schema change.
    Alter,
    /// `quorate follow copy`.
    Copy,
    /// `quorate binlog find`, `restore` and `restore-rows`.
    Undo,
    /// Replicas and restores, compared with the primary.
    Replicate,
}

enum Testbed {
    Alter(Box<AlterTestbed>),
    Copy(Box<CopyTestbed>),
    Undo(Box<UndoTestbed>),
    Replicate(Box<ReplicateTestbed>),
}

impl Testbed {
    async fn start(args: &Args, name: &str) -> anyhow::Result<Self> {
        let binary = args
            .program
            .clone()
            .map_or_else(std::env::current_exe, Ok)?;
        let binary = binary
            .canonicalize()
            .context("failed to find the quorate binary")?;
        let binary = binary
            .to_str()
            .context("the path of the quorate binary is not valid UTF-8")?;
        let nodes = if args.failovers { 3 } else { 1 };
        Ok(match args.mode {
            Mode::Alter => Self::Alter(Box::new(
                Box::pin(AlterTestbed::start(name, binary, nodes)).await?,
            )),
            Mode::Copy => Self::Copy(Box::new(Box::pin(CopyTestbed::start(name, binary)).await?)),
            Mode::Undo => Self::Undo(Box::new(Box::pin(UndoTestbed::start(name, binary)).await?)),
            Mode::Replicate => Self::Replicate(Box::new(ReplicateTestbed::new(name, binary))),
        })
    }

    async fn check(&mut self, cases: &[Case]) -> anyhow::Result<Vec<Verdict>> {
        match self {
            Self::Copy(testbed) => Box::pin(testbed.check(cases)).await,
            Self::Undo(testbed) => Box::pin(testbed.check(cases)).await,
            Self::Replicate(testbed) => Box::pin(testbed.check(cases)).await,
            Self::Alter(testbed) => {
                let mut verdicts = Vec::new();
                for case in cases {
                    verdicts.push(Box::pin(testbed.check(case)).await?);
                }
                Ok(verdicts)
            }
        }
    }

    /// Replaces the group's case with smaller ones that fail in the same way, until none is left or
    /// the time is up.
    async fn shrink(&mut self, group: &mut FailureGroup, deadline: Instant) -> anyhow::Result<()> {
        let (mut candidates, mut next, mut has_shrunk) = (smaller_cases(&group.case), 0, false);
        while Instant::now() < deadline {
            let Some(candidate) = candidates.get(next..=next) else {
                if !has_shrunk {
                    break;
                }
                (next, has_shrunk) = (0, false);
                continue;
            };
            let verdicts = self.check(candidate).await?;
            let mut differences = verdicts.into_iter().flat_map(|it| it.differences);
            match differences.find(|it| it.kind == group.difference.kind) {
                // Stay at this position, because the candidates before it have just been tried.
                Some(difference) => {
                    (group.case, group.difference) = (candidate[0].clone(), difference);
                    (candidates, has_shrunk) = (smaller_cases(&group.case), true);
                }
                None => next += 1,
            }
        }
        Ok(())
    }
}

pub(crate) fn main() -> ExitCode {
    let args = Args::parse();
    let zone = args.time_zone.as_deref().unwrap_or("UTC0");
    if std::env::var("TZ").as_deref() != Ok(zone) {
        // Every server inherits the variable.
        let program = std::env::current_exe().expect("failed to locate this program");
        let error = Command::new(program)
            .args(std::env::args_os().skip(1))
            .env("TZ", zone)
            .exec();
        panic!("failed to restart in the time zone {zone}: {error}");
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("failed to start the async runtime");
    match runtime.block_on(Box::pin(run(&args))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("\nFAILED, seed {}: {error:#}", args.seed);
            ExitCode::FAILURE
        }
    }
}

async fn run(args: &Args) -> anyhow::Result<()> {
    if args.list {
        for (number, case) in selected_cases(args) {
            println!(
                "-- case {number}\n{case}-- {}",
                serde_json::to_string(&case)?
            );
        }
        return Ok(());
    }
    let replayed: Vec<_> = args
        .replay
        .iter()
        .map(|file| load_case(file))
        .collect::<Result<_, _>>()?;
    let name = format!("tables-{:?}-{}", args.mode, args.seed).to_lowercase();
    let mut testbed = Testbed::start(args, &name).await?;
    let mut report = Report::default();
    if replayed.is_empty() {
        run_random_cases(args, &mut testbed, &mut report).await?;
    }
    for (number, (case, verdict)) in (0..).zip(replayed.iter().zip(testbed.check(&replayed).await?))
    {
        report.record(number, case, verdict);
    }
    let saved = Cluster::test_dir(&name).with_extension("failures");
    for (kind, group) in &mut report.groups {
        let deadline = Instant::now() + Duration::from_secs(args.shrink_seconds);
        testbed.shrink(group, deadline).await?;
        let file = saved.join(kind.replace(|it: char| !it.is_ascii_alphanumeric(), "-") + ".json");
        std::fs::create_dir_all(&saved)?;
        std::fs::write(&file, serde_json::to_string_pretty(&group.case)?)?;
        let (count, numbers) = (group.numbers.len(), &group.numbers);
        println!(
            "\n== {kind}: {count} cases, first {:?}",
            &numbers[..count.min(5)]
        );
        println!("{}{}", group.case, group.difference.detail);
        println!("  repeat with --replay {}", file.canonicalize()?.display());
    }
    println!("\n{}", report.summary());
    match testbed {
        // Other versions word their log lines differently.
        Testbed::Alter(testbed) => Box::pin(testbed.finish(args.program.is_none())).await?,
        Testbed::Copy(testbed) => testbed.finish(),
        Testbed::Undo(testbed) => testbed.finish(),
        Testbed::Replicate(testbed) => testbed.finish(),
    }
    ensure!(report.groups.is_empty(), "the results differ from MySQL's");
    ensure!(
        report.is_meaningful() || !replayed.is_empty(),
        "too few cases ran online, were copied or were undone"
    );
    Ok(())
}

/// Returns the random cases that the arguments select, each with its number.
fn selected_cases(args: &Args) -> impl Iterator<Item = (u64, Case)> {
    let count = args
        .cases
        .unwrap_or(args.seconds.map_or(100, |_| usize::MAX));
    let is_selected = |(_, case): &(u64, Case)| {
        let sql = case.to_string();
        args.only.iter().all(|text| sql.contains(text))
            && (!args.keyed || sql.contains("PRIMARY KEY, n INT"))
    };
    let all = (args.first..args.first + CASES_MAX).map(|number| {
        let case = match args.mode {
            Mode::Replicate => generate_script(args.seed, number),
            _ => generate(args.seed, number, args.time_zone.is_some()),
        };
        (number, case)
    });
    all.filter(is_selected).take(count)
}

async fn run_random_cases(
    args: &Args,
    testbed: &mut Testbed,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut selected = selected_cases(args);
    let (started, mut done) = (Instant::now(), 0_u64);
    let step = match args.mode {
        Mode::Alter => 1,
        Mode::Copy | Mode::Undo | Mode::Replicate => CASES_PER_BATCH,
    };
    while args
        .seconds
        .is_none_or(|limit| started.elapsed().as_secs() < limit)
    {
        let (numbers, cases): (Vec<_>, Vec<_>) = selected.by_ref().take(step).unzip();
        if cases.is_empty() {
            break;
        }
        let verdicts = testbed.check(&cases).await;
        let verdicts = verdicts.with_context(|| format!("failed to run cases {numbers:?}"))?;
        for (number, (case, verdict)) in numbers.into_iter().zip(cases.iter().zip(verdicts)) {
            if args.verbose {
                println!(
                    "-- case {number} at {:.1?}: {verdict:?}\n{case}",
                    started.elapsed()
                );
            }
            report.record(number, case, verdict);
            done += 1;
            if done.is_multiple_of(PROGRESS_INTERVAL_CASES) {
                println!("after {:.0?}: {}", started.elapsed(), report.summary());
            }
        }
    }
    Ok(())
}

fn load_case(file: &Path) -> anyhow::Result<Case> {
    let context = || format!("failed to read the case in {}", file.display());
    serde_json::from_slice(&std::fs::read(file).with_context(context)?).with_context(context)
}
