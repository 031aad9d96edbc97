//! Command line and main loop of the `versus` benchmark.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Parser;
use clap::builder::ArgPredicate;

use crate::cpu_groups::CpuGroups;
use crate::faults::{self, Fault, FaultResults};
use crate::launch::{launch, quorate_binary};
use crate::preload::PreloadLibrary;
use crate::run::{BenchmarkRun, Condition, ReplicationSetupKind, name_of};
use crate::system::{SystemOptions, SystemUnderTest};
use crate::workload::Workload;
use crate::{chart, machine, steady, table};

const DEFAULT_WORKLOADS: &str = "idle,oltp_point_select:8,oltp_point_select:8:via-replica,connect_select:8,\
    oltp_read_write:8,oltp_write_only:8,oltp_insert:1,oltp_insert:8,oltp_insert:32,bulk_load:2";
const DEFAULT_SYNC_DELAY_US: u32 = 1000;
/// An unmeasured run that opens the tables and fills the caches of a new system.
const WARM_UP_WORKLOAD: &str = "oltp_read_write:8";
const WARM_UP_DURATION: Duration = Duration::from_secs(1);

/// Run the same sysbench workloads against each replication system, on three fresh servers and in
/// rotating order. Prints throughput, latencies and CPU time as a Markdown table.
#[derive(Debug, Parser)]
struct Args {
    /// Replication systems to measure, separated by commas.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "quorate,semisync-haproxy"
    )]
    peers: Vec<ReplicationSetupKind>,
    /// Conditions under which to measure them, separated by commas.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "plain,cloud",
        default_value_if("slower_sync_us", ArgPredicate::IsPresent, "slow-sync"),
        default_value_if("faults", ArgPredicate::IsPresent, "plain")
    )]
    conditions: Vec<Condition>,
    /// Workloads, separated by commas: `idle`, or SCRIPT:THREADS with one of sysbench's scripts, `connect_select`,
    /// `bulk_load`, `wide_update` or `large_commit`. With the suffix `:via-replica`, Quorate's clients connect to a replica's node.
    #[arg(long, value_delimiter = ',', default_value = DEFAULT_WORKLOADS)]
    workloads: Vec<Workload>,
    /// Instead of --workloads, run each script with these numbers of threads [default: 1,8,32].
    #[arg(long, value_delimiter = ',', conflicts_with = "workloads")]
    threads: Option<Vec<u32>>,
    /// Instead of --workloads, run these sysbench scripts [default: oltp_insert,oltp_write_only].
    #[arg(long, value_delimiter = ',', conflicts_with = "workloads")]
    scripts: Option<Vec<String>>,
    /// Instead of --workloads, measure the pauses and errors that these faults cause for writing clients.
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["workloads", "threads", "scripts", "chart"])]
    faults: Vec<Fault>,
    /// Instead of --workloads, write at a fixed rate for this long, and print a row for each minute.
    #[arg(long, value_name = "MINUTES", conflicts_with_all = ["workloads", "threads", "scripts", "chart", "faults"])]
    steady: Option<u32>,
    /// Duration of each sysbench run, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Transactions per second, or 0 for as many as possible [default: 0, or 200 with --steady]. Wake-ups are comparable only
    /// at the same rate.
    #[arg(long)]
    rate: Option<u32>,
    /// Number of unused accounts to create.
    #[arg(long, default_value_t = 0)]
    accounts: u32,
    /// Number of times to start and measure each system. Four times as many halve the confidence interval.
    #[arg(long, default_value_t = 6)]
    rounds: usize,
    /// Microseconds that `slow-sync` and `cloud` add to every fsync, to imitate network-attached storage
    /// [default: 1000]. Makes `slow-sync` the default.
    #[arg(long)]
    slower_sync_us: Option<u32>,
    /// Do not give the machines equal CPU shares, which needs control groups. The results are then biased.
    #[arg(long)]
    no_cpu_groups: bool,
    /// Stop Quorate with SIGTERM, so that an instrumented build writes its profile.
    #[arg(long)]
    stop_cleanly: bool,
    /// Write a chart of the ratios to `semisync-haproxy` to this SVG file.
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    /// Path of the `quorate` binary to measure [default: the version built into this benchmark].
    #[arg(long)]
    program: Option<PathBuf>,
    /// Path of a second `quorate` binary, which is measured as the system `baseline`.
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
}

impl Args {
    fn systems(&self) -> anyhow::Result<Vec<ReplicationSetupKind>> {
        let mut systems = self.peers.clone();
        match (
            &self.baseline,
            systems.contains(&ReplicationSetupKind::Baseline),
        ) {
            (Some(_), false) => systems.push(ReplicationSetupKind::Baseline),
            (None, true) => bail!("the system `baseline` needs --baseline PROGRAM"),
            _ => {}
        }
        ensure!(
            !self.conditions.contains(&Condition::Cloud)
                || !systems.iter().any(|system| system.uses_group_replication()),
            "the links of Group Replication cannot be delayed; pass --conditions without `cloud`"
        );
        ensure!(
            self.faults.is_empty() || systems.iter().all(|system| system.fails_over()),
            "--faults needs systems that fail over, such as --peers quorate-proxy,gr-router"
        );
        ensure!(
            self.faults.is_empty() || !self.conditions.iter().any(|it| it.uses_tls()),
            "the clients of --faults have no TLS; pass --conditions plain or slow-sync"
        );
        ensure!(
            !systems.contains(&ReplicationSetupKind::QuorateProxy)
                || !self.conditions.iter().any(|it| it.uses_tls()),
            "sysbench does not trust the certificate of `quorate-proxy`; pass --conditions plain or slow-sync"
        );
        Ok(systems)
    }

