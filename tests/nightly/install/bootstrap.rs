//! The bootstrap node becomes the first primary, as the manual says, even if the other servers start faster.

use std::time::Duration;

use quorate_tests::{Cluster, Options, Signal, eventually};

use crate::PROGRAM;

const BOUND: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_node_is_the_first_primary() {
    let options = Options::default();
    let mut cluster = Cluster::lay_out("first-primary", PROGRAM, options).await;
    let first = *cluster.nodes.keys().next().expect("a node");
    for (id, node) in &mut cluster.nodes {
        node.start(*id == first);
    }
    let founder = cluster.node(first);
    let begun = eventually(BOUND, async || founder.mysqld_pid().is_some());
    assert!(begun.await, "the founder starts no server");
    founder.signal_mysqld(Signal::STOP);
    for other in cluster.others(first) {
        cluster.wait_for_role(other, "replica", "", BOUND).await;
    }
    // Whoever may take over now does so at once.
    tokio::time::sleep(Duration::from_secs(3)).await;
    founder.signal_mysqld(Signal::CONT);
    cluster.wait_until_whole(BOUND).await;
    assert_eq!(cluster.primary().await, Some(first));
    cluster.stop();
}
