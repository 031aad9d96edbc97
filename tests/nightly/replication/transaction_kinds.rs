//! Every kind of write that MySQL allows reaches all servers unchanged, before and after a failover. Unsafe kinds are
//! refused.

mod kinds;

use std::path::Path;
use std::time::Duration;

use kinds::{
    DEFINITION_QUERIES, KINDS, STATEMENT_FORMAT_WRITES, TransactionKind, UNSAFE_STATEMENTS,
};
use quorate_tests::{
    Cluster, ClusterOptions, Signal, SqlClient, SqlError, assert_servers_equal, eventually,
    messages,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The number of statements in the longest transaction.
const LONG_TXN_STATEMENTS: u32 = 3000;

/// Warnings that this test causes.
const EXPECTED_WARNINGS: &[&str] = &[
    // The node warns that an account with all privileges can bypass the Raft log.
    "'admin'@'%'",
    // One of the account statements creates it, and it cannot log in through the ports.
    "'kinds_c'@'localhost'",
];

async fn connect_as_admin(port: u16) -> SqlClient {
    let session = SqlClient::connect_as(port, "admin", Some("admin"), Some("kinds")).await;
    session.expect("failed to log in as admin on the read-write port")
}

async fn create_schema(cluster: &Cluster, primary: NodeId) {
    let socket = cluster.node(primary).socket();
    let mut root = SqlClient::connect_root(&socket)
        .await
        .expect("failed to connect as root on the Unix socket");
    root.run_all(&[
        "CREATE USER admin@'%' IDENTIFIED BY 'admin'",
        "GRANT ALL ON *.* TO admin@'%' WITH GRANT OPTION",
        "CREATE DATABASE kinds",
    ])
    .await;
}

async fn write_kind(kind: &TransactionKind, port: u16) {
    let mut sql = connect_as_admin(port).await;
    for statement in kind.statements {
        let written = sql.run_within(statement, TIMEOUT).await;
        written.unwrap_or_else(|error| panic!("{}: {statement:.90}: {error}", kind.name));
    }
}

async fn write_many_statements(port: u16) {
    let mut sql = connect_as_admin(port).await;
    let table = "CREATE TABLE many (id INT PRIMARY KEY)";
    sql.run(table).await.expect(table);
    sql.run("BEGIN")
        .await
        .expect("failed to begin a transaction");
    for id in 0..LONG_TXN_STATEMENTS {
        let statement = format!("INSERT INTO many VALUES ({id})");
        sql.run_within(&statement, TIMEOUT)
            .await
            .expect("failed to insert a row in the long transaction");
    }
    sql.run_within("COMMIT", TIMEOUT)
        .await
        .expect("failed to commit the transaction");
}

/// Writes with `binlog_format` set to `STATEMENT` and `MIXED`. Returns false if the server no
/// longer has that deprecated variable.
async fn write_as_statements(port: u16) -> bool {
    let mut sql = connect_as_admin(port).await;
    let table = "CREATE TABLE stated (id INT AUTO_INCREMENT PRIMARY KEY, v TEXT)";
    sql.run(table).await.expect(table);
    for format in ["STATEMENT", "MIXED"] {
        let set_format = format!("SET SESSION binlog_format = '{format}'");
        match sql.run(&set_format).await {
            Ok(()) => {}
            Err(SqlError::Server { code: 1193, .. }) => return false,
            Err(error) => panic!("{format}: {error}"),
        }
        for statement in STATEMENT_FORMAT_WRITES {
            let written = sql.run_within(statement, TIMEOUT).await;
            written.unwrap_or_else(|error| panic!("{format}: {statement}: {error}"));
        }
    }
    true
}

/// Waits until each replica has restarted replication because of a statement-format transaction,
/// and is healthy again.
async fn wait_for_replication_restart(cluster: &Cluster, primary: NodeId) {
    for replica in cluster.others(primary) {
        let log = cluster.node(replica).log();
        let is_logged = eventually(TIMEOUT, async || {
            let log = std::fs::read_to_string(&log).expect("failed to read the node's log file");
            log.contains(messages::STATEMENT_FORMAT_TRANSACTION)
        });
        assert!(
            is_logged.await,
            "node {replica} did not report a statement-format transaction"
        );
    }
    cluster.wait_until_healthy(2 * TIMEOUT).await;
}

/// Waits until the one-time scheduled event has run and was dropped. After a failover between those
/// two steps, the next primary would run it again.
async fn wait_for_scheduled_event(port: u16) {
    let mut sql = connect_as_admin(port).await;
    let is_dropped = eventually(TIMEOUT, async || {
        let remaining = "SELECT COUNT(*) FROM information_schema.events WHERE event_name = 'tick'";
        sql.value(remaining).await.is_ok_and(|count| count == "0")
    });
    assert!(is_dropped.await, "the scheduled event did not run");
}

async fn assert_unsafe_kinds_refused(port: u16) {
    let mut sql = connect_as_admin(port).await;
    for (statement, expected) in UNSAFE_STATEMENTS {
        match sql.run_within(statement, TIMEOUT).await {
            Err(SqlError::Server { code, .. }) if code == *expected => {}
            other => panic!("{statement}: {other:?}"),
        }
    }
}

/// Prepares an XA transaction and disconnects, so that it can be committed after the failover.
async fn leave_prepared(port: u16) {
    let mut sql = connect_as_admin(port).await;
    for statement in [
        "XA START 'pending', 'over a failover'",
        "INSERT INTO xa VALUES (5)",
        "XA END 'pending', 'over a failover'",
        "XA PREPARE 'pending', 'over a failover'",
    ] {
        sql.run_within(statement, TIMEOUT).await.expect(statement);
    }
}

async fn commit_prepared(port: u16) {
    let mut last_error = String::new();
    let committed = eventually(TIMEOUT, async || {
        let statement = "XA COMMIT 'pending', 'over a failover'";
        match connect_as_admin(port)
            .await
            .run_within(statement, TIMEOUT)
            .await
        {
            Ok(()) => true,
            Err(error) => {
                last_error = error.to_string();
                false
            }
        }
    });
    assert!(committed.await, "{last_error}");
}

/// Kills a replica's mysqld, and asserts that it recovers with the same data as the others: it must
/// not forget an executed transaction and apply it twice. The caller's log check rules out a clone.
async fn check_replica_crash(cluster: &Cluster) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let replica = cluster.node(cluster.others(primary)[0]);
    let killed = replica
        .mysqld_pid()
        .expect("the replica's mysqld is not running");
    replica.signal_mysqld(Signal::KILL);
    let started = eventually(TIMEOUT, async || {
        replica.mysqld_pid().is_some_and(|pid| pid != killed)
    });
    assert!(started.await, "the replica's mysqld was not restarted");
    cluster.wait_until_healthy(2 * TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
}

async fn query_server(socket: &Path, query: &str) -> Result<Vec<Vec<String>>, SqlError> {
    let mut sql = SqlClient::connect_root(socket).await?;
    sql.run("USE kinds").await?;
    sql.rows(query).await
}

/// Asserts that every server returns the expected results for all transaction kinds, and has the
/// same object definitions.
async fn assert_all_replicated(cluster: &Cluster) {
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let sockets = cluster.sockets();
    for kind in KINDS {
        for (query, expected) in kind.checks {
            for socket in &sockets {
                let rows = query_server(socket, query).await.expect(query);
                assert_eq!(rows, [[(*expected).to_owned()]], "{}: {query}", kind.name);
            }
        }
    }
    for query in DEFINITION_QUERIES {
        let first = query_server(&sockets[0], query).await.expect(query);
        assert!(
            !first.is_empty(),
            "the query returned no definitions to compare: {query}"
        );
        for socket in &sockets[1..] {
            let other = query_server(socket, query).await.expect(query);
            assert_eq!(other, first, "{}: {query}", socket.display());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_kinds_replicate_across_a_failover() {
    let binary = BINARY;
    let cluster = Cluster::start("every-kind", binary, ClusterOptions::default()).await;
    let old = cluster.wait_for_primary(TIMEOUT).await;
    create_schema(&cluster, old).await;
    let ports = cluster.read_write_ports();
    for (kind, port) in KINDS.iter().zip(ports.iter().cycle()) {
        write_kind(kind, *port).await;
    }
    write_many_statements(ports[0]).await;
    if write_as_statements(ports[1]).await {
        wait_for_replication_restart(&cluster, old).await;
    } else {
        println!("skipping statement-format writes: this server has no `binlog_format`");
    }
    assert_unsafe_kinds_refused(ports[2]).await;
    wait_for_scheduled_event(ports[0]).await;
    leave_prepared(ports[0]).await;

    cluster.node(old).signal_mysqld(Signal::KILL);
    let failed_over = eventually(TIMEOUT, async || {
        cluster
            .primary()
            .await
            .is_some_and(|primary| primary != old)
    });
    assert!(failed_over.await, "no other node became the primary");
    cluster.wait_until_healthy(2 * TIMEOUT).await;
    for port in cluster.read_write_ports() {
        let prepared = connect_as_admin(port)
            .await
            .rows("XA RECOVER")
            .await
            .expect("failed to run `XA RECOVER`");
        assert_eq!(prepared.len(), 1, "{prepared:?}");
    }
    commit_prepared(cluster.read_write_ports()[0]).await;
    assert_all_replicated(&cluster).await;
    for socket in cluster.sockets() {
        let remaining = query_server(&socket, "XA RECOVER")
            .await
            .expect("failed to run `XA RECOVER`");
        assert_eq!(remaining, [] as [Vec<String>; 0], "{}", socket.display());
    }

    // Replicated objects must be as usable on the new primary as on the server that created them.
    let mut sql = connect_as_admin(cluster.read_write_ports()[0]).await;
    for statement in [
        "CALL make('again', 2)",
        "UPDATE documents SET d = JSON_SET(d, '$.again', 1)",
        "DELETE FROM keyless WHERE a IS NULL",
        "INSERT INTO exchanged VALUES (25, 5, 'later')",
        "DROP USER kinds_a@'%'",
    ] {
        let written = sql.run_within(statement, TIMEOUT).await;
        written.unwrap_or_else(|error| panic!("{statement}: {error}"));
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    check_replica_crash(&cluster).await;
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    cluster.stop();
}
