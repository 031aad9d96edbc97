//! Command line and main loop of the random session test. It runs rounds of random scripts until
//! the time is up or a response is wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use quorate_tests::{Cluster, Options, free_ports, mysql_tests, port_certificate};
use quorate_types::{NodeId, SplitMix64};
use tokio::time::Instant;

use crate::bare::Bare;
use crate::play::{Change, Difference, Game};
use crate::script::Script;
use crate::shorten::shorten;
use crate::{statements, suite, waits};

/// Run random client sessions against a cluster while its primary changes, and compare the
/// responses with those of a standalone MySQL server.
#[derive(Debug, Parser)]
#[command(name = "sessions")]
struct Args {
    /// Duration of the test in seconds. A round that has started always runs to completion.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Random seed, which determines the generated scripts.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of concurrent sessions.
    #[arg(long, default_value_t = 128)]
    sessions: usize,
    /// Continue after a wrong response, and report each distinct mismatch once.
    #[arg(long)]
    all: bool,
    /// Generate only these statement kinds, as named in `tests/sessions/statements.rs`. Use `waits`
    /// to test only commands that are waiting for a lock during a failover.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Do not generate these statement kinds.
    #[arg(long, value_delimiter = ',')]
    without: Vec<String>,
    /// Repeatedly run the scripts in this file instead of random ones. The file has the format that
    /// mismatch reports use.
    #[arg(long)]
    scripts: Option<PathBuf>,
    /// Run MySQL's own regression tests through the read-write port, instead of random scripts.
    #[arg(long)]
    mysql_tests: bool,
    /// Path of the `quorate` binary to test [default: the version built into this test].
    #[arg(long)]
    program: Option<PathBuf>,
}

const KILLED_ONE_ROUND_IN: u64 = 4;
/// Scripts that revealed bugs in the past. They run first, unless `--scripts` replaces them.
const FOUND: &str = include_str!("found.txt");
/// The value of `--only` that selects the rounds in which commands wait for a lock.
const WAITS: &str = "waits";
const WAITS_ONE_ROUND_IN: u64 = 6;
/// Number of session pairs in a lock wait round. In each pair, one session waits for a lock that
/// the other holds.
const PAIRS: usize = 12;
const LIMIT: &str = "--max_connections=1000";

pub(crate) fn main() -> ExitCode {
    let args = Args::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("failed to start the async runtime");
    match runtime.block_on(run(&args)) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(found) => {
            println!("\nFAILED, seed {}: {found} mismatches", args.seed);
            ExitCode::FAILURE
        }
        Err(why) => {
            println!("\nFAILED, seed {}: {why}", args.seed);
            ExitCode::FAILURE
        }
    }
}

async fn start(args: &Args) -> Result<Game, String> {
    let own = std::env::current_exe().expect("failed to find the path of the test binary");
    let program = args.program.as_ref().unwrap_or(&own);
    let program = program.canonicalize().map_err(|error| error.to_string())?;
    let program = program.to_str().ok_or("the path of the quorate binary is not valid UTF-8")?;
    let story = format!("sessions-{}", args.seed);
    let certs = Cluster::story_folder(&story).with_extension("certs");
    let _ = std::fs::remove_dir_all(&certs);
    let options = Options {
        config: port_certificate(&certs, program),
        mysqld_extra: vec![LIMIT.to_owned()],
        relays: false,
        ..Options::default()
    };
    let mut cluster = Cluster::lay_out(&story, program, options).await;
    let one_port = free_ports(1)[0];
    let home = NodeId(1);
    let file = cluster.node(home).config();
    let config = std::fs::read_to_string(&file).expect("failed to read the node's config file");
    let with = format!("[listen]\nread_write_split = \"127.0.0.1:{one_port}\"\n");
    std::fs::write(&file, config.replacen("[listen]\n", &with, 1)).expect("failed to write the node's config file");
    let bare = Bare::start(&cluster.dir.join("bare")).await;
    cluster.start_all().await;
    let mut game = Game {
        cluster,
        home,
        one_port,
        bare,
        last: Vec::new(),
    };
    game.prepare(args.sessions).await?;
    Ok(game)
}

