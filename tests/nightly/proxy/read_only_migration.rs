//! Sessions on the read-only port move to another server when theirs fails, is promoted, or lags too much.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_tests::{
    Cluster, Signal, SqlClient, SqlError, can_log_in, eventually, messages, mysql,
};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const READERS: usize = 20;
/// The maximum duration of a read that falls back to the primary: the proxy waits a second for the
/// replica to catch up, and the rest is a margin for a busy machine.
const MAX_READ_DURATION: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread")]
async fn sessions_move_to_another_replica() {
    let mysql = mysql().await;
    let config = "[read_only]\nfreshness = \"node\"\n";
    let (mut cluster, _certs) =
        Cluster::start_with_session_migration("carried-reads", BINARY, config).await;
    let client_node = cluster.wait_for_primary(TIMEOUT).await;
    let ports = cluster.node(client_node).ports;
    // The readers do not use TLS, so the proxy must learn the password from another login.
    assert!(can_log_in(
        &mysql,
        ("app", "app"),
        ports.read_only,
        "REQUIRED"
    ));
    let mut writer = SqlClient::connect(ports.read_write)
        .await
        .expect("failed to connect to the read-write port");
    writer
        .run_all(&["CREATE TABLE t (v INT)", "INSERT INTO t VALUES (0)"])
        .await;
    cluster.wait_until_healthy(TIMEOUT).await;

    assert_status_names_a_pinned_session(&cluster, client_node).await;

    let mut readers = open_readers(ports.read_only).await;
    let serving = assert_all_read(&cluster, &mut readers, 0).await;
    assert_ne!(serving, client_node);
    cluster.kill_node(serving).await;
    let next = assert_all_read(&cluster, &mut readers, 0).await;
    assert_ne!(next, serving);
    cluster.node_mut(serving).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;

    // Promote the replica that serves the readers.
    cluster.switch_over(next).await;
    writer
        .run("UPDATE t SET v = 1")
        .await
        .expect("failed to commit a write");
    let last = assert_all_read(&cluster, &mut readers, 1).await;
    cluster.wait_until_healthy(TIMEOUT).await;

    // Block the appliers of all replicas, so that only the primary has the new value.
    let locks = block_appliers(&cluster, next).await;
    writer
        .run("UPDATE t SET v = 2")
        .await
        .expect("failed to commit a write");
    let started = Instant::now();
    assert_eq!(assert_all_read(&cluster, &mut readers, 2).await, next);
    println!("read from the primary after {:?}", started.elapsed());
    assert!(
        started.elapsed() < MAX_READ_DURATION,
        "{:?}",
        started.elapsed()
    );
    drop(locks);
    println!("served by nodes {serving}, {next}, {last}, {next}");
    let came_back = eventually(TIMEOUT, async || {
        assert_all_read(&cluster, &mut readers[..1], 2).await != next
    });
    assert!(came_back.await, "reads did not return to the replicas");

    // A session that was closed with `KILL` must not be migrated.
    let serving = assert_all_read(&cluster, &mut readers[..1], 2).await;
    let mut root = cluster.node(serving).root().await;
    let id = readers[0].value("SELECT CONNECTION_ID()").await;
    let id = id.expect("failed to read the connection ID");
    root.run(&format!("KILL {id}"))
        .await
        .expect("failed to kill the session");
    assert!(readers[0].value("SELECT 1").await.is_err());
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

/// Some reads are waiting for their read index when the replica fails. They must not delay the others.
#[tokio::test(flavor = "multi_thread")]
async fn linearizable_reads_in_flight_move_to_the_other_replica() {
    let mysql = mysql().await;
    let config = "[read_only]\nfreshness = \"linearizable\"\nfall_back_to_primary = false\n";
    let (mut cluster, _certs) =
        Cluster::start_with_session_migration("busy-fresh-reads", BINARY, config).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let port = cluster.node(primary).ports.read_only;
    let mut writer = cluster.connect(primary).await;
    writer
        .run_all(&["CREATE TABLE t (v INT)", "INSERT INTO t VALUES (0)"])
        .await;
    cluster.wait_until_healthy(TIMEOUT).await;
    assert!(can_log_in(&mysql, ("app", "app"), port, "REQUIRED"));
    let mut readers = open_readers(port).await;

    for _ in 0..6 {
        let serving = assert_all_read(&cluster, &mut readers, 0).await;
        let lost_port = cluster.node(serving).ports.mysql.to_string();
        let reads = AtomicUsize::new(0);
        let read_until_moved = readers.iter_mut().map(|reader| async {
            while reader.value("SELECT @@port FROM t").await? == lost_port {
                reads.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<_, SqlError>(())
        });
        let kill = async {
            let is_busy = async || reads.load(Ordering::Relaxed) > 10 * READERS;
            assert!(eventually(TIMEOUT, is_busy).await, "the reads stalled");
            cluster.node(serving).signal(Signal::KILL);
            Instant::now()
        };
        let (moved, killed_at) = tokio::join!(try_join_all(read_until_moved), kill);
        moved.expect("a read failed although one replica was healthy");
        let pause = killed_at.elapsed();
        println!("all sessions read again after {pause:?}");
        assert!(pause < MAX_READ_DURATION, "{pause:?}");
        cluster.kill_node(serving).await;
        cluster.node_mut(serving).start(false);
        cluster.wait_until_healthy(TIMEOUT).await;
    }
    cluster.stop();
}

/// Opens `READERS` sessions on the read-only port, each with a non-default time zone.
async fn open_readers(port: u16) -> Vec<SqlClient> {
    let mut readers = Vec::new();
    for _ in 0..READERS {
        let mut reader = SqlClient::connect(port)
            .await
            .expect("failed to connect to the read-only port");
        let set = reader.run("SET time_zone = '+05:00'").await;
        set.expect("failed to set the variable");
        readers.push(reader);
    }
    readers
}

/// Locks `app.t` on every replica to block its applier, and returns the sessions that hold the
/// locks.
async fn block_appliers(cluster: &Cluster, primary: NodeId) -> Vec<SqlClient> {
    let mut locks = Vec::new();
    for replica in cluster.others(primary) {
        let mut root = cluster.node(replica).root().await;
        root.run("LOCK TABLES app.t READ")
            .await
            .expect("failed to lock the table");
        locks.push(root);
    }
    locks
}

/// Asserts that all readers see `value`, have kept their time zone, and are served by the same
/// node. Returns that node.
async fn assert_all_read(cluster: &Cluster, readers: &mut [SqlClient], value: u64) -> NodeId {
    let reads = readers.iter_mut().map(|reader| async {
        let rows = reader.rows("SELECT @@port, @@time_zone, v FROM t").await?;
        Ok::<_, SqlError>(rows[0].clone())
    });
    let all = try_join_all(reads).await;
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
async fn assert_status_names_a_pinned_session(cluster: &Cluster, client_node: NodeId) {
    let mut pinned = cluster.connect(client_node).await;
    let created = pinned.run("CREATE TEMPORARY TABLE passing (v INT)").await;
    created.expect("failed to create a temporary table");
    let is_reported = eventually(TIMEOUT, async || {
        let status = cluster.run_command(client_node, &["status"]).await;
        status.is_ok_and(|text| {
            text.contains(&format!(
                " 1 {}",
                messages::ONE_SESSION_WITH_TEMPORARY_TABLE
            ))
        })
    });
    assert!(
        is_reported.await,
        "{:?}",
        cluster.run_command(client_node, &["status"]).await
    );
}
