//! Safety tests. A node must not vote within a lease that it granted before a restart, count toward
//! a quorum with a wiped or restored Raft directory, or continue after a disk failure.

use std::time::Duration;

use crate::harness::{Cluster, commit, one};
use crate::purge::free;
use quorate_consensus::{FatalError, ProposalFate};
use quorate_types::{Command, LeaderId, NodeId};
use tokio::time::{Instant, timeout};

/// A startup vote delay that is long enough for several elections to take place without it.
const SIT_OUT: Duration = Duration::from_secs(4);
/// How long a test waits to confirm that something does not happen.
const NOTHING: Duration = Duration::from_secs(3);
const PATIENCE: Duration = Duration::from_secs(30);

/// Proposes `command`, and asserts that it is not applied within `NOTHING`.
async fn assert_not_applied(cluster: &Cluster, leader: NodeId, id: LeaderId, command: Command) {
    let fate = cluster.node(leader).propose(id, command).await;
    let fate = timeout(NOTHING, fate).await;
    assert!(
        !matches!(fate, Ok(Ok(ProposalFate::Applied { .. }))),
        "applied without a quorum: {fate:?}"
    );
}

/// The leader and one follower crash, and the follower restarts. It has forgotten its promise to
/// the leader, so it must neither vote nor campaign for one lease duration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_just_started_neither_votes_nor_stands_for_one_lease() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let [restarted, _] = cluster.two_others(leader);
    cluster.crash(leader).await;
    cluster.crash(restarted).await;
    let started = Instant::now();
    cluster.restart_sitting_out(restarted, SIT_OUT).await;
    while started.elapsed() < SIT_OUT - Duration::from_millis(100) {
        let leaders = cluster.leaders();
        assert!(
            leaders.is_empty(),
            "{leaders:?} became leader {:?} after the restart",
            started.elapsed()
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    cluster.leader().await;
    println!("leader elected {:?} after the restart", started.elapsed());
    assert!(started.elapsed() >= SIT_OUT);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_just_started_takes_no_leadership_over() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    cluster.crash(follower).await;
    cluster.restart_sitting_out(follower, PATIENCE).await;
    cluster.settled_states().await;
    let node = cluster.node(leader);
    node.transfer_leader(follower).await.expect("the node is the leader");
    tokio::time::sleep(NOTHING).await;
    assert!(!cluster.leaders().contains(&follower));
    cluster.stop().await;
}

/// With one follower down, the quorum depends on the other one. Its Raft directory is restored to
/// an earlier start, so it may have lost a vote or entries that it acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_that_was_put_back_counts_for_no_quorum() {
    let (mut cluster, leader, id, epoch) = Cluster::with_primary(3).await;
    let [put_back, other] = cluster.two_others(leader);
    for _ in 0..2 {
        cluster.crash(put_back).await;
        cluster.restart_heard(put_back, leader).await;
    }
    cluster.crash(put_back).await;
    cluster.put_starts_back(put_back, 1);
    cluster.restart(put_back).await;
    cluster.crash(other).await;
    assert_not_applied(&cluster, leader, id, one(epoch, 1)).await;
    assert!(cluster.node(leader).barrier().await.is_err(), "the restored node counted toward a quorum");

    // The intact follower is enough for a quorum.
    cluster.restart(other).await;
    let leader = cluster.leader().await;
    let (id, epoch) = cluster.begin_epoch(leader).await;
    commit(&cluster.node(leader), id, one(epoch, 1)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_folder_of_a_member_counts_for_no_quorum() {
    let (mut cluster, leader, id, epoch) = Cluster::with_primary(3).await;
    let [wiped, other] = cluster.two_others(leader);
    cluster.crash(wiped).await;
    cluster.wipe(wiped);
    cluster.restart(wiped).await;
    cluster.crash(other).await;
    assert_not_applied(&cluster, leader, id, one(epoch, 1)).await;
    assert!(cluster.node(leader).barrier().await.is_err(), "the wiped node counted toward a quorum");
    // The intact follower is enough to keep all committed entries and to commit new ones.
    cluster.restart(other).await;
    let leader = cluster.leader().await;
    assert_ne!(leader, wiped);
    let (id, epoch) = cluster.begin_epoch(leader).await;
    commit(&cluster.node(leader), id, one(epoch, 1)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_sync_failed_stops_and_acknowledges_nothing_more() {
    let (mut cluster, leader, id, epoch) = Cluster::with_primary(3).await;
    let [failing, other] = cluster.two_others(leader);
    cluster.crash(other).await;
    cluster.disk(failing).fail_next_sync();
    let fate = cluster.node(leader).propose(id, one(epoch, 1)).await;
    let why = cluster.fatal_error(failing, PATIENCE).await;
    assert!(matches!(why, FatalError::Log(_)), "{why:?}");
    let fate = timeout(NOTHING, fate).await;
    assert!(
        !matches!(fate, Ok(Ok(ProposalFate::Applied { .. }))),
        "applied although only one disk has the entry: {fate:?}"
    );
    cluster.stop().await;
}

/// A read error is fatal too. Here the leader fails to read the snapshot that a follower needs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_read_its_disk_stops_and_says_so() {
    let (mut cluster, leader, id, epoch) = Cluster::with_primary(3).await;
    let away = cluster.others(leader)[0];
    cluster.crash(away).await;
    let node = cluster.node(leader);
    commit(&node, id, one(epoch, 1)).await;
    let upto = node.applied_state().borrow().index();
    commit(&node, id, Command::Purge { upto }).await;
    free(&node).await;
    assert!(node.view().borrow().purged.is_some(), "the log must be purged, so that the follower \
         needs a snapshot");

    assert!(node.fatal().borrow().is_none());
    cluster.disk(leader).fail_reads();
    cluster.restart(away).await;
    let why = cluster.fatal_error(leader, PATIENCE).await;
    assert!(matches!(why, FatalError::Raft(_)), "{why:?}");
    println!("{why}");
    cluster.stop().await;
}

/// A follower whose disk hangs acknowledges no entries. If it is the only follower, nothing commits
/// until the disk recovers, and then the pending proposal does. The follower keeps renewing the
/// leader's lease meanwhile, because that needs no disk write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_whose_disk_hangs_acknowledges_nothing_until_it_goes_on() {
    let (mut cluster, leader, id, epoch) = Cluster::with_primary(3).await;
    let [hanging, other] = cluster.two_others(leader);
    cluster.crash(other).await;
    let stall = cluster.stall(hanging);
    stall.set(true);
    let mut fate = cluster.node(leader).propose(id, one(epoch, 1)).await;
    let early = timeout(NOTHING, &mut fate).await;
    assert!(early.is_err(), "completed although only one disk has the entry: {early:?}");
    let hung = tokio::time::Instant::now();
    while hung.elapsed() < Duration::from_secs(1) {
        let holds = cluster.lease_is_valid(leader, id);
        assert!(holds, "the lease expired {:?} into the check", hung.elapsed());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(cluster.leaders(), [leader]);
    stall.set(false);
    let fate = timeout(PATIENCE, fate).await.expect("the proposal completes after the disk recovers");
    assert!(matches!(fate, Ok(ProposalFate::Applied { .. })), "{fate:?}");
    cluster.stop().await;
}

/// Any two synced disks are a quorum of three. The leader's disk does not have to be one of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_own_disk_hangs_commits_with_the_others_and_can_be_replaced() {
    let (cluster, leader, id, epoch) = Cluster::with_primary(3).await;
    let stall = cluster.stall(leader);
    stall.set(true);
    let fate = cluster.node(leader).propose(id, one(epoch, 1)).await;
    let fate = timeout(PATIENCE, fate).await.expect("the followers' disks commit the entry");
    assert!(matches!(fate, Ok(ProposalFate::Applied { .. })), "{fate:?}");
    let to = cluster.others(leader)[0];
    let node = cluster.node(leader);
    node.transfer_leader(to).await.expect("the node is the leader");
    cluster.wait_for_leader(to).await;
    let committed = async {
        while cluster.node(to).barrier().await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        cluster.begin_epoch(to).await
    };
    let committed = timeout(PATIENCE, committed).await;
    committed.expect("the two working disks form a quorum");
    stall.set(false);
    assert_eq!(cluster.common_state().await.accepted.count(), 1);
    cluster.stop().await;
}

/// A restarted leader has forgotten its commit position, and may have lost entries that it
/// replicated before syncing them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_restarts_does_not_lead_its_old_term() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let old = cluster.node(leader).view().borrow().term;
    cluster.crash(leader).await;
    cluster.restart(leader).await;
    let node = cluster.node(leader);
    let mut view = node.view();
    let led_again = view.wait_for(|view| view.is_leader && view.term == old);
    let led_again = tokio::time::timeout(Duration::from_secs(2), led_again).await;
    assert!(led_again.is_err(), "the restarted node leads term {old} again");
    cluster.leader().await;
    cluster.stop().await;
}
