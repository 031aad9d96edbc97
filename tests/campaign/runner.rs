//! Command line, setup and main loop of the chaos test. Each round injects faults under load, then
//! heals the cluster and checks it.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use futures_util::FutureExt;
use quorate_tests::{
    Cluster, ClusterOptions, DiskFaultShim, PacketFilter, SqlClient, SqlError,
    exec_in_private_network, mysql, wait_for,
};
use quorate_types::SplitMix64;
use tokio::time::Instant;

use crate::availability::ClientKind;
use crate::checks::Violation;
use crate::faults::{FaultInjector, FaultKind};
use crate::following;
use crate::load::{self, ClientHistory};
use crate::round_plan::RoundPlanner;
use crate::startup_writes;
use crate::statement_clients::{self, SchemaTracker};
use crate::statement_log::StatementLog;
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
    /// Give each node its own network namespace and the configuration of `quorate init`. Machines
    /// then also lose power, and every second round checks how long each client is blocked. Requires
    /// root.
    #[arg(long, conflicts_with_all = ["lose_packets", "pass_through", "follow", "list_rounds"])]
    machines: bool,
    /// Configure no certificate for the application ports, unlike `quorate init`. They then only forward bytes, without
    /// session migration or online schema changes.
    #[arg(long)]
    pass_through: bool,
    /// Timeout in seconds for each stage of recovery: accepting writes, all nodes healthy, and
    /// identical data on all servers.
    #[arg(
        long,
        alias = "patience",
        value_name = "SECONDS",
        default_value_t = 180
    )]
    recovery_timeout: u64,
    /// Path of the `quorate` binary to test [default: the version built into this test].
    #[arg(long)]
    program: Option<PathBuf>,
    /// Focus every round on this workload, instead of choosing workloads at random. Can be
    /// repeated.
    #[arg(long)]
    workload: Vec<Workload>,
    /// Instead of the usual rounds, let the cluster follow a standalone server under load, and
    /// switch the writes back and forth during the faults.
    #[arg(long, conflicts_with_all = ["full_disks", "lose_packets", "pass_through", "workload", "list_rounds"])]
    follow: bool,
    /// Print the workloads and faults of the first COUNT rounds for the seed, and exit.
    #[arg(long, value_name = "COUNT")]
    list_rounds: Option<u64>,
}

/// In one of this many runs, `root` writes during bootstrap. Not in all, because a violation there
/// ends the test before its first round.
const BOOTSTRAP_WRITES_ONE_IN: u64 = 4;
/// One of this many seeds uses XA transactions.
const XA_ONE_SEED_IN: u64 = 4;
/// Raft log retention settings. The limit is small, so that the log is purged constantly and a node
/// that was down for long must be cloned.
const RETENTION_CONFIG: &str =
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
        let duration = Duration::from_secs(args.seconds.unwrap_or(args.minutes * 60));
        // The test harness reports failures by panicking. The panic hook has already printed them
        // by the time they are caught here.
        let test = AssertUnwindSafe(run(&args, duration)).catch_unwind();
        let reason = tokio::select! {
            result = test => match result {
                Ok(Ok(())) => return ExitCode::SUCCESS,
                Ok(Err(Violation(reason))) => reason,
                Err(panic) => panic_message(panic.as_ref()),
            },
            _ = tokio::signal::ctrl_c() => "interrupted".to_owned(),
        };
        println!(
            "\nVIOLATION, seed {}: {reason}\nlogs and data: {}",
            args.seed,
            Cluster::test_dir(&test_name(&args)).display()
        );
        ExitCode::FAILURE
    })
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("see the panic above").to_owned()
}

fn test_name(args: &Args) -> String {
    let mode = if args.follow { "follow-" } else { "" };
    format!("campaign-{mode}{}", args.seed)
}

/// The cluster under test, and all state that the chaos test keeps across rounds.
pub(crate) struct ChaosTest {
    pub(crate) cluster: Cluster,
    pub(crate) history: ClientHistory,
    pub(crate) schema_tracker: Arc<SchemaTracker>,
    pub(crate) faults: FaultInjector,
    /// Whether clients run XA transactions in this test run.
    pub(crate) uses_xa: bool,
    pub(crate) random: SplitMix64,
    pub(crate) rounds: u64,
    pub(crate) explained_clones: u64,
    /// The longest time for which each kind of fault has blocked each kind of client.
    pub(crate) longest_pauses: BTreeMap<(FaultKind, ClientKind), Duration>,
    pub(crate) recovery_timeout: Duration,
}

/// Returns the absolute path of the `quorate` binary to test.
fn binary_path(args: &Args) -> String {
    let current_exe = std::env::current_exe().expect("failed to find the path of the test binary");
    let binary = args.program.as_ref().unwrap_or(&current_exe);
    let binary = binary
        .canonicalize()
        .expect("the quorate binary to test should exist");
    binary
        .to_str()
        .expect("the path of the quorate binary should be valid UTF-8")
        .to_owned()
}

