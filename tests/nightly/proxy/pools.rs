//! Typical connection pool traffic survives changes of the primary: pipelined commands, repeated session settings,
//! `LAST_INSERT_ID()` and new logins.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_tests::{ClientScript, Cluster, assert_servers_equal, npm_install, python_with};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const CONNECTOR: &str = "mariadb@3.5.5";
const PACKAGES: [&str; 3] = [
    "pymysql==1.2.4",
    "cryptography",
    "mysql-connector-python==26.10.0",
];
/// How long the clients run before and after each change of the primary.
const LOAD_DURATION: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread")]
async fn pools_survive_primary_changes() {
    let python = python_with("connectors", &PACKAGES, "mysql.connector").await;
    let modules = npm_install(CONNECTOR).await.join("node_modules");
    let (mut cluster, certs) = Cluster::start_with_session_migration("pools", BINARY, "").await;
    let ca = certs.path().join("certs/ca.pem");
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let client_node = cluster.others(primary)[0];
    let port = cluster.node(client_node).ports.read_write.to_string();
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/pools");

    let mut pooled_client = Command::new(python);
    let mut pooled_client = ClientScript::start(
        pooled_client
            .arg(dir.join("kept.py"))
            .args([&port])
            .arg(&ca),
    );
    let mut pipelining_client = Command::new("node");
    pipelining_client
        .env("NODE_PATH", modules)
        .arg(dir.join("ahead.js"));
    let pipelining_client = ClientScript::start(pipelining_client.args([&port]).arg(&ca));
    for kill_primary in [false, true, false] {
        change_primary(&mut cluster, client_node, kill_primary).await;
        pooled_client.send_line(if kill_primary { "crashed" } else { "again" });
        pooled_client.wait_until_ready();
    }
    println!(
        "{} logins succeeded and none failed",
        pooled_client.finish()
    );
    let summary = pipelining_client.finish();
    let numbers: Vec<u64> = (summary
        .split(' ')
        .map(|field| field.parse().expect(&summary)))
    .collect();
    let [all, rolled_back, unknown] = numbers[..] else {
        panic!("{summary}");
    };
    println!(
        "sent {all} pipelined batches: {rolled_back} were partly or fully rolled back, {unknown} \
         lost their connection"
    );
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

/// Replaces the primary by killing it, or else by a switchover to a node other than `client_node`.
/// Never kills `client_node`.
async fn change_primary(cluster: &mut Cluster, client_node: NodeId, kill_primary: bool) {
    tokio::time::sleep(LOAD_DURATION).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    if kill_primary && primary != client_node {
        cluster.kill_node(primary).await;
        let survivors = cluster.others(primary);
        cluster.wait_for_primary_among(&survivors, TIMEOUT).await;
        tokio::time::sleep(LOAD_DURATION).await;
        cluster.node_mut(primary).start(false);
    } else {
        let mut others = cluster.others(primary).into_iter();
        let next = others.find(|node| *node != client_node);
        cluster
            .switch_over(next.expect("the cluster has no third node"))
            .await;
        tokio::time::sleep(LOAD_DURATION).await;
    }
    cluster.wait_until_healthy(2 * TIMEOUT).await;
}
