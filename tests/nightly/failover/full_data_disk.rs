//! Tests a full data disk on the primary, which makes mysqld block all commits instead of exiting.
//! Another node takes over, and the old primary rejoins when there is space again.

use std::time::Duration;

use quorate_tests::{
    Cluster, Options, Signal, SmallDisk, Sql, Writer, assert_rows_survived, assert_servers_equal,
    messages,
};
use tokio::time::Instant;

use crate::PROGRAM;

const DISK_MIB: u32 = 1024;
const SOON: Duration = Duration::from_secs(30);

const EXPECTED: &[&str] = &[
    messages::DATA_DISK_UNWRITABLE,
    messages::MYSQLD_EXITED_AT_STARTUP,
    messages::RECOVERY_FAILED,
    "disk-probe",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_is_replaced_without_losing_a_commit() {
    let mut cluster = Cluster::start("full-data-disk", PROGRAM, Options::default()).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let mut sql = Sql::port(cluster.node(primary).ports.read_write)
        .await
        .expect("connect");
    sql.run(Writer::TABLE).await.expect("create the table");
    let full = cluster.others(primary)[0];
    cluster.node(full).signal(Signal::TERM);
    let ended = cluster.node_mut(full).exited(3 * SOON).await;
    assert_eq!(ended, Some(true), "the node must shut down cleanly");
    let disk = SmallDisk::put_under(&cluster.node(full).dir.join("mysql"), DISK_MIB);
    cluster.node_mut(full).start(false);
    cluster.wait_until_whole(2 * SOON).await;
    let to = full.to_string();
    let moved = cluster.ask(primary, &["switchover", "--to", &to]).await;
    moved.expect("switch over");

    let others = cluster.others(full);
    let ports = others.iter().map(|id| cluster.node(*id).ports.read_write);
    let writer = Writer::steady(ports.collect(), 2);
    writer.wait_for_more_than(20, SOON).await;
    disk.fill();
    let moment = Instant::now();
    let new = cluster.wait_for_primary_among(&others, SOON).await;
    let rows = writer.so_far().acknowledged.len();
    writer.wait_for_more_than(rows + 20, SOON).await;
    println!(
        "node {new} accepted writes {:?} after the disk filled up",
        moment.elapsed()
    );

    disk.grow(2 * DISK_MIB);
    cluster.wait_until_whole(4 * SOON).await;
    let outcomes = writer.finish().await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    assert_eq!(cluster.unexpected_log_lines(EXPECTED), [] as [String; 0]);
    cluster.end_nodes().await;
    drop(disk);
    cluster.stop();
}
