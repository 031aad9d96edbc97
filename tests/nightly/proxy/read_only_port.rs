//! The read-only port refuses writes, with and without TLS, even when it falls back to the primary
//! because no replica is healthy.

mod scripts;
mod xa;

use std::time::Duration;

use quorate_mysqld::MysqlInstallation;
use quorate_tests::{
    Cluster, ClusterOptions, EntryPoint, SqlClient, Sysbench, client_tool, eventually, mysql,
};
use quorate_types::NodeId;

use super::raw_session::{
    MAX_PAYLOAD, QUERY_ATTRIBUTES, RawSession, SESSION_TRACK, StatementResult,
};
use crate::BINARY;

/// A statement that makes a replica unhealthy, so that it serves no reads.
const MAKE_UNHEALTHY: &str = "SET GLOBAL binlog_row_image=MINIMAL";
const TIMEOUT: Duration = Duration::from_secs(20);

const TABLES: &[&str] = &[
    "CREATE TABLE app.t (id INT PRIMARY KEY)",
    "INSERT INTO app.t VALUES (1), (2), (3)",
    "CREATE PROCEDURE app.looks() SELECT COUNT(*) FROM app.t",
    "CREATE PROCEDURE app.adds() INSERT INTO app.t VALUES (4)",
];

/// Scripts that each run in one session, and whether all their statements succeed. The client's
/// delimiter is `//`, so that one command can contain several statements.
const SESSION_SCRIPTS: &[(&str, bool)] = &[
    ("SELECT id FROM t // SELECT 1; SELECT 2", true),
    ("INSERT INTO t VALUES (4)", false),
    ("BEGIN // SELECT id FROM t // DELETE FROM t", false),
    ("SET autocommit=0 // UPDATE t SET id = id + 10", false),
    ("START TRANSACTION READ WRITE", false),
    (
        "START TRANSACTION READ ONLY // SELECT id FROM t // COMMIT",
        true,
    ),
    (
        "SET SESSION TRANSACTION READ WRITE // SELECT id FROM t",
        true,
    ),
    ("SET SESSION TRANSACTION READ WRITE // DELETE FROM t", false),
    ("SET @@transaction_read_only=0; DELETE FROM t", false),
    ("CALL looks()", true),
    ("CALL adds()", false),
    ("PREPARE s FROM 'SELECT id FROM t' // EXECUTE s", true),
    ("PREPARE s FROM 'DELETE FROM t' // EXECUTE s", false),
    ("LOAD DATA LOCAL INFILE '/dev/null' INTO TABLE t", false),
    ("CREATE TABLE u (id INT)", false),
    ("ALTER TABLE t ADD v INT", false),
    ("TRUNCATE TABLE t", false),
    ("DROP TABLE t", false),
    (
        "CREATE TEMPORARY TABLE u SELECT id FROM t // INSERT INTO u VALUES (4) // SELECT id FROM u",
        true,
    ),
    (
        "CREATE TEMPORARY TABLE u (id INT) // DROP TEMPORARY TABLE u // DELETE FROM t",
        false,
    ),
    ("SELECT 1 / 0 // SHOW WARNINGS", true),
    (
        "SELECT SQL_CALC_FOUND_ROWS id FROM t LIMIT 1 // SELECT FOUND_ROWS()",
        true,
    ),
];

/// Stored routines that try to write even though their caller's transactions are read-only.
const WRITING_ROUTINES: &[&str] = &[
    "CREATE PROCEDURE app.asks() BEGIN START TRANSACTION READ WRITE; DELETE FROM app.t; COMMIT; END",
    "CREATE FUNCTION app.counts() RETURNS INT BEGIN INSERT INTO app.t VALUES (4); RETURN 4; END",
];
const ROUTINE_CALLS: &[(&str, bool)] = &[
    ("SELECT id FROM t", true),
    ("CALL asks()", false),
    ("SELECT counts()", false),
    ("CREATE TEMPORARY TABLE u SELECT counts()", false),
];

