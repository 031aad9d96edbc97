//! A replication applier that makes no progress is reported, and repaired by the least disruptive
//! action that works.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, Signal, SqlClient, assert_servers_equal, eventually, messages,
    wait_for,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Leaves a metadata lock with a prepared XA transaction, which only a restart of mysqld releases.
const LOCK_WITHOUT_SESSION: &[&str] = &[
    "SET sql_log_bin = 0",
    "XA START 'x'",
    "SELECT * FROM app.t",
    "XA END 'x'",
    "XA PREPARE 'x'",
];
const BLOCKED_THREADS: &str =
    "SELECT SUM(state LIKE 'Waiting for table%') FROM performance_schema.processlist";

/// Starts a cluster in which readers may block an applier for ten seconds. Also returns the
/// primary's ID and a root session on it.
async fn start(name: &str, witness: Option<u64>) -> (Cluster, NodeId, SqlClient) {
    let options = ClusterOptions {
        config: "[read_only]\nmax_lag_s = 10\n".to_owned(),
        witness,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start(name, BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    let create = "CREATE TABLE app.t (id INT PRIMARY KEY, v INT)";
    root.run_all(&[create, "INSERT INTO app.t VALUES (1, 0)"])
        .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    (cluster, primary, root)
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_or_idle_applier_is_repaired_without_restarting_mysqld() {
    let (cluster, primary, mut root) = start("stalled-applier", None).await;
    let replicas = cluster.others(primary);
    let pids = || -> Vec<_> {
        replicas
            .iter()
            .map(|id| cluster.node(*id).mysqld_pid())
            .collect()
    };
    let pids_before = pids();
    let table_lock: &[&str] = &["LOCK TABLES app.t READ"];
    let row_lock: &[&str] = &["BEGIN", "SELECT * FROM app.t FOR SHARE"];
    let global_lock: &[&str] = &["FLUSH TABLES WITH READ LOCK"];
    let delay: &[&str] = &[
        "STOP REPLICA SQL_THREAD",
        "CHANGE REPLICATION SOURCE TO SOURCE_DELAY = 3600",
        "START REPLICA SQL_THREAD",
    ];
    for causes in [[table_lock, row_lock], [global_lock, delay]] {
        let mut bystander = cluster.node(replicas[0]).root().await;
        let mut sessions = Vec::new();
        for (replica, cause) in replicas.iter().zip(causes) {
            let mut session = cluster.node(*replica).root().await;
            session.run_all(cause).await;
            sessions.push(session);
        }
        root.run_all(&["UPDATE app.t SET v = v + 1"]).await;
        tokio::join!(
            wait_until_reported(&cluster, primary, replicas[0]),
            wait_until_reported(&cluster, primary, replicas[1]),
        );
        assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
        cluster.wait_until_healthy(TIMEOUT).await;
        assert_eq!(pids(), pids_before);
        let survived = bystander.run("DO 1").await;
        survived.expect("a session that did not block the applier was killed");
    }
    cluster.stop();
}

/// The applier's worker waits for the metadata lock of a prepared XA transaction, which has no
/// session that a promotion could kill.
#[tokio::test(flavor = "multi_thread")]
async fn stall_during_a_promotion_restarts_mysqld() {
    let (mut cluster, primary, mut root) = start("stalled-promotion", Some(3)).await;
    let replica = NodeId(3 - primary.0);
    let mut locker = cluster.node(replica).root().await;
    locker.run_all(LOCK_WITHOUT_SESSION).await;
    let pid = cluster.node(replica).mysqld_pid();
    let change = ["ALTER TABLE app.t COMMENT 'x'", "UPDATE app.t SET v = 1"];
    root.run_all(&change).await;
    cluster.kill_node(primary).await;
    cluster.wait_for_primary_among(&[replica], TIMEOUT).await;
    assert_ne!(cluster.node(replica).mysqld_pid(), pid);
    let mut root = cluster.node(replica).root().await;
    assert_eq!(
        root.value("SELECT v FROM app.t")
            .await
            .expect("failed to run the query"),
        "1"
    );
    cluster.stop();
}

/// A restarted sidecar stops the applier of the server that it adopts, and `STOP REPLICA` waits for the applier.
#[tokio::test(flavor = "multi_thread")]
async fn restarted_sidecar_repairs_a_stalled_applier() {
    let (mut cluster, primary, mut root) = start("stalled-adoption", None).await;
    let causes = [
        (LOCK_WITHOUT_SESSION, true),
        (&["LOCK TABLES app.t READ"], false),
    ];
    for (replica, (cause, needs_restart)) in cluster.others(primary).into_iter().zip(causes) {
        let node = cluster.node(replica);
        let (mut locker, mut observer) = (node.root().await, node.root().await);
        locker.run_all(cause).await;
        let pid = node.mysqld_pid();
        let change = [
            "ALTER TABLE app.t COMMENT 'x'",
            "UPDATE app.t SET v = v + 1",
        ];
        root.run_all(&change).await;
        let is_blocked = async || observer.value(BLOCKED_THREADS).await.as_deref() == Ok("1");
        assert!(eventually(TIMEOUT, is_blocked).await);
        cluster.node_mut(replica).kill();
        cluster.node_mut(replica).start(false);
        cluster.wait_until_healthy(2 * TIMEOUT).await;
        assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
        assert_eq!(cluster.node(replica).mysqld_pid() != pid, needs_restart);
    }
    cluster.stop();
}

/// A new setting needs a restart of the applier, which waits for its transaction, as it would for a long `ALTER TABLE`.
#[tokio::test(flavor = "multi_thread")]
async fn setting_that_waits_for_the_applier_occupies_one_connection() {
    const STOPS: &str =
        "SELECT COUNT(*) FROM performance_schema.processlist WHERE info LIKE 'STOP REPLICA%'";
    let (cluster, primary, mut root) = start("setting-behind-applier", None).await;
    let replica = cluster.node(cluster.others(primary)[0]);
    let (mut locker, mut observer) = (replica.root().await, replica.root().await);
    locker.run_all(&["LOCK TABLES app.t READ"]).await;
    root.run_all(&["UPDATE app.t SET v = 1"]).await;
    let is_blocked = async || observer.value(BLOCKED_THREADS).await.as_deref() == Ok("1");
    assert!(eventually(TIMEOUT, is_blocked).await);
    root.run_all(&["SET GLOBAL div_precision_increment = 6"])
        .await;
    let mut stops_max = 0;
    // The node kills the locker after ten seconds, and each attempt to stop the applier times out after two.
    let is_released = eventually(TIMEOUT, async || {
        let stops = observer.value(STOPS).await.expect(STOPS);
        stops_max = stops_max.max(stops.parse().expect("a count"));
        locker.run("DO 0").await.is_err()
    });
    assert!(is_released.await, "the reader still blocks the applier");
    assert_eq!(stops_max, 1);
    root.run_all(&["UPDATE app.t SET v = 2"]).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.wait_until_healthy(TIMEOUT).await;
    cluster.stop();
}

const HAS_PARTIAL_TRANSACTION: &str = "SELECT NOT GTID_SUBSET(PROCESSING_TRANSACTION, RECEIVED_TRANSACTION_SET) \
    FROM performance_schema.replication_applier_status_by_coordinator \
    JOIN performance_schema.replication_connection_status USING (CHANNEL_NAME)";

/// Commits a large transaction, and calls `interrupt` while the replica of `observer` has applied only its beginning.
async fn interrupt_transaction(
    root: &mut SqlClient,
    observer: &mut SqlClient,
    interrupt: impl AsyncFnOnce(&mut SqlClient),
) {
    let insert = "INSERT INTO app.large WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 600) \
                  SELECT i, REPEAT('x', 100000) FROM n";
    let create = "CREATE TABLE app.large (id INT PRIMARY KEY, body LONGBLOB)";
    root.run_all(&[create]).await;
    let watch = async {
        while observer
            .value(HAS_PARTIAL_TRANSACTION)
            .await
            .expect("failed to run the query")
            != "1"
        {}
        interrupt(observer).await;
    };
    let watch = tokio::time::timeout(2 * TIMEOUT, watch);
    let (inserted, interrupted) = tokio::join!(root.run(insert), watch);
    inserted.expect("failed to insert the rows");
    interrupted.expect("the replica never began to apply the transaction");
}

/// A shutdown of mysqld would wait a minute for the rest of the transaction.
#[tokio::test(flavor = "multi_thread")]
async fn stop_in_the_middle_of_a_transaction_does_not_wait_for_its_rest() {
    let (mut cluster, primary, mut root) = start("stop-partial-transaction", None).await;
    let replica = cluster.others(primary)[0];
    let mut observer = cluster.node(replica).root().await;
    let stop = async |observer: &mut SqlClient| {
        // The shutdown stops the receiver too, but the rest may have arrived by then.
        observer.run_all(&["STOP REPLICA IO_THREAD"]).await;
        let is_partial = observer.value(HAS_PARTIAL_TRANSACTION).await;
        assert_eq!(is_partial.as_deref(), Ok("1"));
        cluster.node(replica).signal(Signal::TERM);
    };
    interrupt_transaction(&mut root, &mut observer, stop).await;
    let exit = cluster.node_mut(replica).wait_for_exit(TIMEOUT).await;
    assert_eq!(exit, Some(true), "the node did not stop in time");
    cluster.node_mut(replica).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

/// The sidecar dies while the replica has received only part of a transaction. `STOP REPLICA` would
/// wait a minute for the rest.
#[tokio::test(flavor = "multi_thread")]
async fn sidecar_restart_in_the_middle_of_a_transaction_does_not_stall_the_replica() {
    let (mut cluster, primary, mut root) = start("partial-transaction", None).await;
    let replica = cluster.others(primary)[0];
    let mut observer = cluster.node(replica).root().await;
    let pid = cluster.node(replica).mysqld_pid();
    let kill_sidecar = async |_: &mut SqlClient| cluster.node_mut(replica).kill();
    interrupt_transaction(&mut root, &mut observer, kill_sidecar).await;
    assert_eq!(
        observer
            .value(HAS_PARTIAL_TRANSACTION)
            .await
            .expect("failed to run the query"),
        "1"
    );
    cluster.node_mut(replica).start(false);
    let count = "SELECT COUNT(*) FROM app.large";
    let applied = wait_for(TIMEOUT, async || {
        // The sidecar closes foreign sessions when it adopts the server.
        let mut session = cluster.node(replica).root().await;
        session.value(count).await.is_ok_and(|rows| rows == "600")
    });
    assert!(
        applied.await,
        "the replica did not apply the transaction after the sidecar restart"
    );
    assert_eq!(cluster.node(replica).mysqld_pid(), pid);
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

async fn wait_until_reported(cluster: &Cluster, at: NodeId, replica: NodeId) {
    let reported = eventually(TIMEOUT / 3, async || {
        let status = cluster.node(at).status().await;
        status.is_some_and(|status| {
            let node = status.node(replica);
            let message = node["message"].as_str().unwrap_or_default();
            node["healthy"] == false
                && message.contains(messages::APPLIER_STALLED)
                && status["survives"] == 0
        })
    });
    assert!(
        reported.await,
        "the status never reported the stalled applier of node {replica}"
    );
}
