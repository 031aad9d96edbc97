//! Tests of log purging. A reader that needs purged transactions must get an error, never an
//! incomplete result.

use std::time::Duration;

use crate::harness::{TestCluster, commit, count_checksums, gtid, transactions};
use bytes::Bytes;
use quorate_consensus::apply::ACCEPT_ERRANT_LEVEL;
use quorate_consensus::{AcceptedTransactionReader, Consensus, LogReadError};
use quorate_types::{
    AcceptErrant, AcceptedTransaction, BinlogSource, ClusterSettings, Command, Epoch,
    FRAGMENT_FIRST, Fragment, FragmentEnd, GtidSet, Incarnation, LeaderId, LogIndex, Member,
    NodeId,
};

/// Proposes test transactions through the leader within one epoch, and tracks their numbers and
/// GTIDs.
pub(crate) struct TransactionWriter {
    node: Consensus,
    id: LeaderId,
    epoch: Epoch,
    /// The number of the next transaction. It restarts in each epoch, whereas GTIDs continue across
    /// epochs.
    number: u64,
    next_gtid: u64,
}

impl TransactionWriter {
    pub(crate) async fn begin(cluster: &TestCluster, next_gtid: u64) -> Self {
        let leader = cluster.leader().await;
        let (id, epoch) = cluster.begin_epoch(leader).await;
        Self {
            node: cluster.node(leader),
            id,
            epoch,
            number: 1,
            next_gtid,
        }
    }

    async fn propose(&self, command: Command) -> LogIndex {
        commit(&self.node, self.id, command).await
    }

    /// Commits one transaction, and returns the index of its log entry.
    pub(crate) async fn write(&mut self) -> LogIndex {
        self.write_many(1, 100).await
    }

    /// Commits one transaction in `parts` fragments, and returns the log indexes of the first and
    /// the last fragment.
    async fn write_fragmented(&mut self, parts: u32) -> (LogIndex, LogIndex) {
        let mut indexes = Vec::new();
        let bytes = Bytes::from_static(b"a part of it");
        for part in 0..parts {
            let all_bytes = bytes.repeat(parts as usize);
            let end = (part + 1 == parts).then(|| FragmentEnd {
                length: all_bytes.len() as u64,
                bytes_crc32: crc32fast::hash(&all_bytes),
                checksum: 7,
            });
            let fragment = Fragment {
                settings: quorate_types::WriterSettings::new(),
                epoch: self.epoch,
                number: self.number,
                gtid: gtid(self.next_gtid),
                part: FRAGMENT_FIRST + part,
                end,
                source: BinlogSource {
                    file: "binlog.000001".into(),
                    format: Bytes::from_static(b"format"),
                },
                bytes: bytes.clone(),
            };
            indexes.push(self.propose(Command::Fragment(fragment)).await);
        }
        self.advance(1);
        (indexes[0], indexes[indexes.len() - 1])
    }

    /// Commits `count` transactions of `bytes` bytes each in one log entry, and returns its index.
    pub(crate) async fn write_many(&mut self, count: u64, bytes: usize) -> LogIndex {
        let mut command = transactions(self.epoch, self.number, count, bytes);
        if let Command::Transactions(batch) = &mut command {
            for (transaction, sequence) in batch.transactions.iter_mut().zip(self.next_gtid..) {
                transaction.gtid = gtid(sequence);
            }
        }
        self.advance(count);
        self.propose(command).await
    }

    fn advance(&mut self, count: u64) {
        self.number += count;
        self.next_gtid += count;
    }

    pub(crate) async fn purge(&self, upto: LogIndex) -> LogIndex {
        self.propose(Command::Purge { upto }).await
    }
}

/// Returns the GTID set of the first `count` transactions.
fn first_gtids(count: u64) -> GtidSet {
    (1..=count).map(gtid).collect()
}

