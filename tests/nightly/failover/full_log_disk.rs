//! Tests that a node exits with an error when the disk of its Raft log is full. The other nodes
//! continue, and the node rejoins when there is space again.

use std::process::Command;
use std::time::Duration;

use quorate_tests::{
    Cluster, NodeProcess, Options, Signal, SmallDisk, Sql, SqlError, Writer, assert_rows_survived,
    assert_servers_equal, messages, wait_for,
};

use crate::PROGRAM;

const DISK_MIB: u32 = 64;

/// The warnings and errors that the nodes are expected to log in this test.
const EXPECTED: &[&str] = &[
    messages::LOG_WRITE_FAILED,
    messages::RAFT_UNCLEAN_STOP,
    // The test copies the Raft directory onto the small disk.
    messages::RAFT_DIR_COPIED,
    "openraft::",
    "sled::",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_exits_and_rejoins_when_there_is_space() {
    let mut cluster = Cluster::start("full-disk", PROGRAM, Options::default()).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let port = cluster.node(primary).ports.read_write;
    let mut sql = Sql::port(port).await.expect("connect");
    for table in [
        Writer::TABLE,
        "CREATE TABLE app.bulk (id INT PRIMARY KEY, body MEDIUMTEXT)",
    ] {
        sql.run(table).await.expect(table);
    }
    let full = cluster.others(primary)[0];
    cluster.node(full).signal(Signal::TERM);
    let ended = cluster.node_mut(full).exited(Duration::from_secs(90)).await;
    assert_eq!(ended, Some(true), "the node must shut down cleanly");
    let disk = SmallDisk::put_under(&cluster.node(full).dir.join("raft"), DISK_MIB);
    cluster.node_mut(full).start(false);
    let bound = Duration::from_secs(60);
    cluster.wait_until_whole(bound).await;
    little_room_is_said(cluster.node(full)).await;

    let writer = Writer::start(vec![port], 1);
    let (mut rows, mut ended_sessions) = (0, 0);
    let ended = loop {
        for _ in 0..10 {
            let row = format!("INSERT IGNORE INTO app.bulk VALUES ({rows}, REPEAT(UUID(), 4000))");
            match sql.run_within(&row, Duration::from_secs(20)).await {
                Ok(()) => rows += 1,
                // A lease that expires briefly closes the session.
                Err(SqlError::Unknown(why)) => {
                    ended_sessions += 1;
                    assert!(ended_sessions < 5, "too many lost sessions: {why}");
                    sql = Sql::port(port).await.expect("reconnect");
                }
                Err(error) => panic!("an insert failed: {error}"),
            }
        }
        let ended = cluster
            .node_mut(full)
            .exited(Duration::from_millis(1))
            .await;
        if ended.is_some() {
            break ended;
        }
        assert!(rows < 4000, "the disk did not fill up");
    };
    println!("the node stopped after {rows} rows of 144 KB");
    assert_eq!(ended, Some(false), "the node must exit with an error");
    let log = std::fs::read_to_string(cluster.node(full).log()).expect("read the log");
    assert!(log.contains(messages::LOG_DISK_FULL));

    disk.grow(1024);
    cluster.node_mut(full).start(false);
    cluster.wait_until_whole(2 * bound).await;
    let outcomes = writer.finish().await;
    assert_servers_equal(&cluster.sockets(), bound).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    assert_eq!(cluster.unexpected_log_lines(EXPECTED), [] as [String; 0]);
    cluster.end_nodes().await;
    // Unmount first, because a directory that contains a mount point cannot be removed.
    drop(disk);
    cluster.stop();
}

/// Checks that a metric and `quorate check` report the low disk space before the disk is full.
async fn little_room_is_said(node: &NodeProcess) {
    let small = 1.0..f64::from(DISK_MIB << 20);
    let measured = wait_for(Duration::from_secs(10), async || {
        let free = node.metric("quorate_log_free_bytes").await;
        free.is_some_and(|free| small.contains(&free))
    });
    assert!(measured.await, "the metric does not show the small disk's free space");
    let output = Command::new(PROGRAM)
        .args(["check", "--config"])
        .arg(node.config())
        .output()
        .expect("run quorate check");
    let said = String::from_utf8_lossy(&output.stdout);
    let note = said
        .lines()
        .find(|line| line.contains(messages::CHECK_LOG_SPACE));
    println!("{note:?}");
    assert!(
        output.status.success() && note.is_some_and(|note| note.contains(" MiB")),
        "{said}"
    );
}
