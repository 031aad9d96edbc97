//! Typical connection pool traffic survives changes of the primary: pipelined commands, repeated session settings,
//! `LAST_INSERT_ID()` and new logins.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_tests::{ClientScript, Cluster, assert_servers_equal, node_with, python_with};
use quorate_types::NodeId;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
const CONNECTOR: &str = "mariadb@3.5.5";
const PACKAGES: [&str; 3] = [
    "pymysql==1.2.4",
    "cryptography",
    "mysql-connector-python==26.10.0",
];
/// How long the clients run before and after each change of the primary.
const BETWEEN: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread")]
async fn pools_survive_primary_changes() {
    let python = python_with("connectors", &PACKAGES, "mysql.connector").await;
    let modules = node_with(CONNECTOR).await.join("node_modules");
    let (mut cluster, certs) = Cluster::start_with_session_migration("pools", PROGRAM, "").await;
    let ca = certs.path().join("certs/ca.pem");
    let primary = cluster.wait_for_primary(SOON).await;
    let home = cluster.others(primary)[0];
    let port = cluster.node(home).ports.read_write.to_string();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/pools");

    let mut kept = Command::new(python);
    let mut kept = ClientScript::start(kept.arg(folder.join("kept.py")).args([&port]).arg(&ca));
    let mut ahead = Command::new("node");
    ahead.env("NODE_PATH", modules).arg(folder.join("ahead.js"));
    let ahead = ClientScript::start(ahead.args([&port]).arg(&ca));
    for is_killed in [false, true, false] {
        change(&mut cluster, home, is_killed).await;
        kept.send_line(if is_killed { "crashed" } else { "again" });
        kept.wait_until_ready();
    }
    println!("{} logins succeeded and none failed", kept.finish());
    let told = ahead.finish();
    let numbers: Vec<u64> = (told.split(' ').map(|word| word.parse().expect(&told))).collect();
    let [all, rolled_back, unknown] = numbers[..] else {
        panic!("{told}");
    };
    println!(
        "sent {all} pipelined batches: {rolled_back} were partly or fully rolled back, {unknown} \
         lost their connection"
    );
    assert_servers_equal(&cluster.sockets(), SOON).await;
    cluster.stop();
}

/// Replaces the primary by killing it, or else by a switchover to a node other than `client_node`.
/// Never kills `client_node`.
async fn change(cluster: &mut Cluster, home: NodeId, is_killed: bool) {
    tokio::time::sleep(BETWEEN).await;
    let primary = cluster.wait_for_primary(SOON).await;
    if is_killed && primary != home {
        cluster.kill_node(primary).await;
        let left = cluster.others(primary);
        cluster.wait_for_primary_among(&left, SOON).await;
        tokio::time::sleep(BETWEEN).await;
        cluster.node_mut(primary).start(false);
    } else {
        let mut others = cluster.others(primary).into_iter();
        let next = others.find(|node| *node != home);
        cluster.switch_over(next.expect("the cluster has no third node")).await;
        tokio::time::sleep(BETWEEN).await;
    }
    cluster.wait_until_whole(2 * SOON).await;
}
