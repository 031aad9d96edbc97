//! Tests transaction boundaries, content checksums and event rewriting on streams of binlog events.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use bytes::Bytes;
use proptest::prelude::*;
use quorate_binlog::build::{ColumnType, EventBuilder};
use quorate_binlog::{
    ChecksumAlgorithm, Event, EventError, EventType, FormatDescription, GtidEvent, HeartbeatEvent,
    PositionInTransaction, QueryEvent, RotateEvent, TransactionBoundaryError,
    TransactionBoundaryParser, TransactionChecksummer, TransactionEnd, empty_transaction,
    empty_transaction_checksum, fake_rotate, heartbeat_v1, heartbeat_v2, parse_previous_gtids,
    previous_gtids_event, rewrite_event, stream_format_description,
};
use quorate_types::{Gtid, GtidSet};

const CRC: ChecksumAlgorithm = ChecksumAlgorithm::Crc32;
const OFF: ChecksumAlgorithm = ChecksumAlgorithm::Off;
const XA_PREPARE: [u8; 14] = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, b'a'];

fn gtid(text: &str) -> Gtid {
    format!("2afd0cd9-e529-11f1-a6e9-02fc00000001:{text}")
        .parse()
        .unwrap()
}

fn set() -> GtidSet {
    ["1", "2", "3", "t:4"].map(gtid).into_iter().collect()
}

fn builder() -> EventBuilder {
    EventBuilder::new(1)
}

fn parse(bytes: &Bytes) -> Event {
    Event::parse(bytes.clone(), CRC).unwrap()
}

fn checksum(events: &[Bytes]) -> u32 {
    let mut checksummer = TransactionChecksummer::new();
    for event in events {
        checksummer.update(&parse(event));
    }
    checksummer.finish()
}

/// Parses one transaction, asserts that it ends exactly at its last event, and returns how it
/// ended.
fn ending(events: &[Bytes]) -> Result<TransactionEnd, TransactionBoundaryError> {
    let mut parser = TransactionBoundaryParser::new();
    let (last, others) = events.split_last().unwrap();
    for event in others {
        let step = parser.push(&parse(event))?;
        assert!(
            matches!(
                step,
                PositionInTransaction::Begin(_) | PositionInTransaction::Within
            ),
            "unexpected {step:?} before the last event"
        );
        assert!(parser.in_transaction());
    }
    match parser.push(&parse(last))? {
        PositionInTransaction::End(ending) => Ok(ending),
        step => panic!("expected the last event to end the transaction, got {step:?}"),
    }
}

#[test]
fn every_transaction_kind_ends_at_last_event() {
    let b = builder();
    let q = |text: &str| b.query("app", text, None);
    let rows = [
        b.table_map(7, "a", "t", &[ColumnType::Int]),
        b.write_rows(7, 1, &[0, 1, 0, 0, 0], true),
    ];
    let dml = [&[q("BEGIN")][..], &rows].concat();
    let savepoint = [q("BEGIN"), q("SAVEPOINT `a`"), q("ROLLBACK TO `a`")];
    let intvar = [b.event(EventType::INTVAR, 0, &[2, 0, 0, 0, 0, 0, 0, 0, 0])];
    let (start, end) = (q("XA START X'61',X'',1"), q("XA END X'61',X'',1"));
    let xa = [&[start][..], &rows, &[end]].concat();
    let prepare = b.event(EventType::XA_PREPARE, 0, &XA_PREPARE);
    let payload = b.event(EventType::TRANSACTION_PAYLOAD, 0, &[1, 1, 1, 0, 9]);
    let incident = b.event(EventType::INCIDENT, 0, &[1, 0, 0]);
    for (middle, last, expected) in [
        (&dml[..], b.xid(1), TransactionEnd::Xid),
        (&dml, q("COMMIT"), TransactionEnd::Commit),
        (&dml, q("ROLLBACK"), TransactionEnd::Rollback),
        (&savepoint, b.xid(1), TransactionEnd::Xid),
        (&[], q("CREATE TABLE t (i INT)"), TransactionEnd::Statement),
        (
            &intvar,
            q("INSERT INTO t VALUES (NULL)"),
            TransactionEnd::Statement,
        ),
        (&xa, prepare, TransactionEnd::XaPrepare),
        (&[], q("XA COMMIT X'61',X'',1"), TransactionEnd::Statement),
        (&[], q("XA ROLLBACK X'61',X'',1"), TransactionEnd::Statement),
        (&[], payload, TransactionEnd::Payload),
        (&[], incident, TransactionEnd::Incident),
    ] {
        let events = [&[b.gtid(gtid("1"), 0, 1)], middle, &[last]].concat();
        assert_eq!(ending(&events), Ok(expected), "{events:?}");
    }
}

