//! Tests bootstrapping a cluster from the data directory of an existing MySQL replica, whose source
//! keeps serving until the cutover.
//!
//! All nodes get the data, the Raft log continues from the replica's GTID set, and the old source
//! can replicate from the cluster's feed.

use std::process::Command;
use std::time::Duration;

use quorate_config::Secrets;
use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, StandaloneServer, assert_servers_equal, eventually,
    messages,
};
use quorate_types::{GtidSet, NodeId};
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);

/// The final contents of `app.parent`. The trigger appends `!` to the rows that were inserted after
/// its creation.
const FINAL_WORDS: &str = "one,three,late!,first!,four!,five!";
/// The statements that populate the source before the migration.
const SOURCE_STATEMENTS: &[&str] = &[
    "CREATE DATABASE app",
    "CREATE USER app@'%' IDENTIFIED BY 'app'",
    "GRANT ALL ON app.* TO app@'%'",
    "CREATE USER repl@'%' IDENTIFIED BY 'repl'",
    "GRANT REPLICATION SLAVE ON *.* TO repl@'%'",
    "CREATE TABLE app.parent (id INT PRIMARY KEY AUTO_INCREMENT, w VARCHAR(100))",
    "CREATE TABLE app.child (id INT PRIMARY KEY, parent INT, FOREIGN KEY (parent) \
     REFERENCES app.parent (id) ON DELETE CASCADE)",
    "INSERT INTO app.parent (w) VALUES ('one'), ('two'), ('three')",
    "INSERT INTO app.child VALUES (1, 1), (2, 2), (3, 3)",
    "SET SESSION gtid_next='AUTOMATIC:before'",
    "DELETE FROM app.parent WHERE id = 2",
    "SET SESSION gtid_next='AUTOMATIC'",
    "CREATE TABLE app.large (id INT PRIMARY KEY, w LONGBLOB)",
    "INSERT INTO app.large VALUES (1, REPEAT('x', 30000000))",
    "FLUSH BINARY LOGS",
    "CREATE VIEW app.v AS SELECT id FROM app.parent",
    "CREATE TRIGGER app.t BEFORE INSERT ON app.parent FOR EACH ROW SET NEW.w = CONCAT(NEW.w, '!')",
];

/// Covers threat R17: it must be possible to bootstrap a cluster from existing data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_bootstraps_from_a_replica() {
    let binary = BINARY;
    let mut cluster = Cluster::prepare("existing-data", binary, ClusterOptions::default()).await;
    let first = NodeId(1);
    let datadir = cluster.node(first).dir.join("mysql");
    let mut source = StandaloneServer::create(&cluster.dir.join("source"), 5).await;
    for statement in SOURCE_STATEMENTS {
        source.run(statement).await;
    }
    let mut replica = StandaloneServer::create(&datadir, 6).await;
    replica
        .set_replication_source(source.port, "repl", "repl")
        .await;
    replica.run("START REPLICA").await;
    replica.wait_for_gtids(source.gtid_executed().await).await;

    replica = check_unclean_datadir_refused(&mut cluster, replica).await;
    let before = cut_over(&mut cluster, &source, replica).await;
    for id in cluster.others(first) {
        cluster.node_mut(id).start(false);
    }
    cluster.wait_until_healthy(Duration::from_secs(90)).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let init = cluster.node(first).dir.join("mysql/quorate.init.sql");
    assert!(!init.exists());
    for socket in cluster.sockets() {
        let mut sql = SqlClient::connect_root(&socket)
            .await
            .expect("connect as root");
        let executed = sql.gtid_executed().await;
        assert!(executed.contains_set(&before), "{executed}");
        assert_eq!(read_words(&mut sql).await, "one,three,late!,first!");
    }

    let primary = cluster.wait_for_primary(TIMEOUT).await;
    assert_eq!(primary, first, "only the bootstrap node had the data");
    let other = cluster.others(primary)[0];
    check_failover(&mut cluster, primary, other).await;
    let mut sql = cluster.node(primary).root().await;
    assert_eq!(read_words(&mut sql).await, FINAL_WORDS);
    let after = sql.gtid_executed().await;
    check_reverse_replication(&cluster, &mut source, other, after.clone()).await;
    check_log_starts_at_cutover(&cluster, binary, other, &before, after);
    let expected = [
        // The empty servers must be cloned, because the existing data is not in the Raft log.
        messages::CLONE_REQUIRED,
        messages::CLONE_WAITING_FOR_DONOR,
        "'repl'@'%'",
    ];
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}

