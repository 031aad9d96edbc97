//! `quorate alter` changes a table while clients write to it.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, assert_rows_survived, assert_servers_equal,
};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The `ALTER TABLE` clause under test. Changing the column type requires a copy of the table.
const CHANGE: &str = "MODIFY note TEXT, ADD added INT NOT NULL DEFAULT 7 INVISIBLE";

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writes_reach_the_changed_table() {
    let cluster = Cluster::start("online-alter", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&[RowWriter::CREATE_TABLE]).await;
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 3);
    writer.wait_for_more_than(200, TIMEOUT).await;

    let command = ["alter", "--table", "app.written", CHANGE];
    let altered = cluster.run_command(primary, &command).await;
    altered.expect("the online schema change failed");
    let acknowledged = writer.snapshot().acknowledged.len();
    writer.wait_for_more_than(acknowledged + 20, TIMEOUT).await;
    let outcomes = writer.finish().await;

    let status = cluster
        .node(primary)
        .status()
        .await
        .expect("failed to get the status");
    let change = &status.node(primary)["table_change"];
    assert_eq!(change["change"], CHANGE);
    let values = sql.rows("SELECT DISTINCT added FROM app.written").await;
    assert_eq!(values.expect("read"), [["7"]]);
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    cluster.stop();
}
