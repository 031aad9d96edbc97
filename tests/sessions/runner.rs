//! Command line and main loop of the random session test. It runs rounds of random scripts until
//! the time is up or a response is wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use quorate_tests::messages::APPLY_FAILED;
use quorate_tests::{
    Cluster, ClusterOptions, EntryPoint, client_port_tls_config, free_ports, mysql_test_suite,
};
use quorate_types::{NodeId, SplitMix64};
use tokio::time::Instant;

use crate::disconnects::short_reason;
use crate::minimize::minimize_script;
use crate::reference_server::ReferenceServer;
use crate::script::Script;
use crate::statements::{GLOBALS_KIND, is_selected};
use crate::testbed::{MAX_ATTEMPTS, PrimaryChange, ResponseMismatch, Testbed};
use crate::{borrowed_ids, lock_waits, mysql_suite, packets, statements};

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
    /// Generate only these statement kinds, as named in `tests/sessions/statements.rs`. The kinds
    /// `waits` and `borrowed-ids` select the rounds in which commands wait during a failover.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Do not generate these statement kinds.
    #[arg(long, value_delimiter = ',')]
    without: Vec<String>,
    /// Repeatedly run the scripts in this file instead of random ones. The file has the format that
    /// mismatch reports use.
    #[arg(long)]
    scripts: Option<PathBuf>,
    /// Do not start with the scripts that revealed bugs in the past.
    #[arg(long)]
    skip_regressions: bool,
    /// Run MySQL's own regression tests through the read-write port, instead of random scripts.
    #[arg(long)]
    mysql_tests: bool,
    /// Compare the packets of a healthy cluster with those of the standalone server, instead of
    /// running random scripts.
    #[arg(long)]
    packets: bool,
    /// Path of the `quorate` binary to test [default: the version built into this test].
    #[arg(long)]
    program: Option<PathBuf>,
}

impl Args {
    fn selects(&self, kind: &str) -> bool {
        is_selected(kind, &self.only, &self.without)
    }
}

const FAILOVER_ONE_ROUND_IN: u64 = 4;
/// Scripts that revealed bugs in the past. They run first, unless `--scripts` replaces them.
const REGRESSION_SCRIPTS: &str = include_str!("found.txt");
/// The value of `--only` that selects the rounds in which commands wait for a lock.
const LOCK_WAITS_KIND: &str = "waits";
/// The value of `--only` that selects the rounds in which other connections use the sessions' ids.
const BORROWED_IDS_KIND: &str = "borrowed-ids";
/// The frequency of each of these two kinds.
const SPECIAL_ONE_ROUND_IN: u64 = 6;
/// Number of session pairs in a lock wait round. In each pair, one session waits for a lock that
/// the other holds.
const LOCK_WAIT_PAIRS: usize = 12;
const MAX_CONNECTIONS_OPTION: &str = "--max_connections=1000";

pub(crate) fn main() -> ExitCode {
    let args = Args::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("failed to start the async runtime");
    match runtime.block_on(run(&args)) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(mismatches) => {
            println!("\nFAILED, seed {}: {mismatches} mismatches", args.seed);
            ExitCode::FAILURE
        }
        Err(error) => {
            println!("\nFAILED, seed {}: {error}", args.seed);
            ExitCode::FAILURE
        }
    }
}

