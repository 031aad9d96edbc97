//! With `read_only.freshness`, a read on a replica sees every row that was acknowledged before it through any node. If
//! that is impossible it fails; it never returns stale rows.

use std::time::Duration;

use quorate_tests::{Cluster, Options, Sql, eventually, messages};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
const WRITES: u64 = 300;
/// A second for the read, and some for a busy machine.
const ERROR_MAX: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread")]
async fn reads_see_acknowledged_writes_or_fail() {
    let options = Options {
        config: "[read_only]\nfreshness = \"linearizable\"\n".to_owned(),
        ..Options::default()
    };
    let cluster = Cluster::start("fresh-reads", PROGRAM, options).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let [near, far] = cluster.others(primary)[..] else {
        panic!("three nodes")
    };
    let mut writer = Sql::port(cluster.node(far).ports.read_write)
        .await
        .expect("a writer");
    writer
        .run("CREATE TABLE t (id INT PRIMARY KEY, v INT)")
        .await
        .expect("make the table");
    writer
        .run("INSERT INTO t VALUES (1, 0)")
        .await
        .expect("a row");
    cluster.wait_until_whole(SOON).await;

    // Sessions of all three ports: the primary's own has its replica elsewhere.
    let mut readers = Vec::new();
    for node in [near, far, primary] {
        let mut reader = Sql::port(cluster.node(node).ports.read_only)
            .await
            .expect("a reader");
        let port = reader.value("SELECT @@port").await.expect("its server");
        assert_ne!(
            port,
            cluster.node(primary).ports.mysql.to_string(),
            "a replica serves it"
        );
        readers.push(reader);
    }
    for value in 1..=WRITES {
        writer
            .run(&format!("UPDATE t SET v = {value}"))
            .await
            .expect("a write");
        let reader = &mut readers[value as usize % 3];
        assert_eq!(
            reader.value("SELECT v FROM t").await.expect("a read"),
            value.to_string()
        );
    }

    a_replica_that_cannot_follow_is_left(&cluster, primary, &mut writer, &mut readers[0]).await;
    cluster.wait_until_whole(SOON).await;
    a_node_that_is_cut_off_reads_nothing(&cluster, near, &mut writer).await;
    cluster.stop();
}

/// Somebody holds a lock on every replica, behind which its applier waits.
async fn a_replica_that_cannot_follow_is_left(
    cluster: &Cluster,
    primary: NodeId,
    writer: &mut Sql,
    reader: &mut Sql,
) {
    let mut locks = Vec::new();
    for replica in cluster.others(primary) {
        let mut root = cluster.node(replica).root().await;
        root.run("LOCK TABLES app.t READ")
            .await
            .expect("lock the table");
        locks.push(root);
    }
    writer.run("UPDATE t SET v = -1").await.expect("a write");
    let began = Instant::now();
    let error = reader
        .value("SELECT v FROM t")
        .await
        .expect_err("no old row")
        .to_string();
    assert!(error.contains(messages::READ_TOO_STALE), "{error}");
    assert!(began.elapsed() < ERROR_MAX, "{:?}", began.elapsed());

    let port = cluster.node(cluster.others(primary)[0]).ports.read_only;
    let mut next = Sql::port(port).await.expect("the primary serves it");
    assert_eq!(next.value("SELECT v FROM t").await.expect("a read"), "-1");
    println!(
        "the new row came {:?} after the first question",
        began.elapsed()
    );
}

async fn a_node_that_is_cut_off_reads_nothing(cluster: &Cluster, node: NodeId, writer: &mut Sql) {
    let port = cluster.node(node).ports.read_only;
    let own = cluster.node(node).ports.mysql.to_string();
    let mut reader = None;
    let found = eventually(SOON, async || {
        let Ok(mut sql) = Sql::port(port).await else {
            return false;
        };
        let is_own = sql
            .value("SELECT @@port")
            .await
            .is_ok_and(|port| port == own);
        reader = Some(sql);
        is_own
    });
    assert!(found.await, "its own replica serves the port");
    let mut reader = reader.expect("a session");
    cluster.links.isolate(node, true);
    writer
        .run("UPDATE t SET v = -2")
        .await
        .expect("a write of the others");
    let began = Instant::now();
    let error = reader
        .value("SELECT v FROM t")
        .await
        .expect_err("no old row");
    println!("cut off: {error}");
    assert!(began.elapsed() < ERROR_MAX, "{:?}", began.elapsed());
    cluster.links.heal();
    let reads = eventually(SOON, async || match Sql::port(port).await {
        Ok(mut sql) => sql.value("SELECT v FROM t").await.is_ok_and(|v| v == "-2"),
        Err(_) => false,
    });
    assert!(reads.await, "it reads again");
}