#[tokio::test(flavor = "multi_thread")]
async fn refuses_writes_even_when_the_primary_serves_it() {
    let mysql = mysql().await;
    let options = ClusterOptions {
        mysqld_extra: vec!["--local-infile=ON".to_owned()],
        entry: EntryPoint::for_test("read-only-port"),
        port_certificate: false,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("read-only-port", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let replica = cluster.others(primary)[0];
    run_sql(&cluster, primary, TABLES).await;
    let sysbench = Sysbench::for_port(cluster.node(primary).ports.read_write).await;
    let log = cluster.dir.join("sysbench.log");
    sysbench.prepare("oltp_read_only", &log).await;
    cluster.wait_until_healthy(TIMEOUT).await;
    let port = cluster.node(replica).ports.read_only;
    wait_until_served_by(&cluster, port, replica).await;
    let on_replica = run_scripts(&mysql, port, &["--ssl-mode=REQUIRED"], SESSION_SCRIPTS);
    // A port without a certificate relays compressed sessions.
    for algorithm in ["zlib", "zstd"] {
        let option = format!("--compression-algorithms={algorithm}");
        for tls in ["--ssl-mode=REQUIRED", "--ssl-mode=DISABLED"] {
            let results = run_scripts(&mysql, port, &[tls, &option], SESSION_SCRIPTS);
            assert_eq!(results, on_replica);
        }
    }

    for other in cluster.others(primary) {
        run_sql(&cluster, other, &[MAKE_UNHEALTHY]).await;
    }
    wait_until_served_by(&cluster, port, primary).await;
    let ca = match cluster.entry_proxy {
        Some(_) => cluster.proxy_file("proxy-ca.pem"),
        None => cluster.node(primary).dir.join("mysql/ca.pem"),
    };
    let ca = format!("--ssl-ca={}", ca.display());
    let with_tls = ["--ssl-mode=VERIFY_CA", &ca];
    let without_tls = ["--ssl-mode=DISABLED", "--get-server-public-key"];
    for tls in [with_tls, without_tls] {
        assert_eq!(run_scripts(&mysql, port, &tls, SESSION_SCRIPTS), on_replica);
    }
    // Sysbench covers prepared statements, which use MySQL's binary protocol.
    let reading = Sysbench::for_port(port).await;
    let reading = reading.run("oltp_read_only", Duration::from_secs(2), &log);
    assert!(reading.report(TIMEOUT).await.transactions > 0);

    run_sql(&cluster, primary, WRITING_ROUTINES).await;
    run_scripts(&mysql, port, &with_tls, ROUTINE_CALLS);
    let mut root = cluster.node(primary).root().await;
    let rows = root.value("SELECT GROUP_CONCAT(id) FROM app.t").await;
    assert_eq!(rows.expect("failed to read the rows"), "1,2,3");
    for other in cluster.others(primary) {
        run_sql(&cluster, other, &["SET GLOBAL binlog_row_image=FULL"]).await;
    }
    cluster.wait_until_healthy(TIMEOUT).await;
    let expected = ["binlog_row_image=MINIMAL"];
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_statement_text_writes_and_reads_match_a_direct_connection() {
    let options = ClusterOptions {
        mysqld_extra: vec!["--local-infile=ON".to_owned()],
        entry: EntryPoint::for_test("read-only-texts"),
        port_certificate: false,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("read-only-texts", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    // With all privileges, only the gate stands between a statement and the binlog.
    let grant: &[&str] = &["GRANT ALL ON *.* TO app"];
    for statements in [TABLES, WRITING_ROUTINES, scripts::OBJECTS, grant] {
        run_sql(&cluster, primary, statements).await;
    }
    cluster.wait_until_healthy(TIMEOUT).await;
    let ports = &cluster.node(primary).ports;
    assert_long_messages_pass(ports.read_write).await;
    for other in cluster.others(primary) {
        run_sql(&cluster, other, &[MAKE_UNHEALTHY]).await;
    }
    wait_until_served_by(&cluster, ports.read_only, primary).await;

    let mut root = cluster.node(primary).root().await;
    let executed = root.gtid_executed().await;
    for capabilities in [0, SESSION_TRACK | QUERY_ATTRIBUTES] {
        let run = async |port: u16, script: &str| {
            let mut session = RawSession::connect(port, capabilities).await;
            session.run(script).await
        };
        for &script in scripts::REJECTED {
            let results = run(ports.read_only, script).await;
            assert_eq!(
                results.last(),
                Some(&StatementResult::Error(1792)),
                "{script}"
            );
            assert_eq!(root.gtid_executed().await, executed, "{script}");
        }
        for &script in scripts::READS {
            let direct = run(ports.mysql, script).await;
            let guarded = run(ports.read_only, script).await;
            if guarded != direct {
                // Some rows are too long to print in full.
                let (guarded, direct) = (format!("{guarded:?}"), format!("{direct:?}"));
                panic!("{script}: {guarded:.2000} instead of {direct:.2000}");
            }
        }
    }
    assert_long_messages_pass(ports.read_only).await;
    assert_eq!(root.gtid_executed().await, executed);
    let rows = root.value("SELECT GROUP_CONCAT(id) FROM app.t").await;
    assert_eq!(rows.expect("failed to read the rows"), "1,2,3");

    for other in cluster.others(primary) {
        run_sql(&cluster, other, &["SET GLOBAL binlog_row_image=FULL"]).await;
    }
    cluster.wait_until_healthy(TIMEOUT).await;
    let expected = ["binlog_row_image=MINIMAL"];
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}

/// Sends files and queries whose length is at or next to the maximum of one packet.
async fn assert_long_messages_pass(port: u16) {
    const LOAD: &str = "LOAD DATA LOCAL INFILE 'file' INTO TABLE u";
    for length in [MAX_PAYLOAD - 1, MAX_PAYLOAD, MAX_PAYLOAD + 1] {
        let mut session = RawSession::connect(port, 0).await;
        let created = session.run("CREATE TEMPORARY TABLE u (v LONGBLOB)").await;
        assert_eq!(created, [StatementResult::Ok]);
        let loaded = session.upload(LOAD, &vec![b'a'; length]).await;
        assert_eq!(loaded, [StatementResult::Ok], "{length}");
        // The command byte is part of the payload.
        let query = "SELECT LENGTH(v) FROM u # ";
        let query = query.to_owned() + &"a".repeat(length - 1 - query.len());
        let row = format!("\x08{length}").into();
        assert_eq!(
            session.run(&query).await,
            [StatementResult::Rows(vec![row])]
        );
    }
}

async fn run_sql(cluster: &Cluster, node: NodeId, statements: &[&str]) {
    let mut root = cluster.node(node).root().await;
    for sql in statements {
        root.run(sql).await.expect(sql);
    }
}

/// Waits until the read-only `port` routes new sessions to the mysqld of `node`.
async fn wait_until_served_by(cluster: &Cluster, port: u16, node: NodeId) {
    let expected = cluster.node(node).ports.mysql.to_string();
    let found = eventually(TIMEOUT, async || match SqlClient::connect(port).await {
        Ok(mut sql) => sql
            .value("SELECT @@port")
            .await
            .is_ok_and(|port| port == expected),
        Err(_) => false,
    });
    assert!(found.await, "node {node} does not serve the read-only port");
}

/// Runs each script with the `mysql` client, and asserts that it succeeds or fails as expected.
/// Returns the output of each, or `None` if it failed.
fn run_scripts(
    mysql: &MysqlInstallation,
    port: u16,
    tls: &[&str],
    sessions: &[(&str, bool)],
) -> Vec<Option<String>> {
    let run_script = |(sql, succeeds): &(&str, bool)| {
        let output = client_tool(mysql, "mysql", ("app", "app"), port)
            .args([
                "--batch",
                "--local-infile=1",
                "--delimiter=//",
                "--database=app",
            ])
            .args(tls)
            .args(["--execute", sql])
            .output()
            .expect("failed to run the mysql client");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(
            output.status.success(),
            *succeeds,
            "{tls:?} {sql}: {stderr}"
        );
        succeeds.then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    };
    sessions.iter().map(run_script).collect()
}
