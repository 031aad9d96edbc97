//! Tests disaster recovery with a cluster in a second region, at a round-trip time of 30 ms.
//!
//! The second cluster follows the first one through failovers in both. When the first is lost,
//! `quorate follow take-over` makes the second writable and reports what may be missing. The first
//! cluster returns, is refused because of its extra transactions, and follows the second after a
//! new initial copy. Finally the writes are switched back.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use quorate_tests::{
    CREATE_ADMIN_SQL, Cluster, ClusterOptions, RowWriter, SqlClient, TcpRelay, TrafficMode,
    assert_rows_survived, assert_servers_equal, messages, run_follow, start_relay,
    write_follow_config, written_rows,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(90);
const ONE_WAY_DELAY: TrafficMode = TrafficMode::Delay(Duration::from_millis(15));
const FIRST: NodeId = NodeId(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeover_and_failback() {
    let mut east = Cluster::start("regions", BINARY, ClusterOptions::default()).await;
    let mut west = east.prepare_second("w", ClusterOptions::default()).await;
    let dir = east.dir.clone();
    let mut root = east.node(east.wait_for_primary(TIMEOUT).await).root().await;
    for statement in CREATE_ADMIN_SQL
        .iter()
        .chain([&RowWriter::CREATE_TABLE, &"CREATE TABLE app.large (w BLOB)"])
    {
        root.run(statement).await.expect(statement);
    }
    let to_east = add_latency(&east, &dir.join("east.toml")).await;
    add_latency(&west, &dir.join("west.toml")).await;
    let writer = RowWriter::start_throttled(east.read_write_ports(), 4);
    initial_copy(&mut west, &dir, "east.toml").await;

    // A local transaction that changes no rows must not stop replication from the source.
    let primary = west.wait_for_primary(TIMEOUT).await;
    let mut local = west.node(primary).root().await;
    local.run("FLUSH STATUS").await.expect("flush");
    for cluster in [&mut west, &mut east] {
        force_failover(cluster).await;
    }
    let acknowledged = writer.snapshot().acknowledged;
    let has_all = async || read_rows(&west).await.is_superset(&acknowledged);
    assert!(
        quorate_tests::eventually(TIMEOUT, has_all).await,
        "the second region did not catch up"
    );

    start_large_transaction(&east, &west).await;
    to_east
        .iter()
        .for_each(|relay| relay.set_traffic(TrafficMode::Hold, TrafficMode::Hold));
    writer
        .wait_for_more_than(writer.snapshot().acknowledged.len() + 400, TIMEOUT)
        .await;
    writer.finish().await;
    let error = run_follow(BINARY, &dir, "take-over --follower west.toml").await;
    let error = error.expect_err("a takeover without --force is refused");
    assert!(
        error.contains(messages::TAKE_OVER_MAY_LOSE_DATA) && error.contains("--force"),
        "{error}"
    );
    assert!(!accepts_writes(&west).await);
    let args = "take-over --follower west.toml --force --source east.toml";
    let heal_partition = async {
        assert!(quorate_tests::eventually(TIMEOUT, async || accepts_writes(&west).await).await);
        to_east
            .iter()
            .for_each(|relay| relay.set_traffic(ONE_WAY_DELAY, ONE_WAY_DELAY));
    };
    let (refused, ()) = tokio::join!(run_follow(BINARY, &dir, args), heal_partition);
    assert!(!accepts_writes(&east).await);
    let lost = count_lost_transactions(&east, &west).await;
    let refused = refused.expect_err("the first region has extra rows and is refused");
    assert!(
        refused.contains(&format!(" {lost} transactions")),
        "{lost}: {refused}"
    );
    wipe_cluster(&mut east).await;
    initial_copy(&mut east, &dir, "west.toml").await;
    check_failback(&east, &west, &dir).await;
    drop(west);
    east.stop();
}

/// Kills the primary, restarts it after the failover, and waits until the cluster is healthy.
async fn force_failover(cluster: &mut Cluster) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    cluster.kill_node(primary).await;
    cluster
        .wait_for_primary_among(&cluster.others(primary), TIMEOUT)
        .await;
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
}

/// Writes the `quorate follow` connection file for `cluster`, with all ports behind relays that add
/// latency. Returns the relays.
async fn add_latency(cluster: &Cluster, file: &Path) -> Vec<TcpRelay> {
    let mut relays = Vec::new();
    let side = cluster.follow_config(async |port| {
        let relay = start_relay(port).await;
        relay.set_traffic(ONE_WAY_DELAY, ONE_WAY_DELAY);
        relays.push(relay.clone());
        relay.port
    });
    write_follow_config(file.to_owned(), &side.await);
    relays
}

