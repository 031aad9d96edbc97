//! Tests of basic cluster operation over real sockets: replication, restarts, read barriers, the
//! lease and snapshots.

use std::time::Duration;

use crate::harness::{TestCluster, commit, count_checksums, one_transaction, wait_until};
use quorate_consensus::ProposalOutcome;
use quorate_types::{ApplyOutcome, Command, GtidSet, LogIndex};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_apply_proposals_identically() {
    let (cluster, leader, id, epoch) = TestCluster::with_primary(3).await;
    for number in 1..=20 {
        let command = one_transaction(epoch, number);
        let result = cluster.node(leader).propose(id, command).await.await;
        let Ok(ProposalOutcome::Applied { outcome, .. }) = result else {
            panic!("proposal {number}: {result:?}");
        };
        let expected = ApplyOutcome::Transactions {
            accepted: 1,
            rejected: None,
        };
        assert_eq!(outcome, expected);
    }
    let state = cluster.converged_state().await;
    assert_eq!(state.accepted.count(), 20);
    for node in cluster.ids() {
        let log = cluster.node(node).accepted_log();
        let start = log.seek(&GtidSet::new()).await.expect("nothing is purged");
        let batch = log.read(start, usize::MAX).await.expect("read");
        assert_eq!(batch.entries.len(), 20);
        let done = log.seek(&state.accepted).await.expect("seek to the end");
        assert!(log.read(done, 1).await.expect("read").entries.is_empty());
        assert_eq!(count_checksums(&log).await, 20);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_proposals_for_other_term() {
    let (cluster, leader, mut id, epoch) = TestCluster::with_primary(3).await;
    id.term.0 += 1;
    for node in [leader, cluster.others(leader)[0]] {
        let result = cluster
            .node(node)
            .propose(id, one_transaction(epoch, 1))
            .await
            .await;
        assert_eq!(result, Ok(ProposalOutcome::Refused));
    }
    assert_eq!(cluster.settled_states().await[0].accepted.count(), 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_node_keeps_log_and_catches_up() {
    let (mut cluster, leader, id, epoch) = TestCluster::with_primary(3).await;
    for number in 1..=5 {
        commit(&cluster.node(leader), id, one_transaction(epoch, number)).await;
    }
    let follower = cluster.others(leader)[0];
    cluster
        .node(follower)
        .snapshot()
        .await
        .expect("Raft is running");
    cluster.crash(follower).await;
    for number in 6..=10 {
        commit(&cluster.node(leader), id, one_transaction(epoch, number)).await;
    }
    cluster.restart(follower).await;
    assert_eq!(cluster.converged_state().await.accepted.count(), 10);
    let log = cluster.node(follower).accepted_log();
    let start = log.seek(&GtidSet::new()).await.expect("nothing is purged");
    let batch = log.read(start, usize::MAX).await.expect("read");
    assert_eq!(batch.entries.len(), 10);
    cluster.stop().await;
}

/// Covers threats A23 and R16: a lagging node must catch up before it validates a GTID set.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_barrier_waits_for_earlier_commits() {
    let (cluster, leader, id, epoch) = TestCluster::with_primary(3).await;
    let follower = cluster.others(leader)[0];
    for number in 1..=10 {
        let index = commit(&cluster.node(leader), id, one_transaction(epoch, number)).await;
        let read = cluster
            .node(follower)
            .barrier()
            .await
            .expect("a leader exists");
        assert!(read >= index);
        assert!(*cluster.node(follower).applied().borrow() >= index);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_revokes_lease_permanently() {
    let (cluster, leader, id, _) = TestCluster::with_primary(3).await;
    let node = cluster.node(leader);
    cluster.wait_for_lease(leader, id).await;
    let to = cluster.others(leader)[0];
    node.transfer_leader(to)
        .await
        .expect("the node is the leader");
    assert!(!cluster.lease_is_valid(leader, id));
    cluster.wait_for_leader(to).await;
    assert!(!cluster.lease_is_valid(leader, id));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_expires_without_quorum() {
    let (mut cluster, leader, id, _) = TestCluster::with_primary(3).await;
    cluster.wait_for_lease(leader, id).await;
    let followers = cluster.others(leader);
    for follower in &followers {
        cluster.crash(*follower).await;
    }
    let is_expired = || !cluster.lease_is_valid(leader, id);
    wait_until(
        is_expired,
        Duration::from_secs(5),
        "the lease did not expire without a quorum",
    )
    .await;
    let no_primary = Command::SetPrimary { node: None };
    let result = cluster.node(leader).propose(id, no_primary).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    // Without a quorum, the proposal is refused or stays pending, but is never applied.
    let result = tokio::time::timeout(Duration::from_millis(100), result).await;
    assert!(
        !matches!(result, Ok(Ok(ProposalOutcome::Applied { .. }))),
        "{result:?}"
    );
    for follower in followers {
        cluster.restart(follower).await;
    }
    cluster.leader().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_node_catches_up_from_snapshot() {
    let (mut cluster, leader, id, epoch) = TestCluster::with_primary(1).await;
    for number in 1..=10 {
        commit(&cluster.node(leader), id, one_transaction(epoch, number)).await;
    }
    let node = cluster.node(leader);
    node.snapshot().await.expect("Raft is running");
    let mut view = node.view();
    let taken = view.wait_for(|view| view.snapshot.is_some()).await;
    let upto = taken
        .expect("Raft is running")
        .snapshot
        .expect("a snapshot was taken")
        .index;
    // Nothing is purged before a `Purge` command is committed.
    node.purge_log().await.expect("Raft is running");
    commit(&node, id, Command::Purge { upto }).await;
    // Raft handles requests in order, so it has already processed the first purge request.
    assert_eq!(node.size_history().1, LogIndex::ZERO);
    node.purge_log().await.expect("Raft is running");
    view.wait_for(|view| view.purged.is_some())
        .await
        .expect("Raft is running");
    cluster.join(2).await;
    commit(&node, id, one_transaction(epoch, 11)).await;
    let states = cluster.settled_states().await;
    assert_eq!(states[0].accepted.count(), 11);
    assert_eq!(states[0], states[1]);
    let log = cluster.node(cluster.ids()[1]).accepted_log();
    assert!(
        log.seek(&GtidSet::new()).await.is_err(),
        "the new node cannot serve the first ten transactions"
    );
    assert_eq!(count_checksums(&log).await, 1);
    assert!(log.read(LogIndex(1), 1).await.is_err());
    cluster.stop().await;
}
