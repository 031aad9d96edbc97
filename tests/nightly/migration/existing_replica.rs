//! A cluster is bootstrapped from the data directory of an existing replica while its source keeps serving. All nodes
//! get the data, the log continues from the replica's GTID set, and the old source can replicate from the cluster's
//! feed.

use std::process::Command;
use std::time::Duration;

use quorate_node::config::Secrets;
use quorate_tests::{Alone, Cluster, Options, Sql, assert_servers_equal, eventually, messages};
use quorate_types::{GtidSet, NodeId};
use tokio::time::Instant;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(20);

/// What `app.parent` holds in the end: the trigger marks what came after it was made.
const ALL_WORDS: &str = "one,three,late!,first!,four!,five!";
/// What the source is filled with.
const HISTORY: &[&str] = &[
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

/// Deals with threat R17.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_bootstraps_from_a_replica() {
    let program = PROGRAM;
    let mut cluster = Cluster::lay_out("existing-data", program, Options::default()).await;
    let first = NodeId(1);
    let data = cluster.node(first).dir.join("mysql");
    let mut source = Alone::plant(&cluster.dir.join("source"), 5).await;
    for statement in HISTORY {
        source.run(statement).await;
    }
    let mut replica = Alone::plant(&data, 6).await;
    replica.follow(source.port, "repl", "repl").await;
    replica.run("START REPLICA").await;
    replica.wait_for(source.executed().await).await;

    replica = refused_while_it_is_not_closed(&mut cluster, replica).await;
    let before = switch(&mut cluster, &source, replica).await;
    for id in cluster.others(first) {
        cluster.node_mut(id).start(false);
    }
    cluster.wait_until_whole(Duration::from_secs(90)).await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
    let init = cluster.node(first).dir.join("mysql/quorate.init.sql");
    assert!(!init.exists());
    for socket in cluster.sockets() {
        let mut sql = Sql::socket(&socket).await.expect("root");
        let executed = sql.gtid_executed().await;
        assert!(executed.contains_set(&before), "{executed}");
        assert_eq!(words(&mut sql).await, "one,three,late!,first!");
    }

    let primary = cluster.wait_for_primary(SOON).await;
    assert_eq!(primary, first, "it alone had the data");
    let other = cluster.others(primary)[0];
    it_fails_over(&mut cluster, primary, other).await;
    let mut sql = cluster.node(primary).root().await;
    assert_eq!(words(&mut sql).await, ALL_WORDS);
    let after = sql.gtid_executed().await;
    the_old_source_follows(&cluster, &mut source, other, after.clone()).await;
    never_fed_again(&cluster, program, other, &before, after);
    let expected = [
        // An empty server cannot be fed what is in no log.
        messages::CLONE_REQUIRED,
        messages::CLONE_WAITING_FOR_DONOR,
        "'repl'@'%'",
    ];
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}

/// The source, which went on meanwhile, takes no more writes, and the founder does; what the source
/// had by then.
async fn switch(cluster: &mut Cluster, source: &Alone, mut replica: Alone) -> GtidSet {
    let first = NodeId(1);
    source
        .run("INSERT INTO app.parent (w) VALUES ('late')")
        .await;
    source.run("SET GLOBAL super_read_only=ON").await;
    let begun = Instant::now();
    let before = source.executed().await;
    println!("the source has {before}");
    replica.wait_for(before.clone()).await;
    for statement in ["STOP REPLICA", "RESET REPLICA ALL"] {
        replica.run(statement).await;
    }
    replica.end(false).await;
    killed_while_it_founds(cluster).await;
    it_dies_before_the_folder_is_its_own(cluster).await;
    cluster.node_mut(first).start(false);
    serves(cluster, first).await;
    println!(
        "writes paused for {:?}, two deaths among it",
        begun.elapsed()
    );
    before
}

/// A write, then one at another node after the primary was killed, which comes back.
async fn it_fails_over(cluster: &mut Cluster, primary: NodeId, other: NodeId) {
    let ports = cluster.read_write_ports();
    let mut sql = Sql::port(ports[2]).await.expect("the account that it had");
    sql.run("INSERT INTO parent (w) VALUES ('four')")
        .await
        .expect("a write");
    cluster.kill_node(primary).await;
    let took_over = eventually(SOON, async || {
        let Ok(mut sql) = Sql::port(cluster.node(other).ports.read_write).await else {
            return false;
        };
        sql.run("INSERT IGNORE INTO parent (id, w) VALUES (1000, 'five')")
            .await
            .is_ok()
    });
    assert!(took_over.await, "nobody takes over");
    cluster.node_mut(primary).start(false);
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
}

async fn words(sql: &mut Sql) -> String {
    let words = sql.value("SELECT GROUP_CONCAT(w ORDER BY id) FROM app.parent");
    words.await.expect("rows")
}

