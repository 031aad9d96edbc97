//! Scenarios in which all nodes start with `auto_bootstrap`.

use quorate_types::NodeId;

use super::{ms, seconds};
use crate::cluster::{Cluster, Violation};

const FIRST: NodeId = NodeId(1);

/// Fails if the first node starts Raft within ten seconds.
fn expect_waiting(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.run_for(seconds(10))?;
    match cluster.probe(FIRST).is_none() && !cluster.has_exited(FIRST) {
        true => Ok(()),
        false => Err(Violation(
            "node 1 did not wait for the confirmation of every peer".to_owned(),
        )),
    }
}

/// An empty majority is not enough for a bootstrap.
pub(super) fn waits_for_all_peers(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.enable_auto_bootstrap();
    cluster.isolate(NodeId(3));
    expect_waiting(cluster)?;
    cluster.join_all();
    Ok(())
}

pub(super) fn disk_lost_while_peers_are_down(cluster: &mut Cluster) -> Result<(), Violation> {
    for node in cluster.nodes() {
        cluster.power_off(node);
    }
    cluster.lose_disks(FIRST);
    cluster.start_sidecar(FIRST);
    expect_waiting(cluster)
}

/// Powers the first node off at the moment when it has started Raft, and then a little later each
/// time.
pub(super) fn loses_power_repeatedly(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.enable_auto_bootstrap();
    for delay in [0, 5, 50, 200, 500] {
        cluster.run_until("node 1 starts Raft", seconds(10), |cluster| {
            cluster.probe(FIRST).is_some()
        })?;
        cluster.run_for(ms(delay))?;
        cluster.power_off(FIRST);
        cluster.start_sidecar(FIRST);
    }
    Ok(())
}
