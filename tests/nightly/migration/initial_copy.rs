//! Tests `quorate follow copy` for a new cluster: the refusals come in one report, a failed or
//! killed copy is resumed, and all nodes start in a named default time zone.

use std::time::Duration;

use quorate_mysqld::FileLock;
use quorate_tests::{
    CREATE_ADMIN_SQL, Cluster, ClusterOptions, SqlClient, StandaloneServer, eventually, run_follow,
    write_follow_config,
};
use quorate_types::NodeId;

use crate::BINARY;

const SCHEMA_SQL: [&str; 6] = [
    "CREATE DATABASE app",
    "CREATE TABLE app.parent (id INT PRIMARY KEY)",
    "INSERT INTO app.parent VALUES (1), (2), (3)",
    "CREATE TABLE app.memory (id INT) ENGINE=MEMORY",
    "CREATE TABLE app.child (id INT PRIMARY KEY, \
     FOREIGN KEY (id) REFERENCES app.parent (id) ON DELETE CASCADE)",
    "CREATE TABLE app.zoned (t TIMESTAMP, CONSTRAINT not_midnight CHECK (HOUR(t) <> 0))",
];
const ZONE_SQL: [&str; 3] = [
    "INSERT INTO mysql.time_zone VALUES (1, 'N')",
    "INSERT INTO mysql.time_zone_name VALUES ('Test/Zone', 1)",
    "INSERT INTO mysql.time_zone_transition_type VALUES (1, 0, 3600, 0, 'TZ')",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_reports_all_problems_resumes_and_keeps_named_time_zone() {
    let options = ClusterOptions {
        mysqld_extra: vec!["--default-time-zone=Test/Zone".to_owned()],
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare("zone", BINARY, options).await;
    let dir = cluster.dir.clone();
    let server = StandaloneServer::create(&dir.join("server"), 5).await;
    for statement in CREATE_ADMIN_SQL.iter().chain(&SCHEMA_SQL) {
        server.run(statement).await;
    }
    write_follow_config(dir.join("server.toml"), &server.follow_config());
    let config = cluster.node(NodeId(1)).config();
    let work_dir = cluster.node(NodeId(1)).dir.join("first-copy");
    // With one thread, the larger table is complete before the smaller one fails.
    let args = format!(
        "copy --threads 1 --json --source server.toml --config {}",
        config.display()
    );

    let report = run_follow(BINARY, &dir, &args).await;
    let report = report.expect_err("the copy must be refused");
    let mut source = SqlClient::connect_root(&server.socket)
        .await
        .expect("log in to the source");
    let native = source.value("SELECT @@innodb_native_foreign_keys").await;
    let logs_cascades = native.is_ok_and(|value| value == "0");
    assert!(report.contains("app.memory"), "{report}");
    assert!(report.contains("default-time-zone=Test/Zone"), "{report}");
    assert_eq!(report.contains("app.child"), logs_cascades, "{report}");
    assert!(!work_dir.exists());

    // The copy evaluates the constraint in the cluster's zone, where this row violates it.
    for statement in ZONE_SQL.iter().chain(&[
        "DROP TABLE app.memory, app.child",
        "ALTER TABLE app.parent ADD padding TEXT",
        "UPDATE app.parent SET padding = REPEAT('p', 60000)",
        "ANALYZE TABLE app.parent",
        "SET time_zone = '+00:00'",
        "INSERT INTO app.zoned VALUES ('2026-01-01 23:30:00')",
    ]) {
        source.run(statement).await.expect(statement);
    }
    let failed = run_follow(BINARY, &dir, &args).await;
    failed.expect_err("a row must violate the constraint");
    assert!(work_dir.exists());

    server
        .run("ALTER TABLE app.zoned DROP CHECK not_midnight")
        .await;
    let output = run_follow(BINARY, &dir, &args).await;
    let output = output.expect("resume the copy").replace(' ', "");
    // Three rows of `app.parent`, and three of the time zone tables.
    assert!(output.contains("\"reused_rows\":6,"), "{output}");
    assert!(output.contains("\"copied_rows\":1,"), "{output}");

    cluster.start_all().await;
    for id in 1..=3 {
        let mut root = cluster.node(NodeId(id)).root().await;
        let sql = "SELECT CONCAT(@@GLOBAL.time_zone, ' ', TIME(t)) FROM app.zoned";
        let local = root.value(sql).await.expect("read the local time");
        assert_eq!(local, "Test/Zone 00:30:00", "node {id}");
    }
    drop(server);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_resumes_after_sigkill_and_refuses_unusable_nodes() {
    let options = ClusterOptions {
        witness: Some(3),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::prepare("killed-copy", BINARY, options).await;
    let (dir, node_dir) = (cluster.dir.clone(), cluster.node(NodeId(1)).dir.clone());
    let server = StandaloneServer::create(&dir.join("server"), 5).await;
    for statement in CREATE_ADMIN_SQL.iter().chain(&SCHEMA_SQL[..3]) {
        server.run(statement).await;
    }
    write_follow_config(dir.join("server.toml"), &server.follow_config());
    let args = |id| {
        let config = cluster.node(NodeId(id)).config();
        format!(
            "copy --json --source server.toml --config {}",
            config.display()
        )
    };
    let refusal = async |id| {
        let output = run_follow(BINARY, &dir, &args(id)).await;
        output.expect_err("the copy must be refused")
    };
    assert!(refusal(3).await.contains("witness"));
    let lock = FileLock::try_acquire(&node_dir.join("first-copy.lock"));
    let lock = lock.expect("open the lock file").expect("take the lock");
    assert!(refusal(1).await.contains("already running"));
    drop(lock);

    // The copy takes seconds to create these tables, and then has yet to copy their rows.
    for number in 0..100 {
        let sql = format!("CREATE TABLE app.t{number} (id INT PRIMARY KEY)");
        server.run(&sql).await;
    }
    let mut command = tokio::process::Command::new(BINARY);
    command
        .arg("follow")
        .args(args(1).split(' '))
        .current_dir(&dir);
    let mut child = command.kill_on_drop(true).spawn().expect("start the copy");
    let partial_copy = node_dir.join("first-copy/mysql");
    let has_table = eventually(Duration::from_secs(120), async || {
        partial_copy.join("app/parent.ibd").exists()
    });
    assert!(has_table.await, "the copy created no table");
    child.kill().await.expect("kill the copy");
    std::fs::write(partial_copy.join("marker"), "").expect("mark the incomplete copy");
    let check = std::process::Command::new(BINARY)
        .args(["check", "--config"])
        .arg(cluster.node(NodeId(1)).config())
        .output()
        .expect("run the check");
    let report = String::from_utf8_lossy(&check.stdout);
    assert!(
        report.contains("initial copy is running or was"),
        "{report}"
    );

    server.run("INSERT INTO app.parent VALUES (4)").await;
    let output = run_follow(BINARY, &dir, &args(1)).await;
    let output = output.expect("resume the copy");
    let gtids = format!("\"gtid_set\":\"{}\"", server.gtid_executed().await);
    assert!(output.contains(&gtids), "{output}");
    assert!(output.contains("\"copied_rows\":4,"), "{output}");
    assert!(
        node_dir.join("mysql/marker").exists(),
        "the copy started over"
    );
    assert!(refusal(1).await.contains("is not empty"));
    drop(server);
    cluster.stop();
}
