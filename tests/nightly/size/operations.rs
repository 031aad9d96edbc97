//! Routine operations under continuous writes, on servers with eight times as much data as their buffer pools hold.

mod undo;
mod warm_reads;

use std::process::Command;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, Signal, SqlClient, assert_rows_survived,
    change_without_logging, client_port_tls_config,
};
use quorate_types::NodeId;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{Instant, sleep};

use self::warm_reads::WarmReads;
use super::numbers;
use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(3600);
const IDLE_TIME: Duration = Duration::from_secs(20);
const MEMORY_KIB_MAX: u64 = 300 << 10;
/// The number of rows in 100 MB.
const ROWS: u64 = 100_000;
const ROWS_PER_INSERT: u64 = 2000;

/// The results that must not grow with the size of the servers.
#[derive(Debug)]
struct Measurements {
    failover: Duration,
    /// From the start of a sidecar until its node is healthy, if its mysqld has kept running.
    restart: Duration,
    /// The CPU time of all sidecars and servers during [`IDLE_TIME`].
    idle_cpu: Duration,
    peak_kib: u64,
}

/// With `QUORATE_FULL_SIZE=1`, also runs with 1 GB, and compares the two. A larger number compares that many GB with 1 GB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintenance_refuses_no_write() {
    let gigabytes = std::env::var("QUORATE_FULL_SIZE").ok();
    let gigabytes = gigabytes.map(|text| {
        text.parse::<u64>()
            .expect("QUORATE_FULL_SIZE is a number of GB")
    });
    let small = run(if gigabytes > Some(1) { 10 } else { 1 }).await;
    if let Some(gigabytes) = gigabytes {
        let full = run(10 * gigabytes).await;
        assert!(full.failover <= small.failover * 3 / 2);
        assert!(full.restart <= 2 * small.restart);
        assert!(full.idle_cpu <= 2 * small.idle_cpu);
        // The sidecar's caches are not full yet with 100 MB.
        assert!(gigabytes == 1 || full.peak_kib <= small.peak_kib * 3 / 2);
    }
}

