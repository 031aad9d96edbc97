//! Writes in autocommit mode that are waiting for a lock when their primary is replaced. The proxy
//! retries them if their server survived, and never mistakes another connection's commit for theirs.

use std::time::Duration;

use quorate_tests::{Cluster, Signal, SqlClient, SqlError, can_log_in, eventually, mysql};
use quorate_types::NodeId;
use tokio::task::JoinHandle;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const SETUP: [&str; 2] = [
    "CREATE TABLE t (id INT PRIMARY KEY, v INT)",
    "INSERT INTO t VALUES (1, 0), (2, 0), (3, 0)",
];

/// A statement that is running in its own session.
struct RunningWrite {
    connection: String,
    result: JoinHandle<Result<(), SqlError>>,
}

#[tokio::test(flavor = "multi_thread")]
async fn write_is_retried_only_if_it_is_certainly_safe() {
    let (cluster, _certs) = Cluster::start_with_session_migration("lost-writes", BINARY, "").await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let [entry, second] = cluster.others(first)[..] else {
        panic!("expected three nodes");
    };
    let port = cluster.node(entry).ports.read_write;
    // The proxy learns the password from a login with TLS, which `SqlClient` does not use.
    assert!(can_log_in(&mysql().await, ("app", "app"), port, "REQUIRED"));
    SqlClient::connect(port)
        .await
        .expect("connect")
        .run_all(&SETUP)
        .await;
    cluster.wait_until_healthy(TIMEOUT).await;

    // After a switchover each write is retried once, even if a replay has used its connection id.
    let _holder = lock_rows(port).await;
    let mut writes = Vec::new();
    for (sql, is_prepared) in [
        ("UPDATE t SET v = v + 1 WHERE id = 1", false),
        ("UPDATE t SET v = v + 1 WHERE id = 2", true),
    ] {
        writes.push(start_write(&cluster, first, port, sql, is_prepared).await);
    }
    let replay = [
        "SET original_commit_timestamp = 1",
        "INSERT INTO t VALUES (11, 0)",
    ];
    write_as(&cluster, first, &writes[0].connection, &replay).await;
    cluster.switch_over(second).await;
    for write in writes {
        write
            .result
            .await
            .expect("join the client")
            .expect("the write was not retried");
    }
    cluster.wait_until_healthy(TIMEOUT).await;

    // After an unexplained crash no write is retried, and a commit of another connection is not the write's.
    let _holder = lock_rows(port).await;
    let plain = start_write(&cluster, second, port, "DELETE FROM t WHERE id = 1", false).await;
    let mut confused = Vec::new();
    for (sql, other) in [
        (
            "INSERT INTO t VALUES (4 + 1, 0)",
            "INSERT INTO t VALUES (12, 0)",
        ),
        (
            "UPDATE t SET v = 9 WHERE id = 1 + 1",
            "UPDATE t SET v = 9 WHERE id = 11",
        ),
    ] {
        let write = start_write(&cluster, second, port, sql, false).await;
        write_as(&cluster, second, &write.connection, &[other]).await;
        confused.push(write);
    }
    cluster.node(second).signal_mysqld(Signal::SYS);
    let result = plain.result.await.expect("join the client");
    assert!(
        matches!(result, Err(SqlError::Server { code: 1213, .. })),
        "{result:?}"
    );
    for write in confused {
        let result = write.result.await.expect("join the client");
        assert!(matches!(result, Err(SqlError::Unknown(_))), "{result:?}");
    }
    let mut sql = SqlClient::connect(port).await.expect("connect");
    let rows = sql.rows("SELECT * FROM t ORDER BY id").await.expect("read");
    assert_eq!(
        rows,
        [["1", "1"], ["2", "1"], ["3", "0"], ["11", "9"], ["12", "0"]]
    );
    cluster.stop();
}

/// Opens a transaction that locks the rows 1 and 2, and the key 5.
async fn lock_rows(port: u16) -> SqlClient {
    let mut holder = SqlClient::connect(port).await.expect("connect");
    let locks = [
        "BEGIN",
        "SELECT * FROM t WHERE id = 1 FOR UPDATE",
        "SELECT * FROM t WHERE id = 2 FOR UPDATE",
        "INSERT INTO t VALUES (5, 5)",
    ];
    holder.run_all(&locks).await;
    holder
}

/// Sends a statement in a new session, and waits until the primary is running it.
async fn start_write(
    cluster: &Cluster,
    primary: NodeId,
    port: u16,
    sql: &'static str,
    is_prepared: bool,
) -> RunningWrite {
    let mut session = SqlClient::connect(port).await.expect("connect");
    let result = tokio::spawn(async move {
        match is_prepared {
            true => session.run_prepared(sql).await,
            false => session.run(sql).await,
        }
    });
    let mut root = cluster.node(primary).root().await;
    let find = format!(
        "SELECT id FROM performance_schema.processlist WHERE info = '{sql}' AND command <> 'Prepare'"
    );
    let mut connection = None;
    eventually(TIMEOUT, async || {
        connection = root.value(&find).await.ok();
        connection.is_some()
    })
    .await;
    RunningWrite {
        connection: connection.expect("the primary is not running the statement"),
        result,
    }
}

/// Runs statements as `root`, with the id of another connection.
async fn write_as(cluster: &Cluster, primary: NodeId, connection: &str, statements: &[&str]) {
    let mut root = cluster.node(primary).root().await;
    let set_id = format!("SET pseudo_thread_id = {connection}");
    root.run_all(&["USE app", set_id.as_str()]).await;
    root.run_all(statements).await;
}