/// Reads everything that a consumer with the GTID set `executed` is missing, including all
/// fragments, and returns its resulting set.
async fn read_missing(
    log: &AcceptedTransactionReader,
    executed: &GtidSet,
) -> Result<GtidSet, LogReadError> {
    let mut at = log.seek(executed).await?;
    let mut set = executed.clone();
    loop {
        let batch = log.read(at, 500).await?;
        for transaction in batch.entries.iter().flat_map(|entry| &entry.transactions) {
            if executed.contains(transaction.gtid()) {
                continue;
            }
            if let AcceptedTransaction::Fragmented(mut unread) = *transaction {
                while !unread.is_empty() {
                    assert!(!log.read_parts(&mut unread).await?.is_empty());
                }
            }
            set.insert(transaction.gtid());
        }
        if batch.next <= at {
            return Ok(set);
        }
        at = batch.next;
    }
}

fn is_purged<T: std::fmt::Debug>(result: &Result<T, LogReadError>) -> bool {
    matches!(result, Err(LogReadError::Purged { .. }))
}

/// Takes a snapshot on `node`, purges its log up to the committed purge point, and waits for both
/// to finish.
pub(crate) async fn snapshot_and_purge(node: &Consensus) {
    let applied = node.applied_state().borrow().index();
    node.snapshot().await.expect("Raft is running");
    let mut view = node.view();
    let covered = view.wait_for(|view| view.snapshot.is_some_and(|at| at.index >= applied));
    let covered = tokio::time::timeout(Duration::from_secs(20), covered).await;
    covered
        .expect("the snapshot is taken in time")
        .expect("Raft is running");
    node.purge_log().await.expect("Raft is running");
    let purged = node.applied_state().borrow().last_purged;
    if purged == LogIndex::ZERO {
        return;
    }
    let freed = view.wait_for(|view| view.purged.is_some_and(|at| at.index >= purged));
    let freed = tokio::time::timeout(Duration::from_secs(20), freed).await;
    freed
        .expect("the log is purged in time")
        .expect("Raft is running");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_purged_transactions_fails() {
    let mut cluster = TestCluster::start(3).await;
    let mut writer = TransactionWriter::begin(&cluster, 1).await;
    let mut indexes = Vec::new();
    for _ in 0..40 {
        indexes.push(writer.write().await);
    }
    let all = first_gtids(40);
    writer.purge(indexes[19]).await;
    cluster.settled_states().await;
    // Round 0: the entries are still on disk. Round 1: they are deleted. Round 2: the nodes have
    // restarted.
    for round in 0..3 {
        for id in cluster.ids() {
            let log = cluster.node(id).accepted_log();
            assert!(
                is_purged(&read_missing(&log, &GtidSet::new()).await),
                "{round}"
            );
            assert!(
                is_purged(&read_missing(&log, &first_gtids(19)).await),
                "{round}"
            );
            assert!(is_purged(&log.read(indexes[5], 1).await), "{round}");
            assert!(!log.can_serve(&first_gtids(19)) && log.can_serve(&first_gtids(20)));
            assert_eq!(
                read_missing(&log, &first_gtids(20))
                    .await
                    .expect("not purged"),
                all
            );
            let needed = log
                .first_needed(&first_gtids(25))
                .await
                .expect("not purged");
            assert_eq!(needed, indexes[25]);
            // A purge rejects readers immediately, but trims the on-disk index slightly later.
            let trimmed = async {
                while count_checksums(&log).await > 20 {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            };
            let trimmed = tokio::time::timeout(Duration::from_secs(30), trimmed).await;
            trimmed.expect("the index is trimmed");
            assert_eq!(count_checksums(&log).await, 20);
        }
        for id in cluster.ids() {
            if round == 0 {
                snapshot_and_purge(&cluster.node(id)).await;
                let (history, begin) = cluster.node(id).size_history();
                assert_eq!(begin, indexes[19].next());
                assert!(history.retained_bytes(begin) > 0);
            } else {
                cluster.crash(id).await;
                cluster.restart(id).await;
            }
        }
        cluster.converged_state().await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purging_first_fragment_makes_transaction_unreadable() {
    let mut cluster = TestCluster::start(1).await;
    let mut writer = TransactionWriter::begin(&cluster, 1).await;
    writer.write().await;
    let (begin, end) = writer.write_fragmented(4).await;
    writer.write().await;
    let log = writer.node.accepted_log();
    assert_eq!(log.seek(&first_gtids(1)).await.expect("not purged"), end);
    assert_eq!(
        log.first_needed(&first_gtids(1)).await.expect("not purged"),
        begin
    );
    assert_eq!(
        read_missing(&log, &first_gtids(1))
            .await
            .expect("not purged"),
        first_gtids(3)
    );

    writer.purge(LogIndex(begin.0 + 1)).await;
    for _ in 0..2 {
        let log = cluster.node(NodeId(1)).accepted_log();
        assert!(is_purged(&read_missing(&log, &first_gtids(1)).await));
        assert_eq!(
            read_missing(&log, &first_gtids(2))
                .await
                .expect("not purged"),
            first_gtids(3)
        );
        snapshot_and_purge(&cluster.node(NodeId(1))).await;
        cluster.crash(NodeId(1)).await;
        cluster.restart(NodeId(1)).await;
        cluster.leader().await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_member_gets_snapshot_and_reports_purged() {
    let mut cluster = TestCluster::start(3).await;
    let leader = cluster.leader().await;
    let lagging = cluster.others(leader)[0];
    let mut writer = TransactionWriter::begin(&cluster, 1).await;
    writer.write().await;
    cluster.settled_states().await;
    cluster.crash(lagging).await;
    let mut last = LogIndex::ZERO;
    for _ in 0..30 {
        last = writer.write().await;
    }
    writer.purge(last).await;
    for id in cluster.ids() {
        snapshot_and_purge(&cluster.node(id)).await;
    }
    writer.write().await;
    cluster.restart(lagging).await;
    for _ in 0..2 {
        assert_eq!(*cluster.converged_state().await.accepted, first_gtids(32));
        let log = cluster.node(lagging).accepted_log();
        assert!(is_purged(&read_missing(&log, &first_gtids(1)).await));
        assert_eq!(
            read_missing(&log, &first_gtids(31))
                .await
                .expect("not purged"),
            first_gtids(32)
        );
        cluster.crash(lagging).await;
        cluster.restart(lagging).await;
    }
    cluster.stop().await;
}

/// Errant transactions that were accepted are in no log entry. A consumer that is missing them gets
/// an error, even if it is already reading and is missing nothing else. A consumer that has them is
/// served the later transactions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepted_errant_gtids_are_required_but_never_served() {
    let mut cluster = TestCluster::start(3).await;
    let mut writer = TransactionWriter::begin(&cluster, 1).await;
    for _ in 0..10 {
        writer.write().await;
    }
    let member = Member {
        incarnation: Incarnation(7),
        ..Member::default()
    };
    let apply_level = ACCEPT_ERRANT_LEVEL;
    let mut executed = first_gtids(10);
    executed.insert(gtid(1000));
    for command in [
        Command::Settings(ClusterSettings::at_level(apply_level)),
        Command::Members([(NodeId(1), member)].into()),
        Command::SetPrimary { node: None },
    ] {
        writer.propose(command).await;
    }
    cluster.settled_states().await;
    let mut readers = Vec::new();
    for id in cluster.ids() {
        let log = cluster.node(id).accepted_log();
        readers.push((id, log.seek(&first_gtids(10)).await.expect("not purged")));
    }
    let errant = AcceptErrant {
        node: NodeId(1),
        incarnation: Incarnation(7),
        executed: executed.clone(),
    };
    writer.propose(Command::AcceptErrant(errant)).await;
    let mut writer = TransactionWriter::begin(&cluster, 11).await;
    writer.write().await;
    cluster.settled_states().await;
    let mut all = executed.clone();
    all.insert(gtid(11));
    for (id, at) in readers {
        let log = cluster.node(id).accepted_log();
        assert!(
            is_purged(&log.read(at, 500).await),
            "a reader in progress skipped the errant \
             transactions"
        );
    }
    for _ in 0..2 {
        for id in cluster.ids() {
            let log = cluster.node(id).accepted_log();
            assert!(is_purged(&read_missing(&log, &first_gtids(10)).await));
            assert_eq!(
                read_missing(&log, &executed).await.expect("not purged"),
                all
            );
            // The checksums remain in the index, because repairs compare them.
            assert_eq!(count_checksums(&log).await, 11);
        }
        for id in cluster.ids() {
            cluster.crash(id).await;
            cluster.restart(id).await;
        }
        let states = cluster.settled_states().await;
        assert!(states.iter().all(|state| *state.accepted == all));
    }
    cluster.stop().await;
}

/// After any sequence of writes, purges, snapshots and crashes, a consumer gets either all
/// transactions that it is missing, or an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_are_complete_or_fail_under_random_operations() {
    for seed in 1..=4_u64 {
        let mut state = seed;
        let mut random = |bound: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(seed);
            (state >> 33) % bound
        };
        let mut cluster = TestCluster::start(1).await;
        let mut writer = TransactionWriter::begin(&cluster, 1).await;
        let mut newest = LogIndex(1);
        for step in 0..40 {
            match random(10) {
                0..=3 => newest = writer.write().await,
                4 | 5 => newest = writer.write_fragmented(2 + random(4) as u32).await.1,
                6 | 7 => {
                    writer
                        .purge(LogIndex(newest.0.saturating_sub(random(8))))
                        .await;
                }
                8 => snapshot_and_purge(&writer.node).await,
                _ => {
                    cluster.crash(NodeId(1)).await;
                    let no_delay = Duration::from_millis(1);
                    cluster.restart_with_vote_delay(NodeId(1), no_delay).await;
                    writer = TransactionWriter::begin(&cluster, writer.next_gtid).await;
                }
            }
            let log = writer.node.accepted_log();
            let all = first_gtids(writer.next_gtid - 1);
            let mut rejected = 0;
            for count in 0..writer.next_gtid {
                let executed = first_gtids(count);
                match read_missing(&log, &executed).await {
                    Ok(set) => assert_eq!(set, all, "seed {seed}, step {step}, {count}"),
                    Err(LogReadError::Purged { .. }) => rejected = count + 1,
                    Err(error) => panic!("seed {seed}, step {step}: {error}"),
                }
            }
            // A consumer that has everything is never rejected. Nor is one that has more than
            // another consumer that is served.
            assert!(rejected < writer.next_gtid, "seed {seed}, step {step}");
            for count in 0..rejected {
                assert!(
                    !log.can_serve(&first_gtids(count)),
                    "seed {seed}, step {step}"
                );
            }
        }
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn append_wakes_log_size_waiter() {
    let cluster = TestCluster::start(1).await;
    let mut writer = TransactionWriter::begin(&cluster, 1).await;
    let node = writer.node.clone();
    let size = || {
        let (history, first) = node.size_history();
        history.retained_bytes(first)
    };
    let timeout = Duration::from_secs(10);
    for _ in 0..2 {
        let wanted = size() + 1000;
        let waiter = node.clone();
        let waiting = tokio::spawn(async move { waiter.wait_for_log_size(wanted).await });
        while size() < wanted {
            assert!(
                !waiting.is_finished(),
                "woken for size {wanted} at size {}",
                size()
            );
            writer.write().await;
        }
        let waiting = tokio::time::timeout(timeout, waiting).await;
        waiting
            .expect("the waiter is woken in time")
            .expect("the task does not panic");
        let reached = node.wait_for_log_size(wanted);
        tokio::time::timeout(timeout, reached)
            .await
            .expect("returns immediately if the size is already reached");
        let applied = node.applied_state().borrow().index();
        writer.purge(applied).await;
        snapshot_and_purge(&node).await;
    }
    cluster.stop().await;
}