fn cluster_options(args: &Args, shim: Option<&DiskFaultShim>) -> ClusterOptions {
    let mut config = format!("{RETENTION_CONFIG}[placement]\nreturn_after_s = 1\n");
    if !args.pass_through {
        config += "[applications]\nalter_table = \"online_or_plain\"\nplain_alter_max_ms = 0\n";
    }
    ClusterOptions {
        config,
        port_certificate: !args.pass_through,
        machines: args.machines,
        environment: shim
            .map(|shim| shim.environment.clone())
            .unwrap_or_default(),
        startup_timeout: Duration::from_secs(args.recovery_timeout),
        ..ClusterOptions::with_production_timing()
    }
}

async fn run(args: &Args, duration: Duration) -> Result<(), Violation> {
    let binary = binary_path(args);
    let binary = binary.as_str();
    let recovery_timeout = Duration::from_secs(args.recovery_timeout);
    if args.follow {
        let name = test_name(args);
        let test = following::run(&name, binary, args.seed, duration, recovery_timeout);
        return Box::pin(test).await;
    }
    let mut filter = None;
    if args.lose_packets {
        // Download MySQL first, because the private network namespace has no internet access.
        mysql().await;
        filter = Some(PacketFilter::enter().await);
    }
    if args.machines {
        exec_in_private_network().await;
    }
    let shim = args
        .machines
        .then(|| DiskFaultShim::build(&test_name(args)));
    let options = cluster_options(args, shim.as_ref());
    let mut random = SplitMix64::new(args.seed);
    let mut cluster = Cluster::prepare(&test_name(args), binary, options).await;
    match random.below(BOOTSTRAP_WRITES_ONE_IN) {
        0 => startup_writes::bootstrap_with_writes(&mut cluster, recovery_timeout).await?,
        _ => cluster.start_all().await,
    }
    cluster.create_app_account().await;
    if let Some(filter) = filter {
        cluster.links.use_packet_filter(filter);
    }
    let history = ClientHistory::default();
    let mut faults = FaultInjector::new(random.next_u64(), history.clone());
    if args.full_disks {
        faults.put_logs_on_small_disks(&mut cluster).await;
    }
    let mut test = ChaosTest {
        schema_tracker: Arc::new(SchemaTracker::new(StatementLog::new(&cluster.dir))),
        uses_xa: random.below(XA_ONE_SEED_IN) == 0,
        cluster,
        history,
        faults,
        random,
        rounds: 0,
        explained_clones: 0,
        longest_pauses: BTreeMap::new(),
        recovery_timeout,
    };
    test.retry_on_port(load::prepare).await?;
    test.retry_as_root(statement_clients::prepare).await?;
    let mut planner = RoundPlanner::new(args.seed, &args.workload);
    let deadline = Instant::now() + duration;
    while Instant::now() < deadline {
        let round = test.rounds + 1;
        let result = Box::pin(test.run_next_round(args.machines, &mut planner)).await;
        if let Err(Violation(reason)) = result {
            test.faults.log(&format!("round {round} failed"));
            return Err(Violation(format!("round {round}: {reason}")));
        }
    }
    test.print_report();
    // Dropping the disks unmounts them as soon as the nodes have closed their files.
    test.faults.log_disks.clear();
    match test.print_long_pauses() {
        true => println!("logs and data: {}", test.cluster.dir.display()),
        false => test.cluster.stop(),
    }
    Ok(())
}

impl ChaosTest {
    /// On separate machines, the three kinds of round take turns.
    async fn run_next_round(
        &mut self,
        on_machines: bool,
        planner: &mut RoundPlanner,
    ) -> Result<(), Violation> {
        match (on_machines, self.rounds % 3) {
            (true, 0) => Box::pin(self.run_gray_round()).await,
            (true, 1) => Box::pin(self.run_availability_round()).await,
            _ => Box::pin(self.run_round(&planner.next_round())).await,
        }
    }

    /// Runs `operation` on a connection to a read-write port, and retries on a new connection after
    /// any error. Call this only while no fault is active.
    pub(crate) async fn retry_on_port(
        &self,
        operation: impl AsyncFn(&mut SqlClient) -> Result<(), SqlError>,
    ) -> Result<(), Violation> {
        let port = self.cluster.read_write_ports()[0];
        let mut last_error = None;
        let succeeded = wait_for(self.recovery_timeout, async || {
            let attempt = async {
                let mut sql = SqlClient::connect(port).await?;
                operation(&mut sql).await
            };
            last_error = attempt.await.err();
            last_error.is_none()
        });
        match succeeded.await {
            true => Ok(()),
            false => Err(Violation(format!(
                "statements keep failing on the read-write port of a \
                 healthy cluster: {last_error:?}"
            ))),
        }
    }

    /// Runs `operation` as `root` on the Unix socket of the primary's mysqld, and retries after any
    /// error.
    pub(crate) async fn retry_as_root(
        &self,
        operation: impl AsyncFn(&mut SqlClient) -> Result<(), SqlError>,
    ) -> Result<(), Violation> {
        let mut last_error = None;
        let succeeded = wait_for(self.recovery_timeout, async || {
            let Some(primary) = self.cluster.primary().await else {
                return false;
            };
            let attempt = async {
                let mut sql = SqlClient::connect_root(&self.cluster.node(primary).socket()).await?;
                operation(&mut sql).await
            };
            last_error = attempt.await.err();
            last_error.is_none()
        });
        match succeeded.await {
            true => Ok(()),
            false => Err(Violation(format!(
                "statements from root keep failing on the socket of a \
                 healthy primary: {last_error:?}"
            ))),
        }
    }
}
