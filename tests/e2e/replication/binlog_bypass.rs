//! No write that bypasses the binlog is acknowledged through a port, and the status reports the
//! attempts that no port can prevent.

use std::process::Stdio;
use std::time::Duration;

use quorate_tests::{
    Cluster, SqlClient, SqlError, StandaloneServer, assert_servers_equal, client_tool, eventually,
    mysql,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const ER_SPECIFIC_ACCESS_DENIED_ERROR: u16 = 1227;
const ADVICE: &str = "`quorate load`";
const INSERT: &str = "INSERT INTO app.t VALUES ()";
const SET_GTID_PURGED: &str =
    "SET GLOBAL gtid_purged = '+3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5'";

const SETUP: &[&str] = &[
    "CREATE USER admin IDENTIFIED BY 'admin'",
    "GRANT ALL ON *.* TO admin",
    "CREATE TABLE app.t (id SERIAL PRIMARY KEY)",
    // These run with the privileges of root, so `app` can call them too.
    "CREATE PROCEDURE app.turn_off() SET sql_log_bin = 0",
    "CREATE PROCEDURE app.turn_off_and_select() BEGIN SET sql_log_bin = 0; SELECT 1; END",
    "CREATE PROCEDURE app.turn_off_and_fail() BEGIN SET sql_log_bin = 0; SIGNAL SQLSTATE '45000'; END",
    "CREATE PROCEDURE app.turn_off_silently() SET session_track_state_change = OFF, sql_log_bin = 0",
    "CREATE PROCEDURE app.warn() BEGIN SET @a = 1; SIGNAL SQLSTATE '01000'; END",
];

/// Commands that turn `sql_log_bin` off without showing it in their text.
const HIDDEN_WAYS: &[&[&str]] = &[
    &["CALL turn_off()"],
    &["CALL turn_off_and_select()"],
    &["CALL turn_off_and_fail()"],
    &["CALL turn_off_silently()"],
    &["CALL turn_off()", "SHOW WARNINGS"],
    &["DO 0; CALL turn_off()"],
    &["SET session_track_system_variables = ''", "CALL turn_off()"],
    &[
        "SET @s = 'CALL turn_off()'",
        "PREPARE s FROM @s",
        "EXECUTE s",
    ],
];

async fn connect(port: u16, user: &str) -> SqlClient {
    let session = SqlClient::connect_as(port, user, Some(user), Some("app")).await;
    session.expect("failed to connect")
}

#[track_caller]
fn assert_refused(result: Result<(), SqlError>, case: &str) {
    let is_refused = matches!(&result, Err(SqlError::Server { code, message })
        if *code == ER_SPECIFIC_ACCESS_DENIED_ERROR && message.contains(ADVICE));
    assert!(is_refused, "{case}: {result:?}");
}

/// The node's own check may kill the session first, which must lead to the same advice.
#[track_caller]
fn assert_refused_or_closed(result: Result<(), SqlError>, case: &str) {
    let error = result.expect_err(case).to_string();
    assert!(error.contains(ADVICE), "{case}: {error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn ports_acknowledge_no_unlogged_write() {
    let (cluster, split_ports, _certs) =
        Cluster::start_with_split_ports("binlog-bypass", BINARY).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(SETUP).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let entry = cluster.node(cluster.others(primary)[0]).ports;

    for port in [entry.read_write, split_ports[0]] {
        check_visible_ways(port).await;
        check_hidden_ways(port).await;
    }
    let mut reader = connect(entry.read_only, "admin").await;
    assert_refused(reader.run(SET_GTID_PURGED).await, "the read-only port");

    root.run_all(&["SET GLOBAL init_connect = 'CALL app.turn_off()'"])
        .await;
    // The driver's own first query is refused already.
    let write = async {
        SqlClient::connect(entry.read_write)
            .await?
            .run(INSERT)
            .await
    };
    assert_refused_or_closed(write.await, "init_connect");
    root.run_all(&["SET GLOBAL init_connect = ''"]).await;

    root.run_all(&["CREATE USER expired IDENTIFIED BY 'old' PASSWORD EXPIRE"])
        .await;
    let mut client = client_tool(
        &mysql().await,
        "mysql",
        ("expired", "old"),
        entry.read_write,
    );
    client.arg("--connect-expired-password");
    let changed = client
        .args(["--execute", "ALTER USER USER() IDENTIFIED BY 'new'"])
        .output();
    let changed = changed.expect("failed to run mysql");
    assert!(changed.status.success(), "{changed:?}");

    check_dump(&cluster, entry.read_write).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    check_status_reports_the_socket(&cluster, primary).await;
    check_mysql_tools(&mut root, entry.read_write).await;
    check_short_session(&cluster, primary).await;
    cluster.stop();
}

/// The node relies on undocumented behaviour of `variables_info`, so this runs on every series of MySQL.
async fn check_short_session(cluster: &Cluster, primary: NodeId) {
    let node = cluster.node(primary);
    let check = std::process::Command::new(BINARY)
        .args(["check", "--config"])
        .arg(node.config())
        .output();
    let report =
        String::from_utf8_lossy(&check.expect("failed to run quorate").stdout).into_owned();
    assert!(
        report.contains("procedure app.turn_off") && !report.contains("app.warn"),
        "{report}"
    );

    let switchover = [
        "switchover",
        "--to",
        &cluster.others(primary)[0].to_string(),
    ];
    // The switchover waits for the comparisons for the earlier sessions.
    cluster
        .run_command(primary, &switchover)
        .await
        .expect("switch over");
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    cluster.wait_until_healthy(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    // The node may kill the session after the insert.
    let _ = root
        .run(&format!(
            "SET sql_log_bin = 0; {INSERT}; SET sql_log_bin = 1"
        ))
        .await;
    let count_rows = async || {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let mut root = cluster.node(primary).root().await;
        root.value("SELECT COUNT(*) FROM app.t").await
    };
    let seen = count_rows().await.expect("count the rows");
    // The switchover succeeds only if its target is cloned while it waits.
    if let Err(refusal) = cluster.run_command(primary, &["switchover"]).await {
        assert!(refusal.contains("app.t"), "{refusal}");
    }
    assert_eq!(count_rows().await, Ok(seen));
}

/// Two of MySQL's own tools turn `sql_log_bin` off without changing rows.
async fn check_mysql_tools(root: &mut SqlClient, port: u16) {
    let mut check = client_tool(&mysql().await, "mysqlcheck", ("admin", "admin"), port);
    check.args(["--analyze", "--skip-write-binlog", "app"]);
    let output = check.output().expect("failed to run mysqlcheck");
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("OK"),
        "{output:?}"
    );
    // The node looks for unlogged sessions several times during this call.
    let trace = "CALL sys.ps_trace_statement_digest('none', 2, 0.5, FALSE, FALSE)";
    root.run_all(&[trace, INSERT]).await;
}

/// A refused statement has no effect, so a tool that ignores the error writes through the log.
async fn check_visible_ways(port: u16) {
    let mut session = connect(port, "admin").await;
    session
        .run_all(&[
            "SET @saved = @@sql_log_bin, @off = 0",
            "SET sql_log_bin = @saved",
        ])
        .await;
    let padding = format!("DO '{}'", "x".repeat(40_000));
    for text in [
        "SET @@SESSION.SQL_LOG_BIN= 0",
        "PREPARE s FROM 'SET sql_log_bin = 0'",
        &format!("{padding}; SET sql_log_bin = 0; {INSERT}; SET sql_log_bin = 1"),
        "CREATE PROCEDURE p() BEGIN SET sql_log_bin = 0; DELETE FROM t; END",
        "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO SET sql_log_bin = 0",
        "SET sql_log_bin = @unset",
        "SET sql_log_bin = @off",
        "SET sql_log_bin = @saved, sql_log_bin = @off",
        "SET @saved = 0; SET sql_log_bin = @saved",
        SET_GTID_PURGED,
    ] {
        assert_refused(session.run(text).await, &format!("{text:.40}"));
        session.run_all(&[INSERT]).await;
    }
    let prepared = session.run_prepared("SET sql_log_bin = 0").await;
    assert_refused(prepared, "a prepared statement");
    session.run_all(&["SET sql_log_bin = 1", INSERT]).await;
}

async fn check_hidden_ways(port: u16) {
    for (user, commands) in ["app", "admin"].into_iter().cycle().zip(HIDDEN_WAYS) {
        let mut session = connect(port, user).await;
        for command in *commands {
            let result = session.run(command).await;
            println!("{command}: {result:?}");
        }
        assert_refused_or_closed(session.run(INSERT).await, &format!("{commands:?}"));
    }
    // The check does not disturb a session that has left the variable alone.
    let mut session = connect(port, "app").await;
    session.run_all(&["CALL warn()"]).await;
    let warnings = session.rows("SHOW WARNINGS").await;
    assert_eq!(warnings.expect("failed to read the warnings").len(), 1);
    session.run_all(&[INSERT]).await;
}

/// Pipes a default dump of a server with GTIDs into `mysql`.
async fn check_dump(cluster: &Cluster, port: u16) {
    let source = StandaloneServer::create(&cluster.dir.join("source"), 9).await;
    source.run("CREATE DATABASE shop").await;
    let installation = mysql().await;
    let mut dump = installation.tool("mysqldump");
    dump.args([
        "--no-defaults",
        "--user=root",
        "--databases",
        "shop",
        "--socket",
    ]);
    let dump = dump.arg(&source.socket).stdout(Stdio::piped()).spawn();
    let mut dump = dump.expect("failed to start mysqldump");
    let load = client_tool(&installation, "mysql", ("admin", "admin"), port)
        .stdin(dump.stdout.take().expect("stdout is piped"))
        .output();
    let load = load.expect("failed to run mysql");
    dump.wait().expect("failed to wait for mysqldump");
    let errors = String::from_utf8_lossy(&load.stderr);
    assert!(
        !load.status.success() && errors.contains(ADVICE),
        "{errors}"
    );
}

async fn check_status_reports_the_socket(cluster: &Cluster, primary: NodeId) {
    let replica = cluster.node(cluster.others(primary)[0]);
    for (statement, expected) in [
        (SET_GTID_PURGED, "gtid_purged"),
        ("SET sql_log_bin = 0", "root@"),
    ] {
        let mut root = cluster.node(primary).root().await;
        root.run_all(&[statement]).await;
        let is_reported = eventually(TIMEOUT, async || {
            let status = replica.status().await;
            status.is_some_and(|status| {
                status.node(primary)["message"]
                    .to_string()
                    .contains(expected)
            })
        });
        assert!(is_reported.await, "the status does not report {statement}");
    }
    let status = replica.status().await.expect("the replica has no status");
    assert!(
        status.node(primary)["warnings"]
            .to_string()
            .contains(r#""kind":"unlogged_write""#)
    );
    let has_metric = eventually(TIMEOUT, async || {
        cluster
            .node(primary)
            .metric(r#"quorate_warning{kind="unlogged_write"}"#)
            .await
            == Some(1.0)
    });
    assert!(has_metric.await, "no metric shows the warning");
}