/// Runs all operations with `scale` times 100 MB of rows, and as many thousands of tables, up to ten.
async fn run(scale: u64) -> Measurements {
    let certs = tempfile::tempdir().expect("create a temporary directory");
    let ports = client_port_tls_config(&certs.path().join("ports"), BINARY);
    let options = ClusterOptions {
        config: format!(
            "{ports}alter_table = \"online\"\n[retention]\nlog_bytes = 16777216\nbudget_bytes = 268435456\n"
        ),
        buffer_pool: format!("{}M", (128 * scale / 10).max(16)),
        ..ClusterOptions::with_production_timing()
    };
    let mut cluster = Cluster::start("size", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let [replica, other] = cluster.others(primary)[..] else {
        panic!("expected two replicas");
    };
    let mut steps = StepLog::new(scale);
    load(&cluster, primary, scale).await;
    steps.finish(&cluster, "load the data");
    let idle_cpu = measure_idle_cpu(&cluster).await;
    steps.finish(&cluster, "idle");

    let writer = RowWriter::start_throttled(vec![cluster.node(primary).ports.read_write], 4);
    replace_replica(&mut cluster, replica).await;
    steps.finish(&cluster, "clone a replica");
    undo::back_up_and_undo(&cluster, &mut steps).await;
    find_planted_difference(&cluster, other).await;
    steps.finish(&cluster, "find a difference");
    let mut sql = cluster.connect(primary).await;
    let altered = sql.run_within("ALTER TABLE large ADD INDEX (n)", TIMEOUT);
    altered.await.expect("change the largest table");
    steps.finish(&cluster, "change the largest table");
    let restart = restart_sidecar(&mut cluster, other).await;
    steps.finish(&cluster, "catch up, and restart a sidecar");
    for node in [replica, other] {
        cluster.restart_with(node, BINARY).await;
    }
    let outcomes = writer.snapshot();
    println!("longest gap between commits: {:?}", outcomes.longest_gap());
    assert_eq!((outcomes.rejected.len(), outcomes.unknown.len()), (0, 0));
    assert_eq!(cluster.primary().await, Some(primary));
    cluster.restart_with(primary, BINARY).await;
    let outcomes = writer.finish().await;
    let primary = cluster.node(cluster.wait_for_primary(TIMEOUT).await);
    assert_rows_survived(&[primary.socket()], &outcomes, &outcomes.acknowledged).await;
    steps.finish(&cluster, "restart every node");

    let reads = WarmReads::measure(&cluster, ROWS * scale).await;
    let failover = kill_primary(&mut cluster).await;
    let warm_up = reads.wait_until_regained(&cluster).await;
    steps.finish(&cluster, "read, and kill the primary");
    let measurements = Measurements {
        failover,
        restart,
        idle_cpu,
        peak_kib: steps.peak_kib,
    };
    println!(
        "{measurements:?}; reads had regained their throughput {warm_up:?} after the failover"
    );
    assert!(failover < Duration::from_secs(2) && steps.peak_kib < MEMORY_KIB_MAX);
    cluster.stop();
    measurements
}

/// Prints the duration of each step, and the most memory that a sidecar has used in it.
struct StepLog {
    scale: u64,
    started_at: Instant,
    peak_kib: u64,
}

impl StepLog {
    fn new(scale: u64) -> Self {
        Self {
            scale,
            started_at: Instant::now(),
            peak_kib: 0,
        }
    }

    fn finish(&mut self, cluster: &Cluster, step: &str) {
        let mut peak_kib = 0;
        for node in cluster.nodes.values() {
            let Some(pid) = node.pid() else { continue };
            peak_kib = peak_kib.max(node.memory_kib("VmHWM"));
            std::fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("reset the peak");
        }
        let seconds = self.started_at.elapsed().as_secs_f64();
        println!(
            "| {} MB | {step} | {seconds:.1} s | {} MiB |",
            100 * self.scale,
            peak_kib >> 10
        );
        (self.started_at, self.peak_kib) = (Instant::now(), self.peak_kib.max(peak_kib));
    }
}

async fn load(cluster: &Cluster, primary: NodeId, scale: u64) {
    let mut sql = cluster.connect(primary).await;
    let large = "CREATE TABLE large (id INT PRIMARY KEY, n INT, v VARBINARY(1000))";
    sql.run_all(&[RowWriter::CREATE_TABLE, large]).await;
    for start in (0..ROWS * scale).step_by(ROWS_PER_INSERT as usize) {
        let rows = numbers(ROWS_PER_INSERT);
        let insert = format!(
            "INSERT INTO large SELECT {start} + i, CRC32({start} + i) % 1000000, RANDOM_BYTES(1000) FROM {rows}"
        );
        sql.run_within(&insert, TIMEOUT).await.expect("insert rows");
    }
    let mut creators = JoinSet::new();
    for client in 0..4 {
        let mut sql = cluster.connect(primary).await;
        creators.spawn(async move {
            for table in 0..250 * scale.min(10) {
                let create = format!("CREATE TABLE t{client}_{table} (id INT PRIMARY KEY, v INT)");
                sql.run_within(&create, TIMEOUT)
                    .await
                    .expect("create a table");
            }
        });
    }
    creators.join_all().await;
    wait_until_caught_up(cluster).await;
}

async fn wait_until_caught_up(cluster: &Cluster) {
    cluster.wait_until_healthy(TIMEOUT).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let executed = cluster.node(primary).root().await.gtid_executed().await;
    for node in cluster.nodes.values() {
        let wait = format!("DO WAIT_FOR_EXECUTED_GTID_SET('{executed}')");
        let waited = node.root().await.run_within(&wait, TIMEOUT).await;
        waited.expect("the replica must catch up");
    }
}

async fn measure_idle_cpu(cluster: &Cluster) -> Duration {
    let cpu_time = || {
        let pids = cluster
            .nodes
            .values()
            .flat_map(|node| [node.pid(), node.mysqld_pid()]);
        let ticks = pids.map(|pid| {
            let stat =
                std::fs::read_to_string(format!("/proc/{}/stat", pid.expect("a running process")));
            let stat = stat.expect("read the process status");
            let user_and_system = stat
                .rsplit(") ")
                .next()
                .unwrap_or_default()
                .split(' ')
                .skip(11)
                .take(2);
            user_and_system
                .filter_map(|ticks| ticks.parse::<u64>().ok())
                .sum::<u64>()
        });
        Duration::from_millis(10 * ticks.sum::<u64>())
    };
    // InnoDB first flushes the pages of the load.
    sleep(IDLE_TIME).await;
    let before = cpu_time();
    sleep(IDLE_TIME).await;
    cpu_time() - before
}

async fn replace_replica(cluster: &mut Cluster, id: NodeId) {
    let node = cluster.node_mut(id);
    node.signal(Signal::TERM);
    assert_eq!(node.wait_for_exit(TIMEOUT).await, Some(true));
    std::fs::remove_dir_all(node.dir.join("mysql")).expect("delete the data");
    node.start(false);
    wait_until_caught_up(cluster).await;
}

async fn find_planted_difference(cluster: &Cluster, id: NodeId) {
    let node = cluster.node(id);
    change_without_logging(node, "UPDATE app.large SET n = n + 1 WHERE id = 77777").await;
    cluster.wait_until_healthy(TIMEOUT).await;
    let mut verify = Command::new(BINARY);
    verify.args(["verify", &format!("--addr=127.0.0.1:{}", node.ports.grpc)]);
    let output = block_in_place(|| verify.output()).expect("run quorate verify");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        text.contains(&format!("node {id}, app.large"))
            && text.contains(" 1 different, 0 not compared"),
        "{text}"
    );
    change_without_logging(node, "UPDATE app.large SET n = n - 1 WHERE id = 77777").await;
}

async fn restart_sidecar(cluster: &mut Cluster, id: NodeId) -> Duration {
    wait_until_caught_up(cluster).await;
    let node = cluster.node_mut(id);
    let server = node.mysqld_pid();
    node.kill();
    let log = node.log();
    let read_log = || std::fs::read_to_string(&log).expect("read the node's log");
    let (old_bytes, started_at) = (read_log().len(), Instant::now());
    node.start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    println!("the steps of the restart:\n{}", &read_log()[old_bytes..]);
    assert_eq!(
        cluster.node(id).mysqld_pid(),
        server,
        "mysqld was restarted"
    );
    started_at.elapsed()
}

/// Returns the time until the next commit.
async fn kill_primary(cluster: &mut Cluster) -> Duration {
    wait_until_caught_up(cluster).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let port = cluster.node(cluster.others(primary)[0]).ports.read_write;
    let killed_at = Instant::now();
    cluster.node(primary).signal_mysqld(Signal::KILL);
    cluster.node_mut(primary).kill();
    while killed_at.elapsed() < TIMEOUT {
        if let Ok(mut sql) = SqlClient::connect(port).await
            && sql.run("REPLACE INTO large (id) VALUES (0)").await.is_ok()
        {
            break;
        }
    }
    killed_at.elapsed()
}
