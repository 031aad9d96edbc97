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
    ADMIN, Cluster, Flow, Options, Relay, Sql, Writer, assert_rows_survived, assert_servers_equal,
    follow, messages, write_side, written_rows,
};
use quorate_types::NodeId;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(90);
const ONE_WAY: Flow = Flow::Delay(Duration::from_millis(15));
const FIRST: NodeId = NodeId(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeover_and_failback() {
    let mut east = Cluster::start("regions", PROGRAM, Options::default()).await;
    let mut west = east.lay_out_another("w", Options::default()).await;
    let dir = east.dir.clone();
    let mut root = east.node(east.wait_for_primary(SOON).await).root().await;
    for statement in ADMIN
        .iter()
        .chain([&Writer::TABLE, &"CREATE TABLE app.large (w BLOB)"])
    {
        root.run(statement).await.expect(statement);
    }
    let to_east = far_away(&east, &dir.join("east.toml")).await;
    far_away(&west, &dir.join("west.toml")).await;
    let writer = Writer::steady(east.read_write_ports(), 4);
    copy(&mut west, &dir, "east.toml").await;

    // A local transaction that changes no rows must not stop replication from the source.
    let primary = west.wait_for_primary(SOON).await;
    let mut own = west.node(primary).root().await;
    own.run("FLUSH STATUS").await.expect("flush");
    for cluster in [&mut west, &mut east] {
        let primary = cluster.wait_for_primary(SOON).await;
        cluster.kill_node(primary).await;
        cluster
            .wait_for_primary_among(&cluster.others(primary), SOON)
            .await;
        cluster.node_mut(primary).start(false);
        cluster.wait_until_whole(SOON).await;
    }
    let arrived = writer.so_far().acknowledged;
    let has_all = async || rows(&west).await.is_superset(&arrived);
    assert!(
        quorate_tests::eventually(SOON, has_all).await,
        "the second region did not catch up"
    );

    begin_a_large_transaction(&east, &west).await;
    to_east
        .iter()
        .for_each(|relay| relay.flow(Flow::Hold, Flow::Hold));
    writer
        .wait_for_more_than(writer.so_far().acknowledged.len() + 400, SOON)
        .await;
    writer.finish().await;
    let asked = follow(PROGRAM, &dir, "take-over --follower west.toml").await;
    let asked = asked.expect_err("a takeover without --force is refused");
    assert!(
        asked.contains(messages::TAKE_OVER_MAY_LOSE_DATA) && asked.contains("--force"),
        "{asked}"
    );
    assert!(!takes_writes(&west).await);
    let told = "take-over --follower west.toml --force --source east.toml";
    let comes_back = async {
        assert!(quorate_tests::eventually(SOON, async || takes_writes(&west).await).await);
        to_east
            .iter()
            .for_each(|relay| relay.flow(ONE_WAY, ONE_WAY));
    };
    let (refused, ()) = tokio::join!(follow(PROGRAM, &dir, told), comes_back);
    assert!(!takes_writes(&east).await);
    let lost = rows(&east).await.difference(&rows(&west).await).count() + 1;
    let refused = refused.expect_err("the first region has extra rows and is refused");
    assert!(
        refused.contains(&format!(" {lost} transactions")),
        "{lost}: {refused}"
    );
    begin_anew(&mut east).await;
    copy(&mut east, &dir, "west.toml").await;
    the_writes_go_home(&east, &west, &dir).await;
    drop(west);
    east.stop();
}

/// Writes the `quorate follow` connection file for `cluster`, with all ports behind relays that add
/// latency. Returns the relays.
async fn far_away(cluster: &Cluster, file: &Path) -> Vec<Relay> {
    let mut relays = Vec::new();
    let side = cluster.side(async |port| {
        let relay = Relay::start(port).await;
        relay.flow(ONE_WAY, ONE_WAY);
        relays.push(relay.clone());
        relay.port
    });
    write_side(file.to_owned(), &side.await);
    relays
}

async fn copy(cluster: &mut Cluster, dir: &Path, source: &str) {
    let config = cluster.node(FIRST).config();
    let words = format!("copy --source {source} --config {}", config.display());
    follow(PROGRAM, dir, &words).await.expect("run the initial copy");
    cluster.start_all().await;
}

/// Commits a large transaction in `east`, and returns once a part of it has arrived in `west`. The
/// rest takes seconds to arrive, and a server that is waiting for it is slow to stop replicating.
async fn begin_a_large_transaction(east: &Cluster, west: &Cluster) {
    let large = "INSERT INTO app.large WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) \
                 SELECT REPEAT('x', 50000) FROM n";
    let mut sql = Sql::port(east.read_write_ports()[0]).await.expect("log in");
    sql.run_within(large, SOON)
        .await
        .expect("commit a large transaction");
    let mut root = west.node(west.wait_for_primary(SOON).await).root().await;
    let dirty = "SET SESSION transaction_isolation = 'READ-UNCOMMITTED'";
    root.run(dirty).await.expect(dirty);
    let some = "SELECT COUNT(*) > 0 FROM app.large";
    let has_begun = async || root.value(some).await.is_ok_and(|some| some == "1");
    assert!(quorate_tests::eventually(SOON, has_begun).await);
}

async fn rows(cluster: &Cluster) -> BTreeSet<u64> {
    let mut sql = Sql::port(cluster.read_write_ports()[0])
        .await
        .expect("log in");
    written_rows(&mut sql).await.expect("read the rows")
}

async fn takes_writes(cluster: &Cluster) -> bool {
    let mut sql = Sql::port(cluster.read_write_ports()[0])
        .await
        .expect("log in");
    sql.run("CREATE TABLE app.taken_over (id INT PRIMARY KEY)")
        .await
        .is_ok()
}

/// Stops all nodes and empties their directories except for the config file, as the manual
/// describes.
async fn begin_anew(cluster: &mut Cluster) {
    cluster.end_nodes().await;
    for node in cluster.nodes.values() {
        let config = std::fs::read(node.config()).expect("read the configuration");
        std::fs::remove_dir_all(&node.dir).expect("remove the node directory");
        std::fs::create_dir(&node.dir).expect("recreate the node directory");
        std::fs::write(node.config(), config).expect("write the configuration");
    }
}

/// Switches the writes from `west` back to `east` under load, and checks that the pause is short
/// and that no row is lost.
async fn the_writes_go_home(east: &Cluster, west: &Cluster, dir: &Path) {
    let mut sql = Sql::port(west.read_write_ports()[0]).await.expect("log in");
    sql.run("TRUNCATE app.written")
        .await
        .expect("empty the table for the new writers");
    let writer = Writer::steady(
        [west.read_write_ports(), east.read_write_ports()].concat(),
        8,
    );
    writer.wait_for_more_than(100, SOON).await;
    follow(
        PROGRAM,
        dir,
        "switch --source west.toml --follower east.toml",
    )
    .await
    .expect("switch the writes back");
    writer
        .wait_for_more_than(writer.so_far().acknowledged.len() + 100, SOON)
        .await;
    let outcomes = writer.finish().await;
    println!(
        "longest gap between commits: {:?}",
        outcomes.longest_gap()
    );
    assert!(outcomes.longest_gap() < Duration::from_secs(5));
    let sockets = [east.sockets(), west.sockets()].concat();
    assert_servers_equal(&sockets, SOON).await;
    assert_rows_survived(&sockets, &outcomes, &BTreeSet::new()).await;
}
