//! Tests the parsers on a binlog dump recorded from a MySQL 9.7.4 source.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use bytes::Bytes;
use quorate_binlog::{
    ChecksumAlgorithm, Event, EventType, FormatDescription, GtidEvent, HeartbeatEvent,
    PositionInTransaction, QueryEvent, RotateEvent, TransactionBoundaryParser,
    TransactionChecksummer, TransactionEnd, limit_parallelism, parse_previous_gtids,
};

const DUMP: &str = include_str!("../../testdata/dump-9.7.hex");

fn raw_events() -> Vec<Bytes> {
    DUMP.lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| hex::decode(line).unwrap().into())
        .collect()
}

fn events() -> Vec<Event> {
    raw_events()
        .into_iter()
        .map(|raw| Event::parse(raw, ChecksumAlgorithm::Crc32).unwrap())
        .collect()
}

fn events_of_type(event_type: EventType) -> Vec<Event> {
    let mut events = events();
    events.retain(|event| event.event_type() == event_type);
    events
}

#[test]
fn verifies_checksums_of_real_dump() {
    for event in events() {
        assert_eq!(event.verify_checksum(), Ok(()), "{event:?}");
    }
}

#[test]
fn ddl_of_real_dump_waits_for_all_earlier_transactions() {
    let events = events();
    let mut kinds = Vec::new();
    for pair in events.windows(2) {
        if pair[0].event_type() != EventType::GTID {
            continue;
        }
        let is_ddl = QueryEvent::parse(&pair[1]).unwrap().text != b"BEGIN";
        let mut prefix = *pair[0].body().first_chunk().unwrap();
        prefix[26..34].copy_from_slice(&1_i64.to_le_bytes());
        prefix[34..].copy_from_slice(&100_i64.to_le_bytes());
        limit_parallelism(&mut prefix, 4);
        let last_committed = if is_ddl { 99_i64 } else { 96 };
        assert_eq!(prefix[26..34], last_committed.to_le_bytes());
        kinds.push(is_ddl);
    }
    assert!(kinds.contains(&true) && kinds.contains(&false));
}

#[test]
fn parses_event_bodies_of_real_dump() {
    let description = events_of_type(EventType::FORMAT_DESCRIPTION)[0]
        .bytes()
        .clone();
    let description = FormatDescription::parse(description).unwrap();
    assert_eq!(description.server_version, "9.7.4-2");
    assert_eq!(description.algorithm, ChecksumAlgorithm::Crc32);

    let rotate = RotateEvent::parse(&events_of_type(EventType::ROTATE)[1]).unwrap();
    assert_eq!(
        (rotate.position, rotate.file.as_str()),
        (4, "binlog.000002")
    );

    let set = parse_previous_gtids(&events_of_type(EventType::PREVIOUS_GTIDS)[1]).unwrap();
    assert_eq!(set.to_string(), "2afd0cd9-e529-11f1-a6e9-02fc00000001:1-3");

    let gtids = events_of_type(EventType::GTID);
    let third = GtidEvent::parse(&gtids[2]).unwrap();
    assert_eq!(
        third.gtid.to_string(),
        "2afd0cd9-e529-11f1-a6e9-02fc00000001:3"
    );
    assert_eq!((third.last_committed, third.sequence_number), (2, 3));
    assert_eq!(third.transaction_length, 278);
    assert!(third.is_original());

    let heartbeat = HeartbeatEvent::parse(&events_of_type(EventType::HEARTBEAT_V2)[0]).unwrap();
    assert_eq!(
        (heartbeat.position, heartbeat.file.as_str()),
        (745, "binlog.000002")
    );
}

#[test]
fn parses_xid_of_ddl_and_account_statements() {
    let events = events_of_type(EventType::QUERY);
    let xids: Vec<_> = events
        .iter()
        .map(|event| QueryEvent::parse(event).unwrap().ddl_xid)
        .collect();
    assert_eq!(xids, [Some(0x11), Some(0x17), None, Some(0x0b), Some(0x0c)]);
    let query = QueryEvent::parse(&events[0]).unwrap();
    assert_eq!(
        (query.schema, query.text),
        (&b"t"[..], &b"create database if not exists t"[..])
    );
}

#[test]
fn finds_transaction_boundaries_in_real_dump() {
    let (mut parser, mut checksummer) = (
        TransactionBoundaryParser::new(),
        TransactionChecksummer::new(),
    );
    let mut endings = Vec::new();
    for event in events() {
        match parser.push(&event).unwrap() {
            PositionInTransaction::Outside => continue,
            PositionInTransaction::Begin(_) | PositionInTransaction::Within => {
                checksummer.update(&event)
            }
            PositionInTransaction::End(ending) => {
                checksummer.update(&event);
                endings.push((ending, checksummer.finish()));
            }
        }
    }
    let kinds: Vec<_> = endings.iter().map(|(ending, _)| *ending).collect();
    use TransactionEnd::{Statement, Xid};
    assert_eq!(kinds, [Statement, Statement, Xid, Statement, Statement]);
    assert!(!parser.in_transaction());
    let mut sums: Vec<_> = endings.iter().map(|(_, sum)| *sum).collect();
    sums.sort_unstable();
    sums.dedup();
    assert_eq!(
        sums.len(),
        5,
        "each transaction should have a distinct checksum"
    );
}
