//! Scenarios that test the liveness guarantee (protocol 4.14) with transactions and appliers that
//! make recovery hard.

use std::time::Duration;

use quorate_types::NodeId;

use super::{ms, seconds, wait_for_new_primary, wait_for_primary};
use crate::cluster::{Cluster, Violation};
use crate::mysqld::{LargeServerTimes, ServerLatency};
use crate::random::Random;

const ROUNDS: u64 = 4;
/// Timeout for writes to resume. It allows for an abandoned promotion, an interrupted clone, and
/// the wait before a resumed recovery.
const WRITES_RESUME_TIMEOUT: Duration = seconds(45);

pub(super) fn unreplayable_transactions(cluster: &mut Cluster) -> Result<(), Violation> {
    fail_around(cluster, Cluster::run_unreplayable_statement)
}

pub(super) fn irreversible_statements(cluster: &mut Cluster) -> Result<(), Violation> {
    fail_around(cluster, Cluster::run_irreversible_statement)
}

/// Makes the primary fail during the commit of a statement, or while the replicas apply it. The
/// primary's machine never reboots or loses its disk, because the guarantee excludes those cases.
fn fail_around(
    cluster: &mut Cluster,
    statement: fn(&mut Cluster, NodeId),
) -> Result<(), Violation> {
    let mut random = cluster.scenario_random();
    for round in 0..ROUNDS {
        let node = wait_for_primary(cluster)?;
        statement(cluster, node);
        match round {
            0 => kill_between_acceptance_and_commit(cluster, node)?,
            1 => kill_before_acceptance(cluster, node)?,
            _ => {
                let latest = *random.pick(&[ms(10), seconds(7)]);
                cluster.run_for(random.duration(latest))?;
                inject_fault(cluster, node, &mut random);
            }
        }
        cluster.run_for(random.between(ms(100), seconds(8)))?;
        cluster.heal();
        cluster.write(node, WRITES_RESUME_TIMEOUT)?;
        cluster.must_converge(seconds(60))?;
        cluster.set_load(true);
    }
    Ok(())
}

fn inject_fault(cluster: &mut Cluster, node: NodeId, random: &mut Random) {
    match random.below(5) {
        0 => cluster.kill_server(node),
        1 => cluster.kill_sidecar(node),
        2 => cluster.pause_server(node, true),
        3 => cluster.freeze(node, true),
        _ => cluster.isolate(node),
    }
}

/// Kills the primary's mysqld after its open commits are accepted, but before it commits them. Hung
/// log disks delay the acceptance until the server is paused and cannot read the ACK.
fn kill_between_acceptance_and_commit(
    cluster: &mut Cluster,
    node: NodeId,
) -> Result<(), Violation> {
    let followers = cluster.others(node);
    followers
        .iter()
        .for_each(|follower| cluster.hang_log_disk(*follower));
    cluster.run_for(ms(30))?;
    cluster.pause_server(node, true);
    followers
        .iter()
        .for_each(|follower| cluster.heal_log_disk(*follower));
    cluster.run_for(ms(100))?;
    cluster.kill_server(node);
    Ok(())
}

fn kill_before_acceptance(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    cluster.kill_sidecar(node);
    cluster.run_for(ms(30))?;
    cluster.kill_server(node);
    Ok(())
}

pub(super) fn applier_fails_at_election(cluster: &mut Cluster) -> Result<(), Violation> {
    // On these links, a health check sees the error before the new leader can begin its epoch.
    cluster.set_round_trips(|_, _| ms(100));
    // Without a backlog, the leader has no other reason to transfer leadership.
    cluster.set_load(false);
    cluster.run_for(seconds(5))?;
    let old = wait_for_primary(cluster)?;
    cluster.power_off(old);
    let mut elected = None;
    cluster.run_until("a replica is elected", seconds(20), |cluster| {
        elected = cluster.others(old).into_iter().find_map(|node| {
            let raft = cluster.probe(node)?.raft();
            raft.is_leader.then_some((node, raft.term))
        });
        elected.is_some()
    })?;
    let (leader, term) = elected.expect("the wait ended with a leader");
    let server = cluster.machine(leader).server();
    let server =
        server.ok_or_else(|| Violation("mysqld is not running on a replica".to_owned()))?;
    server.fail_applier("Lock wait timeout exceeded; try restarting transaction");

    let primary = wait_for_new_primary(cluster, old, seconds(20))?;
    if cluster.probe(primary).map(|probe| probe.raft().term) != Some(term) {
        return Err(Violation(format!(
            "n{leader} was elected, but n{primary} became the primary after another election"
        )));
    }
    cluster.set_load(true);
    cluster.run_for(seconds(2))
}

