//! Point-in-time recovery: a backup and the binlog archive restore a new cluster to a transaction
//! after the backup.

use std::process::Command;
use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, ClusterOptions, RestorePoint, RowWriter, assert_restores,
    cluster_backup_dir, eventually,
};
use serde_json::{Value, json};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const LAST_ROW: &str = "written after the restore point";

/// Runs a command with `--json`, and returns the one JSON object on its standard output.
fn run_json(args: &[&str]) -> Value {
    let output = Command::new(BINARY).args(args).arg("--json").output();
    let output = output.expect("run quorate");
    assert!(output.status.success(), "{args:?}: {output:?}");
    serde_json::from_slice(&output.stdout).expect("standard output is one JSON object")
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_to_a_gtid() {
    let dir = tempfile::tempdir().expect("create a directory");
    let cluster = Cluster::start("restore", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    let insert = |id, note| format!("INSERT INTO app.written (id, note) VALUES ({id}, '{note}')");
    let setup = [
        RowWriter::CREATE_TABLE,
        RestorePoint::EVENT,
        RestorePoint::DISABLED_EVENT,
        &insert(1, "backup"),
    ];
    sql.run_all(&setup).await;
    let archiver = Archiver::start(BINARY, &cluster, dir.path());
    let (out, nodes) = (dir.path().display().to_string(), cluster.connection_args());
    let mut create = vec!["backup", "create", &out];
    create.extend(nodes.iter().map(String::as_str));
    let backup = run_json(&create)["backup"].take();
    assert_ne!(backup["node_id"], primary.0, "{backup}");
    assert!(backup["size_bytes"].as_u64() > Some(0), "{backup}");

    RestorePoint::create_tables(&cluster, primary).await;
    sql.run_all(&[&insert(2, "archive")]).await;
    let point = RestorePoint::record(&cluster, primary).await;
    sql.run_all(&[&insert(3, LAST_ROW)]).await;
    let archive = cluster_backup_dir(dir.path()).join("archive");
    let is_archived = eventually(TIMEOUT, async || {
        let mut files = archive.read_dir().into_iter().flatten().flatten();
        files.any(|file| {
            let bytes = std::fs::read(file.path()).unwrap_or_default();
            String::from_utf8_lossy(&bytes).contains(LAST_ROW)
        })
    });
    assert!(is_archived.await, "the last row is not in the archive");
    archiver.stop();
    // An archiver reports when it starts, and then only once a minute.
    let archiver = Archiver::start(BINARY, &cluster, dir.path());
    let has_window = eventually(TIMEOUT, async || {
        let mut statuses = cluster.statuses().await.into_values();
        statuses.all(|status| {
            status["restorable_from_age_s"].is_u64()
                && status["restorable_from_age_s"] == status["backup_age_s"]
        })
    });
    assert!(has_window.await, "the recovery window is not reported");
    archiver.stop();
    cluster.stop();

    let listed = run_json(&["backup", "list", &out])["clusters"][0].take();
    assert_eq!(listed["backups"], json!([backup]));
    assert_eq!(listed["missing_files"], json!([]));
    let range = &listed["restorable_ranges"][0];
    assert_eq!(range["from"], backup["finished_at"], "{listed}");
    let pruned = run_json(&["backup", "prune", &out, "--keep", "1"]);
    assert_eq!(pruned["expired_backups"], json!([]));

    assert_restores(BINARY, dir.path(), &point.last.to_string(), &point).await;
}
