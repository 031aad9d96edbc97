//! `quorate check` reports each problem of a node or its server with a remedy. Its exit code
//! indicates whether the node may start.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, Signal, SqlClient, assert_servers_equal, messages};

use crate::BINARY;

/// Warnings that the sidecars log because of this test's manual changes.
const EXPECTED_WARNINGS: &[&str] = &[
    "binlog_order_commits=OFF",
    "'helper'@'%'",
    messages::SETTING_CHANGED_LOCALLY,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn reports_problems_and_sets_the_exit_code() {
    let binary = BINARY;
    let mut cluster = Cluster::start("check", binary, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let others = cluster.others(primary);
    let (node, peer) = (others[0], others[1]);
    let config = cluster.node(node).config();
    let (ok, text) = check(binary, &config);
    println!("{text}");
    assert!(
        ok && has_finding(
            &text,
            messages::CHECK_NOTE,
            &[messages::CHECK_NO_TIME_ZONES]
        ),
        "{text}"
    );
    assert!(
        !text.contains(messages::CHECK_WARNING) && !text.contains(messages::CHECK_UNREACHABLE),
        "{text}"
    );

    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&[
        "CREATE USER helper@'%' IDENTIFIED BY 'helper'",
        "GRANT REPLICATION SLAVE, SYSTEM_VARIABLES_ADMIN ON *.* TO helper@'%'",
        "CREATE TABLE app.keyless (a INT)",
    ])
    .await;
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(10)).await;
    let mut sql = cluster.node(node).root().await;
    check_changed_settings(binary, &config, &mut sql).await;
    let (ok, text) = check(binary, &config);
    println!("{text}");
    assert!(ok, "{text}");
    let privileges = [
        "'helper'@'%'",
        "REPLICATION SLAVE, SYSTEM_VARIABLES_ADMIN",
        "REVOKE",
    ];
    assert!(
        has_finding(&text, messages::CHECK_WARNING, &privileges),
        "{text}"
    );
    assert!(
        has_finding(&text, messages::CHECK_NOTE, &["app.keyless"]),
        "{text}"
    );
    check_edited_options(binary, &config);
    check_stopped_node(&mut cluster, binary, node, peer).await;
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    let log = std::fs::read_to_string(cluster.node(node).log()).expect("failed to read the log");
    assert!(log.contains("'helper'@'%'"), "no warning at startup");
    assert_eq!(
        cluster.unexpected_log_lines(EXPECTED_WARNINGS),
        [] as [String; 0]
    );
    cluster.stop();
}

/// Changes settings on a running server, and checks that each change is reported with the right
/// severity and details.
async fn check_changed_settings(binary: &str, config: &Path, sql: &mut SqlClient) {
    for (statement, undo, is_fatal, expected) in [
        (
            "SET GLOBAL binlog_order_commits=OFF",
            "SET GLOBAL binlog_order_commits=ON",
            true,
            ["binlog_order_commits=OFF", "binlog_order_commits=ON"],
        ),
        (
            "SET GLOBAL sql_mode='ANSI'",
            "SET GLOBAL sql_mode=DEFAULT",
            false,
            ["sql_mode", "REAL_AS_FLOAT"],
        ),
        (
            "SET GLOBAL transaction_isolation='READ-UNCOMMITTED'",
            "SET GLOBAL transaction_isolation=DEFAULT",
            false,
            ["transaction_isolation", "READ-UNCOMMITTED"],
        ),
    ] {
        sql.run(statement).await.expect(statement);
        let (ok, text) = check(binary, config);
        assert_eq!(ok, !is_fatal, "{statement}: {text}");
        let severity = if is_fatal {
            messages::CHECK_ERROR
        } else {
            messages::CHECK_WARNING
        };
        assert!(
            has_finding(&text, severity, &expected),
            "{statement}: {text}"
        );
        sql.run(undo).await.expect(undo);
    }
}

