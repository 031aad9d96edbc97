//! Tests `quorate binlog export` and `quorate binlog inspect`.
//!
//! Accepted transactions can be exported as binlog files that `mysqlbinlog` reads. The transactions
//! that a repair would discard from a killed primary can be inspected beforehand, and the repair
//! saves a copy of them.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_tests::{
    Cluster, Options, Signal, Sql, assert_servers_equal, eventually, messages, mysql,
};
use quorate_types::{GtidSet, NodeId};

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exported_and_discarded_transactions_are_readable() {
    let program = PROGRAM;
    let mut cluster = Cluster::start("inspect-export", program, Options::default()).await;
    let primary = cluster.wait_for_primary(SOON).await;
    fill(&cluster, primary).await;
    let others = cluster.others(primary);
    assert_servers_equal(&cluster.sockets(), SOON).await;

    let out = cluster.dir.join("exported");
    let addr = format!("127.0.0.1:{}", cluster.node(others[0]).ports.grpc);
    let said = quorate(
        program,
        &["binlog", "export", "--addr", &addr, "--out"],
        &out,
    );
    println!("{said}");
    assert_eq!(
        gtids_of_the_tool(&out).await,
        gtids_of_a_server(&cluster).await
    );
    let said = quorate(program, &["binlog", "inspect"], &out);
    println!("{said}");
    assert!(said.contains(messages::INSPECT_NO_TRUNCATION), "{said}");

    // Isolate the primary, so that its next commit is never accepted, and kill it while that commit
    // hangs.
    cluster.links.isolate(primary, true);
    let mut hanging = cluster.node(primary).root().await;
    let insert = "INSERT INTO app.t VALUES (4, 'never')";
    assert!(
        hanging
            .run_within(insert, Duration::from_secs(2))
            .await
            .is_err()
    );
    let node = cluster.node_mut(primary);
    node.signal(Signal::KILL);
    node.signal_mysqld(Signal::KILL);
    node.kill();
    let dir = node.dir.clone();
    let said = quorate(program, &["binlog", "inspect", "--addr", &addr], &dir);
    println!("{said}");
    assert!(
        said.contains(&format!("{}binlog.", messages::INSPECT_TRUNCATION))
            && said.contains(": rows"),
        "{said}"
    );
    assert!(!dir.join("cut").exists(), "`binlog inspect` must not discard anything");

    cluster
        .wait_for_primary_among(&cluster.others(primary), SOON)
        .await;
    cluster.links.heal();
    cluster.node_mut(primary).start(false);
    cluster.wait_until_whole(Duration::from_secs(60)).await;
    let kept = kept_cuts(&cluster, primary).await;
    assert_eq!(kept.len(), 1, "{kept:?}");
    let kept = dir.join("cut").join(&kept[0]).join("repair.txt");
    let described = std::fs::read_to_string(kept).expect("read the repair report");
    assert!(
        described.contains(": rows") || described.contains(", rows"),
        "{described}"
    );
    assert_servers_equal(&cluster.sockets(), SOON).await;
    let expected = [messages::BINLOG_TRUNCATED];
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}

/// Writes compressed and uncompressed transactions, both small ones and one that exceeds a protocol
/// packet.
async fn fill(cluster: &Cluster, primary: NodeId) {
    // Use root, because an application account is not allowed to enable binlog compression.
    let mut sql = cluster.node(primary).root().await;
    for statement in [
        "CREATE TABLE app.t (id INT PRIMARY KEY, w LONGTEXT)",
        "INSERT INTO app.t VALUES (1, 'one')",
        "SET SESSION binlog_transaction_compression=ON",
        "INSERT INTO app.t VALUES (2, REPEAT('two', 1000000))",
        "SET SESSION binlog_transaction_compression=OFF",
        "INSERT INTO app.t VALUES (3, REPEAT('three', 4000000))",
    ] {
        sql.run(statement).await.expect(statement);
    }
}

/// Runs a `quorate` command that must succeed, with `dir` as its last argument. Returns its
/// standard output.
fn quorate(program: &str, words: &[&str], dir: &Path) -> String {
    let output = Command::new(program)
        .args(words)
        .arg(dir)
        .output()
        .expect("run quorate");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{words:?}: {text}{errors}");
    text
}

/// Returns the GTIDs that `mysqlbinlog` reads from the exported files with checksum verification
/// on. Panics if a GTID occurs twice.
async fn gtids_of_the_tool(out: &Path) -> GtidSet {
    let index = std::fs::read_to_string(out.join("binlog.index")).expect("read the index");
    let mut tool = mysql().await.tool("mysqlbinlog");
    tool.args(["--verify-binlog-checksum", "--base64-output=DECODE-ROWS"]);
    let files = index.lines().map(|line| out.join(line));
    let output = tool.args(files).output().expect("run mysqlbinlog");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut set = GtidSet::new();
    for line in text.lines() {
        let gtid = line
            .split("GTID_NEXT= '")
            .nth(1)
            .and_then(|rest| rest.split('\'').next());
        if let Some(gtid) = gtid.filter(|gtid| *gtid != "AUTOMATIC") {
            let new = set.insert(gtid.parse().expect("parse the GTID"));
            assert!(new, "duplicate GTID {gtid}");
        }
    }
    set
}

async fn gtids_of_a_server(cluster: &Cluster) -> GtidSet {
    let mut sql = Sql::socket(&cluster.sockets()[0]).await.expect("connect as root");
    sql.gtid_executed().await
}

/// Waits until the status lists discarded transactions that `node` has saved, and returns the names
/// of their directories.
async fn kept_cuts(cluster: &Cluster, node: NodeId) -> Vec<String> {
    let mut kept = Vec::new();
    eventually(SOON, async || {
        let statuses = cluster.statuses().await;
        let Some(status) = statuses.values().next() else {
            return false;
        };
        let cuts = status.node(node)["kept_cuts"].as_array();
        kept = cuts
            .into_iter()
            .flatten()
            .filter_map(|cut| cut["name"].as_str().map(str::to_owned))
            .collect();
        !kept.is_empty()
    })
    .await;
    kept
}
