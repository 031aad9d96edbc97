//! Tests of tracking changed rows through the Raft log, including XA transactions.

use std::future::ready;

use bytes::Bytes;
use quorate_binlog::build::{ColumnType, EventBuilder};
use quorate_binlog::{EventType, KeyColumnValue};
use quorate_replication::MemoryLog;
use quorate_types::{Epoch, Gtid, LeaderId, LogId, NodeId, Term};

use super::*;
use crate::sql::AlterError;

const XID: &str = "X'31',X'',1";

fn gtid(sequence: u64) -> Gtid {
    MemoryLog::gtid(sequence)
}

fn epoch(term: u64, node: u64, index: u64) -> Epoch {
    let (term, node, index) = (Term(term), NodeId(node), LogIndex(index));
    let leader = LeaderId { term, node };
    Epoch(LogId { leader, index })
}

/// Records each batch as its row ids, its number of transactions and its checkpoint index.
#[derive(Default)]
struct RecordingCopier(Vec<(Vec<i64>, u64, u64)>);

impl RecopyRows for RecordingCopier {
    fn recopy(
        &mut self,
        changed: ChangedRows,
        checkpoint: ShadowTableCheckpoint,
    ) -> impl Future<Output = Result<(), SchemaChangeError>> + Send {
        let id = |key: &RowKeyValues| match key[..] {
            [KeyColumnValue::Integer { value, .. }] => value,
            _ => panic!("{key:?}"),
        };
        let ids = changed.keys.iter().map(id).collect();
        self.0.push((ids, changed.gtids.count(), checkpoint.next));
        ready(Ok(()))
    }
}

fn transaction(events: &[Bytes]) -> Bytes {
    let head = EventBuilder::new(1).gtid(gtid(1), 0, 1);
    [head, events.concat().into()].concat().into()
}

fn statement(text: &str) -> Bytes {
    transaction(&[EventBuilder::new(1).query("app", text, None)])
}

/// Builds a transaction that inserts a row with the given `id` into `app.<table>`.
fn rows(table: &str, id: i32, begin: &str, end: Bytes) -> Bytes {
    let builder = EventBuilder::new(1);
    let row = [&[0][..], &id.to_le_bytes()].concat();
    transaction(&[
        builder.query("app", begin, None),
        builder.table_map(9, "app", table, &[ColumnType::Int]),
        builder.write_rows(9, 1, &row, true),
        end,
    ])
}

fn insert(table: &str, id: i32) -> Bytes {
    rows(table, id, "BEGIN", EventBuilder::new(1).xid(1))
}

fn prepare(table: &str, id: i32) -> Bytes {
    let end = EventBuilder::new(1).event(EventType::XA_PREPARE, 0, &[0; 13]);
    rows(table, id, &format!("XA START {XID}"), end)
}

/// Runs a tracker from `checkpoint` over a log with one transaction per entry, starting at index 1.
/// Returns the batches and the final checkpoint.
async fn track(
    transactions: &[Bytes],
    checkpoint: &ShadowTableCheckpoint,
) -> (
    Vec<(Vec<i64>, u64, u64)>,
    Result<ShadowTableCheckpoint, SchemaChangeError>,
) {
    let table = ChangeTrackedTable {
        schema: "app".to_owned(),
        name: "t".to_owned(),
        column_count: 1,
        key_columns: vec![0],
    };
    let log = MemoryLog::default();
    for (index, events) in (1..).zip(transactions) {
        log.add(epoch(1, 1, 0), index, events.clone(), false);
    }
    let parents = Vec::new();
    let tables = TrackedTables { table, parents };
    let mut tracker = ChangedRowTracker::new(log, tables, checkpoint, 2);
    let mut copier = RecordingCopier::default();
    let result = tracker.catch_up(&mut copier).await;
    (copier.0, result.map(|()| tracker.checkpoint()))
}

fn checkpoint_at(next: u64) -> ShadowTableCheckpoint {
    ShadowTableCheckpoint {
        next,
        ..ShadowTableCheckpoint::default()
    }
}

#[tokio::test]
async fn emits_changed_rows_in_batches_with_checkpoints() {
    let log = [
        insert("t", 1),
        insert("other", 2),
        insert("t", 3),
        insert("t", 4),
    ];
    let (batches, checkpoint) = track(&log, &checkpoint_at(1)).await;
    // The checkpoint moves past an entry only after all of its keys were passed on.
    assert_eq!(batches, [(vec![1, 3], 2, 3), (vec![4], 1, 5)]);
    assert_eq!(checkpoint.unwrap(), checkpoint_at(5));
    assert_eq!(track(&log, &checkpoint_at(4)).await.0, [(vec![4], 1, 5)]);
}

#[tokio::test]
async fn emits_xa_rows_on_commit() {
    let commit = statement(&format!("XA COMMIT {XID}"));
    let log = [insert("t", 1), prepare("t", 2), insert("t", 3)];
    let (_, open) = track(&log, &checkpoint_at(1)).await;
    assert_eq!(
        open.unwrap(),
        checkpoint_at(2),
        "the checkpoint must stay at the entry of the prepared transaction"
    );

    let committed = [&log[..], &[commit]].concat();
    let (batches, checkpoint) = track(&committed, &checkpoint_at(2)).await;
    assert_eq!(batches.last().unwrap().0, [2], "{batches:?}");
    assert_eq!(checkpoint.unwrap(), checkpoint_at(5));

    let rollback = statement(&format!("XA ROLLBACK {XID}"));
    let rolled_back = [&log[..], &[rollback]].concat();
    assert_eq!(
        track(&rolled_back, &checkpoint_at(1)).await.1.unwrap(),
        checkpoint_at(5)
    );
}

#[tokio::test]
async fn unknown_xa_commit_restarts_copy() {
    let commit = statement(&format!("XA COMMIT {XID}"));
    let unknown = track(std::slice::from_ref(&commit), &checkpoint_at(1))
        .await
        .1;
    assert!(
        matches!(unknown, Err(SchemaChangeError::RestartCopy(_))),
        "{unknown:?}"
    );
    // The transaction was committed before the first row was copied.
    let before = ShadowTableCheckpoint {
        known_from: 2,
        ..checkpoint_at(1)
    };
    let (_, known) = track(std::slice::from_ref(&commit), &before).await;
    assert!(known.is_ok());
    // An earlier tracker saw the XA PREPARE and recorded it in the checkpoint.
    let (_, checkpoint) = track(&[prepare("other", 1)], &checkpoint_at(1)).await;
    let log = [prepare("other", 1), commit];
    assert_eq!(
        track(&log, &checkpoint.unwrap()).await.1.unwrap(),
        checkpoint_at(3)
    );
}

#[tokio::test]
async fn ddl_on_table_aborts_copy() {
    let result = track(&[statement("TRUNCATE t")], &checkpoint_at(1)).await.1;
    let Err(SchemaChangeError::Fatal(AlterError::Refused(reason))) = result else {
        panic!("{result:?}");
    };
    assert!(
        matches!(&reason, OnlineAlterRejectionReason::UntrackedStatement { statement } if statement == "TRUNCATE t"),
        "{reason:?}"
    );
}
