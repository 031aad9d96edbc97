//! A schema change through a port is no slower than MySQL's own, and harms no reader.

use std::time::Duration;

use quorate_tests::{ClusterOptions, SqlClient, eventually};
use quorate_types::NodeId;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{TIMEOUT, ToolTestbed, always_copying, create_shop};

const ONLINE: &str = "Quorate: online";

fn spawn_alter(mut sql: SqlClient, statement: &'static str) -> JoinHandle<String> {
    tokio::spawn(async move { sql.run_for_info(statement).await.expect(statement) })
}

/// Waits until the status of the running change contains `activity`, and returns that status.
async fn wait_for_activity(testbed: &ToolTestbed, activity: &str) -> String {
    let (primary, mut doing) = (testbed.primary().await, String::new());
    let is_reported = eventually(TIMEOUT, async || {
        let status = testbed.cluster.node(primary).status().await;
        doing = status.expect("no status").node(primary)["table_change"].to_string();
        doing.contains(activity)
    });
    assert!(is_reported.await, "{doing}");
    doing
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quick_changes_are_left_to_mysql() {
    let testbed = ToolTestbed::start("tools-quick-alter", ClusterOptions::default()).await;
    let mut sql = testbed.cluster.connect(NodeId(2)).await;
    create_shop(&mut sql).await;
    sql.run_all(&["SET lock_wait_timeout = 77"]).await;
    for (change, choice) in [
        ("MODIFY total BIGINT", ONLINE),
        ("ADD INDEX one (total)", "MySQL allows writes"),
        ("ADD INDEX twin (total)", "MySQL allows writes"),
    ] {
        let info = sql
            .run_for_info(&format!("ALTER TABLE orders {change}"))
            .await
            .expect(change);
        assert!(info.contains(choice), "{change}: {info}");
    }
    let warnings = sql.rows("SHOW WARNINGS").await.expect("no warnings");
    assert_eq!(warnings[0][1], "1831", "the duplicate index");
    assert_eq!(
        sql.value("SELECT @@lock_wait_timeout").await,
        Ok("77".to_owned())
    );

    // On a plain server, the reader would wait for as long as this transaction stays open.
    let (mut holder, mut reader) = (testbed.root().await, testbed.root().await);
    holder
        .run_all(&["BEGIN", "SELECT 1 FROM app.orders LIMIT 1"])
        .await;
    let alter = spawn_alter(sql, "ALTER TABLE orders ADD INDEX (total, id)");
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(3) {
        let read = reader.run_within("SELECT 1 FROM app.orders LIMIT 1", Duration::from_secs(2));
        assert_eq!(read.await, Ok(()));
    }
    wait_for_activity(&testbed, "waiting for a transaction").await;
    holder.run_all(&["COMMIT"]).await;
    assert!(alter.await.expect("the change failed").ends_with(ONLINE));
    testbed.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_spares_reports_and_dumps() {
    let testbed = ToolTestbed::start("tools-bystanders", always_copying()).await;
    let mut sql = testbed.cluster.connect(NodeId(2)).await;
    create_shop(&mut sql).await;
    // The report must run on a replica, which the port skips while it lags.
    quorate_tests::assert_servers_equal(&testbed.cluster.sockets(), TIMEOUT).await;
    testbed.cluster.wait_until_healthy(TIMEOUT).await;
    let ports = &testbed.cluster.node(NodeId(2)).ports;
    let mut report = SqlClient::connect(ports.read_only)
        .await
        .expect("no report");
    report.run_all(&["BEGIN", "SELECT * FROM customers"]).await;
    let alter = spawn_alter(sql, "ALTER TABLE orders ADD INDEX (total)");
    let status = wait_for_activity(&testbed, "the related table app.customers").await;
    assert!(status.contains("of app"), "{status}");
    testbed.cluster.wait_until_healthy(TIMEOUT).await;

    let mut dumps = Vec::new();
    for port in [ports.read_only, ports.read_write] {
        dumps.push(SqlClient::connect(port).await.expect("no dump"));
    }
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let read_definitions = |mut dump: SqlClient| {
        let stopped = stopped.clone();
        tokio::spawn(async move {
            while !*stopped.borrow() {
                let rows = dump
                    .rows("SHOW CREATE TABLE payments")
                    .await
                    .expect("the dump failed");
                assert!(rows[0][1].contains("REFERENCES `orders`"), "{}", rows[0][1]);
            }
        })
    };
    let dumps = Vec::from_iter(dumps.into_iter().map(read_definitions));
    report.run_all(&["SELECT * FROM customers", "COMMIT"]).await;
    assert!(alter.await.expect("the change failed").ends_with(ONLINE));
    // This read waits until the replica has applied the cutover.
    report
        .run_all(&["SELECT 1 FROM orders FORCE INDEX (total) LIMIT 1"])
        .await;
    stop.send_replace(true);
    for dump in dumps {
        dump.await.expect("a dump saw the cutover");
    }
    testbed.finish().await;
}
