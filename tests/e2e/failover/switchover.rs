//! A switchover and a switch back under load lose no commit and pause clients for less than a second. Running
//! transactions may finish, and new connections wait for the new primary.

use std::collections::BTreeSet;
use std::process::{Command, Output};
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, SqlClient, TimingChecks, TimingFailure,
    assert_rows_survived, assert_servers_equal, eventually, messages, retry_on_cpu_steal,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(15);
const LOAD_TIME: Duration = Duration::from_secs(2);
const CLIENTS: u64 = 6;
/// The message for a late heartbeat, which is normal on a machine that runs three servers under
/// load. It must not cause a leader change, which would log other warnings.
const HEARTBEAT_LATE: &[&str] = &[messages::RPC_TIMEOUT];
/// The time for which a transaction stays open after the switchover starts. The drain timeout
/// allows 500 ms.
const COMMIT_DELAY: Duration = Duration::from_millis(100);
const OPEN_TABLE: &str = "CREATE TABLE app.open (node BIGINT UNSIGNED PRIMARY KEY)";
const EVENT: &str = "CREATE EVENT app.daily ON SCHEDULE EVERY 1 DAY DO SELECT 1";
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Also covers threat A32 in `docs/develop/threats.md`: scheduled events must be enabled on the new
/// primary.
#[test]
fn pauses_writes_for_less_than_a_second() {
    retry_on_cpu_steal(switch_over_under_load);
}

/// Otherwise the first commit would wait until mysqld has read the whole file for capture.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn new_primary_does_not_continue_a_large_binlog_file() {
    let cluster = Cluster::start("large-binlog", BINARY, ClusterOptions::default()).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let insert = "INSERT INTO filler (data) VALUES (REPEAT('x', 100000))";
    let mut sql = cluster.connect(first).await;
    let create = "CREATE TABLE filler (id SERIAL PRIMARY KEY, data MEDIUMBLOB)";
    for statement in [create].into_iter().chain([insert; 100]) {
        sql.run(statement).await.expect(statement);
    }
    let next = cluster.others(first)[0];
    cluster.switch_over(next).await;
    cluster.connect(next).await.run(insert).await.expect(insert);

    let datadir = cluster.node(next).dir.join("mysql");
    let index = std::fs::read_to_string(datadir.join("binlog.index")).expect("read the index");
    let current = datadir.join(index.lines().last().expect("the index lists a file"));
    let length = current.metadata().expect("the file exists").len();
    assert!(length < 200_000, "the current file has {length} bytes");
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

