//! Command line, setup and main loop of the chaos test. Each round injects faults under load, then
//! heals the cluster and checks it.

use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use futures_util::FutureExt;
use quorate_tests::{
    Cluster, Options, PacketFilter, Sql, SqlError, mysql, port_certificate, wait_for,
};
use quorate_types::SplitMix64;
use tokio::time::Instant;

use crate::checks::Violation;
use crate::crowd::{self, Scene};
use crate::early;
use crate::faults::Faults;
use crate::journal::Journal;
use crate::load::{self, Shared};
use crate::round_plan::RoundPlanner;
use crate::workloads::Workload;

/// Inject random faults into a cluster of real MySQL servers, let it recover, and check the
/// guarantees given to clients.
#[derive(Debug, Parser)]
#[command(name = "campaign")]
struct Args {
    /// Duration of the test in minutes. A round that has started always runs to completion.
    #[arg(long, default_value_t = 1)]
    minutes: u64,
    /// Duration of the test in seconds, as an alternative to --minutes.
    #[arg(long, conflicts_with = "minutes")]
    seconds: Option<u64>,
    /// Random seed. It determines the sequence of faults, but their effects also depend on the
    /// machine's timing.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Put each Raft log on a small file system, and fill it up at random times. Requires root.
    #[arg(long)]
    full_disks: bool,
    /// Simulate network partitions by dropping packets in a private network namespace, instead of
    /// buffering the data in TCP relays. Requires root.
    #[arg(long)]
    lose_packets: bool,
    /// Configure a TLS certificate for the application ports, as `quorate init` does. This enables
    /// session migration after a failover, and online schema change for large tables.
    #[arg(long)]
    keep_sessions: bool,
    /// Timeout in seconds for each stage of recovery: accepting writes, all nodes healthy, and
    /// identical data on all servers.
    #[arg(long, default_value_t = 180)]
    patience: u64,
    /// Path of the `quorate` binary to test [default: the version built into this test].
    #[arg(long)]
    program: Option<PathBuf>,
    /// Focus every round on this workload, instead of choosing workloads at random. Can be
    /// repeated.
    #[arg(long)]
    workload: Vec<Workload>,
    /// Print the workloads and faults of the first COUNT rounds for the seed, and exit.
    #[arg(long, value_name = "COUNT")]
    list_rounds: Option<u64>,
}

/// In one of this many runs, `root` writes during bootstrap. Not in all, because a violation there
/// ends the test before its first round.
const FOUNDED_EARLY_ONE_IN: u64 = 4;
/// One of this many seeds uses XA transactions.
const PREPARED_ONE_SEED_IN: u64 = 4;
/// Raft log retention settings. The limit is small, so that the log is purged constantly and a node
/// that was down for long must be cloned.
const RETENTION: &str =
    "[retention]\nlog_bytes = 33554432\nlog_age_s = 0\nbudget_bytes = 2147483648\n";

pub(crate) fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(count) = args.list_rounds {
        let mut planner = RoundPlanner::new(args.seed, &args.workload);
        for round in 1..=count {
            println!("round {round}: {:?}", planner.next_round());
        }
        return ExitCode::SUCCESS;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("failed to start the async runtime");
    runtime.block_on(async {
        let lasts = Duration::from_secs(args.seconds.unwrap_or(args.minutes * 60));
        // The test harness reports failures by panicking. The panic hook has already printed them
        // by the time they are caught here.
        let campaign = AssertUnwindSafe(run(&args, lasts)).catch_unwind();
        let reason = tokio::select! {
            ended = campaign => match ended {
                Ok(Ok(())) => return ExitCode::SUCCESS,
                Ok(Err(Violation(reason))) => reason,
                Err(panic) => panic_text(panic.as_ref()),
            },
            _ = tokio::signal::ctrl_c() => "interrupted".to_owned(),
        };
        println!(
            "\nVIOLATION, seed {}: {reason}\nlogs and data: {}",
            args.seed,
            Cluster::story_folder(&story(args.seed)).display()
        );
        ExitCode::FAILURE
    })
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("see the panic above").to_owned()
}

fn story(seed: u64) -> String {
    format!("campaign-{seed}")
}

/// The cluster under test, and all state that the chaos test keeps across rounds.
pub(crate) struct Campaign {
    pub(crate) cluster: Cluster,
    pub(crate) shared: Shared,
    pub(crate) scene: Arc<Scene>,
    pub(crate) faults: Faults,
    /// Whether clients run XA transactions in this test run.
    pub(crate) prepares: bool,
    pub(crate) random: SplitMix64,
    pub(crate) rounds: u64,
    pub(crate) explained_clones: u64,
    pub(crate) patience: Duration,
}