/// Lets the log of a replica fall behind, and kills the other servers, which need `recovery` to restart. Returns that replica.
fn crash_all_but_one_that_is_behind(
    cluster: &mut Cluster,
    recovery: Duration,
) -> Result<NodeId, Violation> {
    let node = wait_for_primary(cluster)?;
    let behind = cluster.others(node)[0];
    // Heartbeats and status reports still pass, so the node looks healthy.
    let crashed = cluster.others(behind);
    for peer in &crashed {
        cluster.drop_large_messages(*peer, behind, 1400);
    }
    cluster.load(node, 200);
    cluster.run_for(seconds(2))?;
    let last_log = |node| Some(cluster.probe(node)?.raft().last_log);
    if last_log(behind) >= last_log(node) {
        return Err(Violation(format!("n{behind} has not fallen behind")));
    }
    let times = LargeServerTimes {
        recovery,
        ..LargeServerTimes::default()
    };
    for peer in &crashed {
        cluster.set_large_server_times(*peer, times);
        cluster.kill_server(*peer);
    }
    Ok(behind)
}

pub(super) fn last_server_misses_entries(cluster: &mut Cluster) -> Result<(), Violation> {
    let node = wait_for_primary(cluster)?;
    crash_all_but_one_that_is_behind(cluster, Duration::ZERO)?;
    cluster.write(node, seconds(15))?;
    cluster.join_all();
    cluster.run_for(seconds(2))
}

pub(super) fn leader_cannot_ship_its_log(cluster: &mut Cluster) -> Result<(), Violation> {
    let behind = crash_all_but_one_that_is_behind(cluster, seconds(60))?;
    // The old primary's own transfer fails in this time.
    cluster.run_for(seconds(6))?;
    let leads = |node: &NodeId| {
        let probe = cluster.probe(*node);
        probe.is_some_and(|probe| probe.raft().is_leader)
    };
    let (leaders, followers): (Vec<_>, Vec<_>) =
        cluster.others(behind).into_iter().partition(leads);
    let ([_], [follower]) = (&leaders[..], &followers[..]) else {
        return Err(Violation(format!("the leaders are {leaders:?}")));
    };
    cluster.heal_link(*follower, behind);
    cluster.write(behind, seconds(40))?;
    for node in cluster.nodes() {
        cluster.set_large_server_times(node, LargeServerTimes::default());
    }
    cluster.join_all();
    cluster.run_for(seconds(50))
}

/// Slows the replicas' appliers until they are minutes behind, and returns the primary.
fn slow_down_replicas(cluster: &mut Cluster) -> Result<NodeId, Violation> {
    let node = wait_for_primary(cluster)?;
    for replica in cluster.others(node) {
        let pace = ServerLatency {
            apply_max: seconds(3),
            ..ServerLatency::default()
        };
        cluster.set_pace(replica, pace);
    }
    cluster.run_for(seconds(2))?;
    Ok(node)
}

pub(super) fn slow_appliers(cluster: &mut Cluster) -> Result<(), Violation> {
    let node = slow_down_replicas(cluster)?;
    kill_between_acceptance_and_commit(cluster, node)?;
    cluster.write(node, seconds(20)).map(drop)
}

pub(super) fn power_loss_with_slow_appliers(cluster: &mut Cluster) -> Result<(), Violation> {
    for _ in 0..ROUNDS {
        let node = slow_down_replicas(cluster)?;
        cluster.machine(node).write_back_binlog();
        cluster.power_off(node);
        cluster.start_sidecar(node);
        cluster.run_for(seconds(6))?;
        cluster.must_converge(seconds(60))?;
        cluster.set_load(true);
    }
    Ok(())
}
