//! Without any configuration, a read through one node sees a commit through another.

use std::process::Stdio;
use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, RowWriter, SqlClient, client_tool, mysql};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const CREATE: &str = "CREATE TABLE t (id INT PRIMARY KEY)";
const READ: &str = "SELECT MAX(id) FROM t";

#[tokio::test(flavor = "multi_thread")]
async fn open_sessions_see_the_commits_of_other_nodes() {
    let (cluster, split_ports, _certs) =
        Cluster::start_with_split_ports("default-freshness", BINARY).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    cluster.cache_app_password().await;
    let mut writer = cluster.connect(primary).await;
    writer.run_all(&[CREATE]).await;
    let mut ids = 0..;
    for port in cluster.read_only_ports().into_iter().chain(split_ports) {
        let mut reader = SqlClient::connect(port).await.expect("connect");
        for id in ids.by_ref().take(100) {
            writer
                .run_all(&[&format!("INSERT INTO t VALUES ({id})")])
                .await;
            assert_eq!(reader.value(READ).await, Ok(id.to_string()), "port {port}");
        }
    }
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn unparsed_session_waits_only_at_its_login() {
    let cluster = Cluster::start("login-freshness", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let port = cluster.node(cluster.others(primary)[0]).ports.read_only;
    let mut session = cluster.connect(primary).await;
    session.run_all(&[CREATE, RowWriter::CREATE_TABLE]).await;
    for id in 0..100 {
        session
            .run_all(&[&format!("INSERT INTO t VALUES ({id})")])
            .await;
        let mut reader = SqlClient::connect(port).await.expect("connect");
        assert_eq!(reader.value(READ).await, Ok(id.to_string()));
    }

    // The locks of a dump block the replica, which could then never become fresh.
    let writer = RowWriter::start(cluster.read_write_ports(), 2);
    writer.wait_for_more_than(100, TIMEOUT).await;
    for _ in 0..3 {
        let mut dump = client_tool(&mysql().await, "mysqldump", ("app", "app"), port);
        dump.args([
            "--lock-tables",
            "--no-tablespaces",
            "--set-gtid-purged=OFF",
            "app",
        ]);
        let output = tokio::process::Command::from(dump)
            .stdout(Stdio::null())
            .output()
            .await;
        let output = output.expect("run mysqldump");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
    writer.finish().await;
    cluster.stop();
}