#[test]
fn invalid_event_order_is_permanent_error() {
    use TransactionBoundaryError::{
        InsideTransaction, MissingGtid, OutsideTransaction, Poisoned, UnknownEventType,
    };
    let b = builder();
    let head = b.gtid(gtid("1"), 0, 1);
    let begin = b.query("", "BEGIN", None);
    let rows = b.write_rows(7, 1, &[0], true);
    let anonymous = b.event(EventType::ANONYMOUS_GTID, 0, &[0; 42]);
    for (events, expected) in [
        (&[&anonymous][..], MissingGtid),
        (&[&rows], OutsideTransaction(EventType::WRITE_ROWS)),
        (&[&head, &rows], OutsideTransaction(EventType::WRITE_ROWS)),
        (&[&begin], OutsideTransaction(EventType::QUERY)),
        (
            &[&head, &begin, &begin],
            InsideTransaction(EventType::QUERY),
        ),
        (&[&head, &head], InsideTransaction(EventType::GTID)),
        (
            &[&head, &b.rotate("b")],
            InsideTransaction(EventType::ROTATE),
        ),
        (&[&b.event(EventType(200), 0, &[])], UnknownEventType(200)),
    ] {
        let mut parser = TransactionBoundaryParser::new();
        let (last, others) = events.split_last().unwrap();
        for event in others {
            parser.push(&parse(event)).unwrap();
        }
        assert_eq!(parser.push(&parse(last)), Err(expected));
        assert_eq!(parser.push(&parse(&head)), Err(Poisoned));
    }
    let mut parser = TransactionBoundaryParser::new();
    let ignorable = b.event(EventType(200), 0x80, &[]);
    assert_eq!(
        parser.push(&parse(&ignorable)),
        Ok(PositionInTransaction::Outside)
    );
}

#[test]
fn checksum_covers_content_but_not_positions() {
    let rows = [[0, 1, 0, 0, 0], [0, 2, 0, 0, 0]].concat();
    let b = builder();
    let events = [
        b.gtid(gtid("1"), 4, 5),
        b.query("", "BEGIN", None),
        b.table_map(7, "a", "t", &[ColumnType::Int]),
        b.write_rows(7, 1, &rows, true),
        b.xid(11),
    ];
    let moved: Vec<Bytes> = events
        .iter()
        .map(|bytes| rewrite_event(&parse(bytes), 77, CRC))
        .collect();
    assert_ne!(moved, events);
    assert_eq!(checksum(&moved), checksum(&events));
    let changed = [
        b.gtid(gtid("2"), 4, 5),
        b.query("a", "BEGIN", None),
        b.table_map(7, "a", "t", &[ColumnType::BigInt]),
        b.rows(EventType::DELETE_ROWS, 7, 1, &rows, true),
        b.xid(12),
    ];
    for (at, event) in changed.into_iter().enumerate() {
        let mut events = events.clone();
        events[at] = event;
        assert_ne!(checksum(&moved), checksum(&events), "event {at}");
    }
}

#[test]
fn empty_transaction_checksum_depends_only_on_gtid() {
    for text in ["5", "tag:5"] {
        let events = empty_transaction(gtid(text), 1, &builder());
        assert_eq!(checksum(&events), empty_transaction_checksum(gtid(text)));
        assert_eq!(ending(&events), Ok(TransactionEnd::Commit));
    }
}

