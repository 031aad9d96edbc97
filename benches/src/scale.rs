//! The `scale` benchmark, which measures one cluster of a given size.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, WriteOutcomes, assert_rows_survived, assert_servers_equal,
    client_port_tls_config,
};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::time::{Instant, sleep};

use crate::cpu_time::process_time;
use crate::idle_pool::IdlePool;
use crate::launch::{launch, quorate_binary};
use crate::machine;

const TIMEOUT: Duration = Duration::from_secs(300);
/// Room for the nodes' own connections to mysqld.
const SPARE_CONNECTIONS: usize = 200;
const IDLE_DURATION: Duration = Duration::from_secs(3);

/// Measure memory, and the write pauses of switchovers and failovers, in a three-node cluster.
/// Fails if an acknowledged row or an idle session is lost.
#[derive(Debug, Parser)]
struct Args {
    /// Number of idle connections, spread over the three nodes.
    #[arg(long, default_value_t = 1000)]
    connections: usize,
    /// Number of additional connections that each insert a row every 20 ms.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    writers: u64,
    /// Number of empty tables to create.
    #[arg(long, default_value_t = 0)]
    tables: usize,
    /// MiB to write to the Raft log first. The data itself stays small.
    #[arg(long, default_value_t = 0)]
    log_mib: usize,
    /// Number of switchovers.
    #[arg(long, default_value_t = 10)]
    switchovers: usize,
    /// Number of times to kill the primary's sidecar and mysqld.
    #[arg(long, default_value_t = 100)]
    failovers: usize,
    /// Use TLS between the nodes, as an installed cluster does.
    #[arg(long)]
    tls: bool,
    /// Path of the `quorate` binary to measure [default: the version built into this benchmark].
    #[arg(long)]
    program: Option<PathBuf>,
}

/// Runs the `scale` benchmark with the arguments of this process.
#[must_use]
pub fn scale() -> ExitCode {
    launch(run_benchmark)
}

async fn run_benchmark(args: &Args) -> anyhow::Result<()> {
    println!("{}", machine::describe()?);
    let mut open_files = getrlimit(Resource::Nofile);
    open_files.current = open_files.maximum;
    setrlimit(Resource::Nofile, open_files)?;
    let (binary, dir) = (
        quorate_binary(args.program.as_deref())?,
        tempfile::tempdir()?,
    );
    let connections = args.connections + args.writers as usize + SPARE_CONNECTIONS;
    let options = ClusterOptions {
        // The certificate turns session migration on.
        config: client_port_tls_config(&dir.path().join("certs"), &binary),
        mysqld_extra: vec![format!("--max-connections={connections}")],
        relays: false,
        certs: args.tls,
        ..ClusterOptions::with_production_timing()
    };
    let mut cluster = Box::pin(Cluster::start("scale", &binary, options)).await;
    load_data(&cluster, args).await?;
    let started = Instant::now();
    let mut pool = IdlePool::open(&cluster, args.connections).await?;
    println!("opened the connections in {:.1?}", started.elapsed());
    print_idle_use(&cluster).await?;
    change_primaries(&mut cluster, &mut pool, args).await?;
    drop(pool);
    cluster.stop();
    Ok(())
}

async fn load_data(cluster: &Cluster, args: &Args) -> anyhow::Result<()> {
    let mut sql = cluster
        .connect(cluster.wait_for_primary(TIMEOUT).await)
        .await;
    sql.run(RowWriter::CREATE_TABLE).await?;
    let started = Instant::now();
    for number in 0..args.tables {
        sql.run(&format!("CREATE TABLE t{number} (id INT PRIMARY KEY)"))
            .await?;
    }
    println!("created the tables in {:.1?}", started.elapsed());
    let started = Instant::now();
    sql.run("CREATE TABLE filler (id INT PRIMARY KEY, n INT, data MEDIUMBLOB)")
        .await?;
    // Each update logs two images of this row, which are 128 KiB together.
    sql.run("INSERT INTO filler VALUES (1, 0, REPEAT('x', 65536))")
        .await?;
    for _ in 0..args.log_mib * 8 {
        sql.run("UPDATE filler SET n = n + 1").await?;
    }
    println!("filled the log in {:.1?}", started.elapsed());
    cluster.wait_until_healthy(TIMEOUT).await;
    Ok(())
}