/// Each of the wrong options would keep mysqld from restarting.
fn check_edited_options(binary: &str, config: &Path) {
    let mut table: toml::Table = std::fs::read_to_string(config)
        .expect("no config")
        .parse()
        .expect("invalid config");
    let edited = config.with_file_name("edited.toml");
    for (option, cause) in [
        ("--tmp-table-size=64M", None),
        ("--lower-case-table-names=1", Some("lower_case_table_names")),
        ("--default-time-zone=Europe/Berlin", Some("Europe/Berlin")),
        ("--default-storage-engine=rocks", Some("rocks")),
        ("--tmpdir=/no/such/dir", Some("/no/such/dir")),
        ("--log-error=/no/such/dir/log", Some("/no/such/dir")),
    ] {
        table["mysqld"]
            .as_table_mut()
            .expect("no section")
            .insert("extra".to_owned(), vec![option].into());
        std::fs::write(&edited, table.to_string()).expect("failed to write the config");
        let (ok, text) = check(binary, &edited);
        assert!(
            cause.map_or(ok, |cause| has_finding(
                &text,
                messages::CHECK_ERROR,
                &[cause]
            )),
            "{option}: {text}"
        );
    }
}

/// Stops a node and checks that `quorate check` reports a port that is in use, and data directory
/// files that were copied from another node.
async fn check_stopped_node(
    cluster: &mut Cluster,
    binary: &str,
    node: quorate_types::NodeId,
    peer: quorate_types::NodeId,
) {
    let peer_datadir = cluster.node(peer).dir.join("mysql");
    let down = cluster.node_mut(node);
    down.signal(Signal::TERM);
    assert_eq!(
        down.wait_for_exit(Duration::from_secs(90)).await,
        Some(true)
    );
    let (config, datadir) = (down.config(), down.dir.join("mysql"));
    let (ok, text) = check(binary, &config);
    println!("{text}");
    assert!(
        ok && has_finding(
            &text,
            messages::CHECK_NOTE,
            &[messages::CHECK_SERVER_STOPPED]
        ),
        "{text}"
    );

    let port = std::net::TcpListener::bind(("127.0.0.1", down.ports.feed))
        .expect("failed to bind the feed port");
    let mut command = Command::new(binary);
    let output = command
        .args(["check", "--json", "--config"])
        .arg(&config)
        .output();
    let output = output.expect("failed to run quorate");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let report: serde_json::Value =
        serde_json::from_slice(&output.stdout).expect("the output is not JSON");
    assert_eq!(report["can_start"], false, "{report}");
    let problem = report["findings"][0]["problem"].as_str();
    assert!(
        problem.is_some_and(|problem| problem.contains("listen.feed")),
        "{report}"
    );
    drop(port);
    for (file, expected) in [
        ("auto.cnf", messages::CHECK_SHARED_VALUE),
        ("quorate.marker", messages::CHECK_FOREIGN_DATADIR),
    ] {
        let original = std::fs::read(datadir.join(file)).expect("failed to read the original file");
        std::fs::copy(peer_datadir.join(file), datadir.join(file))
            .expect("failed to copy the peer's file");
        let (ok, text) = check(binary, &config);
        let is_reported = has_finding(
            &text,
            messages::CHECK_ERROR,
            &[expected, &format!("node {peer}")],
        );
        assert!(!ok && is_reported, "{file}: {text}");
        std::fs::write(datadir.join(file), original).expect("failed to restore the original file");
    }
    cluster.node_mut(node).start(false);
}

/// Returns true if one finding has this severity and contains all `parts`. The advice of a finding
/// follows it on an indented line.
fn has_finding(output: &str, severity: &str, parts: &[&str]) -> bool {
    let findings = output.replace("\n ", " ");
    findings.lines().any(|finding| {
        finding.starts_with(severity) && parts.iter().all(|part| finding.contains(part))
    })
}

/// Runs `quorate check`. Returns whether it allows the node to start, and its complete output.
fn check(binary: &str, config: &Path) -> (bool, String) {
    let mut command = Command::new(binary);
    command.arg("check").arg("--config").arg(config);
    let output = command.output().expect("failed to run quorate");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr);
    (output.status.success(), format!("{text}{stderr}"))
}