/// Makes the source read-only after one more write, and bootstraps the cluster from the caught-up
/// replica. The bootstrap is interrupted twice before it succeeds. Returns the source's final GTID
/// set.
async fn cut_over(
    cluster: &mut Cluster,
    source: &StandaloneServer,
    mut replica: StandaloneServer,
) -> GtidSet {
    let first = NodeId(1);
    source
        .run("INSERT INTO app.parent (w) VALUES ('late')")
        .await;
    source.run("SET GLOBAL super_read_only=ON").await;
    let paused_at = Instant::now();
    let before = source.gtid_executed().await;
    println!("the source has executed {before}");
    replica.wait_for_gtids(before.clone()).await;
    for statement in ["STOP REPLICA", "RESET REPLICA ALL"] {
        replica.run(statement).await;
    }
    replica.stop(false).await;
    kill_during_bootstrap(cluster).await;
    fail_marker_write(cluster).await;
    cluster.node_mut(first).start(false);
    wait_for_first_write(cluster, first).await;
    println!(
        "writes paused for {:?}, including two interrupted bootstraps",
        paused_at.elapsed()
    );
    before
}

/// Writes a row, kills the primary, writes another row through `other`, and restarts the old
/// primary.
async fn check_failover(cluster: &mut Cluster, primary: NodeId, other: NodeId) {
    let ports = cluster.read_write_ports();
    let mut sql = SqlClient::connect(ports[2])
        .await
        .expect("log in with the existing account");
    sql.run("INSERT INTO parent (w) VALUES ('four')")
        .await
        .expect("insert a row");
    cluster.kill_node(primary).await;
    let took_over = eventually(TIMEOUT, async || {
        let Ok(mut sql) = SqlClient::connect(cluster.node(other).ports.read_write).await else {
            return false;
        };
        sql.run("INSERT IGNORE INTO parent (id, w) VALUES (1000, 'five')")
            .await
            .is_ok()
    });
    assert!(took_over.await, "no other node took over");
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
}

async fn read_words(sql: &mut SqlClient) -> String {
    let words = sql.value("SELECT GROUP_CONCAT(w ORDER BY id) FROM app.parent");
    words.await.expect("read the rows")
}

/// Checks that the bootstrap is refused, and changes nothing, while the replica's mysqld is running
/// and after it was killed. Returns the restarted replica.
async fn check_unclean_datadir_refused(
    cluster: &mut Cluster,
    mut replica: StandaloneServer,
) -> StandaloneServer {
    let node = cluster.node_mut(NodeId(1));
    let datadir = node.dir.join("mysql");
    for reason in [messages::DATADIR_IN_USE, messages::UNCLEAN_SHUTDOWN] {
        node.start(true);
        assert_eq!(node.wait_for_exit(TIMEOUT).await, Some(false), "{reason}");
        let log = std::fs::read_to_string(node.log()).expect("read the log");
        assert!(log.contains(reason), "{reason}: {log}");
        assert!(!datadir.join("quorate.marker").exists());
        std::fs::remove_file(node.log()).expect("remove the log");
        if reason == messages::DATADIR_IN_USE {
            replica.stop(true).await;
        }
    }
    replica.restart().await;
    replica.run("START REPLICA").await;
    replica
}

/// Waits until the bootstrap node accepts writes on its own, before the other nodes are started.
async fn wait_for_first_write(cluster: &Cluster, first: NodeId) {
    let port = cluster.node(first).ports.read_write;
    let written = eventually(Duration::from_secs(60), async || {
        let Ok(mut sql) = SqlClient::connect(port).await else {
            return false;
        };
        let insert = "INSERT INTO parent (id, w) VALUES (5, 'first') ON DUPLICATE KEY UPDATE w = w";
        sql.run(insert).await.is_ok()
    });
    assert!(written.await, "the bootstrap node does not accept writes");
}

