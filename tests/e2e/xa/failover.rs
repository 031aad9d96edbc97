//! A prepared XA transaction can be finished on the next primary, after a switchover and after a crash, without
//! restarting a server.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, Signal, SqlClient, assert_servers_equal, eventually};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
#[tokio::test(flavor = "multi_thread")]
async fn prepared_transaction_survives_switchover_and_crash() {
    let cluster = Cluster::start("prepared", BINARY, ClusterOptions::default()).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let second = cluster.others(first)[0];
    let table = "CREATE TABLE app.xa (id INT PRIMARY KEY)";
    connect_root(&cluster, first)
        .await
        .run(table)
        .await
        .expect(table);
    prepare_xa(&cluster, first, 1).await;
    wait_until_prepared(&cluster, 1).await;
    cluster.wait_until_healthy(TIMEOUT).await;
    let to = second.to_string();
    let result = cluster
        .run_command(first, &["switchover", "--to", &to])
        .await;
    result.expect("the switchover failed");
    assert_eq!(cluster.wait_for_primary(TIMEOUT).await, second);
    commit_and_check(&cluster, second, 1).await;

    prepare_xa(&cluster, second, 2).await;
    wait_until_prepared(&cluster, 2).await;
    cluster.wait_until_healthy(TIMEOUT).await;
    cluster.node(second).signal_mysqld(Signal::KILL);
    let moved = eventually(TIMEOUT, async || {
        let current = cluster.primary().await;
        current.is_some_and(|current| current != second)
    });
    assert!(moved.await, "no other node became the primary");
    let third = cluster.wait_for_primary(TIMEOUT).await;
    commit_and_check(&cluster, third, 2).await;
    let unexpected = cluster.unexpected_log_lines(&[]);
    assert!(unexpected.is_empty(), "{unexpected:#?}");
    cluster.stop();
}

async fn connect_root(cluster: &Cluster, node: NodeId) -> SqlClient {
    let socket = cluster.node(node).socket();
    SqlClient::connect_root(&socket)
        .await
        .expect("failed to connect as root")
}

/// Prepares an XA transaction that inserts a row, and disconnects without committing it.
async fn prepare_xa(cluster: &Cluster, primary: NodeId, id: u32) {
    let mut sql = connect_root(cluster, primary).await;
    for statement in [
        format!("XA START 'row {id}'"),
        format!("INSERT INTO app.xa VALUES ({id})"),
        format!("XA END 'row {id}'"),
        format!("XA PREPARE 'row {id}'"),
    ] {
        sql.run_within(&statement, TIMEOUT).await.expect(&statement);
    }
}

async fn wait_until_prepared(cluster: &Cluster, id: u32) {
    for socket in cluster.sockets() {
        let prepared = eventually(TIMEOUT, async || {
            let Ok(mut sql) = SqlClient::connect_root(&socket).await else {
                return false;
            };
            let found = sql.rows("XA RECOVER").await;
            found.is_ok_and(|rows| rows.len() == 1 && rows[0][3] == format!("row {id}"))
        });
        assert!(
            prepared.await,
            "{}: XA transaction 'row {id}' is not prepared",
            socket.display()
        );
    }
}

/// Commits the prepared transaction, and checks that every server has its row and no prepared
/// transaction.
async fn commit_and_check(cluster: &Cluster, primary: NodeId, id: u32) {
    let mut sql = connect_root(cluster, primary).await;
    let commit = format!("XA COMMIT 'row {id}'");
    sql.run_within(&commit, TIMEOUT).await.expect(&commit);
    cluster.wait_until_healthy(TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    for socket in cluster.sockets() {
        let mut sql = SqlClient::connect_root(&socket)
            .await
            .expect("failed to connect as root");
        let rows = sql.value("SELECT COUNT(*) FROM app.xa").await;
        assert_eq!(rows.expect("failed to count the rows"), id.to_string());
        let remaining = sql.rows("XA RECOVER").await.expect("XA RECOVER failed");
        assert_eq!(remaining.len(), 0, "{}", socket.display());
    }
}
