//! Tests of tracking changed rows through the Raft log, including XA transactions.

use std::future::ready;

use bytes::Bytes;
use quorate_binlog::build::{Column, EventBuilder};
use quorate_binlog::{EventType, KeyValue};

use super::*;
use crate::testing::{MemoryLog, epoch, gtid};

const ID: &str = "X'31',X'',1";

/// Records each batch as its row ids, its number of transactions and its checkpoint index.
#[derive(Default)]
struct Copier(Vec<(Vec<i64>, u64, u64)>);

impl CopyAnew for Copier {
    fn copy_anew(
        &mut self,
        changed: Changed,
        place: Place,
    ) -> impl Future<Output = Result<(), Failure>> + Send {
        let id = |key: &Key| match key[..] {
            [KeyValue::Integer { value, .. }] => value,
            _ => panic!("{key:?}"),
        };
        let ids = changed.keys.iter().map(id).collect();
        self.0.push((ids, changed.by.count(), place.next));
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
        builder.table_map(9, "app", table, &[Column::Int]),
        builder.write_rows(9, 1, &row, true),
        end,
    ])
}

fn insert(table: &str, id: i32) -> Bytes {
    rows(table, id, "BEGIN", EventBuilder::new(1).xid(1))
}

fn prepare(table: &str, id: i32) -> Bytes {
    let end = EventBuilder::new(1).event(EventType::XA_PREPARE, 0, &[0; 13]);
    rows(table, id, &format!("XA START {ID}"), end)
}

/// Runs a tracker from `place` over a log with one transaction per entry, starting at index 1.
/// Returns the batches and the final checkpoint.
async fn follow(
    transactions: &[Bytes],
    place: &Place,
) -> (Vec<(Vec<i64>, u64, u64)>, Result<Place, Failure>) {
    let table = FollowedTable {
        schema: "app".to_owned(),
        name: "t".to_owned(),
        columns: 1,
        key: vec![0],
    };
    let log = MemoryLog::default();
    for (index, events) in (1..).zip(transactions) {
        log.add(epoch(1, 1, 0), index, events.clone(), false);
    }
    let mut follower = Follower::new(log, table, place, 2);
    let mut copier = Copier::default();
    let done = follower.catch_up(&mut copier).await;
    (copier.0, done.map(|()| follower.place()))
}

fn from(next: u64) -> Place {
    Place {
        next,
        ..Place::default()
    }
}

#[tokio::test]
async fn changed_rows_are_given_out_in_parts_with_the_place_to_go_on_from() {
    let log = [
        insert("t", 1),
        insert("other", 2),
        insert("t", 3),
        insert("t", 4),
    ];
    let (given, place) = follow(&log, &from(1)).await;
    // The checkpoint moves past an entry only after all of its keys were passed on.
    assert_eq!(given, [(vec![1, 3], 2, 3), (vec![4], 1, 5)]);
    assert_eq!(place.unwrap(), from(5));
    assert_eq!(follow(&log, &from(4)).await.0, [(vec![4], 1, 5)]);
}

#[tokio::test]
async fn the_rows_of_an_xa_transaction_are_given_out_when_it_is_committed() {
    let commit = statement(&format!("XA COMMIT {ID}"));
    let log = [insert("t", 1), prepare("t", 2), insert("t", 3)];
    let (_, open) = follow(&log, &from(1)).await;
    assert_eq!(
        open.unwrap(),
        from(2),
        "the checkpoint must stay at the entry of the prepared transaction"
    );

    let decided = [&log[..], &[commit]].concat();
    let (given, place) = follow(&decided, &from(2)).await;
    assert_eq!(given.last().unwrap().0, [2], "{given:?}");
    assert_eq!(place.unwrap(), from(5));

    let rollback = statement(&format!("XA ROLLBACK {ID}"));
    let undone = [&log[..], &[rollback]].concat();
    assert_eq!(follow(&undone, &from(1)).await.1.unwrap(), from(5));
}

#[tokio::test]
async fn a_commit_of_unknown_rows_has_the_table_copied_anew() {
    let commit = statement(&format!("XA COMMIT {ID}"));
    let unknown = follow(std::slice::from_ref(&commit), &from(1)).await.1;
    assert!(matches!(unknown, Err(Failure::Anew(_))), "{unknown:?}");
    // The transaction was committed before the first row was copied.
    let before = Place {
        known_from: 2,
        ..from(1)
    };
    let (_, known) = follow(std::slice::from_ref(&commit), &before).await;
    assert!(known.is_ok());
    // An earlier tracker saw the XA PREPARE and recorded it in the checkpoint.
    let (_, place) = follow(&[prepare("other", 1)], &from(1)).await;
    let log = [prepare("other", 1), commit];
    assert_eq!(follow(&log, &place.unwrap()).await.1.unwrap(), from(3));
}

#[tokio::test]
async fn a_statement_that_changes_the_table_ends_the_copy() {
    let ended = follow(&[statement("TRUNCATE t")], &from(1)).await.1;
    assert!(matches!(ended, Err(Failure::Final(why)) if why.to_string().contains("TRUNCATE t")));
}
