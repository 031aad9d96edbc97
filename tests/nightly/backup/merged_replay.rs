//! A restore merges small transactions, and still gives exactly the rows and GTIDs that the primary had at its target.

use std::path::Path;
use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, ClusterOptions, MysqldProcess, SqlClient, fingerprint, free_ports, mysql,
    run_quorate, wait_until_archived,
};
use quorate_types::{Gtid, GtidSet};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const SETUP: [&str; 4] = [
    "USE app",
    "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, at TIMESTAMP, pad TEXT, day DATE AS (DATE(at)) STORED)",
    "CREATE TABLE list (pos INT, UNIQUE (pos)) SELECT 1 pos UNION SELECT 2 UNION SELECT 3",
    "CREATE PROCEDURE fill(n INT) WHILE n > 0 DO \
       INSERT INTO t (at, pad) VALUES (FROM_UNIXTIME(1800000000 + n * 3600), REPEAT('x', n % 1000)); \
       UPDATE t SET pad = n WHERE id = LAST_INSERT_ID() - 1 AND n % 3 = 0; \
       SET n = n - 1; END WHILE",
];
/// Each part ends at a target. All but the first interrupt the runs in another way.
const PARTS: [&[&str]; 4] = [
    &["CALL fill(2000)"],
    &[
        "SET time_zone = '+11:00'",
        "CALL fill(50)",
        "SET time_zone = '-09:00'",
        "CALL fill(50)",
        "INSERT INTO t (pad) VALUES (REPEAT('y', 60000))",
        "ALTER TABLE t ADD c INT",
        "CALL fill(50)",
        "XA START 'a'",
        "DELETE FROM t WHERE id < 10",
        "XA END 'a'",
        "XA PREPARE 'a'",
        "XA COMMIT 'a'",
        "CALL fill(50)",
    ],
    &[
        "SET binlog_format = STATEMENT",
        "UPDATE t SET c = 1 WHERE id = 20",
        "SET binlog_format = ROW",
        "CALL fill(50)",
    ],
    &[
        "UPDATE list SET pos = pos + 1 ORDER BY pos DESC",
        "CALL fill(50)",
    ],
];

#[tokio::test(flavor = "multi_thread")]
async fn merged_replay_stops_exactly_at_each_target() {
    let (work, cluster) = (
        tempfile::tempdir().unwrap(),
        Cluster::start("merged-replay", BINARY, ClusterOptions::default()).await,
    );
    let (store, primary) = (
        work.path().join("store"),
        cluster.wait_for_primary(TIMEOUT).await,
    );
    let (mut sql, socket) = (
        cluster.node(primary).root().await,
        cluster.node(primary).socket(),
    );
    sql.run_all(&SETUP).await;
    let create = ["backup", "create", store.to_str().unwrap()];
    cluster.run_command(primary, &create).await.unwrap();
    let (archiver, mut expected) = (Archiver::start(BINARY, &cluster, &store), Vec::new());
    for part in PARTS {
        for statement in part {
            sql.run_within(statement, TIMEOUT).await.expect(statement);
        }
        let before = sql.gtid_executed().await;
        sql.run("CALL fill(1)").await.unwrap();
        let (source, interval) = sql
            .gtid_executed()
            .await
            .difference(&before)
            .iter()
            .next()
            .unwrap();
        expected.push((
            Gtid {
                source,
                sequence: interval.start,
            },
            fingerprint(&socket).await.unwrap(),
        ));
    }
    sql.run("CALL fill(10)").await.unwrap();
    wait_until_archived(&store, &sql.gtid_executed().await, TIMEOUT).await;
    archiver.stop();
    cluster.stop();
    for (number, (target, (executed, rows))) in expected.into_iter().enumerate() {
        let out = work.path().join(format!("restored{number}"));
        let (from, at) = (store.to_str().unwrap(), target.to_string());
        run_quorate(
            BINARY,
            &[
                "restore",
                "--from",
                from,
                "--at",
                &at,
                "--out",
                out.to_str().unwrap(),
            ],
        );
        let (restored, purged) = read_restored(&out).await;
        assert_eq!(
            purged, executed,
            "part {number}: nothing was merged, or a binlog has the result"
        );
        assert_eq!(restored, (executed, rows), "part {number}");
    }
}

/// Returns the fingerprint of a data directory, and its `gtid_purged`.
async fn read_restored(datadir: &Path) -> ((GtidSet, Vec<Vec<String>>), GtidSet) {
    let socket = datadir.with_extension("sock");
    let mut server = MysqldProcess::on_datadir(&mysql().await, datadir, &socket, None);
    let options = [
        "--bind-address=127.0.0.1",
        "--loose-mysqlx=OFF",
        "--secure-file-priv=NULL",
        "--gtid-mode=ON",
        "--enforce-gtid-consistency=ON",
    ];
    server
        .command()
        .args(options)
        .arg(format!("--port={}", free_ports(1)[0]));
    server.start().await;
    let mut sql = SqlClient::connect_root(&socket)
        .await
        .expect("login failed");
    let purged = sql
        .value("SELECT @@gtid_purged")
        .await
        .expect("query failed");
    (
        fingerprint(&socket).await.expect("no fingerprint"),
        purged.replace('\n', "").parse().expect("invalid GTID set"),
    )
}
