//! Undoes several kinds of mistakes, and compares the tables with their checksums from before.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_tests::{Archiver, Cluster, ClusterOptions, eventually};
use serde_json::Value;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const SETUP: [&str; 13] = [
    "CREATE USER clerk IDENTIFIED BY 'secret'",
    "GRANT SELECT, INSERT, UPDATE, CREATE ON app.* TO clerk",
    "USE app",
    "CREATE TABLE rental (id INT AUTO_INCREMENT, shop VARCHAR(9) CHARSET latin1, kind ENUM('b', 'a'), rented DATETIME, \
     f FLOAT, bytes BLOB, doc JSON, place POINT, bits BIT(9), twice INT AS (bits * 2) STORED, \
     changed TIMESTAMP(3) DEFAULT '2020-01-01' ON UPDATE NOW(3), PRIMARY KEY (id, shop, kind))",
    "INSERT INTO rental (id, shop, kind, rented, f, bytes, doc, place, bits) \
     WITH RECURSIVE n (i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 500) \
     SELECT i, 'é''s', 'a', '2005-05-24', RAND(), RANDOM_BYTES(99), JSON_ARRAY(1.50, RAND()), POINT(i, 0.1), i FROM n",
    "CREATE TRIGGER dated BEFORE INSERT ON rental FOR EACH ROW SET NEW.rented = NOW()",
    "CREATE TABLE item (id INT PRIMARY KEY, price INT) SELECT id, id + 0 price FROM rental",
    "CREATE TABLE dropped (id INT PRIMARY KEY) SELECT id FROM rental",
    "CREATE TABLE stamped (id INT PRIMARY KEY, stamp INT) SELECT 1 id, 1 stamp",
    "CREATE TRIGGER stamp_new BEFORE INSERT ON stamped FOR EACH ROW SET NEW.stamp = 2",
    "CREATE TRIGGER stamp_old BEFORE UPDATE ON stamped FOR EACH ROW SET NEW.stamp = 2",
    "CREATE TABLE recoded (id INT PRIMARY KEY, name TEXT CHARSET latin1)",
    "UPDATE rental SET f = NULL WHERE id = 400",
];
const MISTAKES: [&str; 6] = [
    "DELETE FROM rental WHERE id > 50",
    "UPDATE item SET price = 0",
    "UPDATE item SET price = -1 WHERE id = 7",
    "DELETE FROM stamped",
    "ALTER TABLE recoded CONVERT TO CHARSET utf8mb4",
    "DROP TABLE dropped",
];
const CHECKSUMS: &str = "CHECKSUM TABLE rental, item, dropped";

/// Runs a command in `dir`, and returns its JSON, or null if it fails.
fn run(dir: &Path, args: &str) -> Value {
    let output = Command::new(BINARY)
        .current_dir(dir)
        .args(args.split(' '))
        .arg("--json")
        .output()
        .expect("run quorate");
    println!("{args}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

async fn restore_before_the_delete(dir: &Path) {
    let find = |table| {
        run(
            dir,
            &format!("binlog find --from store --table app.{table}"),
        )
    };
    assert!(
        eventually(TIMEOUT, async || find("dropped")
            .to_string()
            .contains("DROP TABLE"))
        .await
    );
    let found = find("rental");
    let delete = found["transactions"]
        .as_array()
        .and_then(|all| all.last())
        .expect("no transaction");
    assert_eq!(delete["deleted"], 450);
    let gtid = delete["gtid"].as_str().expect("no GTID");
    assert!(
        run(
            dir,
            &format!("restore --from store --before {gtid} --out before")
        )
        .is_object()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_return_with_their_exact_values() {
    let (temp, password) = (
        tempfile::tempdir().unwrap(),
        tempfile::NamedTempFile::new().unwrap(),
    );
    std::fs::write(&password, "secret").unwrap();
    let dir = temp.path();
    let cluster = Cluster::start("restore-rows", BINARY, ClusterOptions::default()).await;
    let node = cluster.node(cluster.wait_for_primary(TIMEOUT).await);
    let archiver = Archiver::start(BINARY, &cluster, &dir.join("store"));
    let address = format!("--addr 127.0.0.1:{}", node.ports.grpc);
    assert!(run(dir, &format!("backup create store {address}")).is_object());
    let mut sql = node.root().await;
    sql.run_all(&SETUP).await;
    let before = sql.rows(CHECKSUMS).await.unwrap();
    sql.run_all(&MISTAKES).await;
    restore_before_the_delete(dir).await;
    archiver.stop();

    let login = format!(
        "{address} --write 127.0.0.1:{} --user clerk --password-file {}",
        node.ports.read_write,
        password.path().display()
    );
    let restore_rows = |args| {
        run(
            dir,
            &format!("restore-rows before {login} --table app.{args}"),
        )
    };
    assert!(
        restore_rows("rental")["warnings"]
            .to_string()
            .contains("dated")
    );
    // A table lock would wait for this reader.
    sql.run_all(&["BEGIN", "SELECT COUNT(*) FROM rental"]).await;
    for (args, written) in [
        ("rental --where id<=100 --yes", Some(50)),
        ("rental --yes", Some(400)),
        ("item --revert price --only-if price=0 --yes", Some(499)),
        ("item --revert price --yes", Some(1)),
        ("dropped --yes", Some(500)),
        ("stamped --yes", None),
        ("stamped --may-differ stamp --yes", Some(1)),
        ("recoded --yes", None),
    ] {
        assert_eq!(
            restore_rows(args)["written_rows"].as_u64(),
            written,
            "{args}"
        );
    }
    sql.run_all(&["COMMIT"]).await;
    assert_eq!(sql.rows(CHECKSUMS).await.unwrap(), before);
    cluster.stop();
}
