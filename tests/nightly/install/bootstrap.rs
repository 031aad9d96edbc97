//! Tests that the bootstrap node becomes the first primary, as the manual promises, even if the
//! other servers start faster.

use std::time::Duration;

use quorate_tests::{Cluster, Options, Signal, eventually};

use crate::PROGRAM;

const BOUND: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_node_is_the_first_primary() {
    let options = Options::default();
    let mut cluster = Cluster::lay_out("first-primary", PROGRAM, options).await;
    let first = *cluster.nodes.keys().next().expect("the cluster has a node");
    for (id, node) in &mut cluster.nodes {
        node.start(*id == first);
    }
    let founder = cluster.node(first);
    let begun = eventually(BOUND, async || founder.mysqld_pid().is_some());
    assert!(begun.await, "the bootstrap node did not start mysqld");
    founder.signal_mysqld(Signal::STOP);
    for other in cluster.others(first) {
        cluster.wait_for_role(other, "replica", "", BOUND).await;
    }
    // This is long enough for another node to take over, if it were allowed to.
    tokio::time::sleep(Duration::from_secs(3)).await;
    founder.signal_mysqld(Signal::CONT);
    cluster.wait_until_whole(BOUND).await;
    assert_eq!(cluster.primary().await, Some(first));
    cluster.stop();
}
