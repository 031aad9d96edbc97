//! Tests that a node exits with an error when the disk of its Raft log is full. The other nodes
//! continue, and the node rejoins when there is space again.

use std::process::Command;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, NodeProcess, RowWriter, Signal, SmallDisk, SqlClient, SqlError,
    assert_rows_survived, assert_servers_equal, messages, wait_for,
};

use crate::BINARY;

const DISK_MIB: u32 = 64;

/// The warnings and errors that the nodes are expected to log in this test.
const EXPECTED_WARNINGS: &[&str] = &[
    messages::LOG_WRITE_FAILED,
    messages::RAFT_UNCLEAN_STOP,
    // The test copies the Raft directory onto the small disk.
    messages::RAFT_DIR_COPIED,
    "openraft::",
    "sled::",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_exits_and_rejoins_when_there_is_space() {
    let mut cluster = Cluster::start("full-disk", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let port = cluster.node(primary).ports.read_write;
    let mut sql = SqlClient::connect(port).await.expect("connect");
    sql.run_all(&[
        RowWriter::CREATE_TABLE,
        "CREATE TABLE app.bulk (id INT PRIMARY KEY, body MEDIUMTEXT)",
    ])
    .await;
    let victim = cluster.others(primary)[0];
    cluster.node(victim).signal(Signal::TERM);
    let exit = cluster
        .node_mut(victim)
        .wait_for_exit(Duration::from_secs(90))
        .await;
    assert_eq!(exit, Some(true), "the node must shut down cleanly");
    let disk = SmallDisk::mount(&cluster.node(victim).dir.join("raft"), DISK_MIB);
    cluster.node_mut(victim).start(false);
    let timeout = Duration::from_secs(60);
    cluster.wait_until_healthy(timeout).await;
    check_low_space_reported(cluster.node(victim)).await;

    let writer = RowWriter::start(vec![port], 1);
    let (mut rows, mut lost_sessions) = (0, 0);
    let exit = loop {
        for _ in 0..10 {
            let row = format!("INSERT IGNORE INTO app.bulk VALUES ({rows}, REPEAT(UUID(), 4000))");
            match sql.run_within(&row, Duration::from_secs(20)).await {
                Ok(()) => rows += 1,
                // A lease that expires briefly closes the session.
                Err(SqlError::Unknown(reason)) => {
                    lost_sessions += 1;
                    assert!(lost_sessions < 5, "too many lost sessions: {reason}");
                    sql = SqlClient::connect(port).await.expect("reconnect");
                }
                Err(error) => panic!("an insert failed: {error}"),
            }
        }
        let exit = cluster
            .node_mut(victim)
            .wait_for_exit(Duration::from_millis(1))
            .await;
        if exit.is_some() {
            break exit;
        }
        assert!(rows < 4000, "the disk did not fill up");
    };
    println!("the node stopped after {rows} rows of 144 KB");
    assert_eq!(exit, Some(false), "the node must exit with an error");
    let log = std::fs::read_to_string(cluster.node(victim).log()).expect("read the log");
    assert!(log.contains(messages::LOG_DISK_FULL));

    disk.grow(1024);
    cluster.node_mut(victim).start(false);
    cluster.wait_until_healthy(2 * timeout).await;
    let outcomes = writer.finish().await;
    assert_servers_equal(&cluster.sockets(), timeout).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    cluster.shut_down_nodes().await;
    // Unmount first, because a directory that contains a mount point cannot be removed.
    drop(disk);
    cluster.stop();
}

/// Checks that a metric and `quorate check` report the low disk space before the disk is full.
async fn check_low_space_reported(node: &NodeProcess) {
    let expected_range = 1.0..f64::from(DISK_MIB << 20);
    let measured = wait_for(Duration::from_secs(10), async || {
        let free = node.metric("quorate_log_free_bytes").await;
        free.is_some_and(|free| expected_range.contains(&free))
    });
    assert!(
        measured.await,
        "the metric does not show the small disk's free space"
    );
    let output = Command::new(BINARY)
        .args(["check", "--config"])
        .arg(node.config())
        .output()
        .expect("run quorate check");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let note = stdout
        .lines()
        .find(|line| line.contains(messages::CHECK_LOG_SPACE));
    println!("{note:?}");
    assert!(
        output.status.success() && note.is_some_and(|note| note.contains(" MiB")),
        "{stdout}"
    );
}
