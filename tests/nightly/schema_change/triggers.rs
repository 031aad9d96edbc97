//! Each write fires each trigger exactly once, although the primary fails between any two statements of a cutover.

use std::path::Path;
use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, ClusterOptions, MysqldProcess, RowWriter, SqlClient, assert_servers_equal,
    eventually, mysql, run_quorate, wait_until_archived,
};
use quorate_types::NodeId;

use super::foreign_keys::start_cluster;
use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const SETUP: [&str; 8] = [
    RowWriter::CREATE_TABLE,
    "CREATE TABLE app.audit (n INT AUTO_INCREMENT PRIMARY KEY, id BIGINT, step INT)",
    "USE app",
    "CREATE TRIGGER two AFTER INSERT ON written FOR EACH ROW INSERT INTO audit (id, step) VALUES (NEW.id, 2)",
    "CREATE TRIGGER one AFTER INSERT ON written FOR EACH ROW PRECEDES two INSERT INTO audit (id, step) VALUES (NEW.id, 1)",
    // Only a large table is copied.
    "ALTER TABLE written ADD pad TEXT INVISIBLE",
    "INSERT INTO written (id, pad) WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 600) \
     SELECT (1 << 62) + i, REPEAT('x', 20000) FROM n",
    "ANALYZE TABLE written",
];
/// A part of each statement of the cutover, without backticks.
const CUTOVER_STATEMENTS: [&str; 5] = [
    "DROP TRIGGER app.two",
    "DROP TRIGGER app.one",
    "quorate_alter.written TO ",
    "TRIGGER one AFTER",
    "TRIGGER two AFTER",
];
const WRONG_ROWS: &str = "SELECT COUNT(*) FROM app.written LEFT JOIN \
    (SELECT id, GROUP_CONCAT(step ORDER BY n) steps FROM app.audit GROUP BY id) fired USING (id) WHERE NOT steps <=> '1,2'";
const TRIGGERS: &str = "SELECT GROUP_CONCAT(TRIGGER_NAME ORDER BY ACTION_ORDER) FROM information_schema.TRIGGERS \
                        WHERE EVENT_OBJECT_SCHEMA = 'app' AND EVENT_OBJECT_TABLE = 'written'";
const LOCK_REQUEST: &str = "SELECT 1 FROM performance_schema.metadata_locks WHERE OBJECT_NAME = 'written' \
                            AND LOCK_TYPE = 'SHARED_NO_READ_WRITE' AND LOCK_STATUS = 'PENDING'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn triggers_survive_a_failover_and_a_restore_within_the_cutover() {
    let (mut cluster, work) = start_cluster("alter-triggers", ClusterOptions::default()).await;
    let (store, first) = (
        work.path().join("store"),
        cluster.wait_for_primary(TIMEOUT).await,
    );
    cluster.node(first).root().await.run_all(&SETUP).await;
    cluster
        .run_command(first, &["backup", "create", store.to_str().unwrap()])
        .await
        .unwrap();
    let archiver = Archiver::start(BINARY, &cluster, &store);
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 3);
    let mut targets = Vec::new();
    for (number, first_lost) in CUTOVER_STATEMENTS.into_iter().enumerate() {
        targets.push(fail_over_before(&mut cluster, number, first_lost).await);
        writer
            .wait_for_more_than(writer.snapshot().acknowledged.len() + 20, TIMEOUT)
            .await;
    }
    writer.finish().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    for socket in cluster.sockets() {
        assert_triggers_hold(&socket).await;
    }
    wait_until_archived(
        &store,
        &cluster.node(first).root().await.gtid_executed().await,
        TIMEOUT,
    )
    .await;
    archiver.stop();
    cluster.stop();
    // These end before and after the swap, both without any trigger.
    for target in &targets[2..4] {
        let (out, socket) = (
            work.path().join("restored"),
            work.path().join("restored.sock"),
        );
        run_quorate(
            BINARY,
            &[
                "restore",
                "--from",
                store.to_str().unwrap(),
                "--at",
                target,
                "--out",
                out.to_str().unwrap(),
            ],
        );
        let mut server = MysqldProcess::on_datadir(&mysql().await, &out, &socket, None);
        server.command().args([
            "--skip-networking",
            "--loose-mysqlx=OFF",
            "--secure-file-priv=NULL",
        ]);
        server.start().await;
        assert_triggers_hold(&socket).await;
        drop(server);
        std::fs::remove_dir_all(out).unwrap();
    }
}

