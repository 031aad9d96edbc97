//! Scenarios in which nodes keep answering heartbeats, but commit slowly or not at all.

use std::time::Duration;

use quorate_types::NodeId;

use super::{ms, seconds, wait_for_new_primary, wait_for_primary};
use crate::cluster::{Cluster, Violation};

fn wait_for_commits(cluster: &mut Cluster) -> Result<(), Violation> {
    let committed = cluster.counts().committed;
    cluster.run_until("clients commit", seconds(10), |cluster| {
        cluster.counts().committed > committed + 20
    })
}

fn term(cluster: &Cluster, node: NodeId) -> Option<u64> {
    Some(cluster.probe(node)?.view().term.0)
}

/// Runs `fault`, and fails if that causes an election.
fn expect_no_election(
    cluster: &mut Cluster,
    fault: impl FnOnce(&mut Cluster) -> Result<(), Violation>,
) -> Result<(), Violation> {
    let node = wait_for_primary(cluster)?;
    let before = term(cluster, node);
    fault(cluster)?;
    wait_for_commits(cluster)?;
    match wait_for_primary(cluster)? == node && term(cluster, node) == before {
        true => Ok(()),
        false => Err(Violation(
            "leadership moved although that could not help".to_owned(),
        )),
    }
}

pub(super) fn large_messages_are_dropped(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..2 {
        let node = wait_for_primary(cluster)?;
        for other in cluster.others(node) {
            cluster.drop_large_messages(node, other, 1400);
        }
        cluster.load(node, 200);
        wait_for_new_primary(cluster, node, seconds(5))?;
        wait_for_commits(cluster)?;
        cluster.join_all();
        cluster.run_for(seconds(4))?;
    }
    Ok(())
}

pub(super) fn primary_disk_is_slow(cluster: &mut Cluster) -> Result<(), Violation> {
    let node = wait_for_primary(cluster)?;
    cluster.slow_log_disk(node, ms(500));
    wait_for_new_primary(cluster, node, seconds(30))?;
    wait_for_commits(cluster)
}

pub(super) fn all_disks_are_slow(cluster: &mut Cluster) -> Result<(), Violation> {
    expect_no_election(cluster, |cluster| {
        for node in cluster.nodes() {
            cluster.slow_log_disk(node, ms(400));
        }
        cluster.run_for(seconds(25))?;
        for node in cluster.nodes() {
            cluster.hang_log_disk(node);
        }
        cluster.run_for(seconds(8))?;
        let claims_writes = cluster.nodes().into_iter().any(|node| {
            let safety = cluster
                .probe(node)
                .and_then(|probe| probe.view().safety.clone());
            safety.is_some_and(|safety| safety.no_writes.is_empty())
        });
        if claims_writes {
            return Err(Violation(
                "a status claims writes while all disks hang".to_owned(),
            ));
        }
        for node in cluster.nodes() {
            cluster.heal_log_disk(node);
        }
        Ok(())
    })
}

pub(super) fn every_leader_pauses(cluster: &mut Cluster) -> Result<(), Violation> {
    const PAUSE: Duration = Duration::from_millis(900);
    let pause_primary = |cluster: &mut Cluster| {
        let node = wait_for_primary(cluster)?;
        cluster.freeze(node, true);
        cluster.run_for(PAUSE)?;
        cluster.freeze(node, false);
        cluster.run_for(ms(1500))
    };
    (0..7).try_for_each(|_| pause_primary(cluster))?;
    expect_no_election(cluster, |cluster| {
        (0..4).try_for_each(|_| pause_primary(cluster))
    })?;
    // The backoff only delays the failover of a machine that is really lost.
    let node = wait_for_primary(cluster)?;
    cluster.isolate(node);
    wait_for_new_primary(cluster, node, seconds(6))?;
    Ok(())
}
