//! Scenarios with planned switchovers, under load and combined with faults.

use super::{ms, seconds, wait_for_new_primary, wait_for_primary};
use crate::cluster::{Cluster, Violation};

pub(super) fn under_load(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..4 {
        let old = wait_for_primary(cluster)?;
        let to = cluster.others(old)[0];
        cluster.switch_over(to);
        let new = wait_for_new_primary(cluster, old, seconds(3))?;
        if new != to {
            return Err(Violation(format!(
                "requested a switchover to node {to}, but node {new} became primary"
            )));
        }
        cluster.run_for(seconds(2))?;
    }
    let longest = cluster.oracle().pauses().iter().max().copied();
    match longest.unwrap_or_default() {
        pause if pause < seconds(1) => Ok(()),
        pause => Err(Violation(format!(
            "a switchover interrupted writes for {pause:?}; the limit is 1 s"
        ))),
    }
}

pub(super) fn target_dies(cluster: &mut Cluster) -> Result<(), Violation> {
    for delay_ms in [1, 10, 30, 100] {
        let old = wait_for_primary(cluster)?;
        let to = cluster.others(old)[0];
        cluster.switch_over(to);
        cluster.run_for(ms(delay_ms))?;
        cluster.power_off(to);
        cluster.run_for(seconds(4))?;
        wait_for_primary(cluster)?;
        cluster.start_sidecar(to);
        cluster.run_for(seconds(3))?;
    }
    Ok(())
}

/// Drops all messages to the old primary between the end of its epoch and the election. It never
/// learns of the new leader, so it must have stopped serving before the transfer.
pub(super) fn old_primary_cannot_receive(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..4 {
        let old = wait_for_primary(cluster)?;
        let to = cluster.others(old)[0];
        cluster.switch_over(to);
        let ended = |cluster: &Cluster| {
            let probe = cluster.probe(old);
            probe.is_some_and(|probe| probe.applied_state().epoch.is_none())
        };
        cluster.run_until("the old primary's epoch has ended", seconds(3), ended)?;
        for other in cluster.others(old) {
            cluster.cut_one_way(other, old);
        }
        wait_for_new_primary(cluster, old, seconds(3))?;
        cluster.run_for(seconds(1))?;
        cluster.join_all();
        cluster.run_for(seconds(2))?;
    }
    Ok(())
}

pub(super) fn during_partition(cluster: &mut Cluster) -> Result<(), Violation> {
    for delay_ms in [1, 20, 60, 120] {
        let old = wait_for_primary(cluster)?;
        let to = cluster.others(old)[1];
        cluster.switch_over(to);
        cluster.run_for(ms(delay_ms))?;
        cluster.isolate(old);
        cluster.run_for(seconds(3))?;
        cluster.join_all();
        cluster.run_for(seconds(1))?;
    }
    Ok(())
}