async fn run(args: &Args) -> Result<usize, String> {
    if args.mysql_tests {
        // Download the test suite before taking the machine-wide test lock, because other tests may
        // time out waiting for that lock.
        mysql_tests().await;
    }
    let mut hunt = Hunt {
        game: start(args).await?,
        random: SplitMix64::new(args.seed),
        counts: Counts::default(),
        known: BTreeSet::new(),
        found: 0,
    };
    if args.mysql_tests {
        let lasts = Duration::from_secs(args.seconds);
        return suite::play(&mut hunt.game, lasts, args.seed).await;
    }
    let found = match &args.scripts {
        Some(file) => &std::fs::read_to_string(file).map_err(|error| error.to_string())?,
        None => FOUND,
    };
    let found = Script::read(found)?;
    let end = Instant::now() + Duration::from_secs(args.seconds);
    hunt.round(args, Change::Planned, found.clone()).await?;
    while Instant::now() < end && (args.all || hunt.found == 0) {
        let change = match hunt.random.below(KILLED_ONE_ROUND_IN) {
            0 => Change::Killed,
            _ => Change::Planned,
        };
        let only_waits = args.only == [WAITS];
        let may_wait = args.scripts.is_none() && hunt.random.below(WAITS_ONE_ROUND_IN) == 0;
        if only_waits || may_wait {
            hunt.waits().await?;
        } else {
            let scripts = match args.scripts {
                Some(_) => found.clone(),
                None => hunt.draw(args),
            };
            hunt.round(args, change, scripts).await?;
        }
    }
    hunt.counts.say();
    if hunt.found == 0 {
        hunt.game.cluster.stop();
    }
    Ok(hunt.found)
}

/// The state of a test run across all rounds.
struct Hunt {
    game: Game,
    random: SplitMix64,
    counts: Counts,
    /// Signatures of the mismatches seen so far, both of the differing responses and of the
    /// minimized scripts. Used to skip duplicates.
    known: BTreeSet<String>,
    found: usize,
}

impl Hunt {
    fn draw(&mut self, args: &Args) -> Vec<Script> {
        let draw = |_| statements::script(&mut self.random, &args.only, &args.without);
        (0..args.sessions).map(draw).collect()
    }

    async fn round(
        &mut self,
        args: &Args,
        change: Change,
        mut scripts: Vec<Script>,
    ) -> Result<(), String> {
        let begun = Instant::now();
        scripts.truncate(args.sessions);
        let verdicts = self.game.play(&scripts, change).await?;
        for (script, verdict) in scripts.iter().zip(&verdicts) {
            self.counts.note(script, verdict.ended.as_deref());
        }
        let wrong = scripts.iter().zip(verdicts);
        let wrong: Vec<_> = wrong
            .filter_map(|(script, verdict)| Some((script, verdict.difference?)))
            .collect();
        let (took, wrong_count) = (begun.elapsed(), wrong.len());
        println!("{change:?} round took {took:.1?}: {wrong_count} sessions got a wrong response");
        for (script, difference) in wrong {
            if self.known.insert(difference.kind(script)) {
                self.report(script, difference, change).await?;
            }
            if !args.all && self.found > 0 {
                break;
            }
        }
        Ok(())
    }

    async fn report(
        &mut self,
        script: &Script,
        difference: Difference,
        change: Change,
    ) -> Result<(), String> {
        let shortened = shorten(&mut self.game, script, change).await?;
        let often = match shortened {
            Some(_) => "reproducible",
            None => "not reproducible",
        };
        let (script, difference) = shortened.unwrap_or_else(|| (script.clone(), difference));
        if !self.known.insert(script.kind()) {
            return Ok(());
        }
        self.found += 1;
        let at = match difference.step {
            Some(step) => format!("the response to `{}`", script.steps[step]),
            None => "the table contents after the script".to_owned(),
        };
        println!(
            "\nMISMATCH ({often}, {change:?}) in {at}\n  reference: {}\n  cluster:   {}\n{}",
            difference.bare,
            difference.port,
            script.with_answers(&difference.told)
        );
        Ok(())
    }

    async fn waits(&mut self) -> Result<(), String> {
        let wrong = waits::play(&mut self.game, PAIRS, &mut self.random).await?;
        println!(
            "Failover round with {PAIRS} commands waiting for a lock: {} were wrongly executed",
            wrong.len()
        );
        for mismatch in wrong {
            if self.known.insert(mismatch.clone()) {
                self.found += 1;
                println!("\nMISMATCH (Failover): {mismatch}");
            }
        }
        Ok(())
    }
}

/// Statistics about the executed scripts, printed at the end of the test.
#[derive(Debug, Default)]
struct Counts {
    scripts: u64,
    positions: usize,
    ended: BTreeMap<String, u64>,
}

impl Counts {
    fn note(&mut self, script: &Script, ended: Option<&str>) {
        self.scripts += 1;
        self.positions += script.changes.len();
        if let Some(why) = ended {
            // Group by the reason that follows this text in Quorate's error message. The second
            // wording is that of older releases, which `--program` can run.
            const BEFORE: [&str; 2] = ["migrated to another server (", "go on with it ("];
            let split = BEFORE.iter().find_map(|prefix| why.split_once(*prefix));
            let why = split.map_or(why, |(_, reason)| reason);
            *self.ended.entry(why.to_owned()).or_default() += 1;
        }
    }

    fn say(&self) {
        let ended: u64 = self.ended.values().sum();
        println!(
            "{} sessions ran with {} primary changes between their commands; {ended} were disconnected:",
            self.scripts, self.positions
        );
        for (why, count) in &self.ended {
            println!("  {count}: {why}");
        }
    }
}