async fn initial_copy(cluster: &mut Cluster, dir: &Path, source: &str) {
    let config = cluster.node(FIRST).config();
    let args = format!("copy --source {source} --config {}", config.display());
    run_follow(BINARY, dir, &args)
        .await
        .expect("run the initial copy");
    cluster.start_all().await;
}

/// Commits a large transaction in `east`, and returns once a part of it has arrived in `west`. The
/// rest takes seconds to arrive, and a server that is waiting for it is slow to stop replicating.
async fn start_large_transaction(east: &Cluster, west: &Cluster) {
    let large = "INSERT INTO app.large WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) \
                 SELECT REPEAT('x', 50000) FROM n";
    let mut sql = SqlClient::connect(east.read_write_ports()[0])
        .await
        .expect("log in");
    sql.run_within(large, TIMEOUT)
        .await
        .expect("commit a large transaction");
    let mut root = west.node(west.wait_for_primary(TIMEOUT).await).root().await;
    let dirty = "SET SESSION transaction_isolation = 'READ-UNCOMMITTED'";
    root.run(dirty).await.expect(dirty);
    let some = "SELECT COUNT(*) > 0 FROM app.large";
    let has_started = async || root.value(some).await.is_ok_and(|some| some == "1");
    assert!(quorate_tests::eventually(TIMEOUT, has_started).await);
}

async fn read_rows(cluster: &Cluster) -> BTreeSet<u64> {
    let mut sql = SqlClient::connect(cluster.read_write_ports()[0])
        .await
        .expect("log in");
    written_rows(&mut sql).await.expect("read the rows")
}

async fn accepts_writes(cluster: &Cluster) -> bool {
    let mut sql = SqlClient::connect(cluster.read_write_ports()[0])
        .await
        .expect("log in");
    sql.run("CREATE TABLE app.taken_over (id INT PRIMARY KEY)")
        .await
        .is_ok()
}

/// Stops all nodes and empties their directories except for the config file, as the manual
/// describes.
async fn wipe_cluster(cluster: &mut Cluster) {
    cluster.shut_down_nodes().await;
    for node in cluster.nodes.values() {
        let config = std::fs::read(node.config()).expect("read the configuration");
        std::fs::remove_dir_all(&node.dir).expect("remove the node directory");
        std::fs::create_dir(&node.dir).expect("recreate the node directory");
        std::fs::write(node.config(), config).expect("write the configuration");
    }
}

/// Switches the writes from `west` back to `east` under load, and checks that the pause is short
/// and that no row is lost.
async fn check_failback(east: &Cluster, west: &Cluster, dir: &Path) {
    let mut sql = SqlClient::connect(west.read_write_ports()[0])
        .await
        .expect("log in");
    sql.run("TRUNCATE app.written")
        .await
        .expect("empty the table for the new writers");
    let writer = RowWriter::start_throttled(
        [west.read_write_ports(), east.read_write_ports()].concat(),
        8,
    );
    writer.wait_for_more_than(100, TIMEOUT).await;
    // The command ends when reverse replication has caught up. With six servers on a small machine,
    // that happens only after the writers have stopped.
    let write_across_the_switch = async {
        let mut sql = east.connect(FIRST).await;
        let is_writable = async || {
            let read_only = sql.value("SELECT @@super_read_only").await;
            read_only.is_ok_and(|read_only| read_only == "0")
        };
        assert!(quorate_tests::eventually(TIMEOUT, is_writable).await);
        let acknowledged = writer.snapshot().acknowledged.len();
        writer.wait_for_more_than(acknowledged + 100, TIMEOUT).await;
        writer.finish().await
    };
    let switch = run_follow(
        BINARY,
        dir,
        "switch --source west.toml --follower east.toml",
    );
    let (switched, outcomes) = tokio::join!(switch, write_across_the_switch);
    switched.expect("switch the writes back");
    println!("longest gap between commits: {:?}", outcomes.longest_gap());
    assert!(outcomes.longest_gap() < Duration::from_secs(5));
    let sockets = [east.sockets(), west.sockets()].concat();
    assert_servers_equal(&sockets, TIMEOUT).await;
    assert_rows_survived(&sockets, &outcomes, &BTreeSet::new()).await;
}

/// Counts the transactions that `east` has and `west` is missing. On a loaded machine, the large
/// transaction can arrive completely before the link is stalled.
async fn count_lost_transactions(east: &Cluster, west: &Cluster) -> usize {
    let rows = read_rows(east).await;
    let lost_rows = rows.difference(&read_rows(west).await).count();
    let mut sql = west.connect(FIRST).await;
    let large_rows = sql.value("SELECT COUNT(*) FROM app.large").await;
    lost_rows + usize::from(large_rows.expect("count the large rows") == "0")
}
