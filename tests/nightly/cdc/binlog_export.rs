//! Tests `quorate binlog export` and `quorate binlog inspect`.
//!
//! Accepted transactions can be exported as binlog files that `mysqlbinlog` reads. The transactions
//! that a repair would discard from a killed primary can be inspected beforehand, and the repair
//! saves a copy of them.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, Signal, SqlClient, assert_servers_equal, eventually, messages, mysql,
};
use quorate_types::{GtidSet, NodeId};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exported_and_discarded_transactions_are_readable() {
    let binary = BINARY;
    let mut cluster = Cluster::start("inspect-export", binary, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    write_test_rows(&cluster, primary).await;
    let others = cluster.others(primary);
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;

    let out = cluster.dir.join("exported");
    let addr = format!("127.0.0.1:{}", cluster.node(others[0]).ports.grpc);
    let output = run_on_dir(
        binary,
        &["binlog", "export", "--addr", &addr, "--out"],
        &out,
    );
    println!("{output}");
    assert_eq!(exported_gtids(&out).await, executed_gtids(&cluster).await);
    let output = run_on_dir(binary, &["binlog", "inspect"], &out);
    println!("{output}");
    assert!(output.contains(messages::INSPECT_NO_TRUNCATION), "{output}");

    // Isolate the primary, so that its next commit is never accepted, and kill it while that commit
    // hangs.
    cluster.links.isolate(primary, true);
    let mut session = cluster.node(primary).root().await;
    let insert = "INSERT INTO app.t VALUES (4, 'never')";
    assert!(
        session
            .run_within(insert, Duration::from_secs(2))
            .await
            .is_err()
    );
    let node = cluster.node_mut(primary);
    node.signal(Signal::KILL);
    node.signal_mysqld(Signal::KILL);
    node.kill();
    let dir = node.dir.clone();
    let output = run_on_dir(binary, &["binlog", "inspect", "--addr", &addr], &dir);
    println!("{output}");
    assert!(
        output.contains(&format!("{}binlog.", messages::INSPECT_TRUNCATION))
            && output.contains(": rows"),
        "{output}"
    );
    assert!(
        !dir.join("cut").exists(),
        "`binlog inspect` must not discard anything"
    );

    cluster
        .wait_for_primary_among(&cluster.others(primary), TIMEOUT)
        .await;
    cluster.links.heal();
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;
    let saved = saved_discards(&cluster, primary).await;
    assert_eq!(saved.len(), 1, "{saved:?}");
    let saved = dir.join("cut").join(&saved[0]).join("repair.txt");
    let report = std::fs::read_to_string(saved).expect("read the repair report");
    assert!(
        report.contains(": rows") || report.contains(", rows"),
        "{report}"
    );
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let expected = [messages::BINLOG_TRUNCATED];
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}

/// Writes compressed and uncompressed transactions, both small ones and one that exceeds a protocol
/// packet.
async fn write_test_rows(cluster: &Cluster, primary: NodeId) {
    // Use root, because an application account is not allowed to enable binlog compression.
    let mut sql = cluster.node(primary).root().await;
    sql.run_all(&[
        "CREATE TABLE app.t (id INT PRIMARY KEY, w LONGTEXT)",
        "INSERT INTO app.t VALUES (1, 'one')",
        "SET SESSION binlog_transaction_compression=ON",
        "INSERT INTO app.t VALUES (2, REPEAT('two', 1000000))",
        "SET SESSION binlog_transaction_compression=OFF",
        "INSERT INTO app.t VALUES (3, REPEAT('three', 4000000))",
    ])
    .await;
}

/// Runs a `run_on_dir` command that must succeed, with `dir` as its last argument. Returns its
/// standard output.
fn run_on_dir(binary: &str, args: &[&str], dir: &Path) -> String {
    let output = Command::new(binary)
        .args(args)
        .arg(dir)
        .output()
        .expect("run quorate");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{args:?}: {text}{stderr}");
    text
}

/// Returns the GTIDs that `mysqlbinlog` reads from the exported files with checksum verification
/// on. Panics if a GTID occurs twice.
async fn exported_gtids(out: &Path) -> GtidSet {
    let index = std::fs::read_to_string(out.join("binlog.index")).expect("read the index");
    let mut command = mysql().await.tool("mysqlbinlog");
    command.args(["--verify-binlog-checksum", "--base64-output=DECODE-ROWS"]);
    let files = index.lines().map(|line| out.join(line));
    let output = command.args(files).output().expect("run mysqlbinlog");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut set = GtidSet::new();
    for line in text.lines() {
        let gtid = line
            .split("GTID_NEXT= '")
            .nth(1)
            .and_then(|rest| rest.split('\'').next());
        if let Some(gtid) = gtid.filter(|gtid| *gtid != "AUTOMATIC") {
            let is_new = set.insert(gtid.parse().expect("parse the GTID"));
            assert!(is_new, "duplicate GTID {gtid}");
        }
    }
    set
}

async fn executed_gtids(cluster: &Cluster) -> GtidSet {
    let mut sql = SqlClient::connect_root(&cluster.sockets()[0])
        .await
        .expect("connect as root");
    sql.gtid_executed().await
}

/// Waits until the status lists discarded transactions that `node` has saved, and returns the names
/// of their directories.
async fn saved_discards(cluster: &Cluster, node: NodeId) -> Vec<String> {
    let mut saved = Vec::new();
    eventually(TIMEOUT, async || {
        let statuses = cluster.statuses().await;
        let Some(status) = statuses.values().next() else {
            return false;
        };
        let discards = status.node(node)["kept_cuts"].as_array();
        saved = discards
            .into_iter()
            .flatten()
            .filter_map(|discard| discard["name"].as_str().map(str::to_owned))
            .collect();
        !saved.is_empty()
    })
    .await;
    saved
}