/// A DBA or pt-kill may kill the worker's session while the triggers are dropped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_writes_miss_no_trigger_if_the_cutover_is_killed() {
    const CUTOVER: &str =
        "SELECT ID FROM performance_schema.processlist WHERE INFO LIKE 'DROP TRIGGER%one%'";
    let (cluster, _certs) = start_cluster("alter-triggers-killed", ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&SETUP).await;
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 3);
    let (mut sql, mut blocker) = (
        cluster.connect(primary).await,
        cluster.node(primary).root().await,
    );
    blocker
        .run_all(&["BEGIN", "SELECT 1 FROM app.written LIMIT 1"])
        .await;
    let alter = tokio::spawn(async move { sql.run_for_info("ALTER TABLE written FORCE").await });
    assert!(eventually(TIMEOUT, async || root.value(LOCK_REQUEST).await.is_ok()).await);
    root.run_all(&["SET GLOBAL binlog_group_commit_sync_delay = 150000"])
        .await;
    blocker.run_all(&["COMMIT"]).await;
    let id = loop {
        assert!(!alter.is_finished(), "the test missed the cutover");
        if let Ok(id) = root.value(CUTOVER).await {
            break id;
        }
    };
    root.run_all(&[
        "SET GLOBAL binlog_group_commit_sync_delay = 0",
        &format!("KILL {id}"),
    ])
    .await;
    alter.await.unwrap().expect("the change failed");
    writer
        .wait_for_more_than(writer.snapshot().acknowledged.len() + 20, TIMEOUT)
        .await;
    writer.finish().await;
    cluster.wait_until_healthy(TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_triggers_hold(&cluster.node(primary).socket()).await;
    cluster.stop();
}

async fn assert_triggers_hold(socket: &Path) {
    let mut sql = SqlClient::connect_root(socket).await.expect("login failed");
    assert_eq!(sql.value(TRIGGERS).await.expect("query failed"), "one,two");
    assert_eq!(sql.value(WRONG_ROWS).await.expect("query failed"), "0");
}

/// Changes the table, and kills the primary when it sends `first_lost`. Returns that primary's last accepted GTID.
async fn fail_over_before(
    cluster: &mut Cluster,
    number: usize,
    first_lost: &'static str,
) -> String {
    let primary: NodeId = cluster.wait_for_primary(TIMEOUT).await;
    let survivors = cluster.others(primary);
    let (mut blocker, mut sql) = (
        cluster.node(primary).root().await,
        cluster.connect(survivors[0]).await,
    );
    let uuid = blocker
        .value("SELECT @@server_uuid")
        .await
        .expect("query failed");
    blocker
        .run_all(&["BEGIN", "SELECT 1 FROM app.written LIMIT 1"])
        .await;
    let statement = format!("ALTER TABLE written ADD c{number} INT INVISIBLE, FORCE");
    let alter = tokio::spawn(async move { sql.run_for_info(&statement).await });
    let is_waiting = eventually(TIMEOUT, async || {
        alter.is_finished() || blocker.value(LOCK_REQUEST).await.is_ok()
    });
    assert!(
        is_waiting.await && !alter.is_finished(),
        "the cutover did not start"
    );
    cluster.links.cut_at_text(primary, first_lost);
    blocker.run_all(&["COMMIT"]).await;
    let is_cut = eventually(TIMEOUT, async || cluster.links.has_cut_relay(primary));
    assert!(is_cut.await, "the primary never sent `{first_lost}`");
    cluster.kill_node(primary).await;
    let next = cluster.wait_for_primary_among(&survivors, TIMEOUT).await;
    let info = alter
        .await
        .expect("the client panicked")
        .expect("the change failed");
    assert!(info.ends_with("Quorate: online"), "{info}");
    cluster.links.heal();
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    let executed = cluster.node(next).root().await.gtid_executed().await;
    let (source, interval) = executed
        .iter()
        .filter(|(source, _)| source.to_string() == uuid)
        .last()
        .expect("the primary committed nothing");
    format!("{source}:{}", interval.end - 1)
}