async fn switch_over_under_load() -> Result<(), TimingFailure> {
    let (mut timing, mut open_commits) = (TimingChecks::default(), 0);
    let cluster = Cluster::start("switchover", BINARY, ClusterOptions::default()).await;
    let first = cluster.wait_for_primary(TIMEOUT).await;
    let other = cluster.others(first)[0];
    let mut root = connect_root(&cluster, first).await;
    root.run_all(&[RowWriter::CREATE_TABLE, OPEN_TABLE, EVENT])
        .await;
    let ports = cluster.nodes.values().map(|node| node.ports.read_write);
    let writer = RowWriter::start(ports.collect(), CLIENTS);

    for to in [other, first] {
        tokio::time::sleep(LOAD_TIME).await;
        let before = writer.snapshot().acknowledged.len();
        let old = cluster.wait_for_primary(TIMEOUT).await;
        let third = cluster.others(to).into_iter().find(|id| *id != old);
        let third = third.expect("expected three nodes");
        let mut open = cluster.connect(third).await;
        open.run("BEGIN").await.expect("BEGIN failed");
        let row = format!("INSERT INTO app.open VALUES ({to})");
        open.run(&row).await.expect("INSERT failed");
        let drained = drain_count(&cluster, old);
        let clients = async {
            let started = eventually(TIMEOUT, async || drain_count(&cluster, old) > drained).await;
            assert!(started, "the switchover did not start");
            let new = SqlClient::connect(cluster.node(third).ports.read_write);
            let commit = async {
                tokio::time::sleep(COMMIT_DELAY).await;
                open.run("COMMIT").await
            };
            tokio::join!(new, commit)
        };
        // Send the request to a node other than the target. If that node is not the leader, its
        // response names the leader.
        let (output, (new, committed)) =
            tokio::join!(switchover(&cluster, to, cluster.others(to)[1]), clients);
        let failure = format!("a transaction did not finish during the drain: {committed:?}");
        timing.check(committed.is_ok(), failure);
        open_commits += usize::from(committed.is_ok());
        let mut new = new.expect("failed to connect during the switchover");
        let served_by = new.value("SELECT @@port").await.expect("query failed");
        assert_eq!(served_by, cluster.node(to).ports.mysql.to_string());
        let text = String::from_utf8_lossy(&output.stdout).into_owned()
            + &String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "switchover to {to}: {text}");
        assert_eq!(reported_primary(&output), Some(to), "{text}");
        assert_eq!(cluster.wait_for_primary(TIMEOUT).await, to, "{text}");
        assert_event_only_on_primary(&cluster, to).await;
        tokio::time::sleep(LOAD_TIME / 2).await;
        let after = writer.snapshot().acknowledged.len();
        assert!(after > before, "writes stopped");
    }
    let outcomes = writer.finish().await;

    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let mut root = connect_root(&cluster, first).await;
    let kept = root.rows("SELECT node FROM app.open").await;
    let kept = kept.expect("failed to read the rows").len();
    assert!(kept >= open_commits, "an acknowledged row was lost");
    assert_rows_survived(&cluster.sockets(), &outcomes, &BTreeSet::new()).await;
    let pause = outcomes.longest_gap();
    println!(
        "switchover: {} acknowledged, {} rejected, {} unknown, {} connects, longest pause {pause:?}",
        outcomes.acknowledged.len(),
        outcomes.rejected.len(),
        outcomes.unknown.len(),
        outcomes.reconnects,
    );
    timing.check(pause < MAX_PAUSE, format!("writes paused for {pause:?}"));
    timing.check_no_election_warnings(&cluster, HEARTBEAT_LATE);
    timing.finish(cluster)
}

async fn connect_root(cluster: &Cluster, node: NodeId) -> SqlClient {
    let socket = cluster.node(node).socket();
    SqlClient::connect_root(&socket)
        .await
        .expect("failed to connect as root")
}

/// Asserts that the scheduled event is enabled on the primary and disabled on the replicas.
async fn assert_event_only_on_primary(cluster: &Cluster, primary: NodeId) {
    let sql = "SELECT STATUS = 'ENABLED' FROM information_schema.EVENTS WHERE EVENT_NAME = 'daily'";
    for (id, node) in &cluster.nodes {
        let mut last = String::new();
        let is_correct = eventually(TIMEOUT, async || {
            let mut root = node.root().await;
            last = root
                .value(sql)
                .await
                .expect("failed to read the event's status");
            last == u64::from(*id == primary).to_string()
        })
        .await;
        assert!(
            is_correct,
            "wrong event status on node {id} while node {primary} is the primary: enabled = {last}"
        );
    }
}

/// Returns how many times a node has started draining transactions for a switchover.
fn drain_count(cluster: &Cluster, node: NodeId) -> usize {
    let log =
        std::fs::read_to_string(cluster.node(node).log()).expect("failed to read the node's log");
    log.matches(messages::SWITCHOVER_DRAINING).count()
}

/// Runs `quorate switchover --to` against the node `via`, as an operator would.
async fn switchover(cluster: &Cluster, to: NodeId, via: NodeId) -> Output {
    let address = format!("127.0.0.1:{}", cluster.node(via).ports.grpc);
    let command = move || {
        Command::new(BINARY)
            .args(["switchover", "--to", &to.to_string(), "--addr", &address])
            .arg("--json")
            .output()
            .expect("failed to run quorate")
    };
    tokio::task::spawn_blocking(command)
        .await
        .expect("the command's task panicked")
}

/// Returns the new primary from the JSON output of `quorate switchover`.
fn reported_primary(output: &Output) -> Option<NodeId> {
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
    report["primary"].as_u64().map(NodeId)
}
