//! Data reaches only those who may read it.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, SqlClient, SqlError, change_without_logging, eventually,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Every value that must stay hidden contains this.
const MARKER: &str = "zq7marker";
const NOBODY: u32 = 65534;

async fn assert_no_marker(cluster: &Cluster) {
    for node in cluster.nodes.values() {
        let mut texts = vec![std::fs::read_to_string(node.log()).expect("read the log")];
        for path in ["/api/status", "/api/history", "/metrics"] {
            texts.push(node.http_get(path).await.expect(path));
        }
        let lines = texts.iter().flat_map(|text| text.lines());
        let leaks: Vec<_> = lines.filter(|line| line.contains(MARKER)).collect();
        assert!(leaks.is_empty(), "node {}: {leaks:#?}", node.id);
    }
}

async fn wait_for_log(cluster: &Cluster, node: NodeId, text: &str) {
    let has_text = async || {
        std::fs::read_to_string(cluster.node(node).log()).is_ok_and(|log| log.contains(text))
    };
    assert!(
        eventually(TIMEOUT, has_text).await,
        "node {node} did not log {text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_show_no_value() {
    let (cluster, _certs) = Cluster::start_with_session_migration("secrecy", BINARY, "").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let (mut session, replica) = (cluster.connect(primary).await, cluster.others(primary)[0]);
    session
        .run_all(&[
            "CREATE TABLE t (id VARCHAR(40) PRIMARY KEY, v VARCHAR(40))",
            "CREATE TABLE u LIKE t",
            "SET cte_max_recursion_depth = 200000",
            "INSERT INTO t WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 130000) \
             SELECT CONCAT('zq7marker', i), 'it''s\nzq7marker' FROM n",
            "ANALYZE TABLE t",
        ])
        .await;
    for change in [
        "MODIFY v VARCHAR(30) DEFAULT 'zq7marker', ADD UNIQUE (v)",
        "MODIFY v INT",
    ] {
        let error = session.run(&format!("ALTER TABLE t {change}")).await;
        assert!(error.expect_err(change).to_string().contains(MARKER));
        let command = ["alter", "--table", "app.t", change];
        let error = cluster
            .run_command(primary, &command)
            .await
            .expect_err(change);
        assert!(error.contains("did not complete"), "{error}");
        assert_no_marker(&cluster).await;
    }
    let insert = "INSERT INTO app.u VALUES ('zq7marker\nzq7marker', '')";
    change_without_logging(cluster.node(replica), insert).await;
    session.run_all(&[insert]).await;
    wait_for_log(&cluster, replica, "Duplicate entry").await;
    assert_no_marker(&cluster).await;

    let (node, bundle) = (cluster.node(replica), cluster.dir.join("bundle.tar"));
    let processes = [node.pid(), cluster.node(primary).mysqld_pid()];
    let dumped_memory = processes.map(|pid| {
        let file = format!("/proc/{}/coredump_filter", pid.expect("a running process"));
        std::fs::read_to_string(file).expect("read the filter")
    });
    assert_eq!(dumped_memory, ["00000000\n", "00000033\n"]);
    let mut collect = tokio::process::Command::new(BINARY);
    collect
        .args(["support-bundle", "--config"])
        .arg(node.config())
        .arg("--out")
        .arg(&bundle);
    assert!(collect.status().await.expect("run quorate").success());
    let files = std::process::Command::new("tar")
        .arg("-xOf")
        .arg(&bundle)
        .output();
    let files = String::from_utf8_lossy(&files.expect("run tar").stdout).into_owned();
    assert!(files.contains("Duplicate entry") && !files.contains(MARKER));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn another_user_can_only_read_the_status_without_tls() {
    let cluster = Cluster::start("other-user", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let home = tempfile::tempdir().expect("create a directory");
    std::fs::set_permissions(&home, PermissionsExt::from_mode(0o777)).expect("open the directory");
    std::fs::copy(BINARY, home.path().join("quorate")).expect("copy the binary");
    let run = async |args: &[&str]| {
        let mut command = tokio::process::Command::new(home.path().join("quorate"));
        command
            .uid(NOBODY)
            .gid(NOBODY)
            .env("HOME", home.path())
            .current_dir(&home);
        let output = command
            .args(args)
            .arg(format!(
                "--addr=127.0.0.1:{}",
                cluster.node(primary).ports.grpc
            ))
            .output()
            .await;
        output.expect("this test needs root")
    };
    assert!(run(&["status"]).await.status.success());
    for args in [&["backup", "create", "copy"][..], &["switchover"]] {
        let errors = String::from_utf8_lossy(&run(args).await.stderr).into_owned();
        assert!(
            errors.contains("may only read the status"),
            "{args:?}: {errors}"
        );
    }
    assert_eq!(cluster.wait_for_primary(TIMEOUT).await, primary);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn login_that_the_primary_blocks_fails_on_replicas() {
    let (cluster, _certs) =
        Cluster::start_with_session_migration("blocked-login", BINARY, "").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["ALTER USER app FAILED_LOGIN_ATTEMPTS 2 PASSWORD_LOCK_TIME UNBOUNDED"])
        .await;
    for port in cluster.read_only_ports() {
        assert!(quorate_tests::can_log_in(
            &quorate_tests::mysql().await,
            ("app", "app"),
            port,
            "REQUIRED"
        ));
    }
    for _ in 0..2 {
        let login =
            SqlClient::connect_as(cluster.read_write_ports()[0], "app", Some("mistyped"), None)
                .await;
        assert!(login.is_err());
    }
    for port in cluster.read_only_ports() {
        let error = SqlClient::connect(port).await.err();
        assert!(
            matches!(error, Some(SqlError::Server { code: 3955, .. })),
            "{error:?}"
        );
    }
    root.run_all(&["ALTER USER app ACCOUNT UNLOCK"]).await;
    SqlClient::connect(cluster.read_only_ports()[0])
        .await
        .expect("log in again");
    cluster.stop();
}
