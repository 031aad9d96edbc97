//! Sessions on the read-only port move to another server when theirs fails, is promoted, or lags too much.

use std::time::Duration;

use quorate_tests::{Cluster, Sql, SqlError, can_log_in, eventually, messages, mysql};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
const READERS: usize = 20;
/// The maximum duration of a read that falls back to the primary: the proxy waits a second for the
/// replica to catch up, and the rest is a margin for a busy machine.
const READ_MAX: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread")]
async fn sessions_move_to_another_replica() {
    let mysql = mysql().await;
    let config = "[read_only]\nfreshness = \"node\"\n";
    let (mut cluster, _certs) =
        Cluster::start_with_session_migration("carried-reads", PROGRAM, config).await;
    let home = cluster.wait_for_primary(SOON).await;
    let ports = cluster.node(home).ports;
    // The readers do not use TLS, so the proxy must learn the password from another login.
    assert!(can_log_in(
        &mysql,
        ("app", "app"),
        ports.read_only,
        "REQUIRED"
    ));
    let mut writer = Sql::port(ports.read_write).await.expect("failed to connect to the read-write port");
    for sql in ["CREATE TABLE t (v INT)", "INSERT INTO t VALUES (0)"] {
        writer.run(sql).await.expect(sql);
    }
    cluster.wait_until_whole(SOON).await;

    assert_status_names_a_pinned_session(&cluster, home).await;

    let mut readers = Vec::new();
    for _ in 0..READERS {
        let mut reader = Sql::port(ports.read_only).await.expect("failed to connect to the read-only port");
        let set = reader.run("SET time_zone = '+05:00'").await;
        set.expect("failed to set the variable");
        readers.push(reader);
    }
    let serving = all_read_from(&cluster, &mut readers, 0).await;
    assert_ne!(serving, home);
    cluster.kill_node(serving).await;
    let next = all_read_from(&cluster, &mut readers, 0).await;
    assert_ne!(next, serving);
    cluster.node_mut(serving).start(false);
    cluster.wait_until_whole(SOON).await;

    // Promote the replica that serves the readers.
    cluster.switch_over(next).await;
    writer.run("UPDATE t SET v = 1").await.expect("failed to commit a write");
    let last = all_read_from(&cluster, &mut readers, 1).await;
    cluster.wait_until_whole(SOON).await;

    // Block the appliers of all replicas, so that only the primary has the new value.
    let mut locks = Vec::new();
    for replica in cluster.others(next) {
        let mut root = cluster.node(replica).root().await;
        root.run("LOCK TABLES app.t READ").await.expect("failed to lock the table");
        locks.push(root);
    }
    writer.run("UPDATE t SET v = 2").await.expect("failed to commit a write");
    let began = Instant::now();
    assert_eq!(all_read_from(&cluster, &mut readers, 2).await, next);
    println!("read from the primary after {:?}", began.elapsed());
    assert!(began.elapsed() < READ_MAX, "{:?}", began.elapsed());
    drop(locks);
    println!("served by nodes {serving}, {next}, {last}, {next}");
    let came_back = eventually(SOON, async || {
        all_read_from(&cluster, &mut readers[..1], 2).await != next
    });
    assert!(came_back.await, "reads did not return to the replicas");

    // A session that was closed with `KILL` must not be migrated.
    let serving = all_read_from(&cluster, &mut readers[..1], 2).await;
    let mut root = cluster.node(serving).root().await;
    let id = readers[0].value("SELECT CONNECTION_ID()").await;
    let id = id.expect("failed to read the connection ID");
    root.run(&format!("KILL {id}")).await.expect("failed to kill the session");
    assert!(readers[0].value("SELECT 1").await.is_err());
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

/// Asserts that all readers see `value`, have kept their time zone, and are served by the same
/// node. Returns that node.
async fn all_read_from(cluster: &Cluster, readers: &mut [Sql], value: u64) -> NodeId {
    let reads = readers.iter_mut().map(|reader| async {
        let rows = reader.rows("SELECT @@port, @@time_zone, v FROM t").await?;
        Ok::<_, SqlError>(rows[0].clone())
    });
    let all = futures_util::future::try_join_all(reads).await;
    let all = all.expect("a read-only session failed instead of migrating");
    let port = all[0][0].clone();
    for row in &all {
        assert_eq!(*row, [&port, "+05:00", &value.to_string()]);
    }
    let mut nodes = cluster.nodes.iter();
    let found = nodes.find(|(_, node)| node.ports.mysql.to_string() == port);
    *found.expect("the read was served by an unknown server").0
}

/// Asserts that `quorate status` warns about a pinned session, which a switchover would close.
async fn assert_status_names_a_pinned_session(cluster: &Cluster, home: NodeId) {
    let mut bound = Sql::port(cluster.node(home).ports.read_write)
        .await
        .expect("failed to open a session");
    let made = bound.run("CREATE TEMPORARY TABLE passing (v INT)").await;
    made.expect("failed to create a temporary table");
    let is_named = eventually(SOON, async || {
        let status = cluster.ask(home, &["status"]).await;
        status.is_ok_and(|text| {
            text.contains(&format!(
                " 1 {}",
                messages::ONE_SESSION_WITH_TEMPORARY_TABLE
            ))
        })
    });
    assert!(is_named.await, "{:?}", cluster.ask(home, &["status"]).await);
}
