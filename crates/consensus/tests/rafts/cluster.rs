//! Tests of basic cluster operation over real sockets: replication, restarts, read barriers, the
//! lease and snapshots.

use std::time::Duration;

use crate::harness::{Cluster, checksums, commit, one, wait_until};
use quorate_consensus::ProposalFate;
use quorate_types::{Command, GtidSet, LogIndex, Outcome};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_one_node_proposes_every_node_applies_alike() {
    let (cluster, leader, id, epoch) = Cluster::with_primary(3).await;
    for number in 1..=20 {
        let command = one(epoch, number);
        let fate = cluster.node(leader).propose(id, command).await.await;
        let Ok(ProposalFate::Applied { outcome, .. }) = fate else {
            panic!("proposal {number}: {fate:?}");
        };
        let expected = Outcome::Transactions {
            accepted: 1,
            rejected: None,
        };
        assert_eq!(outcome, expected);
    }
    let state = cluster.common_state().await;
    assert_eq!(state.accepted.count(), 20);
    for node in cluster.ids() {
        let log = cluster.node(node).accepted_log();
        let start = log.seek(&GtidSet::new()).await.expect("nothing is purged");
        let batch = log.read(start, usize::MAX).await.expect("read");
        assert_eq!(batch.entries.len(), 20);
        let done = log.seek(&state.accepted).await.expect("seek to the end");
        assert!(log.read(done, 1).await.expect("read").entries.is_empty());
        assert_eq!(checksums(&log).await, 20);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_of_another_leadership_are_refused_and_never_appended() {
    let (cluster, leader, mut id, epoch) = Cluster::with_primary(3).await;
    id.term.0 += 1;
    for node in [leader, cluster.others(leader)[0]] {
        let fate = cluster.node(node).propose(id, one(epoch, 1)).await.await;
        assert_eq!(fate, Ok(ProposalFate::Refused));
    }
    assert_eq!(cluster.settled_states().await[0].accepted.count(), 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_has_what_it_had_and_follows() {
    let (mut cluster, leader, id, epoch) = Cluster::with_primary(3).await;
    for number in 1..=5 {
        commit(&cluster.node(leader), id, one(epoch, number)).await;
    }
    let follower = cluster.others(leader)[0];
    cluster.node(follower).snapshot().await.expect("Raft is running");
    cluster.crash(follower).await;
    for number in 6..=10 {
        commit(&cluster.node(leader), id, one(epoch, number)).await;
    }
    cluster.restart(follower).await;
    assert_eq!(cluster.common_state().await.accepted.count(), 10);
    let log = cluster.node(follower).accepted_log();
    let start = log.seek(&GtidSet::new()).await.expect("nothing is purged");
    let batch = log.read(start, usize::MAX).await.expect("read");
    assert_eq!(batch.entries.len(), 10);
    cluster.stop().await;
}

/// Covers threats A23 and R16: a lagging node must catch up before it validates a GTID set.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_barrier_on_a_follower_waits_for_what_was_committed_before() {
    let (cluster, leader, id, epoch) = Cluster::with_primary(3).await;
    let follower = cluster.others(leader)[0];
    for number in 1..=10 {
        let index = commit(&cluster.node(leader), id, one(epoch, number)).await;
        let read = cluster.node(follower).barrier().await.expect("a leader exists");
        assert!(read >= index);
        assert!(*cluster.node(follower).applied().borrow() >= index);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_moves_leadership_and_ends_the_lease_for_ever() {
    let (cluster, leader, id, _) = Cluster::with_primary(3).await;
    let node = cluster.node(leader);
    cluster.wait_for_lease(leader, id).await;
    let to = cluster.others(leader)[0];
    node.transfer_leader(to).await.expect("the node is the leader");
    assert!(!cluster.lease_is_valid(leader, id));
    cluster.wait_for_leader(to).await;
    assert!(!cluster.lease_is_valid(leader, id));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lease_ends_when_the_leader_is_cut_off_and_others_elect() {
    let (mut cluster, leader, id, _) = Cluster::with_primary(3).await;
    cluster.wait_for_lease(leader, id).await;
    let followers = cluster.others(leader);
    for follower in &followers {
        cluster.crash(*follower).await;
    }
    let has_ended = || !cluster.lease_is_valid(leader, id);
    wait_until(has_ended, Duration::from_secs(5), "the lease did not expire without a quorum").await;
    let no_primary = Command::SetPrimary { node: None };
    let fate = cluster.node(leader).propose(id, no_primary).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    // Without a quorum, the proposal is refused or stays pending, but is never applied.
    let fate = tokio::time::timeout(Duration::from_millis(100), fate).await;
    assert!(
        !matches!(fate, Ok(Ok(ProposalFate::Applied { .. }))),
        "{fate:?}"
    );
    for follower in followers {
        cluster.restart(follower).await;
    }
    cluster.leader().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_the_log_gets_a_snapshot_and_goes_on_from_there() {
    let (mut cluster, leader, id, epoch) = Cluster::with_primary(1).await;
    for number in 1..=10 {
        commit(&cluster.node(leader), id, one(epoch, number)).await;
    }
    let node = cluster.node(leader);
    node.snapshot().await.expect("Raft is running");
    let mut view = node.view();
    let taken = view.wait_for(|view| view.snapshot.is_some()).await;
    let upto = taken.expect("Raft is running").snapshot.expect("a snapshot was taken").index;
    // Nothing is purged before a `Purge` command is committed.
    node.purge_log().await.expect("Raft is running");
    commit(&node, id, Command::Purge { upto }).await;
    // Raft handles requests in order, so it has already processed the first purge request.
    assert_eq!(node.marks().1, LogIndex::ZERO);
    node.purge_log().await.expect("Raft is running");
    view.wait_for(|view| view.purged.is_some())
        .await
        .expect("Raft is running");
    cluster.join(2).await;
    commit(&node, id, one(epoch, 11)).await;
    let states = cluster.settled_states().await;
    assert_eq!(states[0].accepted.count(), 11);
    assert_eq!(states[0], states[1]);
    let log = cluster.node(cluster.ids()[1]).accepted_log();
    assert!(
        log.seek(&GtidSet::new()).await.is_err(),
        "the new node cannot serve the first ten transactions"
    );
    assert_eq!(checksums(&log).await, 1);
    assert!(log.read(LogIndex(1), 1).await.is_err());
    cluster.stop().await;
}
