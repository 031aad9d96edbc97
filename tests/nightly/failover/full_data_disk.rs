//! Tests a full data disk on the primary, which makes mysqld block all commits instead of exiting.
//! Another node takes over, and the old primary rejoins when there is space again.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, Signal, SmallDisk, assert_rows_survived,
    assert_servers_equal, messages,
};
use tokio::time::Instant;

use crate::BINARY;

const DISK_MIB: u32 = 1024;
const TIMEOUT: Duration = Duration::from_secs(30);

const EXPECTED_WARNINGS: &[&str] = &[
    messages::COMMITS_BLOCKED,
    messages::DATA_DISK_UNWRITABLE,
    messages::MYSQLD_EXITED_AT_STARTUP,
    messages::RECOVERY_FAILED,
    "disk-probe",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_is_replaced_without_losing_a_commit() {
    let mut cluster = Cluster::start("full-data-disk", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    RowWriter::create_table(cluster.node(primary).ports.read_write).await;
    let victim = cluster.others(primary)[0];
    cluster.node(victim).signal(Signal::TERM);
    let exit = cluster.node_mut(victim).wait_for_exit(3 * TIMEOUT).await;
    assert_eq!(exit, Some(true), "the node must shut down cleanly");
    let disk = SmallDisk::mount(&cluster.node(victim).dir.join("mysql"), DISK_MIB);
    cluster.node_mut(victim).start(false);
    cluster.wait_until_healthy(2 * TIMEOUT).await;
    let to = victim.to_string();
    let switched = cluster
        .run_command(primary, &["switchover", "--to", &to])
        .await;
    switched.expect("switch over");

    let others = cluster.others(victim);
    let ports = others.iter().map(|id| cluster.node(*id).ports.read_write);
    let writer = RowWriter::start_throttled(ports.collect(), 2);
    writer.wait_for_more_than(20, TIMEOUT).await;
    disk.fill();
    let filled_at = Instant::now();
    let new = cluster.wait_for_primary_among(&others, TIMEOUT).await;
    let rows = writer.snapshot().acknowledged.len();
    writer.wait_for_more_than(rows + 20, TIMEOUT).await;
    println!(
        "node {new} accepted writes {:?} after the disk filled up",
        filled_at.elapsed()
    );

    disk.grow(2 * DISK_MIB);
    cluster.wait_until_healthy(4 * TIMEOUT).await;
    let outcomes = writer.finish().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    cluster.shut_down_nodes().await;
    drop(disk);
    cluster.stop();
}