/// Checks reverse replication for a failback: the old source receives all accepted transactions
/// from the feed of `node`.
async fn check_reverse_replication(
    cluster: &Cluster,
    source: &mut StandaloneServer,
    node: NodeId,
    after: GtidSet,
) {
    let secrets = Secrets::load(&cluster.dir.join("secrets.toml")).expect("read the secrets");
    let feed = cluster.node(node).ports.feed;
    source
        .set_replication_source(feed, "quorate_feed", secrets.feed.expose())
        .await;
    source.run("START REPLICA").await;
    source.wait_for_gtids(after).await;
    let mut sql = SqlClient::connect_root(&source.socket)
        .await
        .expect("connect as root");
    assert_eq!(read_words(&mut sql).await, FINAL_WORDS);
    source.run("STOP REPLICA").await;
}

/// Kills the node during the bootstrap, while its mysqld is running on the existing data. The next
/// bootstrap attempt must cope with that.
async fn kill_during_bootstrap(cluster: &mut Cluster) {
    let node = cluster.node_mut(NodeId(1));
    node.start(true);
    let datadir = node.dir.join("mysql");
    let is_running = eventually(TIMEOUT, async || {
        datadir.join("quorate.init.sql").exists() && node.mysqld_pid().is_some()
    });
    assert!(
        is_running.await,
        "mysqld was not started on the existing data"
    );
    tokio::time::sleep(Duration::from_millis(300)).await;
    node.kill();
    println!("mysqld {:?} is left running", node.mysqld_pid());
    assert!(
        !datadir.join("quorate.marker").exists(),
        "the bootstrap finished before the kill"
    );
}

/// Makes the bootstrap fail at writing the marker, after the Raft log has been initialized from the
/// data. Another start with `--bootstrap` is refused, because the node is already in a cluster. A
/// start without the flag resumes the bootstrap.
async fn fail_marker_write(cluster: &mut Cluster) {
    let node = cluster.node_mut(NodeId(1));
    let marker = node.dir.join("mysql/quorate.marker");
    let obstacle = node.dir.join("mysql/quorate.marker-new");
    std::fs::create_dir(&obstacle).expect("block the marker file with a directory");
    for reason in [messages::MARKER_WRITE_FAILED, messages::ALREADY_IN_CLUSTER] {
        node.start(true);
        assert_eq!(node.wait_for_exit(TIMEOUT).await, Some(false), "{reason}");
        let log = std::fs::read_to_string(node.log()).expect("read the log");
        let last = log.lines().last().unwrap_or_default();
        assert!(last.contains(reason), "{log}");
        assert!(!marker.exists(), "{log}");
    }
    std::fs::remove_dir(&obstacle).expect("remove the obstacle");
}

/// Checks that the Raft log contains exactly the transactions that were executed after the cutover.
fn check_log_starts_at_cutover(
    cluster: &Cluster,
    binary: &str,
    node: NodeId,
    before: &GtidSet,
    executed: GtidSet,
) {
    let out = cluster.dir.join("exported");
    let addr = format!("127.0.0.1:{}", cluster.node(node).ports.grpc);
    let export = |excluded: &str| {
        let mut command = Command::new(binary);
        command.args([
            "binlog",
            "export",
            "--addr",
            &addr,
            "--exclude-gtids",
            excluded,
            "--out",
        ]);
        command.arg(&out).output().expect("run quorate")
    };
    let refused = export("");
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        !refused.status.success() && text.contains(messages::EXPORT_TRANSACTIONS_PURGED),
        "{text}"
    );
    assert!(export(&before.to_string()).status.success());
    let output = Command::new(binary)
        .args(["binlog", "inspect"])
        .arg(&out)
        .output();
    let text = String::from_utf8_lossy(&output.expect("run quorate").stdout).into_owned();
    println!("{text}");
    let mut exported = GtidSet::new();
    for line in text
        .lines()
        .filter(|line| line.contains(messages::INSPECT_GTID_SET))
    {
        let set = line
            .split(messages::INSPECT_GTID_SET)
            .nth(1)
            .expect("find the GTID set");
        exported.union(&set.parse().expect("parse the GTID set"));
    }
    assert!(exported.intersection(before).is_empty(), "{exported}");
    assert_eq!(exported, executed.difference(before));
}
