//! Tests of a node that returns with a new Raft directory, or with a stale copy from when it was
//! the only voter.

use std::time::Duration;

use quorate_consensus::{FatalError, ProposalFate, sole_voter};
use quorate_storage::LogDisk;
use quorate_types::{Member, NodeId, Term};

use crate::harness::{Cluster, TIMINGS, incarnation, one};

/// Number of entries to write while there is only one voter. This exceeds one append request, so a
/// follower receives the single-voter membership before the later ones.
const ALONE: u64 = 400;

/// Commits `count` transactions through the leader, one per log entry.
async fn write(cluster: &Cluster, count: u64) {
    let leader = cluster.leader().await;
    let (id, epoch) = cluster.begin_epoch(leader).await;
    let node = cluster.node(leader);
    let before = node.applied_state().borrow().accepted.count();
    let mut fates = Vec::new();
    for number in 1..=count {
        let mut command = one(epoch, number);
        if let quorate_types::Command::Transactions(batch) = &mut command {
            batch.transactions[0].gtid = crate::harness::gtid(before + number);
        }
        fates.push(node.propose(id, command).await);
    }
    for fate in fates {
        let fate = fate.await;
        assert!(matches!(fate, Ok(ProposalFate::Applied { .. })), "{fate:?}");
    }
}

fn terms(cluster: &Cluster) -> Vec<Term> {
    let term = |node| cluster.node(node).view().borrow().term;
    cluster.ids().into_iter().map(term).collect()
}

/// Replaces the Raft directories of `first` and of another follower, and asserts that this causes
/// no election.
///
/// `first` is the bootstrap node or the survivor of a recovery, so the log has an early membership
/// in which it is the only voter.
async fn assert_replaced_without_an_election(cluster: &mut Cluster, first: NodeId) {
    // A node without a log does not vote, so wait until all nodes have it.
    cluster.settled_states().await;
    cluster.crash(first).await;
    let leader = cluster.leader().await;
    cluster.restart_heard(first, leader).await;
    for node in [first, first, cluster.others(leader)[0]] {
        let leader = cluster.leader().await;
        let led = cluster.node(leader).view().borrow().leader;
        assert_ne!(leader, node, "the node to replace must not be the leader");
        cluster.replace(node).await;
        cluster.common_state().await;
        // If the node had campaigned as a sole voter, it would have raised the term on all nodes.
        let term = led.expect("a leader is known").term;
        assert_eq!(terms(cluster), [term; 3], "node {node} started an election");
        assert_eq!(cluster.leaders(), [leader]);
    }
    // The replaced node is a voter again, and can become leader.
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    node.transfer_leader(first).await.expect("the node is the leader");
    cluster.wait_for_leader(first).await;
    write(cluster, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_with_a_new_folder_costs_the_others_neither_leader_nor_term() {
    let mut cluster = Cluster::start(1).await;
    write(&cluster, ALONE).await;
    cluster.join(2).await;
    cluster.join(3).await;
    assert_replaced_without_an_election(&mut cluster, NodeId(1)).await;
    let states = cluster.settled_states().await;
    assert_eq!(states[0].accepted.count(), ALONE + 3);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_of_a_recovery_with_a_new_folder_costs_the_others_nothing_either() {
    let mut cluster = Cluster::start(3).await;
    write(&cluster, 5).await;
    cluster.settled_states().await;
    let survivor = NodeId(2);
    for node in cluster.ids() {
        cluster.crash(node).await;
    }
    let mut disk = cluster.disk(survivor).clone();
    let member = Member {
        incarnation: incarnation(survivor),
        address: "127.0.0.1:1".to_owned(),
        ..Member::default()
    };
    let sole = sole_voter(&disk.reader(), survivor, &member).expect("the survivor has a log");
    disk.write(sole.writes).expect("write the recovery entries");
    disk.sync().expect("sync the recovery entries");
    cluster.restart(survivor).await;
    write(&cluster, ALONE).await;
    for node in [1, 3] {
        cluster.wipe(NodeId(node));
        cluster.join(node).await;
    }
    assert_replaced_without_an_election(&mut cluster, survivor).await;
    cluster.stop().await;
}

/// The node's new Raft directory has received only the beginning of the log, in which the node is
/// the only voter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_with_a_new_folder_does_not_lead_when_it_is_left_alone() {
    let mut cluster = Cluster::start(1).await;
    let founder = NodeId(1);
    write(&cluster, 5).await;
    cluster.crash(founder).await;
    let (log, _) = cluster.copy_disk(founder);
    cluster.wipe(founder);
    cluster.put_disk_back(founder, (log, 0));
    cluster.restart(founder).await;
    let node = cluster.node(founder);
    let mut view = node.view();
    let begun = view.wait_for(|view| view.voters == [founder].into());
    let begun = tokio::time::timeout(Duration::from_secs(10), begun).await;
    let term = begun.expect("the node loads its membership").expect("Raft is running").term;
    tokio::time::sleep(TIMINGS.election_max * 4).await;
    assert_eq!(cluster.leaders(), []);
    assert_eq!(terms(&cluster), [term]);
    cluster.stop().await;
}

/// Returns a cluster and its stopped bootstrap node, whose disk is restored to when it was the only
/// voter.
async fn founder_put_back() -> (Cluster, NodeId) {
    let mut cluster = Cluster::start(1).await;
    let founder = NodeId(1);
    write(&cluster, 5).await;
    cluster.crash(founder).await;
    let copy = cluster.copy_disk(founder);
    cluster.restart(founder).await;
    cluster.join(2).await;
    cluster.join(3).await;
    write(&cluster, 5).await;
    cluster.crash(founder).await;
    let leader = cluster.leader().await;
    // The leader can detect the restore only if it has observed a later start of the node.
    cluster.restart_heard(founder, leader).await;
    cluster.crash(founder).await;
    cluster.put_disk_back(founder, copy);
    (cluster, founder)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_of_a_lone_founder_does_not_lead() {
    let (mut cluster, founder) = founder_put_back().await;
    let leader = cluster.leader().await;
    let led = cluster.node(leader).view().borrow().leader;
    cluster.restart(founder).await;
    let started = tokio::time::Instant::now();
    while started.elapsed() < TIMINGS.election_max * 4 {
        assert_eq!(cluster.leaders(), [leader]);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(cluster.node(leader).view().borrow().leader, led);
    // The cluster continues without the node, which stops so that it can rejoin with a new Raft
    // directory.
    let fatal = cluster.node(founder).fatal().borrow().clone();
    assert!(matches!(fatal, Some(FatalError::OldFolder)), "{fatal:?}");
    cluster.stop().await;
}

/// The node cannot query any peer at startup, so it elects itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_that_leads_alone_stops_when_it_hears_the_leader() {
    let (mut cluster, founder) = founder_put_back().await;
    let leader = cluster.leader().await;
    let led = cluster.node(leader).view().borrow().leader;
    cluster.ask_nobody();
    // Keep the node unreachable until it has become leader.
    cluster.restart_unheard(founder).await;
    cluster.wait_for_leader(founder).await;
    cluster.make_heard(founder);
    cluster.fatal_error(founder, Duration::from_secs(10)).await;
    tokio::time::sleep(TIMINGS.election_max * 2).await;
    assert_eq!(cluster.node(leader).view().borrow().leader, led);
    cluster.stop().await;
}
