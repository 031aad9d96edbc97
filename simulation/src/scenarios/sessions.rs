//! A scenario that checks session migration across failovers.

use super::{ms, seconds, wait_for_primary};
use crate::cluster::{Cluster, Violation};

/// Kills servers and partitions primaries, but keeps every sidecar running, so that each proxy can
/// determine the outcome of every commit.
pub(super) fn survive_failovers(cluster: &mut Cluster) -> Result<(), Violation> {
    for round in 0..12 {
        let old = wait_for_primary(cluster)?;
        match round % 3 {
            0 => cluster.kill_server(old),
            1 => cluster.isolate(old),
            // The partition delays the news of the next epoch for one proxy.
            _ => {
                let other = cluster.others(old)[0];
                cluster.partition(old, other);
                cluster.kill_server(old);
            }
        }
        cluster.run_for(seconds(1))?;
        // The new primary may be the same node, in a new epoch.
        wait_for_primary(cluster)?;
        cluster.run_for(ms(500))?;
        cluster.join_all();
        cluster.run_for(seconds(1))?;
    }
    let unknown = cluster.unknown_reasons();
    match unknown.is_empty() {
        true => Ok(()),
        false => Err(Violation(format!(
            "clients got unknown outcomes for their writes: {unknown:?}"
        ))),
    }
}
