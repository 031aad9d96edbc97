//! Feeds mutations of recorded and generated transactions to every binlog parser. None may panic.

#[path = "../../../../tests/fuzz/driver.rs"]
mod driver;

use bytes::Bytes;
use driver::FuzzRun;
use quorate_binlog::build::{EventBuilder, InMemoryBinlogFileBuilder};
use quorate_binlog::{
    ApplyCostScanner, BinlogFileScanner, BlobUpdateEventSplitter, ChangeTrackedTable,
    ChangedKeyScanner, ChecksumAlgorithm, CommitTimeAndConnectionId, Event, EventHeader,
    FormatDescription, GtidEvent, HeartbeatEvent, NondeterministicChanges, QueryEvent, RotateEvent,
    StorageEngineWriteKind, TableDdlStatementInfo, TransactionBoundaryParser,
    TransactionChangeSummary, TransactionChecksummer, commits_in_binlog_order, correct_server_text,
    decompress_transaction, parse_previous_gtids, plan_tail, read_annotations, reorder_deletes,
    rewrite_event, split_row_events, stored_program_ddl_text, view_ddl_text,
};
use quorate_types::GtidSet;

const CRC: ChecksumAlgorithm = ChecksumAlgorithm::Crc32;
const RECORDINGS: [&str; 3] = [
    include_str!("../../testdata/dump-9.7.hex"),
    include_str!("../../testdata/keys-9.7.hex"),
    include_str!("../../testdata/rows-9.7.hex"),
];
const STATEMENTS: [&str; 6] = [
    "/*!50000 ALTER TABLE `app`.plain ADD a INT DEFAULT (CONNECTION_ID()) */",
    "ALTER TABLE \"plain\" IMPORT PARTITION p TABLESPACE -- 'a\\''",
    "ALTER TABLE app.plain REPAIR PARTITION p, ENGINE = 'CSV'",
    "CREATE TABLE `für` (a INT REFERENCES plain (id)) START TRANSACTION",
    "CREATE DEFINER=`a`@`%` FUNCTION `f`() RETURNS INT AS $$ 1.5e3 $$",
    "RENAME TABLE plain TO keyed # a",
];

/// The events of one transaction.
type Sample = Vec<Vec<u8>>;

fn samples() -> Vec<Sample> {
    const TYPE_OFFSET: usize = 4;
    const GTID_TYPE: u8 = 33;
    let mut samples: Vec<Sample> = Vec::new();
    let lines = RECORDINGS.into_iter().flat_map(str::lines);
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let event = hex::decode(line).expect("a hex line");
        match samples.last_mut() {
            Some(sample) if event[TYPE_OFFSET] != GTID_TYPE => sample.push(event),
            _ => samples.push(vec![event]),
        }
    }
    let builder = EventBuilder::new(1);
    let gtid = "2afd0cd9-e529-11f1-a6e9-02fc00000001:tag:1";
    let gtid = builder.gtid(gtid.parse().expect("a valid GTID"), 0, 1);
    for text in STATEMENTS {
        samples.push(vec![
            gtid.to_vec(),
            builder.query("app", text, Some(7)).to_vec(),
        ]);
    }
    samples
}

/// Corrects the size and the checksum of an event, so that its body reaches the parsers.
fn repair_frame(event: &mut [u8]) {
    let len = event.len();
    if len >= EventHeader::LEN + 4 {
        event[9..13].copy_from_slice(&(len as u32).to_le_bytes());
        let checksum = crc32fast::hash(&event[..len - 4]);
        event[len - 4..].copy_from_slice(&checksum.to_le_bytes());
    }
}

fn parse_events(events: &[Vec<u8>]) {
    let mut boundaries = TransactionBoundaryParser::new();
    let mut checksummer = TransactionChecksummer::new();
    for bytes in events.iter().cloned().map(Bytes::from) {
        let _ = FormatDescription::parse(bytes.clone());
        let Ok(event) = Event::parse(bytes, CRC) else {
            continue;
        };
        let _ = GtidEvent::parse(&event);
        let _ = RotateEvent::parse(&event);
        let _ = HeartbeatEvent::parse(&event);
        let _ = QueryEvent::parse(&event).map(|query| query.written_schemas());
        let _ = parse_previous_gtids(&event);
        let _ = boundaries.push(&event);
        let _ = rewrite_event(&event, 5 << 32, ChecksumAlgorithm::Off);
        checksummer.update(&event);
    }
}

fn parse_transaction(events: &Bytes) {
    let _ = CommitTimeAndConnectionId::parse(events, CRC);
    let _ = TransactionChangeSummary::parse(events, CRC);
    let _ = NondeterministicChanges::from_events(events);
    let _ = TableDdlStatementInfo::from_events(events);
    let _ = StorageEngineWriteKind::from_events(events);
    let _ = commits_in_binlog_order(events);
    let _ = view_ddl_text(events);
    let _ = stored_program_ddl_text(events);
    let _ = correct_server_text(events);
    let _ = decompress_transaction(events);
    let _ = split_row_events(events, |_| true);
    let _ = reorder_deletes(events, &["app.plain".to_owned()]);
}

/// Runs the parsers that receive a transaction in chunks. Each stops at its first error.
fn parse_chunks(events: &[u8], chunk_bytes: usize) {
    let chunks = || events.chunks(chunk_bytes);
    for (name, column_count, key_columns) in [("plain", 2, 0..1), ("keyed", 10, 1..8)] {
        let table = ChangeTrackedTable {
            schema: "app".to_owned(),
            name: name.to_owned(),
            column_count,
            key_columns: key_columns.collect(),
        };
        let mut keys = ChangedKeyScanner::new(&table, CRC);
        let _ = chunks().try_for_each(|chunk| keys.push(chunk));
    }
    let mut cost = ApplyCostScanner::new(CRC);
    let _ = chunks().try_for_each(|chunk| cost.push(chunk));
    let _ = cost.finish();
    let mut splitter = BlobUpdateEventSplitter::default();
    let _ = chunks().try_for_each(|chunk| splitter.push(Bytes::copy_from_slice(chunk)).map(drop));
}

fn parse_file(file: &[u8]) {
    let mut scanner = BinlogFileScanner::new(file);
    while let Ok(Some(_)) = scanner.next_item() {}
    let _ = plan_tail([("binlog.1".to_owned(), file)], &|_| false, &|_| None);
    let _ = read_annotations(std::io::Cursor::new(file));
}

#[test]
fn fuzz_binlog_parsers() {
    let samples = samples();
    let all_events = samples.concat();
    let file_start = InMemoryBinlogFileBuilder::new(EventBuilder::new(1), &GtidSet::new());
    let mut run = FuzzRun::new(500);
    while run.next_case() {
        let mut events = run.pick(&samples).clone();
        let at = run.below(events.len());
        if run.one_in(8) {
            events.insert(at, run.pick(&all_events).clone());
        }
        events[at] = run.mutate(&events[at], &all_events);
        if !run.one_in(8) {
            repair_frame(&mut events[at]);
        }
        parse_events(&events);
        let transaction = Bytes::from(events.concat());
        parse_transaction(&transaction);
        parse_chunks(&transaction, 1 + run.below(200));
        let mut file = [file_start.bytes(), &transaction[..]].concat();
        if run.one_in(4) {
            file = run.mutate(&file, &all_events);
        }
        parse_file(&file);
    }
}
