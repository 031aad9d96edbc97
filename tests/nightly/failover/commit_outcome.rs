//! The primary is killed while many clients wait for their commits. `quorate outcome` then reports for each connection
//! exactly the transactions whose rows exist.

use std::time::Duration;

use quorate_tests::{Cluster, Options, Sql, eventually, messages};
use quorate_types::NodeId;
use serde_json::Value;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
const CLIENTS: u64 = 48;
const TABLE: &str = "CREATE TABLE app.t (client INT, number INT, PRIMARY KEY (client, number))";

/// Statements of one connection, and the transactions that come of them.
const KINDS: &[(&[&str], usize)] = &[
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
    // Larger than an entry of the log.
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

/// What a client knows when its connection ends.
struct Client {
    number: u64,
    connection: String,
    acknowledged: u64,
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_learn_the_outcome_of_interrupted_commits() {
    let mut cluster = Cluster::start("commit-in-flight", PROGRAM, Options::default()).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let mut root = cluster.node(primary).root().await;
    root.run(TABLE).await.expect("make the table");
    let uuid = root.value("SELECT @@server_uuid").await.expect("its UUID");
    kinds_of_transactions_name_their_connection(&cluster, primary).await;

    let port = cluster.node(primary).ports.read_write;
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| tokio::spawn(write(port, number)))
        .collect();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let other = cluster.others(primary)[0];
    let goes_on = ask(&cluster, other, &uuid, "1000000").await;
    assert_eq!(
        (&goes_on["final"], &goes_on["accepted"]),
        (&Value::Bool(false), &Value::Array(vec![]))
    );

    cluster.kill_node(primary).await;
    let next = cluster
        .wait_for_primary_among(&cluster.others(primary), SOON)
        .await;
    let mut sql = Sql::port(cluster.node(next).ports.read_write)
        .await
        .expect("the next primary");
    let mut unanswered = 0;
    for client in clients {
        let client = client.await.expect("a client");
        let answer = ask(&cluster, other, &uuid, &client.connection).await;
        assert_eq!(answer["final"], true, "{answer}");
        let accepted = answer["accepted"].as_array().map_or(0, Vec::len) as u64
            + answer["left_out"].as_u64().expect("a number");
        let count = format!(
            "SELECT COUNT(*) FROM app.t WHERE client = {}",
            client.number
        );
        let rows: u64 = sql
            .value(&count)
            .await
            .expect("count")
            .parse()
            .expect("a number");
        assert_eq!(accepted, rows, "client {}: {answer}", client.number);
        let acknowledged = client.acknowledged;
        assert!(
            (acknowledged..=acknowledged + 1).contains(&rows),
            "{acknowledged} {rows}"
        );
        unanswered += rows - acknowledged;
    }
    println!("{unanswered} of {CLIENTS} clients had a commit that was accepted without an answer");

    // The same for people, also from the node that was killed.
    cluster.node_mut(primary).start(false);
    cluster.wait_until_whole(SOON * 3).await;
    let words = ["outcome", "--server", &uuid, "--connection", "1000000"];
    let said = cluster.ask(primary, &words).await.expect("an answer");
    assert!(said.contains(messages::OUTCOME_FINAL), "{said}");
    cluster.stop();
}

async fn kinds_of_transactions_name_their_connection(cluster: &Cluster, primary: NodeId) {
    for (statements, transactions) in KINDS {
        let mut root = cluster.node(primary).root().await;
        let connection = root
            .value("SELECT CONNECTION_ID()")
            .await
            .expect("its number");
        for sql in *statements {
            root.run(sql).await.expect(sql);
        }
        let answer = ask(cluster, primary, &primary.to_string(), &connection).await;
        let accepted = answer["accepted"].as_array().expect("a list");
        assert_eq!(accepted.len(), *transactions, "{statements:?}: {answer}");
        assert_eq!(answer["unnamed"], 0, "{answer}");
    }
}

/// Commits one row after the other until the connection ends.
async fn write(port: u16, number: u64) -> Client {
    let mut sql = Sql::port(port).await.expect("a session");
    let connection = sql
        .value("SELECT CONNECTION_ID()")
        .await
        .expect("its number");
    let mut acknowledged = 0;
    loop {
        let insert = format!("INSERT INTO t VALUES ({number}, {acknowledged})");
        let all = async {
            sql.run("BEGIN").await?;
            sql.run(&insert).await?;
            sql.run("COMMIT").await
        };
        if all.await.is_err() {
            return Client {
                number,
                connection,
                acknowledged,
            };
        }
        acknowledged += 1;
    }
}

async fn ask(cluster: &Cluster, at: NodeId, server: &str, connection: &str) -> Value {
    let path = format!("/api/outcome?server={server}&connection={connection}");
    let (mut said, mut answer) = (None, None);
    // Until there is a leader again it says that it cannot know.
    let answered = eventually(SOON, async || {
        said = cluster.node(at).http_get(&path).await;
        answer = said
            .as_ref()
            .and_then(|said| serde_json::from_str(said).ok());
        answer.is_some()
    });
    assert!(answered.await, "node {at} does not answer: {said:?}");
    answer.unwrap_or_default()
}
