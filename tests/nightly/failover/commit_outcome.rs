//! Tests `quorate outcome`. The primary is killed while many clients wait for their commits. For
//! each connection, the reported transactions must then be exactly those whose rows exist.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlClient, eventually, messages};
use quorate_types::NodeId;
use serde_json::Value;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const CLIENTS: u64 = 48;
const CREATE_TABLE: &str =
    "CREATE TABLE app.t (client INT, number INT, PRIMARY KEY (client, number))";

/// Test cases: the statements that one connection runs, and the number of binlog transactions that
/// they produce.
const TRANSACTION_KINDS: &[(&[&str], usize)] = &[
    (
        &["CREATE TABLE app.kinds (id INT PRIMARY KEY, v LONGBLOB)"],
        1,
    ),
    (
        &["BEGIN", "INSERT INTO app.kinds VALUES (1, '')", "ROLLBACK"],
        0,
    ),
    (
        &[
            "XA START 'x'",
            "INSERT INTO app.kinds VALUES (2, '')",
            "XA END 'x'",
            "XA PREPARE 'x'",
            "XA COMMIT 'x'",
        ],
        2,
    ),
    // This transaction is larger than a Raft log entry.
    (
        &["INSERT INTO app.kinds VALUES (3, REPEAT('x', 2000000))"],
        1,
    ),
    (
        &[
            "SET SESSION binlog_transaction_compression = ON",
            "INSERT INTO app.kinds VALUES (4, REPEAT('x', 9000))",
        ],
        1,
    ),
    (&["SELECT * FROM app.kinds", "FLUSH TABLES"], 1),
];

/// A client's own record of its commits at the time it lost its connection.
struct ClientRecord {
    number: u64,
    connection: String,
    acknowledged: u64,
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_learn_the_outcome_of_interrupted_commits() {
    let mut cluster = Cluster::start("commit-in-flight", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run(CREATE_TABLE).await.expect("create the table");
    let uuid = root
        .value("SELECT @@server_uuid")
        .await
        .expect("read the UUID");
    check_connection_attribution(&cluster, primary).await;

    let port = cluster.node(primary).ports.read_write;
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| tokio::spawn(write_until_disconnected(port, number)))
        .collect();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let other = cluster.others(primary)[0];
    let ongoing = query_outcome(&cluster, other, &uuid, "1000000").await;
    assert_eq!(
        (&ongoing["final"], &ongoing["accepted"]),
        (&Value::Bool(false), &Value::Array(vec![]))
    );

    cluster.kill_node(primary).await;
    let next = cluster
        .wait_for_primary_among(&cluster.others(primary), TIMEOUT)
        .await;
    let mut sql = cluster.connect(next).await;
    let mut unacknowledged = 0;
    for client in clients {
        let client = client.await.expect("join the client");
        let outcome = query_outcome(&cluster, other, &uuid, &client.connection).await;
        assert_eq!(outcome["final"], true, "{outcome}");
        let accepted = outcome["accepted"].as_array().map_or(0, Vec::len) as u64
            + outcome["left_out"].as_u64().expect("parse the count");
        let count = format!(
            "SELECT COUNT(*) FROM app.t WHERE client = {}",
            client.number
        );
        let rows: u64 = sql
            .value(&count)
            .await
            .expect("count the rows")
            .parse()
            .expect("parse the count");
        assert_eq!(accepted, rows, "client {}: {outcome}", client.number);
        let acknowledged = client.acknowledged;
        assert!(
            (acknowledged..=acknowledged + 1).contains(&rows),
            "{acknowledged} {rows}"
        );
        unacknowledged += rows - acknowledged;
    }
    println!("{unacknowledged} of {CLIENTS} clients had an accepted but unacknowledged commit");

    // The command line gives the same result as the HTTP API, even on the node that was killed.
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(TIMEOUT * 3).await;
    let args = ["outcome", "--server", &uuid, "--connection", "1000000"];
    let output = cluster
        .run_command(primary, &args)
        .await
        .expect("query the outcome");
    assert!(output.contains(messages::OUTCOME_FINAL), "{output}");
    cluster.stop();
}

/// Checks that every kind of transaction is attributed to the connection that ran it.
async fn check_connection_attribution(cluster: &Cluster, primary: NodeId) {
    for (statements, transactions) in TRANSACTION_KINDS {
        let mut root = cluster.node(primary).root().await;
        let connection = root
            .value("SELECT CONNECTION_ID()")
            .await
            .expect("read the connection ID");
        for sql in *statements {
            root.run(sql).await.expect(sql);
        }
        let outcome = query_outcome(cluster, primary, &primary.to_string(), &connection).await;
        let accepted = outcome["accepted"].as_array().expect("parse the list");
        assert_eq!(accepted.len(), *transactions, "{statements:?}: {outcome}");
        assert_eq!(outcome["unnamed"], 0, "{outcome}");
    }
}

/// Commits one row per transaction until the connection is lost.
async fn write_until_disconnected(port: u16, number: u64) -> ClientRecord {
    let mut sql = SqlClient::connect(port).await.expect("connect");
    let connection = sql
        .value("SELECT CONNECTION_ID()")
        .await
        .expect("read the connection ID");
    let mut acknowledged = 0;
    loop {
        let insert = format!("INSERT INTO t VALUES ({number}, {acknowledged})");
        let transaction = async {
            sql.run("BEGIN").await?;
            sql.run(&insert).await?;
            sql.run("COMMIT").await
        };
        if transaction.await.is_err() {
            return ClientRecord {
                number,
                connection,
                acknowledged,
            };
        }
        acknowledged += 1;
    }
}

/// Queries `/api/outcome` on node `at` for one connection to `server`.
async fn query_outcome(cluster: &Cluster, at: NodeId, server: &str, connection: &str) -> Value {
    let path = format!("/api/outcome?server={server}&connection={connection}");
    let (mut body, mut outcome) = (None, None);
    // Retry, because the node cannot determine the outcome until a Raft leader has been elected.
    let responded = eventually(TIMEOUT, async || {
        body = cluster.node(at).http_get(&path).await;
        outcome = body
            .as_ref()
            .and_then(|body| serde_json::from_str(body).ok());
        outcome.is_some()
    });
    assert!(responded.await, "node {at} returned no outcome: {body:?}");
    outcome.unwrap_or_default()
}
