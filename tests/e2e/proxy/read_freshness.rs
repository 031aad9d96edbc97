//! With `read_only.freshness`, a read on a replica sees every row that was acknowledged before it through any node. If
//! that is impossible it fails; it never returns stale rows.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, EntryPoint, SqlClient, eventually, messages};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const WRITES: u64 = 300;
/// The time within which a read must fail: one second for the read's own wait, plus a margin for a
/// busy machine.
const MAX_ERROR_DELAY: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread")]
async fn reads_see_acknowledged_writes_or_fail() {
    let options = ClusterOptions {
        config: "[read_only]\nfreshness = \"linearizable\"\n".to_owned(),
        entry: EntryPoint::for_test("fresh-reads"),
        port_certificate: false,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("fresh-reads", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let [read_node, write_node] = cluster.others(primary)[..] else {
        panic!("expected three nodes")
    };
    let mut writer = cluster.connect(write_node).await;
    writer
        .run("CREATE TABLE t (id INT PRIMARY KEY, v INT)")
        .await
        .expect("failed to create the table");
    writer
        .run("INSERT INTO t VALUES (1, 0)")
        .await
        .expect("failed to insert the row");
    cluster.wait_until_healthy(TIMEOUT).await;

    // Open a session on each node's read-only port. The primary's port routes it to a replica on
    // another node.
    let mut readers = Vec::new();
    for node in [read_node, write_node, primary] {
        let mut reader = SqlClient::connect(cluster.node(node).ports.read_only)
            .await
            .expect("failed to connect a reader");
        let port = reader.value("SELECT @@port").await.expect("query failed");
        assert_ne!(
            port,
            cluster.node(primary).ports.mysql.to_string(),
            "the primary serves a read-only session"
        );
        readers.push(reader);
    }
    // Each change of this shared setting makes the replicas restart their appliers.
    let mut root = cluster.node(primary).root().await;
    for mode in ["NO_ENGINE_SUBSTITUTION", "STRICT_ALL_TABLES"].repeat(3) {
        root.run_all(&[&format!("SET GLOBAL sql_mode = '{mode}'")])
            .await;
        for reader in &mut readers {
            let has_arrived = eventually(TIMEOUT, async || {
                reader
                    .value("SELECT @@GLOBAL.sql_mode")
                    .await
                    .expect("read failed")
                    == mode
            });
            assert!(has_arrived.await, "a replica did not get the setting");
        }
    }
    for value in 1..=WRITES {
        writer
            .run(&format!("UPDATE t SET v = {value}"))
            .await
            .expect("failed to update the row");
        let reader = &mut readers[value as usize % 3];
        assert_eq!(
            reader.value("SELECT v FROM t").await.expect("read failed"),
            value.to_string()
        );
    }

    check_blocked_replicas(&cluster, primary, &mut writer, &mut readers[0]).await;
    cluster.wait_until_healthy(TIMEOUT).await;
    check_isolated_node(&cluster, read_node, &mut writer).await;
    cluster.stop();
}

/// Returns the read's error. Only a standalone proxy can migrate this cluster's sessions, and reads `current` instead.
async fn read_from_stale_replica(
    cluster: &Cluster,
    reader: &mut SqlClient,
    current: &str,
) -> Option<String> {
    let result = reader.value("SELECT v FROM t").await;
    let expected = cluster.entry_proxy.as_ref().map(|_| current);
    assert_eq!(result.as_deref().ok(), expected, "{result:?}");
    result.err().map(|error| error.to_string())
}

/// Blocks the applier of every replica with a table lock. An existing read session must then fail,
/// and a new one must be served by the primary.
async fn check_blocked_replicas(
    cluster: &Cluster,
    primary: NodeId,
    writer: &mut SqlClient,
    reader: &mut SqlClient,
) {
    let mut locks = Vec::new();
    for replica in cluster.others(primary) {
        let mut root = cluster.node(replica).root().await;
        root.run("LOCK TABLES app.t READ")
            .await
            .expect("failed to lock the table");
        locks.push(root);
    }
    writer
        .run("UPDATE t SET v = -1")
        .await
        .expect("update failed");
    let start = Instant::now();
    if let Some(error) = read_from_stale_replica(cluster, reader, "-1").await {
        assert!(error.contains(messages::READ_TOO_STALE), "{error}");
    }
    assert!(start.elapsed() < MAX_ERROR_DELAY, "{:?}", start.elapsed());

    let port = cluster.node(cluster.others(primary)[0]).ports.read_only;
    let mut next = SqlClient::connect(port)
        .await
        .expect("failed to open a new read session");
    assert_eq!(
        next.value("SELECT v FROM t").await.expect("read failed"),
        "-1"
    );
    println!(
        "the new row was read {:?} after the first attempt",
        start.elapsed()
    );
}

/// Isolates a node. Reads on its own replica must fail until the partition heals.
async fn check_isolated_node(cluster: &Cluster, node: NodeId, writer: &mut SqlClient) {
    let port = cluster.node(node).ports.read_only;
    let local_port = cluster.node(node).ports.mysql.to_string();
    let mut reader = None;
    let found = eventually(TIMEOUT, async || {
        let Ok(mut sql) = SqlClient::connect(port).await else {
            return false;
        };
        let is_local = sql
            .value("SELECT @@port")
            .await
            .is_ok_and(|port| port == local_port);
        reader = Some(sql);
        is_local
    });
    assert!(found.await, "no session reached the node's own replica");
    let mut reader = reader.expect("no session was opened");
    cluster.links.isolate(node, true);
    writer
        .run("UPDATE t SET v = -2")
        .await
        .expect("failed to commit with two of three nodes");
    let start = Instant::now();
    read_from_stale_replica(cluster, &mut reader, "-2").await;
    assert!(start.elapsed() < MAX_ERROR_DELAY, "{:?}", start.elapsed());
    cluster.links.heal();
    let resumed = eventually(TIMEOUT, async || match SqlClient::connect(port).await {
        Ok(mut sql) => sql.value("SELECT v FROM t").await.is_ok_and(|v| v == "-2"),
        Err(_) => false,
    });
    assert!(
        resumed.await,
        "reads did not resume after the partition healed"
    );
}
