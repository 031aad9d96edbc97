//! Rounds of faults under load; after each everything is healed and checked.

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

/// Breaks a cluster of real servers at random, heals it, and checks what clients were promised.
#[derive(Debug, Parser)]
#[command(name = "campaign")]
struct Args {
    /// For how long; a round that has begun is finished.
    #[arg(long, default_value_t = 1)]
    minutes: u64,
    /// The same in seconds, instead.
    #[arg(long, conflicts_with = "minutes")]
    seconds: Option<u64>,
    /// What is broken when follows from it; what that leads to depends on the machine too.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Put each log on a small disk, and have it full at times. Needs root.
    #[arg(long)]
    full_disks: bool,
    /// Lose the packets of links that are cut, in a network of its own, instead of holding their
    /// bytes in relays. Needs root.
    #[arg(long)]
    lose_packets: bool,
    /// Give the application ports a certificate, as `quorate init` does: sessions outlive their
    /// primary, and large tables change in steps.
    #[arg(long)]
    keep_sessions: bool,
    /// How long a healed cluster may take to serve, to be whole and to be equal, in seconds each.
    #[arg(long, default_value_t = 180)]
    patience: u64,
    /// The `quorate` to try, instead of the one that this build has.
    #[arg(long)]
    program: Option<PathBuf>,
    /// Focus every round on this workload, instead of drawing the workloads. Can be repeated.
    #[arg(long)]
    workload: Vec<Workload>,
    /// Print the workloads and faults of this many rounds of the seed, and exit.
    #[arg(long, value_name = "COUNT")]
    list_rounds: Option<u64>,
}

/// How often `root` writes while a cluster is founded. It may end the campaign before it begins.
const FOUNDED_EARLY_ONE_IN: u64 = 4;
const PREPARED_ONE_SEED_IN: u64 = 4;
/// Small, so that the log is purged all the time and who was away for long is cloned.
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
        .expect("a runtime");
    runtime.block_on(async {
        let lasts = Duration::from_secs(args.seconds.unwrap_or(args.minutes * 60));
        // The harness asserts what it promises; a panic has been printed when it arrives here.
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

pub(crate) struct Campaign {
    pub(crate) cluster: Cluster,
    pub(crate) shared: Shared,
    pub(crate) scene: Arc<Scene>,
    pub(crate) faults: Faults,
    /// Whether sessions prepare transactions.
    pub(crate) prepares: bool,
    pub(crate) random: SplitMix64,
    pub(crate) rounds: u64,
    pub(crate) explained_clones: u64,
    pub(crate) patience: Duration,
}

async fn run(args: &Args, lasts: Duration) -> Result<(), Violation> {
    let own = std::env::current_exe().expect("this program has a path");
    let program = args.program.as_ref().unwrap_or(&own);
    let program = program.canonicalize().expect("the program is there");
    let program = program.to_str().expect("and it is text");
    let mut filter = None;
    if args.lose_packets {
        // Before: it could not be fetched from inside.
        mysql().await;
        filter = Some(PacketFilter::enter().await);
    }
    let certs = tempfile::tempdir().expect("a folder");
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
    // They are unmounted as soon as the nodes let go of them.
    campaign.faults.disks.clear();
    campaign.cluster.stop();
    Ok(())
}

impl Campaign {
    /// Works on a session of a cluster without a fault, again if it ends amid that.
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
            false => Err(Violation(format!("a healthy cluster refuses: {last:?}"))),
        }
    }

    /// The same as `root` on the primary's own socket.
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
            false => Err(Violation(format!("a healthy primary refuses: {last:?}"))),
        }
    }
}