async fn run(args: &Args, lasts: Duration) -> Result<(), Violation> {
    let own = std::env::current_exe().expect("failed to find the path of the test binary");
    let program = args.program.as_ref().unwrap_or(&own);
    let program = program.canonicalize().expect("the quorate binary to test should exist");
    let program = program.to_str().expect("the path of the quorate binary should be valid UTF-8");
    let mut filter = None;
    if args.lose_packets {
        // Download MySQL first, because the private network namespace has no internet access.
        mysql().await;
        filter = Some(PacketFilter::enter().await);
    }
    let certs = tempfile::tempdir().expect("failed to create a temporary directory for certificates");
    let mut config = RETENTION.to_owned();
    if args.keep_sessions {
        config += &port_certificate(&certs.path().join("ports"), program);
        config += "alter_table = \"steps_or_plain\"\n";
    }
    let options = Options {
        config,
        patience: Duration::from_secs(args.patience),
        ..Options::with_shipped_timing()
    };
    let mut random = SplitMix64::new(args.seed);
    let mut cluster = Cluster::lay_out(&story(args.seed), program, options).await;
    let patience = Duration::from_secs(args.patience);
    match random.below(FOUNDED_EARLY_ONE_IN) {
        0 => early::found(&mut cluster, patience).await?,
        _ => cluster.start_all().await,
    }
    cluster.make_app().await;
    if let Some(filter) = filter {
        cluster.links.lose_packets(filter);
    }
    let shared = Shared::default();
    let mut faults = Faults::new(random.next_u64(), shared.clone());
    if args.full_disks {
        faults.put_logs_on_small_disks(&mut cluster).await;
    }
    let mut campaign = Campaign {
        scene: Arc::new(Scene::new(Journal::new(&cluster.dir))),
        prepares: random.below(PREPARED_ONE_SEED_IN) == 0,
        cluster,
        shared,
        faults,
        random,
        rounds: 0,
        explained_clones: 0,
        patience,
    };
    campaign.until_done(load::prepare).await?;
    campaign.until_root_has(crowd::prepare).await?;
    let mut planner = RoundPlanner::new(args.seed, &args.workload);
    let end = Instant::now() + lasts;
    while Instant::now() < end {
        let round = campaign.rounds + 1;
        if let Err(Violation(why)) = Box::pin(campaign.round(&planner.next_round())).await {
            campaign.faults.say(&format!("round {round} failed"));
            return Err(Violation(format!("round {round}: {why}")));
        }
    }
    campaign.report();
    // Dropping the disks unmounts them as soon as the nodes have closed their files.
    campaign.faults.disks.clear();
    campaign.cluster.stop();
    Ok(())
}

impl Campaign {
    /// Runs `operation` on a connection to a read-write port, and retries on a new connection after
    /// any error. Call this only while no fault is active.
    pub(crate) async fn until_done(
        &self,
        work: impl AsyncFn(&mut Sql) -> Result<(), SqlError>,
    ) -> Result<(), Violation> {
        let port = self.cluster.read_write_ports()[0];
        let mut last = None;
        let done = wait_for(self.patience, async || {
            let worked = async {
                let mut sql = Sql::port(port).await?;
                work(&mut sql).await
            };
            last = worked.await.err();
            last.is_none()
        });
        match done.await {
            true => Ok(()),
            false => Err(Violation(format!("statements keep failing on the read-write port of a \
                 healthy cluster: {last:?}"))),
        }
    }

    /// Runs `operation` as `root` on the Unix socket of the primary's mysqld, and retries after any
    /// error.
    pub(crate) async fn until_root_has(
        &self,
        work: impl AsyncFn(&mut Sql) -> Result<(), SqlError>,
    ) -> Result<(), Violation> {
        let mut last = None;
        let done = wait_for(self.patience, async || {
            let Some(primary) = self.cluster.primary().await else {
                return false;
            };
            let worked = async {
                let mut sql = Sql::socket(&self.cluster.node(primary).socket()).await?;
                work(&mut sql).await
            };
            last = worked.await.err();
            last.is_none()
        });
        match done.await {
            true => Ok(()),
            false => Err(Violation(format!("statements from root keep failing on the socket of a \
                 healthy primary: {last:?}"))),
        }
    }
}
