//! `LOAD DATA` through the read-write port makes one transaction that spans many log entries. All servers get it, and
//! no sidecar holds it in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, SqlError, assert_servers_equal, eventually, wait_for,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

/// The environment variable that overrides the file size, in MiB. A value of 1900 takes minutes and
/// 28 GiB of disk space.
const SIZE_ENV_VAR: &str = "QUORATE_LOAD_MIB";
const DEFAULT_SIZE_MIB: u64 = 256;
/// The allowed memory growth of a sidecar: the capture buffer, the in-memory tail of the Raft log,
/// sled's cache, and I/O buffers. A sidecar that also held the whole file would exceed it.
const GROWTH_MAX_KIB: u64 = 320 << 10;
/// The maximum number of attempts to load the file. A busy machine may lose the lease in the middle
/// of one.
const MAX_ATTEMPTS: usize = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_file_is_one_transaction_in_bounded_memory() {
    let mib = match std::env::var(SIZE_ENV_VAR) {
        Ok(text) => text.parse().expect("QUORATE_LOAD_MIB is not a number"),
        Err(_) => DEFAULT_SIZE_MIB,
    };
    let options = ClusterOptions {
        mysqld_extra: vec!["--local-infile=ON".to_owned()],
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("loaded-file", BINARY, options).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(5)).await;
    let before = peak_memory_kib(&cluster);
    let mut sql = SqlClient::connect(cluster.read_write_ports()[0])
        .await
        .expect("failed to open a session");
    sql.run("CREATE TABLE loaded (id INT PRIMARY KEY AUTO_INCREMENT, v MEDIUMTEXT)")
        .await
        .expect("failed to create the table");
    let executed = executed_count(&cluster, primary).await;

    let started = Instant::now();
    let mut attempts = 0;
    while let Err(error) = load_file(&mut sql, mib).await {
        attempts += 1;
        println!("LOAD DATA failed after {:?}: {error}", started.elapsed());
        assert!(
            matches!(
                error,
                SqlError::Unknown(_) | SqlError::Server { code: 1213, .. }
            ) && attempts < MAX_ATTEMPTS,
            "{error}"
        );
        let timeout = Duration::from_secs(60 + mib);
        cluster.wait_until_healthy(timeout).await;
        assert!(
            wait_for(timeout, async || !is_still_loading(&cluster).await).await,
            "a server is still loading or committing the file after {timeout:?}"
        );
        sql = SqlClient::connect(cluster.read_write_ports()[0])
            .await
            .expect("failed to open a session");
        let rows = count_rows(&cluster).await;
        assert!(
            rows == 0 || rows == mib,
            "the file was loaded partially: {rows} of {mib} rows"
        );
        if rows == mib {
            break;
        }
    }
    println!(
        "the load of {mib} MiB was acknowledged after {:?}",
        started.elapsed()
    );
    let timeout = Duration::from_secs(60 + mib);
    assert_servers_equal(&cluster.sockets(), timeout).await;
    println!("all servers had the data after {:?}", started.elapsed());

    assert_eq!(count_rows(&cluster).await, mib);
    let executed_after = executed_count(&cluster, primary).await;
    assert_eq!(
        executed_after,
        executed + 1,
        "the load did not create exactly one transaction"
    );
    assert_memory_growth_bounded(&cluster, &before);
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

/// Asserts that each sidecar's peak memory has grown by less than `GROWTH_MAX_KIB` since `before`
/// was measured.
fn assert_memory_growth_bounded(cluster: &Cluster, before: &BTreeMap<NodeId, u64>) {
    for (node, peak) in peak_memory_kib(cluster) {
        let before = before[&node];
        println!(
            "node {node}: peak memory {} MiB before the load, {} MiB after it",
            before >> 10,
            peak >> 10
        );
        assert!(
            peak - before < GROWTH_MAX_KIB,
            "node {node}'s sidecar grew from {before} KiB to {peak} KiB"
        );
    }
}

/// Returns whether any server is still running or committing `LOAD DATA`.
///
/// A commit continues after its client has lost the connection, and if the primary has not changed,
/// nothing else shows when the outcome is final. An unreachable server counts as loading, because
/// it may be under repair.
async fn is_still_loading(cluster: &Cluster) -> bool {
    for socket in cluster.sockets() {
        let process_list = async {
            let mut sql = SqlClient::connect_root(&socket).await?;
            sql.rows("SHOW PROCESSLIST").await
        };
        let Ok(sessions) = process_list.await else {
            return true;
        };
        if sessions.iter().any(|row| row[7].starts_with("LOAD DATA")) {
            return true;
        }
    }
    false
}

async fn load_file(sql: &mut SqlClient, mib: u64) -> Result<(), SqlError> {
    let line: Bytes = [&vec![b'x'; (1 << 20) - 1][..], b"\n"].concat().into();
    let lines = (0..mib).map(move |_| line.clone());
    let load = "LOAD DATA LOCAL INFILE 'rows' INTO TABLE loaded (v)";
    sql.load_data(load, stream::iter(lines)).await
}

/// Counts the loaded rows. Retries with new sessions, because the lease may expire briefly.
async fn count_rows(cluster: &Cluster) -> u64 {
    let mut rows = String::new();
    let counted = eventually(Duration::from_secs(60), async || {
        let Ok(mut sql) = SqlClient::connect(cluster.read_write_ports()[0]).await else {
            return false;
        };
        let result = sql.value("SELECT COUNT(*) FROM loaded").await;
        result.is_ok_and(|count| {
            rows = count;
            true
        })
    });
    assert!(counted.await, "timed out counting the loaded rows");
    rows.parse().expect("expected a number")
}

/// Returns the peak resident memory of each sidecar, in KiB.
fn peak_memory_kib(cluster: &Cluster) -> BTreeMap<NodeId, u64> {
    let nodes = cluster.nodes.values();
    nodes
        .map(|node| (node.id, node.memory_kib("VmHWM")))
        .collect()
}

/// Returns the number of transactions that the node's server has executed.
async fn executed_count(cluster: &Cluster, node: NodeId) -> u64 {
    let mut sql = cluster.node(node).root().await;
    sql.gtid_executed().await.count()
}
