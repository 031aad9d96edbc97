//! A session whose statements do not show all of its state is closed when that state is lost.

use std::time::Duration;

use quorate_tests::{Cluster, SqlError, can_log_in, eventually, mysql};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A proxy learns the password from a login with TLS, which `SqlClient` does not use.
async fn teach_password(cluster: &Cluster) {
    for port in cluster.read_write_ports() {
        assert!(can_log_in(&mysql().await, ("app", "app"), port, "REQUIRED"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_that_a_procedure_opens_is_not_continued() {
    let (mut cluster, _certs) =
        Cluster::start_with_session_migration("hidden-begin", BINARY, "").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let (entry, mut root) = (
        cluster.others(primary)[0],
        cluster.node(primary).root().await,
    );
    root.run_all(&[
        "CREATE TABLE app.t (id INT PRIMARY KEY)",
        "CREATE PROCEDURE app.p(s INT) BEGIN START TRANSACTION; INSERT INTO t VALUES (1); DO SLEEP(s); END",
    ])
    .await;
    // A call pins its session until the node has listed the procedure, as it does at its start.
    cluster.kill_node(entry).await;
    cluster.node_mut(entry).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    teach_password(&cluster).await;
    let mut session = cluster.connect(entry).await;
    let client = tokio::spawn(async move {
        (
            session.run("CALL p(20)").await,
            session.run("INSERT INTO t VALUES (2)").await,
        )
    });
    let sleeping = "SELECT COUNT(*) FROM performance_schema.processlist WHERE STATE = 'User sleep'";
    assert!(
        eventually(TIMEOUT, async || root
            .value(sleeping)
            .await
            .is_ok_and(|count| count == "1"))
        .await
    );
    cluster.kill_node(primary).await;
    let (call, rest) = client.await.expect("join the client");
    assert!(
        call.expect_err("the call fails")
            .to_string()
            .contains("during the call")
    );
    assert!(matches!(rest, Err(SqlError::Unknown(_))), "{rest:?}");
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_id_that_a_default_has_stored_does_not_change() {
    let (cluster, _certs) = Cluster::start_with_session_migration("stored-id", BINARY, "").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    teach_password(&cluster).await;
    let [entry, next] = cluster.others(primary)[..] else {
        panic!("expected three nodes");
    };
    let create = "CREATE TABLE t (id INT PRIMARY KEY, owner BIGINT DEFAULT (CONNECTION_ID()))";
    cluster
        .connect(entry)
        .await
        .run_all(&[create, "CREATE TABLE u (id INT PRIMARY KEY)"])
        .await;
    cluster.wait_until_healthy(TIMEOUT).await;
    let (mut session, mut other) = (cluster.connect(entry).await, cluster.connect(entry).await);
    session.run_all(&["INSERT INTO t (id) VALUES (1)"]).await;
    other.run_all(&["INSERT INTO u VALUES (1)"]).await;
    cluster.switch_over(next).await;
    other.run_all(&["DO CONNECTION_ID()"]).await;
    let found = session
        .value("SELECT COUNT(*) FROM t WHERE owner = CONNECTION_ID()")
        .await;
    assert!(found.is_err(), "{found:?}");
    cluster.stop();
}
