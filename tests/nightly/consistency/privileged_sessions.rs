//! Tests privileged sessions that disable binary logging or switch to statement-based logging. The
//! node kills a session that disables logging. Tables that were written with statement-based
//! logging are checked and repaired.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, assert_servers_equal, eventually, messages};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const EXPECTED_WARNINGS: &[&str] = &[
    "sql_log_bin=0",
    messages::REPLICA_TABLE_DIFFERS,
    messages::OWN_TABLE_DIFFERS,
    messages::CLONING_DIFFERING_REPLICA,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unlogged_writes_are_stopped_and_statement_format_is_checked() {
    let binary = BINARY;
    let cluster = Cluster::start("passes-the-log", binary, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&[
        "CREATE TABLE app.t (id INT PRIMARY KEY AUTO_INCREMENT)",
        "CREATE TABLE app.u (id INT PRIMARY KEY, u CHAR(36))",
        "INSERT INTO app.u VALUES (1, ''), (2, ''), (3, '')",
    ])
    .await;

    // A dump of a server with GTIDs begins with this statement.
    let mut loader = cluster.node(primary).root().await;
    let disabled = loader.run("SET @@SESSION.SQL_LOG_BIN = 0").await;
    disabled.expect("disable binary logging as root");
    let killed = eventually(Duration::from_secs(5), async || {
        loader.run("INSERT INTO app.t VALUES ()").await.is_err()
    });
    assert!(
        killed.await,
        "the session without binary logging was not killed"
    );
    cluster.node(primary).wait_for_log("sql_log_bin=0").await;
    // Loading the dump again would begin with this statement, which makes the servers equal again.
    let dropped = root.run("DROP TABLE IF EXISTS app.t").await;
    dropped.expect("drop the table");
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;

    let format = root.run("SET SESSION binlog_format = STATEMENT").await;
    format.expect("set the binlog format as root");
    let updated = root.run("UPDATE app.u SET u = UUID()").await;
    updated.expect("run a nondeterministic update");
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(120)).await;
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    let cloned = format!("{}app.u ", messages::CLONE_REQUIRED);
    let expected = [EXPECTED_WARNINGS, &[cloned.as_str()]].concat();
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}