#[test]
fn generated_stream_events_round_trip() {
    for algorithm in [CRC, OFF] {
        let read = |bytes: Bytes| {
            let event = Event::parse(bytes, algorithm).unwrap();
            assert_eq!(event.verify_checksum(), Ok(()));
            event
        };
        let rotate = read(fake_rotate("binlog.9", 4, 1, algorithm));
        assert_eq!(rotate.header().flags, 0x20);
        assert_eq!(RotateEvent::parse(&rotate).unwrap().file, "binlog.9");
        let previous = read(previous_gtids_event(&set(), 9, 1, algorithm));
        assert_eq!(parse_previous_gtids(&previous), Ok(set()));
        let beat = HeartbeatEvent::parse(&read(heartbeat_v1("b", 77, 1, algorithm))).unwrap();
        assert_eq!((beat.file.as_str(), beat.position), ("b", 77));
        let beat = HeartbeatEvent::parse(&read(heartbeat_v2("b", 5 << 32, 1, algorithm))).unwrap();
        assert_eq!((beat.file.as_str(), beat.position), ("b", 5 << 32));
        let made = EventBuilder {
            timestamp: 3,
            ..builder()
        }
        .format_description("9.7.4", 1);
        let format = FormatDescription::parse(made).unwrap();
        for log_pos in [None, Some(126)] {
            let sent = stream_format_description(&format, log_pos, algorithm);
            assert_eq!(sent[17], 0, "in-use flag should be cleared");
            assert_eq!(
                sent[71..75] == [0; 4],
                log_pos.is_none(),
                "creation time should be zero only in the middle of a file"
            );
            assert_eq!(FormatDescription::parse(sent).unwrap().algorithm, algorithm);
        }
    }
}

#[test]
fn heartbeat_and_rotate_match_real_server() {
    let dump = include_str!("../../testdata/dump-9.7.hex");
    let has = |bytes: Bytes| {
        let hex = hex::encode(bytes);
        dump.lines().any(|line| line == hex)
    };
    assert!(has(heartbeat_v2("binlog.000002", 745, 1, CRC)));
    assert!(has(fake_rotate("binlog.000001", 4, 1, CRC)));
}

/// Runs every parser on the bytes, to check that none of them panics.
fn parse_everything(bytes: Bytes, algorithm: ChecksumAlgorithm) {
    let _ = FormatDescription::parse(bytes.clone());
    let Ok(event) = Event::parse(bytes, algorithm) else {
        return;
    };
    let _ = event.verify_checksum();
    let _ = GtidEvent::parse(&event);
    let _ = RotateEvent::parse(&event);
    let _ = QueryEvent::parse(&event);
    let _ = HeartbeatEvent::parse(&event);
    let _ = parse_previous_gtids(&event);
    let _ = TransactionBoundaryParser::new().push(&event);
    let mut checksummer = TransactionChecksummer::new();
    checksummer.update(&event);
    let _ = checksummer.finish();
    let _ = rewrite_event(&event, 5 << 32, OFF);
}

fn samples() -> Vec<Bytes> {
    let b = builder();
    let mut samples = b.insert(gtid("1"), 1, 1, &[0, 1, 0, 0, 0, 1, b'x']);
    samples.extend([
        b.gtid(gtid("tag:200"), 1, 2),
        b.query("app", "CREATE TABLE t (i INT)", Some(1)),
        b.previous_gtids(&set()),
        b.format_description("9.7.4", 1),
        b.event(
            EventType::TRANSACTION_PAYLOAD,
            0,
            &[1, 1, 2, 2, 1, 0, 3, 1, 9, 0, 9, 9],
        ),
        b.event(EventType::XA_PREPARE, 0, &XA_PREPARE),
        heartbeat_v2("b", 5 << 32, 1, CRC),
        heartbeat_v1("b", 5, 1, CRC),
        b.rotate("binlog.2"),
    ]);
    samples
}

