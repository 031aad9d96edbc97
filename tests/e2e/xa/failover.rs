//! A prepared XA transaction can be finished on the next primary, after a switchover and after a crash, without
//! restarting a server.

use std::time::Duration;

use quorate_tests::{Cluster, Options, Signal, Sql, assert_servers_equal, eventually};
use quorate_types::NodeId;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
#[tokio::test(flavor = "multi_thread")]
async fn prepared_transaction_survives_switchover_and_crash() {
    let cluster = Cluster::start("prepared", PROGRAM, Options::default()).await;
    let first = cluster.wait_for_primary(SOON).await;
    let second = cluster.others(first)[0];
    let table = "CREATE TABLE app.xa (id INT PRIMARY KEY)";
    root(&cluster, first).await.run(table).await.expect(table);
    prepare(&cluster, first, 1).await;
    is_prepared_everywhere(&cluster, 1).await;
    cluster.wait_until_whole(SOON).await;
    let to = second.to_string();
    let answer = cluster.ask(first, &["switchover", "--to", &to]).await;
    answer.expect("the switchover failed");
    assert_eq!(cluster.wait_for_primary(SOON).await, second);
    end(&cluster, second, 1).await;

    prepare(&cluster, second, 2).await;
    is_prepared_everywhere(&cluster, 2).await;
    cluster.wait_until_whole(SOON).await;
    cluster.node(second).signal_mysqld(Signal::KILL);
    let moved = eventually(SOON, async || {
        let now = cluster.primary().await;
        now.is_some_and(|now| now != second)
    });
    assert!(moved.await, "no other node became the primary");
    let third = cluster.wait_for_primary(SOON).await;
    end(&cluster, third, 2).await;
    let unexpected = cluster.unexpected_log_lines(&[]);
    assert!(unexpected.is_empty(), "{unexpected:#?}");
    cluster.stop();
}

async fn root(cluster: &Cluster, node: NodeId) -> Sql {
    let socket = cluster.node(node).socket();
    Sql::socket(&socket).await.expect("failed to connect as root")
}

/// Prepares an XA transaction that inserts a row, and disconnects without committing it.
async fn prepare(cluster: &Cluster, primary: NodeId, id: u32) {
    let mut sql = root(cluster, primary).await;
    for statement in [
        format!("XA START 'row {id}'"),
        format!("INSERT INTO app.xa VALUES ({id})"),
        format!("XA END 'row {id}'"),
        format!("XA PREPARE 'row {id}'"),
    ] {
        sql.run_within(&statement, SOON).await.expect(&statement);
    }
}

async fn is_prepared_everywhere(cluster: &Cluster, id: u32) {
    for socket in cluster.sockets() {
        let prepared = eventually(SOON, async || {
            let Ok(mut sql) = Sql::socket(&socket).await else {
                return false;
            };
            let found = sql.rows("XA RECOVER").await;
            found.is_ok_and(|rows| rows.len() == 1 && rows[0][3] == format!("row {id}"))
        });
        assert!(prepared.await, "{}: XA transaction 'row {id}' is not prepared", socket.display());
    }
}

/// Commits the prepared transaction, and checks that every server has its row and no prepared
/// transaction.
async fn end(cluster: &Cluster, primary: NodeId, id: u32) {
    let mut sql = root(cluster, primary).await;
    let commit = format!("XA COMMIT 'row {id}'");
    sql.run_within(&commit, SOON).await.expect(&commit);
    cluster.wait_until_whole(SOON).await;
    assert_servers_equal(&cluster.sockets(), SOON).await;
    for socket in cluster.sockets() {
        let mut sql = Sql::socket(&socket).await.expect("failed to connect as root");
        let rows = sql.value("SELECT COUNT(*) FROM app.xa").await;
        assert_eq!(rows.expect("failed to count the rows"), id.to_string());
        let left = sql.rows("XA RECOVER").await.expect("XA RECOVER failed");
        assert_eq!(left.len(), 0, "{}", socket.display());
    }
}