    fn workloads(&self) -> Vec<Workload> {
        if self.scripts.is_none() && self.threads.is_none() {
            return self.workloads.clone();
        }
        let default_scripts = ["oltp_insert", "oltp_write_only"].map(str::to_owned);
        let mut workloads = Vec::new();
        for script in self.scripts.as_deref().unwrap_or(&default_scripts) {
            for &threads in self.threads.as_deref().unwrap_or(&[1, 8, 32]) {
                workloads.push(Workload::new(script, threads));
            }
        }
        workloads
    }
}

/// Runs the `versus` benchmark with the arguments of this process.
#[must_use]
pub fn versus() -> ExitCode {
    launch(run_benchmark)
}

async fn run_benchmark(args: &Args) -> anyhow::Result<()> {
    let systems = args.systems()?;
    let library = PreloadLibrary::build()?;
    println!("{}", machine::describe()?);
    let groups = (!args.no_cpu_groups).then(CpuGroups::create).transpose()?;
    let (mut runs, mut impacts) = (Vec::new(), FaultResults::new());
    for round in 0..args.rounds {
        // The first system of a round runs on a cooler machine, so rotate the order.
        let order = systems.iter().cycle().skip(round).take(systems.len());
        for &condition in &args.conditions {
            for &system in order.clone() {
                println!("round {} ({})", round + 1, machine::load_average());
                let start = || start_system(args, &library, groups.as_ref(), condition, system);
                if let Some(minutes) = args.steady {
                    let servers = start().await?;
                    println!("{}, {}", name_of(system), name_of(condition));
                    steady::measure(&servers, minutes).await?;
                    stop_system(args, servers).await;
                } else if args.faults.is_empty() {
                    runs.extend(
                        run_workloads(args, start().await?, round, condition, system).await?,
                    );
                }
                for &fault in &args.faults {
                    let servers = start().await?;
                    let impact = faults::measure(&servers, fault).await?;
                    stop_system(args, servers).await;
                    println!("  {} of {}: {impact:?}", name_of(fault), name_of(system));
                    impacts
                        .entry((condition, fault, system))
                        .or_default()
                        .push(impact);
                }
            }
        }
    }
    if !args.faults.is_empty() {
        println!("\n{}", faults::format_table(&impacts));
    }
    if runs.is_empty() {
        return Ok(());
    }
    println!(
        "\n{}\n{}",
        table::format_tables(&runs),
        table::format_counts(&runs)
    );
    if let Some(table) = table::format_sidecar_cpu(&runs) {
        println!("{table}");
    }
    if let Some(file) = &args.chart {
        std::fs::write(file, chart::draw(&runs))
            .with_context(|| format!("failed to write the chart to {}", file.display()))?;
    }
    Ok(())
}

/// Starts a system, and warms it up.
async fn start_system(
    args: &Args,
    library: &PreloadLibrary,
    groups: Option<&CpuGroups>,
    condition: Condition,
    system: ReplicationSetupKind,
) -> anyhow::Result<SystemUnderTest> {
    let sync_delay_us = match condition.delays_syncs() {
        true => args.slower_sync_us.unwrap_or(DEFAULT_SYNC_DELAY_US),
        false => 0,
    };
    let program = match system {
        ReplicationSetupKind::Baseline => &args.baseline,
        _ => &args.program,
    };
    let start = SystemUnderTest::start(SystemOptions {
        kind: system,
        binary: quorate_binary(program.as_deref())?,
        condition,
        rate: args
            .rate
            .or(args.steady.map(|_| steady::DEFAULT_RATE))
            .unwrap_or(0),
        log_bytes: args.steady.map(|_| steady::LOG_BYTES),
        accounts: args.accounts,
        uses_default_timing: !args.faults.is_empty() || args.steady.is_some(),
        server_environment: library.for_servers(sync_delay_us),
        client_environment: library.for_clients(),
    });
    let servers = Box::pin(start)
        .await
        .with_context(|| format!("failed to start {}", name_of(system)))?;
    if let Some(groups) = groups {
        for (machine, processes) in servers.machines().iter().enumerate() {
            processes
                .all()
                .try_for_each(|pid| groups.assign(machine, pid))?;
        }
    }
    servers
        .measure(&WARM_UP_WORKLOAD.parse()?, WARM_UP_DURATION)
        .await?;
    Ok(servers)
}

/// Runs all workloads on a system, and stops it.
async fn run_workloads(
    args: &Args,
    servers: SystemUnderTest,
    round: usize,
    condition: Condition,
    system: ReplicationSetupKind,
) -> anyhow::Result<Vec<BenchmarkRun>> {
    let (duration, mut runs) = (Duration::from_secs(args.seconds), Vec::new());
    for workload in args.workloads() {
        let result = servers.measure(&workload, duration).await?;
        let run = BenchmarkRun {
            round,
            condition,
            workload,
            system,
            result,
        };
        print!("  {}", table::format_rows(std::slice::from_ref(&run)));
        runs.push(run);
    }
    if let Some(peak_kib) = servers.peak_memory_kib().into_iter().max() {
        println!("  sidecar: {} MiB at most", peak_kib >> 10);
    }
    stop_system(args, servers).await;
    Ok(runs)
}

async fn stop_system(args: &Args, mut servers: SystemUnderTest) {
    if args.stop_cleanly {
        servers.shut_down().await;
    }
    servers.stop();
}