/// Founding is refused, and leaves everything as it was, while the server runs and after a kill.
async fn refused_while_it_is_not_closed(cluster: &mut Cluster, mut replica: Alone) -> Alone {
    let node = cluster.node_mut(NodeId(1));
    let data = node.dir.join("mysql");
    for why in [messages::DATADIR_IN_USE, messages::UNCLEAN_SHUTDOWN] {
        node.start(true);
        assert_eq!(node.exited(SOON).await, Some(false), "{why}");
        let log = std::fs::read_to_string(node.log()).expect("its log");
        assert!(log.contains(why), "{why}: {log}");
        assert!(!data.join("quorate.marker").exists());
        std::fs::remove_file(node.log()).expect("begin the log anew");
        if why == messages::DATADIR_IN_USE {
            replica.end(true).await;
        }
    }
    replica.start_again().await;
    replica.run("START REPLICA").await;
    replica
}

/// The founder alone takes writes: the others have nothing yet, and do not run.
async fn serves(cluster: &Cluster, first: NodeId) {
    let port = cluster.node(first).ports.read_write;
    let took = eventually(Duration::from_secs(60), async || {
        let Ok(mut sql) = Sql::port(port).await else {
            return false;
        };
        let insert = "INSERT INTO parent (id, w) VALUES (5, 'first') ON DUPLICATE KEY UPDATE w = w";
        sql.run(insert).await.is_ok()
    });
    assert!(took.await, "the founder takes no write");
}

/// A way back: what was the source has all that the cluster accepted.
async fn the_old_source_follows(
    cluster: &Cluster,
    source: &mut Alone,
    node: NodeId,
    after: GtidSet,
) {
    let secrets = Secrets::load(&cluster.dir.join("secrets.toml")).expect("secrets");
    let feed = cluster.node(node).ports.feed;
    source
        .follow(feed, "quorate_feed", secrets.feed.expose())
        .await;
    source.run("START REPLICA").await;
    source.wait_for(after).await;
    let mut sql = Sql::socket(&source.socket).await.expect("root");
    assert_eq!(words(&mut sql).await, ALL_WORDS);
    source.run("STOP REPLICA").await;
}

/// The sidecar dies while its server runs on the data: it is founded all the same, the next time.
async fn killed_while_it_founds(cluster: &mut Cluster) {
    let node = cluster.node_mut(NodeId(1));
    node.start(true);
    let data = node.dir.join("mysql");
    let runs = eventually(SOON, async || {
        data.join("quorate.init.sql").exists() && node.mysqld_pid().is_some()
    });
    assert!(runs.await, "no server runs on the data");
    tokio::time::sleep(Duration::from_millis(300)).await;
    node.kill();
    println!("the server {:?} is left running", node.mysqld_pid());
    assert!(!data.join("quorate.marker").exists(), "it came too late");
}

/// The log has begun with the data when the marker cannot be written. The next start with
/// `--bootstrap` refuses, for the node is in a cluster; one without goes on where this one ended.
async fn it_dies_before_the_folder_is_its_own(cluster: &mut Cluster) {
    let node = cluster.node_mut(NodeId(1));
    let marker = node.dir.join("mysql/quorate.marker");
    let obstacle = node.dir.join("mysql/quorate.marker-new");
    std::fs::create_dir(&obstacle).expect("make a folder where the marker's file is to be");
    for why in [messages::MARKER_WRITE_FAILED, messages::ALREADY_IN_CLUSTER] {
        node.start(true);
        assert_eq!(node.exited(SOON).await, Some(false), "{why}");
        let log = std::fs::read_to_string(node.log()).expect("its log");
        let last = log.lines().last().unwrap_or_default();
        assert!(last.contains(why), "{log}");
        assert!(!marker.exists(), "{log}");
    }
    std::fs::remove_dir(&obstacle).expect("take it away");
}

/// The log's own transactions are exactly those of after.
fn never_fed_again(
    cluster: &Cluster,
    program: &str,
    node: NodeId,
    before: &GtidSet,
    executed: GtidSet,
) {
    let out = cluster.dir.join("exported");
    let addr = format!("127.0.0.1:{}", cluster.node(node).ports.grpc);
    let export = |without: &str| {
        let mut command = Command::new(program);
        command.args([
            "binlog",
            "export",
            "--addr",
            &addr,
            "--without",
            without,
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
    let output = Command::new(program)
        .args(["binlog", "inspect"])
        .arg(&out)
        .output();
    let text = String::from_utf8_lossy(&output.expect("run quorate").stdout).into_owned();
    println!("{text}");
    let mut fed = GtidSet::new();
    for line in text
        .lines()
        .filter(|line| line.contains(messages::INSPECT_GTID_SET))
    {
        let set = line
            .split(messages::INSPECT_GTID_SET)
            .nth(1)
            .expect("a set");
        fed.union(&set.parse().expect("a set"));
    }
    assert!(fed.intersection(before).is_empty(), "{fed}");
    assert_eq!(fed, executed.difference(before));
}
