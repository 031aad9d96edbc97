//! Tests on separate machines, which can lose power or packets without closing a connection. They
//! must run as root.

mod chaos;
mod dead_peers;
mod examples;
mod gray_faults;
mod load_balancer;
mod name_server;
mod packet_loss;
mod short_sessions;
mod standalone_proxy;

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, CommitMonitor};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The time within which the manual promises that clients recover from the loss of a machine.
const RECOVERY_LIMIT: Duration = Duration::from_secs(5);

/// Starts a cluster with the table of a [`CommitMonitor`], and returns it with its primary.
async fn start_cluster(name: &str) -> (Cluster, NodeId) {
    let cluster = Cluster::start(name, BINARY, ClusterOptions::on_machines()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.connect(primary).await;
    sql.run_all(&[CommitMonitor::CREATE_TABLE]).await;
    (cluster, primary)
}