async fn start(args: &Args) -> Result<Testbed, String> {
    let current_exe = std::env::current_exe().expect("failed to find the path of the test binary");
    let binary = args.program.as_ref().unwrap_or(&current_exe);
    let binary = binary.canonicalize().map_err(|error| error.to_string())?;
    let binary = binary
        .to_str()
        .ok_or("the path of the quorate binary is not valid UTF-8")?;
    let test_name = format!("sessions-{}", args.seed);
    let certs = Cluster::test_dir(&test_name).with_extension("certs");
    let _ = std::fs::remove_dir_all(&certs);
    let options = ClusterOptions {
        config: client_port_tls_config(&certs, binary),
        // As on the reference server, the option also sets the character set that a reset restores.
        mysqld_extra: [MAX_CONNECTIONS_OPTION, "--character_set_server=utf8mb4"]
            .map(str::to_owned)
            .into(),
        relays: false,
        entry: EntryPoint::for_test(&test_name),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare(&test_name, binary, options).await;
    let split_port = free_ports(1)[0];
    let entry_node = NodeId(1);
    cluster
        .node(entry_node)
        .add_listener("read_write_split", split_port);
    let reference = ReferenceServer::start(&cluster.dir.join("bare")).await;
    cluster.start_all().await;
    let mut testbed = Testbed {
        cluster,
        entry_node,
        split_port,
        reference,
        last_scripts: Vec::new(),
        changes_globals: false,
        global_change_count: 0,
    };
    let slots = if args.packets { 0 } else { args.sessions };
    testbed.prepare(slots).await?;
    Ok(testbed)
}

async fn run(args: &Args) -> Result<usize, String> {
    if args.mysql_tests {
        // Download the test suite before taking the machine-wide test lock, because other tests may
        // time out waiting for that lock.
        mysql_test_suite().await;
    }
    let mut test = SessionTest {
        testbed: start(args).await?,
        random: SplitMix64::new(args.seed),
        stats: SessionStats::default(),
        seen_signatures: BTreeSet::new(),
        mismatches: 0,
    };
    if args.mysql_tests {
        let duration = Duration::from_secs(args.seconds);
        return mysql_suite::run_suite(&mut test.testbed, duration, args.seed).await;
    }
    if args.packets {
        let mismatches = packets::compare_packets(&mut test.testbed, args.seed).await?;
        if mismatches == 0 {
            test.testbed.cluster.stop();
        }
        return Ok(mismatches);
    }
    let fixed_scripts = match &args.scripts {
        Some(file) => &std::fs::read_to_string(file).map_err(|error| error.to_string())?,
        None => REGRESSION_SCRIPTS,
    };
    let fixed_scripts = Script::parse_all(fixed_scripts)?;
    let deadline = Instant::now() + Duration::from_secs(args.seconds);
    let (mut regressions_due, mut failures) = (!args.skip_regressions, 0);
    while (regressions_due || Instant::now() < deadline) && (args.all || test.mismatches == 0) {
        // An unplanned failover can interrupt the setup of a round, which then proves nothing. A hang
        // or a cluster that does not recover is a panic, and ends the test.
        match test
            .run_next_round(args, &fixed_scripts, regressions_due)
            .await
        {
            Ok(()) => (regressions_due, failures) = (false, 0),
            Err(error) if failures + 1 == MAX_ATTEMPTS => return Err(error),
            Err(error) => {
                println!("Round abandoned: {error}");
                failures += 1;
                test.stats.abandoned_rounds += 1;
            }
        }
    }
    test.stats.print();
    test.mismatches += report_diverged_replicas(&test.testbed.cluster);
    if test.mismatches == 0 {
        test.testbed.cluster.stop();
    }
    Ok(test.mismatches)
}

/// Prints and counts the transactions that a replica could not apply. The cluster repairs such a
/// replica by cloning it, so the sessions' responses rarely show the difference.
fn report_diverged_replicas(cluster: &Cluster) -> usize {
    let mut lines = cluster.unexpected_log_lines(&[]);
    lines.retain(|line| line.contains(APPLY_FAILED));
    for line in &lines {
        println!("DIVERGED REPLICA: {line}");
    }
    lines.len()
}

/// The state of a test run across all rounds.
struct SessionTest {
    testbed: Testbed,
    random: SplitMix64,
    stats: SessionStats,
    /// Signatures of the mismatches seen so far, both of the differing responses and of the
    /// minimized scripts. Used to skip duplicates.
    seen_signatures: BTreeSet<String>,
    mismatches: usize,
}

impl SessionTest {
    /// Decides whether the next round is of a special kind, as all are if no other is selected.
    fn is_due(&mut self, args: &Args, kind: &str) -> bool {
        args.only == [kind] || args.selects(kind) && self.random.below(SPECIAL_ONE_ROUND_IN) == 0
    }

    async fn run_next_round(
        &mut self,
        args: &Args,
        fixed_scripts: &[Script],
        regressions_due: bool,
    ) -> Result<(), String> {
        let change = match self.random.below(FAILOVER_ONE_ROUND_IN) {
            0 if !regressions_due => PrimaryChange::Failover,
            _ => PrimaryChange::Switchover,
        };
        let is_random = args.scripts.is_none() && !regressions_due;
        if is_random && self.is_due(args, LOCK_WAITS_KIND) {
            return self.run_lock_wait_round().await;
        }
        if is_random && self.is_due(args, BORROWED_IDS_KIND) {
            return self.run_borrowed_ids_round().await;
        }
        self.testbed.changes_globals = args.selects(GLOBALS_KIND)
            && (regressions_due || !args.only.is_empty() || self.random.below(2) == 0);
        let scripts = match is_random {
            true => self.generate_scripts(args),
            false => fixed_scripts.to_vec(),
        };
        self.run_round(args, change, scripts).await
    }

    fn generate_scripts(&mut self, args: &Args) -> Vec<Script> {
        let generate = |_| statements::random_script(&mut self.random, &args.only, &args.without);
        (0..args.sessions).map(generate).collect()
    }

    async fn run_round(
        &mut self,
        args: &Args,
        change: PrimaryChange,
        mut scripts: Vec<Script>,
    ) -> Result<(), String> {
        let start = Instant::now();
        scripts.truncate(args.sessions);
        let results = self.testbed.run_scripts(&scripts, change).await?;
        for (script, result) in scripts.iter().zip(&results) {
            self.stats
                .record(script, result.disconnect_reason.as_deref());
        }
        let mismatches = scripts.iter().zip(results);
        let mismatches: Vec<_> = mismatches
            .filter_map(|(script, result)| Some((script, result.mismatch?)))
            .collect();
        let (elapsed, mismatch_count) = (start.elapsed(), mismatches.len());
        println!(
            "{change:?} round took {elapsed:.1?}: {mismatch_count} sessions got a wrong response"
        );
        for (script, mismatch) in mismatches {
            let signature = mismatch.signature(script);
            if !self.seen_signatures.contains(&signature)
                && self.report_mismatch(script, mismatch, change).await
            {
                self.seen_signatures.insert(signature);
            }
            if !args.all && self.mismatches > 0 {
                break;
            }
        }
        Ok(())
    }

    /// Minimizes and prints a mismatch. Returns `false` if it is ignored.
    async fn report_mismatch(
        &mut self,
        script: &Script,
        mismatch: ResponseMismatch,
        change: PrimaryChange,
    ) -> bool {
        println!(
            "Minimizing a script that got `{}` instead of `{}`",
            mismatch.cluster, mismatch.reference
        );
        let minimized = match minimize_script(&mut self.testbed, script, change).await {
            Ok(None) if mismatch.is_doubtful => {
                println!("Ignored: not reproducible, and a lost session or a timeout explains it");
                return false;
            }
            minimized => minimized.ok().flatten(),
        };
        let reproducibility = match minimized {
            Some(_) => "reproducible",
            None => "not reproducible",
        };
        let (script, mismatch) = minimized.unwrap_or_else(|| (script.clone(), mismatch));
        if !self.seen_signatures.insert(script.signature()) {
            return true;
        }
        self.mismatches += 1;
        let location = match mismatch.step {
            Some(step) => format!("the response to `{}`", script.steps[step]),
            None => "the table contents after the script".to_owned(),
        };
        let globals = match self.testbed.changes_globals {
            true => ", SET GLOBAL after the login",
            false => "",
        };
        println!(
            "\nMISMATCH ({reproducibility}, {change:?}{globals}) in {location}\n  reference: {}\n  cluster:   {}\n{}",
            mismatch.reference,
            mismatch.cluster,
            script.to_text(&mismatch.transcript)
        );
        true
    }

    async fn run_lock_wait_round(&mut self) -> Result<(), String> {
        let mismatches =
            lock_waits::run_lock_waits(&mut self.testbed, LOCK_WAIT_PAIRS, &mut self.random)
                .await?;
        println!(
            "Failover round with {LOCK_WAIT_PAIRS} commands waiting for a lock: {} wrong outcomes",
            mismatches.len()
        );
        self.report_failover_mismatches(mismatches);
        Ok(())
    }

    async fn run_borrowed_ids_round(&mut self) -> Result<(), String> {
        let (testbed, random) = (&mut self.testbed, &mut self.random);
        let mismatches = borrowed_ids::run_borrowed_ids(testbed, LOCK_WAIT_PAIRS, random).await?;
        println!(
            "Failover round with {LOCK_WAIT_PAIRS} borrowed connection ids: {} wrong outcomes",
            mismatches.len()
        );
        self.report_failover_mismatches(mismatches);
        Ok(())
    }

    fn report_failover_mismatches(&mut self, mismatches: Vec<String>) {
        for mismatch in mismatches {
            let signature = mismatch.replace(|c: char| c.is_ascii_digit(), "");
            if self.seen_signatures.insert(signature) {
                self.mismatches += 1;
                println!("\nMISMATCH (Failover): {mismatch}");
            }
        }
    }
}

/// Statistics about the executed scripts, printed at the end of the test.
#[derive(Debug, Default)]
struct SessionStats {
    scripts: u64,
    primary_changes: usize,
    abandoned_rounds: usize,
    disconnects: BTreeMap<String, u64>,
}

impl SessionStats {
    fn record(&mut self, script: &Script, disconnect: Option<&str>) {
        self.scripts += 1;
        self.primary_changes += script.primary_changes.len();
        if let Some(reason) = disconnect {
            let reason = short_reason(reason);
            *self.disconnects.entry(reason.to_owned()).or_default() += 1;
        }
    }

    fn print(&self) {
        println!("{} rounds were abandoned", self.abandoned_rounds);
        let disconnected: u64 = self.disconnects.values().sum();
        println!(
            "{} sessions ran with {} primary changes between their commands; {disconnected} were disconnected:",
            self.scripts, self.primary_changes
        );
        for (reason, count) in &self.disconnects {
            println!("  {count}: {reason}");
        }
    }
}
