//! Sessions on the read-only port move to another server when theirs fails, is promoted, or lags too much.

use std::time::Duration;

use quorate_tests::{Cluster, Sql, SqlError, can_log_in, eventually, messages, mysql};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
const READERS: usize = 20;
/// A second for the replica to catch up, and some for a busy machine.
const READ_MAX: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread")]
async fn sessions_move_to_another_replica() {
    let mysql = mysql().await;
    let config = "[read_only]\nfreshness = \"node\"\n";
    let (mut cluster, _certs) =
        Cluster::start_with_session_migration("carried-reads", PROGRAM, config).await;
    let home = cluster.wait_for_primary(SOON).await;
    let ports = cluster.node(home).ports;
    // The readers have no TLS, so somebody else's login must show the password.
    assert!(can_log_in(
        &mysql,
        ("app", "app"),
        ports.read_only,
        "REQUIRED"
    ));
    let mut writer = Sql::port(ports.read_write).await.expect("a writer");
    for sql in ["CREATE TABLE t (v INT)", "INSERT INTO t VALUES (0)"] {
        writer.run(sql).await.expect(sql);
    }
    cluster.wait_until_whole(SOON).await;

    assert_status_names_a_pinned_session(&cluster, home).await;

    let mut readers = Vec::new();
    for _ in 0..READERS {
        let mut reader = Sql::port(ports.read_only).await.expect("a reader");
        let set = reader.run("SET time_zone = '+05:00'").await;
        set.expect("set a variable");
        readers.push(reader);
    }
    let serving = all_read_from(&cluster, &mut readers, 0).await;
    assert_ne!(serving, home);
    cluster.kill_node(serving).await;
    let next = all_read_from(&cluster, &mut readers, 0).await;
    assert_ne!(next, serving);
    cluster.node_mut(serving).start(false);
    cluster.wait_until_whole(SOON).await;

    // Their server becomes the primary.
    cluster.switch_over(next).await;
    writer.run("UPDATE t SET v = 1").await.expect("a write");
    let last = all_read_from(&cluster, &mut readers, 1).await;
    cluster.wait_until_whole(SOON).await;

    // No replica can follow, so the primary has the row.
    let mut locks = Vec::new();
    for replica in cluster.others(next) {
        let mut root = cluster.node(replica).root().await;
        root.run("LOCK TABLES app.t READ").await.expect("lock");
        locks.push(root);
    }
    writer.run("UPDATE t SET v = 2").await.expect("a write");
    let began = Instant::now();
    assert_eq!(all_read_from(&cluster, &mut readers, 2).await, next);
    println!("read from the primary after {:?}", began.elapsed());
    assert!(began.elapsed() < READ_MAX, "{:?}", began.elapsed());
    drop(locks);
    println!("served by nodes {serving}, {next}, {last}, {next}");
    let came_back = eventually(SOON, async || {
        all_read_from(&cluster, &mut readers[..1], 2).await != next
    });
    assert!(came_back.await, "the replicas are not used again");

    // Who is killed stays away.
    let serving = all_read_from(&cluster, &mut readers[..1], 2).await;
    let mut root = cluster.node(serving).root().await;
    let id = readers[0].value("SELECT CONNECTION_ID()").await;
    let id = id.expect("its id");
    root.run(&format!("KILL {id}")).await.expect("kill it");
    assert!(readers[0].value("SELECT 1").await.is_err());
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

/// Each reads this value, with its settings as they were, from one node, which is returned.
async fn all_read_from(cluster: &Cluster, readers: &mut [Sql], value: u64) -> NodeId {
    let reads = readers.iter_mut().map(|reader| async {
        let rows = reader.rows("SELECT @@port, @@time_zone, v FROM t").await?;
        Ok::<_, SqlError>(rows[0].clone())
    });
    let all = futures_util::future::try_join_all(reads).await;
    let all = all.expect("all sessions go on");
    let port = all[0][0].clone();
    for row in &all {
        assert_eq!(*row, [&port, "+05:00", &value.to_string()]);
    }
    let mut nodes = cluster.nodes.iter();
    let found = nodes.find(|(_, node)| node.ports.mysql.to_string() == port);
    *found.expect("a server of the cluster").0
}

/// The status warns of sessions that a switchover would close.
async fn assert_status_names_a_pinned_session(cluster: &Cluster, home: NodeId) {
    let mut bound = Sql::port(cluster.node(home).ports.read_write)
        .await
        .expect("a session");
    let made = bound.run("CREATE TEMPORARY TABLE passing (v INT)").await;
    made.expect("a temporary table");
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
