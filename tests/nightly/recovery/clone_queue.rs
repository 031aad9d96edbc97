//! Two servers that need a clone are cloned one at a time. If a node dies during its clone, the other waits at most
//! half a minute.

use std::time::Duration;

use quorate_tests::{
    Cluster, Options, Sql, Writer, assert_nothing_beside, assert_rows_survived,
    assert_servers_equal, make_errant, messages,
};
use tokio::time::Instant;

use crate::PROGRAM;

/// What the faults of this story make the sidecars say.
const EXPECTED: &[&str] = &[
    messages::CLONE_REQUIRED,
    messages::RECOVERY_REQUIRES_CLONE,
    messages::BINLOG_TRUNCATED,
    // On a loaded machine there may be an election, and a donor that is promoted ends the clone.
    messages::CLONE_COPY_FAILED,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_are_cloned_one_at_a_time() {
    let program = PROGRAM;
    // So slow that the first still holds its permit when the second asks.
    let options = Options::with_slow_clones();
    let mut cluster = Cluster::start("both-cloned", program, options).await;
    let ports = cluster.read_write_ports();
    let mut sql = Sql::port(ports[0]).await.expect("a session");
    sql.run(Writer::TABLE).await.expect("make the table");
    let primary = cluster.wait_for_primary(Duration::from_secs(10)).await;
    let others = cluster.others(primary);
    let (first, second) = (others[0], others[1]);
    let writer = Writer::steady(vec![cluster.node(primary).ports.read_write], 2);

    // All of it is to happen under load.
    writer
        .wait_for_more_than(100, Duration::from_secs(20))
        .await;
    make_errant(cluster.node(first)).await;
    let bound = Duration::from_secs(30);
    cluster
        .wait_for_role(first, "cloning", messages::CLONE_PREPARING, bound)
        .await;
    make_errant(cluster.node(second)).await;
    let text = format!("node {first}{}", messages::CLONE_QUEUED);
    cluster.wait_for_role(second, "cloning", &text, bound).await;
    cluster.node_mut(first).kill();
    let moment = Instant::now();
    let bound = Duration::from_secs(60);
    let text = format!("{}{primary}", messages::CLONE_FROM_NODE);
    cluster.wait_for_role(second, "cloning", &text, bound).await;
    println!(
        "the permit of a dead node ended after {:?}",
        moment.elapsed()
    );
    cluster.wait_for_role(second, "replica", "", bound).await;

    cluster.node_mut(first).start(false);
    cluster.wait_until_whole(2 * bound).await;
    for node in others {
        assert_nothing_beside(cluster.node(node));
    }
    let outcomes = writer.finish().await;
    println!(
        "longest time without a commit: {:?}",
        outcomes.longest_gap()
    );
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(30)).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    assert_eq!(cluster.unexpected_log_lines(EXPECTED), [] as [String; 0]);
    cluster.stop();
}