proptest! {
    #[test]
    fn damaged_events_never_panic(
        which in 0_usize..14,
        flips in proptest::collection::vec((0_usize..400, any::<u8>()), 1..6),
        cut in 0_usize..60,
        as_type in proptest::option::of(0_u8..45),
        crc in any::<bool>(),
    ) {
        let mut bytes = samples()[which].to_vec();
        for (at, value) in flips {
            let at = at % bytes.len();
            bytes[at] = value;
        }
        bytes.truncate(bytes.len() - cut.min(bytes.len() - 20));
        if let Some(code) = as_type {
            bytes[4] = code;
        }
        // Correct the size, so that the corrupt event passes the size check and reaches the body
        // parsers.
        let size = (bytes.len() as u32).to_le_bytes();
        bytes[9..13].copy_from_slice(&size);
        parse_everything(bytes.into(), if crc { CRC } else { OFF });
    }

    #[test]
    fn gtid_events_round_trip(
        uuid in any::<[u8; 16]>(),
        sequence in 1..=Gtid::SEQUENCE_LAST,
        tag in "([a-z_][a-z0-9_]{0,31})?",
        clocks in (0..i64::MAX / 2, 0..i64::MAX / 2),
        commit_us in 0_u64..1 << 55,
        original_commit_us in prop::option::of(0_u64..1 << 55),
    ) {
        let mut id = Gtid { source: quorate_types::Uuid(uuid).into(), sequence };
        if !tag.is_empty() {
            id.source.tag = tag.parse().unwrap();
        }
        let made = EventBuilder { commit_us, original_commit_us, ..builder() };
        let made = made.gtid(id, clocks.0, clocks.1);
        let event = parse(&made);
        prop_assert_eq!(event.verify_checksum(), Ok(()));
        let read = GtidEvent::parse(&event).unwrap();
        prop_assert_eq!(read.gtid, id);
        prop_assert_eq!((read.last_committed, read.sequence_number), clocks);
        prop_assert_eq!(read.original_commit_us, original_commit_us.unwrap_or(commit_us));
        prop_assert_eq!(read.immediate_commit_us, commit_us);
    }

    #[test]
    fn rewriting_changes_position_and_checksum_only(which in 0_usize..14, position in any::<u64>()) {
        let event = parse(&samples()[which]);
        let without = Event::parse(rewrite_event(&event, position, OFF), OFF).unwrap();
        prop_assert_eq!(without.body(), event.body());
        prop_assert_eq!(without.header().log_pos, position as u32);
        let back = rewrite_event(&without, u64::from(event.header().log_pos), CRC);
        prop_assert_eq!(&back, event.bytes());
        let mut damaged = back.to_vec();
        let last = damaged.len() - 5;
        damaged[last] ^= 1;
        let damaged = Event::parse(damaged.into(), CRC).unwrap();
        let verdict = damaged.verify_checksum();
        let noticed = matches!(verdict, Err(EventError::ChecksumMismatch { .. }));
        prop_assert!(noticed);
    }
}

#[test]
fn parses_tagged_gtid_from_mysql_common() {
    use mysql_common::binlog::events::GtidEvent as Theirs;
    use mysql_common::packets::Tag;
    use mysql_common::proto::MySerialize;
    let id = gtid("tag_1:77");
    let theirs = Theirs::new_tagged(id.source.uuid.0, Tag::new("tag_1").unwrap(), 77)
        .with_last_committed(1000)
        .with_sequence_number(1001)
        .with_immediate_commit_timestamp(1 << 50)
        .with_original_commit_timestamp(1 << 49)
        .with_tx_length(12345)
        .with_immediate_server_version(90704);
    let mut body = Vec::new();
    theirs.serialize(&mut body);
    let event = parse(&builder().event(EventType::GTID_TAGGED, 0, &body));
    let expected = GtidEvent {
        gtid: id,
        last_committed: 1000,
        sequence_number: 1001,
        original_commit_us: 1 << 49,
        immediate_commit_us: 1 << 50,
        transaction_length: 12345,
    };
    assert_eq!(GtidEvent::parse(&event), Ok(expected));
}

/// Prints a rough throughput figure: `cargo test -p quorate-binlog -- --ignored --nocapture`.
#[test]
#[ignore = "benchmark without assertions"]
fn bench_verify_parse_and_checksum() {
    #[expect(
        clippy::disallowed_types,
        reason = "this benchmark measures real time and never runs in the simulation"
    )]
    type Clock = std::time::Instant;
    let events = builder().insert(gtid("1"), 1, 1, &[7; 60]);
    let bytes: usize = events.iter().map(Bytes::len).sum();
    let (mut parser, mut checksummer) = (
        TransactionBoundaryParser::new(),
        TransactionChecksummer::new(),
    );
    let start = Clock::now();
    let rounds = 200_000;
    for _ in 0..rounds {
        for event in &events {
            let event = parse(event);
            event.verify_checksum().unwrap();
            parser.push(&event).unwrap();
            checksummer.update(&event);
        }
        checksummer.finish();
    }
    let each = start.elapsed() / rounds;
    println!(
        "{each:?} per transaction of {bytes} bytes in {} events",
        events.len()
    );
}
