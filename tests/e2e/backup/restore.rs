//! Point-in-time recovery: a backup and the binlog archive restore a new cluster to a transaction
//! after the backup.

use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, ClusterOptions, RestorePoint, RowWriter, assert_restores,
    cluster_backup_dir, eventually, run_quorate,
};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const LAST_ROW: &str = "written after the restore point";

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
        &insert(1, "backup"),
    ];
    sql.run_all(&setup).await;
    let archiver = Archiver::start(BINARY, &cluster, dir.path());
    let (out, nodes) = (dir.path().display().to_string(), cluster.connection_args());
    let mut backup = vec!["backup", "--out", &out];
    backup.extend(nodes.iter().map(String::as_str));
    run_quorate(BINARY, &backup);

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
    cluster.stop();

    assert_restores(BINARY, dir.path(), &point.last.to_string(), &point).await;
}