/// Prints the memory and the CPU use of each sidecar while no client is active.
async fn print_idle_use(cluster: &Cluster) -> anyhow::Result<()> {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let read_times = || -> anyhow::Result<Vec<_>> {
        let pids = cluster.nodes.values().filter_map(|node| node.pid());
        pids.map(process_time).collect()
    };
    let before = read_times()?;
    sleep(IDLE_DURATION).await;
    for ((node, before), after) in cluster.nodes.values().zip(before).zip(read_times()?) {
        println!(
            "idle sidecar of a {}: {} MiB, {:.1} % of a core",
            if node.id == primary {
                "primary"
            } else {
                "replica"
            },
            node.memory_kib("VmRSS") >> 10,
            100.0 * (after - before).div_duration_f64(IDLE_DURATION),
        );
    }
    Ok(())
}

async fn change_primaries(
    cluster: &mut Cluster,
    pool: &mut IdlePool,
    args: &Args,
) -> anyhow::Result<()> {
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), args.writers);
    writer
        .wait_for_more_than(args.writers as usize * 10, TIMEOUT)
        .await;
    let (mut windows, mut rejoins, mut peak_kib) = (Vec::new(), Vec::new(), 0);
    for round in 0..args.switchovers + args.failovers {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let (others, started) = (cluster.others(primary), Instant::now());
        if round < args.switchovers {
            cluster.switch_over(others[round % others.len()]).await;
        } else {
            cluster.kill_node(primary).await;
            cluster.wait_for_primary_among(&others, TIMEOUT).await;
            let restarted = Instant::now();
            cluster.node_mut(primary).start(false);
            cluster.wait_until_healthy(TIMEOUT).await;
            rejoins.push(restarted.elapsed());
            pool.reconnect(cluster, primary).await?;
        }
        cluster.wait_until_healthy(TIMEOUT).await;
        pool.check().await?;
        windows.push((started, Instant::now()));
        // Otherwise the pause of the next round would begin inside this window.
        let acknowledged = writer.snapshot().acknowledged.len();
        writer.wait_for_more_than(acknowledged, TIMEOUT).await;
        let peaks = cluster.nodes.values().map(|node| node.memory_kib("VmHWM"));
        peak_kib = peaks.fold(peak_kib, u64::max);
    }
    let outcomes = writer.finish().await;
    let mut pauses: Vec<_> = windows
        .iter()
        .map(|(from, to)| longest_pause(&outcomes, *from, *to))
        .collect();
    let (switchovers, failovers) = pauses.split_at_mut(args.switchovers);
    print_durations("write pause of a switchover", switchovers);
    print_durations("write pause of a failover", failovers);
    print_durations("restart until healthy", &mut rejoins);
    println!("peak memory of a sidecar: {} MiB", peak_kib >> 10);
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &BTreeSet::new()).await;
    println!(
        "all {} acknowledged rows exist",
        outcomes.acknowledged.len()
    );
    Ok(())
}

/// Returns the longest interval without an acknowledged write that overlaps the given period.
fn longest_pause(outcomes: &WriteOutcomes, from: Instant, to: Instant) -> Duration {
    outcomes
        .acknowledged_at
        .windows(2)
        .filter(|pair| pair[1] > from && pair[0] < to)
        .map(|pair| pair[1] - pair[0])
        .max()
        .unwrap_or(to - from)
}

fn print_durations(label: &str, durations: &mut [Duration]) {
    durations.sort();
    let count = durations.len();
    if count > 0 {
        let [median, p99, max] =
            [50, 99, 100].map(|percent| durations[(count * percent).div_ceil(100) - 1].as_millis());
        println!("{label}, {count} times: P50 {median} ms, P99 {p99} ms, at most {max} ms");
    }
}
