use bytes::Bytes;
use quorate_binlog::EventHeader;
use quorate_binlog::build::EventBuilder;
use quorate_types::NodeId;

use super::search::{Found, Question, search};
use super::*;
use crate::testing::{MemoryLog, gtid};

const SECOND_US: u64 = 1_000_000;
const DAY_US: u64 = 86_400 * SECOND_US;

fn epoch(node: u64, index: u64) -> Epoch {
    crate::testing::epoch(index, node, index)
}

/// The events of a transaction that a connection committed at this time.
fn events(sequence: u64, connection: u32, commit_us: u64) -> Bytes {
    let builder = EventBuilder {
        commit_us,
        ..EventBuilder::new(1)
    };
    let mut begin = builder.query("", "BEGIN", None).to_vec();
    begin[EventHeader::LEN..][..4].copy_from_slice(&connection.to_le_bytes());
    let head = builder.gtid(gtid(sequence), 0, 1);
    [&head[..], &begin, &builder.xid(1)].concat().into()
}

/// Connection 17 in three epochs, the first and the last of one server, a day apart each.
fn log() -> MemoryLog {
    let log = MemoryLog::default();
    for (epoch, day) in [(epoch(1, 10), 1), (epoch(2, 20), 2), (epoch(1, 30), 3)] {
        let first = epoch.0.index.0;
        let add = |index, connection, commit_us, large| {
            log.add(epoch, index, events(index, connection, commit_us), large);
        };
        // The sidecar's own, without a time.
        add(first + 1, 0, 0, false);
        add(first + 2, 17, day * DAY_US, false);
        add(first + 3, 18, day * DAY_US + SECOND_US, false);
        add(first + 6, 17, day * DAY_US + 2 * SECOND_US, true);
    }
    log
}

#[tokio::test]
async fn a_connection_s_accepted_transactions_are_those_of_its_epoch() {
    let log = log();
    let by = async |epoch, connection, after| {
        let found = accepted_by(&log, epoch, connection, LogIndex(after)).await;
        found
            .unwrap()
            .iter()
            .map(|(index, _)| index.0)
            .collect::<Vec<_>>()
    };
    assert_eq!(by(epoch(1, 10), 17, 0).await, [12, 16]);
    assert_eq!(by(epoch(1, 10), 17, 13).await, [16]);
    assert_eq!(by(epoch(1, 10), 17, 17).await, [0; 0]);
    assert_eq!(by(epoch(2, 20), 18, 0).await, [23]);
    assert_eq!(by(epoch(1, 30), 17, 0).await, [32, 36]);
    assert_eq!(by(epoch(1, 30), 19, 0).await, [0; 0]);

    *log.first.lock().unwrap() = LogIndex(14);
    let purged = accepted_by(&log, epoch(1, 10), 17, LogIndex(12)).await;
    let purged = matches!(purged, Err(OutcomeError::Read(ReadError::Purged { .. })));
    assert!(purged, "what is missing is never taken for nothing");
}

#[tokio::test]
async fn what_a_transaction_did_is_read_from_its_entry_or_its_parts() {
    let log = log();
    let found = async |sequence, after| {
        let effects = effects_of(&log, gtid(sequence), LogIndex(after)).await;
        effects.unwrap().is_some()
    };
    assert!(found(12, 0).await && found(12, 11).await && found(16, 11).await);
    assert!(!found(12, 12).await && !found(99, 0).await);
}

#[test]
fn an_epoch_is_over_when_its_end_can_be_read() {
    let (first, second) = (epoch(1, 10), epoch(2, 20));
    for (last, applied, over) in [
        (None, 10, false),
        (Some(first.0), 15, false),
        (Some(second.0), 19, false),
        (Some(second.0), 20, true),
    ] {
        assert_eq!(
            has_ended(first, last, LogIndex(applied)),
            over,
            "{last:?} {applied}"
        );
    }
}

async fn ask(log: &MemoryLog, node: u64, since_us: u64) -> (Vec<u64>, Found) {
    let question = Question {
        node: NodeId(node),
        connection: 17,
        since_us,
    };
    let found = search(log, &question).await.unwrap();
    (
        found.accepted.iter().map(|one| one.index.0).collect(),
        found,
    )
}

#[tokio::test]
async fn a_server_s_connection_is_found_in_all_its_epochs_or_since_a_time() {
    let log = log();
    let cases: [(u64, &[u64]); 6] = [
        (0, &[12, 16, 32, 36]),
        (DAY_US, &[12, 16, 32, 36]),
        (DAY_US + SECOND_US, &[16, 32, 36]),
        (2 * DAY_US, &[32, 36]),
        (3 * DAY_US + 2 * SECOND_US, &[36]),
        (4 * DAY_US, &[]),
    ];
    for (since, expected) in cases {
        let (found, rest) = ask(&log, 1, since).await;
        assert_eq!(found, expected, "{since}");
        assert_eq!(
            (rest.log_since_us, rest.left_out, rest.unnamed),
            (None, 0, 0)
        );
    }
    assert_eq!(ask(&log, 2, 0).await.0, [22, 26]);
    assert_eq!(ask(&log, 3, 0).await.0, [0; 0]);
}

#[tokio::test]
async fn an_answer_from_a_purged_log_says_how_far_that_reaches() {
    let log = log();
    // The large one's first part is gone, its last is not.
    *log.first.lock().unwrap() = LogIndex(16);
    let (found, rest) = ask(&log, 1, 0).await;
    assert_eq!((found, rest.log_since_us), (vec![32, 36], Some(2 * DAY_US)));
    let (found, rest) = ask(&log, 1, DAY_US).await;
    assert_eq!((found, rest.log_since_us), (vec![32, 36], Some(2 * DAY_US)));
    // All of that is there.
    let (found, rest) = ask(&log, 1, 2 * DAY_US + SECOND_US).await;
    assert_eq!((found, rest.log_since_us), (vec![32, 36], None));
}
