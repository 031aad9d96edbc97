//! Scenarios that check session migration across failovers.

use super::{ms, seconds, wait_for_primary};
use crate::cluster::{Cluster, Violation};
use crate::node::PROXY_MACHINE;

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
    expect_known_outcomes(cluster)
}

/// Cuts a standalone proxy off from some or all nodes while the primary's machine loses power.
pub(super) fn proxy_is_partitioned(cluster: &mut Cluster) -> Result<(), Violation> {
    for round in 0..8 {
        let old = wait_for_primary(cluster)?;
        let others = cluster.others(old);
        // The primary goes on to commit requests whose responses are lost.
        cluster.cut_one_way(old, PROXY_MACHINE);
        for node in &others[..round % 3] {
            cluster.partition(*node, PROXY_MACHINE);
        }
        cluster.run_for(ms(50))?;
        cluster.power_off(old);
        cluster.run_for(seconds(3))?;
        cluster.start_sidecar(old);
        for node in cluster.nodes() {
            cluster.heal_link(node, PROXY_MACHINE);
        }
        let healed_at = cluster.trace().len();
        cluster.run_for(seconds(6))?;
        if !cluster.trace()[healed_at..]
            .iter()
            .any(|line| line.contains("client 2 Write") && line.ends_with("Done"))
        {
            return Err(Violation(
                "the proxy's client did not commit after the partition".to_owned(),
            ));
        }
    }
    expect_known_outcomes(cluster)
}

/// Interrupts one statement with two switchovers, after which its client must have an error.
pub(super) fn statement_is_retried_once(cluster: &mut Cluster) -> Result<(), Violation> {
    let first = wait_for_primary(cluster)?;
    cluster.start_endless_read(first);
    for (next, must_end) in cluster.others(first).into_iter().zip([false, true]) {
        cluster.run_for(seconds(1))?;
        cluster.switch_over(next);
        cluster.run_for(seconds(4))?;
        let has_ended = cluster
            .trace()
            .iter()
            .any(|line| line.contains("endless read"));
        if cluster.primary() != Some(next) || has_ended != must_end {
            return Err(Violation(format!(
                "after the switchover to n{next}, the statement was not sent to exactly two servers"
            )));
        }
    }
    Ok(())
}

fn expect_known_outcomes(cluster: &Cluster) -> Result<(), Violation> {
    let unknown = cluster.unknown_reasons();
    match unknown.is_empty() {
        true => Ok(()),
        false => Err(Violation(format!(
            "clients got unknown outcomes for their writes: {unknown:?}"
        ))),
    }
}
