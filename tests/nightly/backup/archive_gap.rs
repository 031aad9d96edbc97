//! Tests an interrupted backup and a gap in the binlog archive, on a cluster that uses TLS.
//!
//! A backup whose node crashes leaves no files in the backup directory or on the node. If the
//! archiver is stopped until the Raft log has been purged, it resumes after a new backup, and a
//! restore to a time within the gap is refused. The backup from before the gap can still be
//! restored.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, ClusterOptions, NodeProcess, Signal, SqlClient, cluster_backup_dir,
    eventually, messages, run_quorate,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);
/// A small Raft log budget, so that a few writes are enough to cause a purge.
const LOG_BUDGET_BYTES: u64 = 1 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gap_is_reported_and_failed_backup_leaves_no_files() {
    let dir = tempfile::tempdir().expect("create the backup directory");
    let options = ClusterOptions {
        certs: true,
        config: format!("[retention]\nlog_bytes = {LOG_BUDGET_BYTES}\n"),
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("archive-gap", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let replica = cluster.others(primary)[0];
    let mut sql = cluster.node(primary).root().await;
    let table = "CREATE TABLE app.bulk (id INT AUTO_INCREMENT PRIMARY KEY, v TEXT)";
    sql.run(table).await.expect("create the table");
    let out = dir.path().display().to_string();
    let connection_args = cluster.connection_args();
    let connection_args = connection_args.iter().map(String::as_str);
    let backup: Vec<_> = ["backup", "create", &out]
        .into_iter()
        .chain(connection_args)
        .collect();

    check_crash_during_backup(&mut cluster, replica, &backup).await;
    let store = cluster_backup_dir(dir.path());
    assert!(
        list_backups(&store).is_empty(),
        "{:?}",
        list_backups(&store)
    );

    let archiver = Archiver::start(BINARY, &cluster, dir.path());
    // Retry, because the node may still be cleaning up after the interrupted backup.
    let succeeded = eventually(TIMEOUT, async || {
        let status = Command::new(BINARY).args(&backup).status();
        status.expect("run quorate").success()
    });
    assert!(succeeded.await, "the backup never succeeded");
    archiver.stop();
    write_until_log_is_purged(&cluster, primary, &mut sql).await;
    let time_in_gap = sql.value("SELECT CAST(UTC_TIMESTAMP(3) AS CHAR)").await;
    let time_in_gap = format!("{} UTC", time_in_gap.expect("read the time"));

    let archiver = Archiver::start(BINARY, &cluster, dir.path());
    println!("{}", run_quorate(BINARY, &backup));
    // The gap must be detected as soon as the archiver has resumed, even without further writes.
    let datadir = dir.path().join("data").display().to_string();
    let restore = restore_args(&out, &time_in_gap, &datadir);
    let reported = eventually(TIMEOUT, async || {
        run_expecting_failure(&restore).contains(messages::RESTORE_GAP)
    });
    assert!(reported.await, "the restore did not report the archive gap");
    let list = run_quorate(BINARY, &["backup", "list", &out]);
    assert!(list.contains(messages::ARCHIVE_GAP), "{list}");
    archiver.stop();
    cluster.stop();

    let backup_time = list
        .split('"')
        .nth(1)
        .expect("find the timestamp of the first backup");
    let restore = restore_args(&out, backup_time, &datadir);
    let text = run_quorate(BINARY, &restore);
    assert!(text.contains(messages::RESTORED_BACKUP_ONLY), "{text}");
}

/// Inserts rows until every node has purged Raft log entries that the stopped archiver needs.
async fn write_until_log_is_purged(cluster: &Cluster, primary: NodeId, sql: &mut SqlClient) {
    let archived = log_index(cluster.node(primary), "last").await;
    let purged = eventually(Duration::from_secs(60), async || {
        for _ in 0..50 {
            let row = "INSERT INTO app.bulk (v) VALUES (REPEAT(UUID(), 500))";
            sql.run(row).await.expect("insert a row");
        }
        let mut first_indexes = Vec::new();
        for node in cluster.nodes.values() {
            first_indexes.push(log_index(node, "first").await);
        }
        first_indexes.iter().all(|first| *first > archived + 1)
    });
    assert!(purged.await, "the Raft log was not purged");
}

/// Returns the arguments that restore `datadir` from `backup_dir` to the given point in time.
fn restore_args<'a>(backup_dir: &'a str, time: &'a str, datadir: &'a str) -> [&'a str; 7] {
    [
        "restore", "--from", backup_dir, "--at", time, "--out", datadir,
    ]
}

/// Kills a node during a backup. Its mysqld keeps copying data until the restarted node aborts the
/// copy and deletes the files.
async fn check_crash_during_backup(cluster: &mut Cluster, node: NodeId, backup: &[&str]) {
    let id = node.to_string();
    // At this rate the backup takes about a minute.
    let slow_args = [backup, &["--rate", "1MB", "--node", &id]].concat();
    let client = Command::new(BINARY)
        .args(&slow_args)
        .stderr(Stdio::piped())
        .spawn();
    let client = client.expect("start a backup");
    let copy_dir = cluster.node(node).dir.join("backup");
    let started = eventually(TIMEOUT, async || copy_dir.join("ibdata1").exists());
    assert!(started.await, "the backup did not start");
    let second = run_expecting_failure(backup);
    assert!(second.contains(messages::BACKUP_IN_PROGRESS), "{second}");

    cluster.node(node).signal(Signal::KILL);
    let output = client.wait_with_output().expect("wait for the backup");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        !output.status.success() && text.contains(messages::BACKUP_NODE_LOST),
        "{text}"
    );
    cluster.node_mut(node).kill();
    cluster.node_mut(node).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    let mut sql = cluster.node(node).root().await;
    let copies =
        "SELECT COUNT(*) FROM performance_schema.threads WHERE PROCESSLIST_INFO LIKE 'CLONE %'";
    let cleaned_up = eventually(TIMEOUT, async || {
        !copy_dir.exists() && sql.value(copies).await.is_ok_and(|copies| copies == "0")
    });
    assert!(cleaned_up.await, "the abandoned copy was not cleaned up");
}

/// Runs a `quorate` command that must fail, and returns its standard error.
fn run_expecting_failure(args: &[&str]) -> String {
    let output = Command::new(BINARY).args(args).output();
    let output = output.expect("run quorate");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "{args:?}: {text}");
    println!("{text}");
    text
}

fn list_backups(store: &Path) -> Vec<String> {
    let names = store.read_dir().expect("list the backups").flatten();
    let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with("backup-")).collect()
}

/// Returns the first or the last index of a node's Raft log. `field` is `"first"` or `"last"`.
async fn log_index(node: &NodeProcess, field: &str) -> u64 {
    let status = node.status().await.expect("read the status");
    let index = &status.node(node.id)["log"][field];
    index.as_u64().expect("parse the log index")
}
