//! Tests privileged sessions that disable binary logging or switch to statement-based logging. The
//! node kills a session that disables logging. Tables that were written with statement-based
//! logging are checked and repaired.

use std::time::Duration;

use quorate_tests::{Cluster, Options, assert_servers_equal, eventually, messages};

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
const EXPECTED: &[&str] = &[
    "sql_log_bin=0",
    // Logged by replicas that accepted only row events until then.
    messages::STATEMENT_FORMAT_TRANSACTION,
    messages::REPLICA_TABLE_DIFFERS,
    messages::OWN_TABLE_DIFFERS,
    messages::DDL_RESULT_DIFFERS,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unlogged_writes_are_stopped_and_statement_format_is_checked() {
    let program = PROGRAM;
    let cluster = Cluster::start("passes-the-log", program, Options::default()).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let mut root = cluster.node(primary).root().await;
    for sql in [
        "CREATE TABLE app.t (id INT PRIMARY KEY AUTO_INCREMENT)",
        "CREATE TABLE app.u (id INT PRIMARY KEY, u CHAR(36))",
        "INSERT INTO app.u VALUES (1, ''), (2, ''), (3, '')",
    ] {
        root.run(sql).await.expect(sql);
    }

    // A dump of a server with GTIDs begins with this statement.
    let mut loads = cluster.node(primary).root().await;
    let off = loads.run("SET @@SESSION.SQL_LOG_BIN = 0").await;
    off.expect("disable binary logging as root");
    let ended = eventually(Duration::from_secs(5), async || {
        loads.run("INSERT INTO app.t VALUES ()").await.is_err()
    });
    assert!(ended.await, "the session without binary logging was not killed");
    cluster.node(primary).says("sql_log_bin=0").await;
    // Loading the dump again would begin with this statement, which makes the servers equal again.
    let begins = root.run("DROP TABLE IF EXISTS app.t").await;
    begins.expect("drop the table");
    assert_servers_equal(&cluster.sockets(), SOON).await;

    let format = root.run("SET SESSION binlog_format = STATEMENT").await;
    format.expect("set the binlog format as root");
    let values = root.run("UPDATE app.u SET u = UUID()").await;
    values.expect("run a nondeterministic update");
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(120)).await;
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    let cloned = format!("{}app.u ", messages::CLONE_REQUIRED);
    let expected = [EXPECTED, &[cloned.as_str()]].concat();
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}
