//! Follows the manual's page on encryption at rest. A backup with encrypted tables names its keys,
//! does not contain them, and is restored with a copy of the keyring.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, ClusterOptions, assert_servers_equal, cluster_backup_dir, copy_dir,
    run_quorate, wait_until_archived,
};
use quorate_types::NodeId;
use serde_json::Value;

use crate::BINARY;

const MANUAL: &str = include_str!("../../../docs/operations/encryption-at-rest.md");
const TIMEOUT: Duration = Duration::from_secs(60);
const LOG_OPTIONS: [&str; 2] = [
    "--innodb-redo-log-encrypt=ON",
    "--innodb-undo-log-encrypt=ON",
];
const SECRET: &str = "a-very-secret-name";
const ALL_NAMES: &str = "SELECT GROUP_CONCAT(name ORDER BY name) FROM \
    (SELECT name FROM app.customers UNION ALL SELECT name FROM app.later) names";

fn manual_line(prefix: &str) -> &'static str {
    let line = MANUAL.lines().find(|line| line.starts_with(prefix));
    line.unwrap_or_else(|| panic!("the manual has no line that starts with `{prefix}`"))
}

/// Prepares a cluster in which each node has the manual's setting, with a file of its own.
async fn prepare_cluster(name: &str, nodes: u64) -> Cluster {
    let options = ClusterOptions {
        nodes,
        mysqld_config: manual_line("keyring = ").replace("/var/lib/mysql-keyring/", "") + "\n",
        mysqld_extra: LOG_OPTIONS.map(str::to_owned).into(),
        ..ClusterOptions::default()
    };
    Cluster::prepare(name, BINARY, options).await
}

/// Runs one of the manual's commands, with its directories below `root`.
fn run_manual_command(name: &str, root: &Path) -> String {
    let root = root.display();
    let line = manual_line(&format!("backup$ quorate {name}"));
    let line = line.replace("/var/backups/quorate", &format!("{root}/backups"));
    let line = line
        .replace("/srv/keys/", &format!("{root}/"))
        .replace("/srv/restored/", &format!("{root}/"));
    run_quorate(BINARY, &Vec::from_iter(line.split(' ').skip(2)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_is_restored_with_its_keyring() {
    let root = tempfile::tempdir().expect("failed to create a directory");
    let (root, backups) = (root.path(), root.path().join("backups"));
    let key_ids = back_up_encrypted_tables(root, &backups).await;
    let data = cluster_backup_dir(&backups);
    assert!(
        !is_in_files(SECRET, &data, "--include=customers.ibd"),
        "a row is readable"
    );
    assert!(
        !is_in_files("\"data_id\"", &data, "--text"),
        "the backup has a keyring"
    );

    let (from, out) = (backups.display().to_string(), root.join("mysql"));
    let restore = [
        "restore",
        "--from",
        &from,
        "--out",
        out.to_str().expect("a UTF-8 path"),
    ];
    for extra in [
        None,
        Some("--keyring=/dev/null"),
        Some("--mysqld-option=--max-connections=50"),
    ] {
        let output = Command::new(BINARY).args(restore).args(extra).output();
        let output = output.expect("failed to run quorate");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && !out.exists(),
            "{extra:?}: {error}"
        );
        assert!(
            key_ids.iter().all(|id| error.contains(id)),
            "{extra:?}: {error}"
        );
    }

    let read_keyrings = || [1, 2, 3].map(|id| std::fs::read(root.join(format!("node-{id}"))).ok());
    let before = read_keyrings();
    run_manual_command("backup verify", root);
    run_manual_command("restore", root);
    assert_eq!(read_keyrings(), before, "a keyring was changed");

    let mut cluster = prepare_cluster("encryption-restored", 2).await;
    let first = cluster.node(NodeId(1)).dir.clone();
    copy_dir(&out, &first.join("mysql"));
    std::fs::copy(root.join("mysql.keyring"), first.join("keyring"))
        .expect("failed to copy the keyring");
    cluster.start_all().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    for node in cluster.nodes.values() {
        let names = node.root().await.value(ALL_NAMES).await;
        assert_eq!(
            names.expect("failed to read the rows"),
            format!("{SECRET},b,c")
        );
    }
    cluster.stop();
}

/// Takes a backup and copies the keyrings to `root`. Then archives more encrypted rows, and a new
/// master key. Returns the keys that the backup reports.
async fn back_up_encrypted_tables(root: &Path, backups: &Path) -> Vec<String> {
    let mut cluster = prepare_cluster("encryption", 3).await;
    cluster.start_all().await;
    cluster.create_app_account().await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&[
        "CREATE TABLE app.customers (name VARCHAR(40) PRIMARY KEY)",
        manual_line("ALTER TABLE"),
        &format!("INSERT INTO app.customers VALUES ('{SECRET}')"),
    ])
    .await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let archiver = Archiver::start(BINARY, &cluster, backups);
    let create = [
        "backup",
        "create",
        backups.to_str().expect("a UTF-8 path"),
        "--json",
        // Compression would hide readable rows from the test.
        "--no-compress",
    ];
    let report = cluster
        .run_command(primary, &create)
        .await
        .expect("the backup failed");
    let report: Value = serde_json::from_str(&report).expect("the report is not JSON");
    let key_ids: Vec<String> =
        serde_json::from_value(report["backup"]["key_ids"].clone()).expect("a list");
    assert!(!key_ids.is_empty(), "{report}");
    for (id, node) in &cluster.nodes {
        let copy = root.join(format!("node-{id}"));
        std::fs::copy(node.dir.join("keyring"), copy).expect("failed to copy a keyring");
    }

    sql.run_all(&[
        "INSERT INTO app.customers VALUES ('b')",
        "ALTER INSTANCE ROTATE INNODB MASTER KEY",
        "CREATE TABLE app.later (name VARCHAR(40) PRIMARY KEY) ENCRYPTION = 'Y'",
        "INSERT INTO app.later VALUES ('c')",
    ])
    .await;
    let executed = sql.gtid_executed().await;
    wait_until_archived(backups, &executed, TIMEOUT).await;
    archiver.stop();
    cluster.switch_over(cluster.others(primary)[0]).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
    key_ids
}

fn is_in_files(text: &str, dir: &Path, option: &str) -> bool {
    let search = Command::new("grep")
        .args(["-rqF", option, text])
        .arg(dir)
        .status();
    search.expect("failed to run grep").success()
}
