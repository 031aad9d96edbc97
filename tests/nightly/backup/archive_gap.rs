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
    Archiver, Cluster, NodeProcess, Options, Signal, cluster_backup_dir, eventually, messages,
    run_quorate,
};
use quorate_types::NodeId;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(20);
/// A small Raft log budget, so that a few writes are enough to cause a purge.
const LOG_BYTES: u64 = 1 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gap_is_reported_and_failed_backup_leaves_no_files() {
    let folder = tempfile::tempdir().expect("create the backup directory");
    let options = Options {
        certs: true,
        config: format!("[retention]\nlog_bytes = {LOG_BYTES}\n"),
        ..Options::default()
    };
    let mut cluster = Cluster::start("archive-gap", PROGRAM, options).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let replica = cluster.others(primary)[0];
    let mut sql = cluster.node(primary).root().await;
    let table = "CREATE TABLE app.bulk (id INT AUTO_INCREMENT PRIMARY KEY, v TEXT)";
    sql.run(table).await.expect("create the table");
    let out = folder.path().display().to_string();
    let at = cluster.connection_args();
    let at = at.iter().map(String::as_str);
    let backup: Vec<_> = ["backup", "--out", &out].into_iter().chain(at).collect();

    a_node_that_ends_amid_a_backup_leaves_nothing(&mut cluster, replica, &backup).await;
    let store = cluster_backup_dir(folder.path());
    assert!(backups(&store).is_empty(), "{:?}", backups(&store));

    let archive = Archiver::start(PROGRAM, &cluster, folder.path());
    // Retry, because the node may still be cleaning up after the interrupted backup.
    let taken = eventually(SOON, async || {
        let status = Command::new(PROGRAM).args(&backup).status();
        status.expect("run quorate").success()
    });
    assert!(taken.await, "the backup never succeeded");
    archive.stop();
    let archived = log(cluster.node(primary), "last").await;
    let purged = eventually(Duration::from_secs(60), async || {
        for _ in 0..50 {
            let row = "INSERT INTO app.bulk (v) VALUES (REPEAT(UUID(), 500))";
            sql.run(row).await.expect("insert a row");
        }
        let mut firsts = Vec::new();
        for node in cluster.nodes.values() {
            firsts.push(log(node, "first").await);
        }
        firsts.iter().all(|first| *first > archived + 1)
    });
    assert!(purged.await, "the Raft log was not purged");
    let lost = sql.value("SELECT CAST(UTC_TIMESTAMP(3) AS CHAR)").await;
    let lost = format!("{} UTC", lost.expect("read the time"));

    let archive = Archiver::start(PROGRAM, &cluster, folder.path());
    println!("{}", run_quorate(PROGRAM, &backup));
    // The gap must be detected as soon as the archiver has resumed, even without further writes.
    let data = folder.path().join("data").display().to_string();
    let restore = ["restore", "--from", &out, "--at", &lost, "--out", &data];
    let named = eventually(SOON, async || {
        refused(&restore).contains(messages::RESTORE_GAP)
    });
    assert!(named.await, "the restore did not report the archive gap");
    let list = run_quorate(PROGRAM, &["backup", "--list", &out]);
    assert!(list.contains(messages::ARCHIVE_GAP), "{list}");
    archive.stop();
    cluster.stop();

    let own = list.split('"').nth(1).expect("find the timestamp of the first backup");
    let restore = ["restore", "--from", &out, "--at", own, "--out", &data];
    let said = run_quorate(PROGRAM, &restore);
    assert!(said.contains(messages::RESTORED_BACKUP_ONLY), "{said}");
}

/// Kills a node during a backup. Its mysqld keeps copying data until the restarted node aborts the
/// copy and deletes the files.
async fn a_node_that_ends_amid_a_backup_leaves_nothing(
    cluster: &mut Cluster,
    node: NodeId,
    backup: &[&str],
) {
    let id = node.to_string();
    // At this rate the backup takes about a minute.
    let slow = [backup, &["--rate", "1MB", "--node", &id]].concat();
    let client = Command::new(PROGRAM)
        .args(&slow)
        .stderr(Stdio::piped())
        .spawn();
    let client = client.expect("start a backup");
    let copy = cluster.node(node).dir.join("backup");
    let begun = eventually(SOON, async || copy.join("ibdata1").exists());
    assert!(begun.await, "the backup did not start");
    let second = refused(backup);
    assert!(second.contains(messages::BACKUP_IN_PROGRESS), "{second}");

    cluster.node(node).signal(Signal::KILL);
    let output = client.wait_with_output().expect("wait for the backup");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        !output.status.success() && said.contains(messages::BACKUP_NODE_LOST),
        "{said}"
    );
    cluster.node_mut(node).kill();
    cluster.node_mut(node).start(false);
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    let mut sql = cluster.node(node).root().await;
    let copies =
        "SELECT COUNT(*) FROM performance_schema.threads WHERE PROCESSLIST_INFO LIKE 'CLONE %'";
    let ended = eventually(SOON, async || {
        !copy.exists() && sql.value(copies).await.is_ok_and(|copies| copies == "0")
    });
    assert!(ended.await, "the abandoned copy was not cleaned up");
}

/// Runs a `quorate` command that must fail, and returns its standard error.
fn refused(words: &[&str]) -> String {
    let output = Command::new(PROGRAM).args(words).output();
    let output = output.expect("run quorate");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success(), "{words:?}: {said}");
    println!("{said}");
    said
}

fn backups(store: &Path) -> Vec<String> {
    let names = store.read_dir().expect("list the backups").flatten();
    let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with("backup-")).collect()
}

/// Returns the first or the last index of a node's Raft log. `end` is `"first"` or `"last"`.
async fn log(node: &NodeProcess, end: &str) -> u64 {
    let status = node.status().await.expect("read the status");
    let index = &status.node(node.id)["log"][end];
    index.as_u64().expect("parse the log index")
}
