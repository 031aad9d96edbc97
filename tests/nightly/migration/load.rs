//! `quorate load` stores the same rows as the `mysql` client does on a plain server, and leaves the accounts alone.

use std::path::Path;
use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, ClusterOptions, SqlClient, StandaloneServer, eventually, mysql, run_quorate,
    test_seed, wait_until_archived,
};
use quorate_types::{NodeId, SplitMix64};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Text that would mean something outside a string or a comment.
const FRAGMENTS: [&str; 16] = [
    "\n",
    ";",
    ";\n",
    "\nSET GLOBAL max_connections = 5;",
    "\nUSE mysql;\n",
    "\nDELIMITER $$\n",
    "\n-- Dump completed\n",
    "\nchange master to",
    "'",
    "\"",
    "`",
    "\\",
    "/*",
    "#",
    "$$",
    "é",
];

fn generate_dump(random: &mut SplitMix64) -> String {
    let mut dump = "CREATE DATABASE shop;\nuse shop;\nSET NAMES utf8mb4; CREATE TABLE t (id INT PRIMARY KEY, v TEXT);\n".to_owned();
    let (mut delimiter, mut has_escapes) = (";", true);
    for id in 0..500 {
        let fragments = (0..random.below(6)).map(|_| FRAGMENTS[random.below(16) as usize]);
        let text: String = fragments.collect();
        let escaped = if has_escapes {
            text.replace('\\', r"\\").replace('\'', r"\'")
        } else {
            text.replace('\'', "''")
        };
        let insert = format!("INSERT INTO t VALUES ({id}, '{escaped}'){delimiter}");
        let next = match random.below(10) {
            0 => {
                delimiter = [";", ";;", "$$", "//"][random.below(4) as usize];
                format!("\nDELIMITER {delimiter}\n")
            }
            1 => {
                has_escapes = !has_escapes;
                format!(
                    "\nSET sql_mode = '{}'{delimiter}\n",
                    if has_escapes {
                        ""
                    } else {
                        "NO_BACKSLASH_ESCAPES"
                    }
                )
            }
            2 => format!("\n/* {} */\n", text.replace(['\\', '*'], "")),
            3 => format!("\nSET GLOBAL max_connections = 151{delimiter}"),
            4 => " ".to_owned(),
            _ => "\n".to_owned(),
        };
        dump.extend([insert, next]);
    }
    dump
}

/// Returns the command's errors if it fails.
async fn load(cluster: &Cluster, dump: &Path, options: &[&str]) -> Result<(), String> {
    let port = format!("--port={}", cluster.read_write_ports()[0]);
    let mut load = tokio::process::Command::new(BINARY);
    load.arg("load")
        .arg(dump)
        .args(["--", "--no-defaults", "-h127.0.0.1", &port, "-uapp"])
        .args(options);
    let output = load
        .env("MYSQL_PWD", "app")
        .output()
        .await
        .expect("run quorate");
    output
        .status
        .success()
        .then_some(())
        .ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_the_rows_of_the_file_and_no_account() {
    let options = ClusterOptions {
        nodes: 1,
        mysqld_extra: vec!["--lower-case-table-names=1".to_owned()],
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("load", BINARY, options).await;
    cluster.wait_for_primary(TIMEOUT).await;
    let (plain, dump) = (
        StandaloneServer::create(&cluster.dir.join("plain"), 9).await,
        cluster.dir.join("dump.sql"),
    );
    let mut root = cluster.node(NodeId(1)).root().await;
    root.run_all(&["GRANT ALL ON *.* TO app"]).await;
    let on_plain_server = async |tool| {
        let mut command = mysql().await.tool(tool);
        command
            .args(["--no-defaults", "--user=root", "--socket"])
            .arg(&plain.socket);
        command
    };

    std::fs::write(&dump, generate_dump(&mut SplitMix64::new(test_seed(1))))
        .expect("write the dump");
    let loaded = on_plain_server("mysql")
        .await
        .stdin(std::fs::File::open(&dump).expect("open the dump"))
        .status();
    assert!(loaded.expect("run mysql").success());
    let select = "SELECT id, HEX(v) FROM shop.t";
    let expected = SqlClient::connect_root(&plain.socket)
        .await
        .expect("connect")
        .rows(select)
        .await;
    load(&cluster, &dump, &[])
        .await
        .expect("load the generated dump");
    assert_eq!(root.rows(select).await, expected);

    let accounts = root.rows("SELECT User FROM mysql.user").await;
    for (dumped, options, is_loaded) in [
        ("--all-databases", &[][..], true),
        ("mysql", &["--force", "mysql"], false),
    ] {
        let output = on_plain_server("mysqldump").await.arg(dumped).output();
        std::fs::write(&dump, output.expect("run mysqldump").stdout).expect("write the dump");
        let result = load(&cluster, &dump, options).await;
        assert!(
            result.as_ref().map_or_else(
                |error| !is_loaded && error.contains("does not change the mysql schema"),
                |()| is_loaded
            ),
            "{result:?}"
        );
        assert_eq!(root.rows("SELECT User FROM mysql.user").await, accounts);
    }
    assert_eq!(root.rows(select).await, expected);

    assert_delete_is_found(&cluster, &mut root).await;
    drop(plain);
    cluster.stop();
}

/// The binlog has the name of the table in lowercase.
async fn assert_delete_is_found(cluster: &Cluster, root: &mut SqlClient) {
    let store = tempfile::tempdir().expect("create a directory");
    let archiver = Archiver::start(BINARY, cluster, store.path());
    root.run_all(&["DELETE FROM shop.T"]).await;
    let has_begun = async || {
        store
            .path()
            .read_dir()
            .is_ok_and(|mut files| files.next().is_some())
    };
    assert!(eventually(TIMEOUT, has_begun).await);
    wait_until_archived(store.path(), &root.gtid_executed().await, TIMEOUT).await;
    let found = run_quorate(
        BINARY,
        &[
            "binlog",
            "find",
            "--from",
            &store.path().display().to_string(),
            "--table",
            "Shop.T",
        ],
    );
    assert!(found.contains("500 deleted"), "{found}");
    archiver.stop();
}
