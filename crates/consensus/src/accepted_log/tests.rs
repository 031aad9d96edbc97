//! Unit tests for reading accepted transactions.

use std::io;

use bytes::Bytes;
use futures_util::stream;
use openraft::EntryPayload;
use openraft::storage::RaftStateMachine;
use openraft::vote::RaftLeaderId as _;
use quorate_storage::{LogDisk, LogRead, MemoryDisk};
use quorate_types::{
    BinlogSource, Command, Epoch, Gtid, GtidSet, GtidSource, LogIndex, LogReadError, NodeId,
    Transaction, TransactionBatch, Uuid,
};

use super::*;
use crate::log::{LogStore, LogWriterExecutionMode};
use crate::metrics::ConsensusMetrics;
use crate::state_machine::StateMachine;
use crate::types::{EncodedCommand, RaftEntry, RaftLeaderId, RaftLogId, log_id};

fn raft_id(index: u64) -> RaftLogId {
    RaftLogId::new(RaftLeaderId::new(1, 1), index)
}

async fn apply(machine: &mut StateMachine, index: u64, command: Command) {
    let entry = RaftEntry {
        log_id: raft_id(index),
        payload: EntryPayload::Normal(EncodedCommand::new(command)),
    };
    let entries = stream::iter([io::Result::Ok((entry, None))]);
    machine.apply(entries).await.unwrap();
}

/// Returns a command with the first transaction of the epoch that starts at entry 1.
fn transaction() -> Command {
    let source = GtidSource::from(Uuid([7; 16]));
    Command::Transactions(TransactionBatch {
        settings: quorate_types::TransactionSettings::new(),
        epoch: Epoch(log_id(raft_id(1))),
        first_number: 1,
        source: BinlogSource {
            file: "binlog.000001".into(),
            format: Bytes::new(),
        },
        transactions: vec![Transaction {
            gtid: Gtid {
                source,
                sequence: 1,
            },
            checksum: 0,
            events: Bytes::from_static(b"events"),
        }],
    })
}

/// Creates a log with one accepted transaction, in entry 2.
async fn log_with_one_transaction(disk: MemoryDisk) -> (StateMachine, AcceptedTransactionReader) {
    let index = AcceptedTransactionIndex::default();
    let store = LogStore::open(
        disk,
        LogWriterExecutionMode::Task,
        Box::new(|_| {}),
        ConsensusMetrics::default(),
    )
    .unwrap();
    let opened = StateMachine::open(store.reader(), store.writer(), index.clone());
    let (mut machine, published) = opened.unwrap();
    let log = AcceptedTransactionReader::new(store.reader(), index, published);
    let node = Some(NodeId(1));
    apply(&mut machine, 1, Command::SetPrimary { node }).await;
    apply(&mut machine, 2, transaction()).await;
    (machine, log)
}

/// A new server is missing every transaction, but none may be reported as executed without
/// evidence: the caller reads every reported entry.
#[tokio::test]
async fn new_server_has_no_unrecorded_transactions() {
    let (_machine, log) = log_with_one_transaction(MemoryDisk::new()).await;
    let Command::Transactions(batch) = transaction() else {
        panic!("expected a batch of transactions")
    };
    let all: GtidSet = batch.transactions.iter().map(|txn| txn.gtid).collect();
    let empty = GtidSet::new();
    let unrecorded = log.find_unrecorded(&empty, &empty, |_| true).await;
    assert_eq!(unrecorded.unwrap(), (empty.clone(), Vec::new()));
    let unrecorded = log.find_unrecorded(&empty, &all, |_| true).await;
    assert_eq!(unrecorded.unwrap(), (all, vec![LogIndex(2)]));
}

/// Index records are written lazily, together with the next write, so a purge can be applied before
/// the record reaches the disk.
#[tokio::test]
async fn detects_purge_before_index_record_is_written() {
    let disk = MemoryDisk::new();
    let on_disk = disk.reader();
    let (mut machine, log) = log_with_one_transaction(disk).await;
    let empty = GtidSet::new();
    assert_eq!(log.seek(&empty).await.unwrap(), LogIndex(2));
    let records = on_disk.read_accepted(LogIndex(0)..LogIndex(3), usize::MAX);
    assert_eq!(records.unwrap(), []);

    let upto = LogIndex(2);
    apply(&mut machine, 3, Command::Purge { upto }).await;
    let result = log.seek(&empty).await;
    assert!(
        matches!(result, Err(LogReadError::Purged { .. })),
        "{result:?}"
    );
}
