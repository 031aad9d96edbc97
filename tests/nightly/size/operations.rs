//! Routine operations under continuous writes, on servers with eight times as much data as their buffer pools hold.

use std::process::Command;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, Signal, SqlClient, assert_rows_survived,
    change_without_logging, client_port_tls_config, run_quorate,
};
use quorate_types::NodeId;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{Instant, sleep};

use super::numbers;
use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(900);
const IDLE_TIME: Duration = Duration::from_secs(20);
const MEMORY_KIB_MAX: u64 = 300 << 10;
const ROWS_PER_INSERT: u64 = 2000;

/// The results that must not grow with the size of the servers.
#[derive(Debug)]
struct Measurements {
    failover: Duration,
    /// From the start of a sidecar until its node is healthy, if its mysqld has kept running.
    restart: Duration,
    /// The CPU time of all sidecars and servers during [`IDLE_TIME`].
    idle_cpu: Duration,
}

/// With `QUORATE_FULL_SIZE` set, repeats the run with ten times the data, and compares the two.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintenance_refuses_no_write() {
    let small = run(1).await;
    println!("100 MB and 1,000 tables: {small:?}");
    if std::env::var_os("QUORATE_FULL_SIZE").is_some() {
        let full = run(10).await;
        println!("1 GB and 10,000 tables: {full:?}");
        assert!(full.failover <= 2 * small.failover);
        assert!(full.restart <= 2 * small.restart);
        assert!(full.idle_cpu <= 2 * small.idle_cpu);
    }
}

/// Runs all operations with `scale` times 100 MB of rows and 1,000 tables.
async fn run(scale: u64) -> Measurements {
    let started_at = Instant::now();
    let done = |step: &str| println!("{:>5} s: {step}", started_at.elapsed().as_secs());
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
    load(&cluster, primary, scale).await;
    let idle_cpu = measure_idle_cpu(&cluster).await;
    done("loaded the data");

    let writer = RowWriter::start_throttled(vec![cluster.node(primary).ports.read_write], 4);
    replace_replica(&mut cluster, replica).await;
    done("replaced a replica");
    block_in_place(|| back_up_and_restore(&cluster));
    done("backed up and restored");
    find_planted_difference(&cluster, other).await;
    done("found a difference");
    let mut sql = cluster.connect(primary).await;
    let altered = sql
        .run_within("ALTER TABLE large ADD INDEX (n)", TIMEOUT)
        .await;
    altered.expect("change the largest table");
    done("changed the largest table");
    assert_small_sidecars(&cluster);
    let restart = restart_sidecar(&mut cluster, other).await;
    for node in [replica, other] {
        cluster.restart_with(node, BINARY).await;
    }
    let outcomes = writer.snapshot();
    println!("longest gap between commits: {:?}", outcomes.longest_gap());
    assert_eq!((outcomes.rejected.len(), outcomes.unknown.len()), (0, 0));
    assert_eq!(cluster.primary().await, Some(primary));
    cluster.restart_with(primary, BINARY).await;
    let outcomes = writer.finish().await;
    assert_rows_survived(
        &[cluster
            .node(cluster.wait_for_primary(TIMEOUT).await)
            .socket()],
        &outcomes,
        &outcomes.acknowledged,
    )
    .await;
    done("restarted every node");
    let failover = kill_primary(&mut cluster).await;
    done("killed the primary");
    assert!(
        failover < Duration::from_secs(2),
        "the failover took {failover:?}"
    );
    cluster.stop();
    Measurements {
        failover,
        restart,
        idle_cpu,
    }
}

async fn load(cluster: &Cluster, primary: NodeId, scale: u64) {
    let mut sql = cluster.connect(primary).await;
    let large = "CREATE TABLE large (id INT PRIMARY KEY, n INT, v VARBINARY(1000))";
    sql.run_all(&[RowWriter::CREATE_TABLE, large]).await;
    for start in (0..100_000 * scale).step_by(ROWS_PER_INSERT as usize) {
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
            for table in 0..250 * scale {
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

fn back_up_and_restore(cluster: &Cluster) {
    let dir = tempfile::tempdir_in(&cluster.dir).expect("create a directory");
    let [backups, restored] =
        ["backups", "restored"].map(|name| dir.path().join(name).display().to_string());
    let connection = cluster.connection_args();
    let mut create = vec!["backup", "create", &backups];
    create.extend(connection.iter().map(String::as_str));
    println!("{}", run_quorate(BINARY, &create));
    let report = run_quorate(BINARY, &["restore", "--from", &backups, "--out", &restored]);
    println!("{report}");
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

fn assert_small_sidecars(cluster: &Cluster) {
    for node in cluster.nodes.values() {
        let peak_kib = node.memory_kib("VmHWM");
        println!(
            "the sidecar of node {} used up to {} MiB",
            node.id,
            peak_kib >> 10
        );
        assert!(peak_kib < MEMORY_KIB_MAX);
    }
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
