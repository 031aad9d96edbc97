//! Tests how the unaccepted tail of a binlog is found and classified before its server restarts.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_binlog::build::{EventBuilder, InMemoryBinlogFileBuilder};
use quorate_binlog::{
    BinlogFileScanner, BinlogScanItem, BinlogTailRepairPlan, BinlogTailToTruncate, EventType,
    RollbackBlocker, RollbackEligibility, RollbackableTxnKind, ScanError, ScannedTransaction,
    UnrepairableBinlogReason, empty_transaction, empty_transaction_checksum, plan_tail,
};
use quorate_types::{Gtid, GtidSet};

fn gtid(sequence: u64) -> Gtid {
    format!("2afd0cd9-e529-11f1-a6e9-02fc00000001:{sequence}")
        .parse()
        .unwrap()
}

fn builder() -> EventBuilder {
    EventBuilder::new(1)
}

fn insert(sequence: u64) -> Vec<Bytes> {
    builder().insert(gtid(sequence), 1, sequence, &[0, 1, 0, 0, 0, 1, b'x'])
}

fn statement(sequence: u64, text: &str, xid: Option<u64>) -> Vec<Bytes> {
    let builder = builder();
    vec![
        builder.gtid(gtid(sequence), 0, 1),
        builder.query("app", text, xid),
    ]
}

fn file(transactions: &[Vec<Bytes>]) -> Vec<u8> {
    let mut file = InMemoryBinlogFileBuilder::new(builder(), &GtidSet::new());
    for transaction in transactions {
        file.extend(transaction);
    }
    file.into_bytes()
}

fn transactions(file: &[u8]) -> impl Iterator<Item = ScannedTransaction> {
    scan(file).into_iter().filter_map(|found| match found {
        BinlogScanItem::Transaction(transaction) => Some(transaction),
        _ => None,
    })
}

fn offsets(file: &[u8]) -> Vec<u64> {
    transactions(file).map(|item| item.start).collect()
}

fn scan(file: &[u8]) -> Vec<BinlogScanItem> {
    let mut scanner = BinlogFileScanner::new(file);
    std::iter::from_fn(|| scanner.next_item().unwrap()).collect()
}

fn class(transaction: Vec<Bytes>) -> RollbackEligibility {
    match scan(&file(&[transaction])).last() {
        Some(BinlogScanItem::Transaction(transaction)) => transaction.class,
        other => panic!("expected a transaction, got {other:?}"),
    }
}

fn checksums(file: &[u8]) -> BTreeMap<Gtid, u32> {
    let checksums = transactions(file).map(|item| (item.gtid, item.checksum));
    checksums.collect()
}

fn plan_of(files: &[&[u8]], accepted: &[u64]) -> BinlogTailRepairPlan {
    let files = files
        .iter()
        .enumerate()
        .map(|(at, file)| (format!("binlog.{}", at + 1), *file));
    let accepted = |gtid: &Gtid| accepted.contains(&gtid.sequence);
    plan_tail(files, &accepted, &|_| None).unwrap()
}

fn expect_tail(plan: BinlogTailRepairPlan) -> BinlogTailToTruncate {
    match plan {
        BinlogTailRepairPlan::Discard(cut) => cut,
        other => panic!("expected a tail to discard, got {other:?}"),
    }
}

fn sequences(cut: &BinlogTailToTruncate) -> Vec<u64> {
    let tail = cut.transactions.iter();
    tail.map(|item| item.transaction.gtid.sequence).collect()
}

fn expect_clone_reason(plan: BinlogTailRepairPlan) -> UnrepairableBinlogReason {
    match plan {
        BinlogTailRepairPlan::Clone { reason } => reason,
        other => panic!("expected a clone, got {other:?}"),
    }
}

#[test]
fn accepted_binlog_has_no_tail() {
    assert_eq!(
        plan_of(&[&file(&[insert(1), insert(2)])], &[1, 2]),
        BinlogTailRepairPlan::NoTail
    );
}

#[test]
fn tail_starts_at_first_unaccepted_and_spans_files() {
    let first = file(&[insert(1), insert(2)]);
    let second = file(&[insert(3)]);
    let cut = expect_tail(plan_of(&[&first, &second], &[1]));
    assert_eq!(cut.file, "binlog.1");
    assert_eq!(cut.offset, offsets(&first)[1]);
    assert_eq!(cut.later_files, ["binlog.2"]);
    assert_eq!(sequences(&cut), [2, 3]);
}

#[test]
fn tail_lists_only_unaccepted_transactions() {
    let file = file(&[insert(1), insert(2), insert(3), insert(4)]);
    let cut = expect_tail(plan_of(&[&file], &[1, 3]));
    assert_eq!(
        (cut.offset, sequences(&cut)),
        (offsets(&file)[1], vec![2, 4])
    );
}

#[test]
fn inert_transaction_does_not_start_tail() {
    let flush = || statement(9, "FLUSH PRIVILEGES", None);
    let with_flush = file(&[insert(1), flush(), insert(2)]);
    assert_eq!(
        plan_of(&[&with_flush], &[1, 2]),
        BinlogTailRepairPlan::NoTail
    );

    let with_tail = file(&[insert(1), flush(), insert(2)]);
    let cut = expect_tail(plan_of(&[&with_tail], &[1]));
    assert_eq!(cut.offset, offsets(&with_tail)[2]);
}

/// Covers threat A7: a GTID that was reused for a different transaction.
#[test]
fn reused_gtid_requires_clone() {
    let file = file(&[insert(1), statement(2, "FLUSH TABLES", None)]);
    let mut index = checksums(&file);
    let plan_with = |index: &BTreeMap<Gtid, u32>| {
        let name = "binlog.1".to_owned();
        plan_tail([(name, &file[..])], &|_| true, &|gtid| {
            index.get(gtid).copied()
        })
        .unwrap()
    };
    assert_eq!(plan_with(&index), BinlogTailRepairPlan::NoTail);
    // The cluster accepted the FLUSH as an empty transaction, which is equivalent.
    index.insert(gtid(2), empty_transaction_checksum(gtid(2)));
    assert_eq!(plan_with(&index), BinlogTailRepairPlan::NoTail);
    index.insert(gtid(2), 1);
    assert!(matches!(
        expect_clone_reason(plan_with(&index)),
        UnrepairableBinlogReason::ChecksumMismatch { .. }
    ));
}

/// A replica may log an applied transaction in a different form, for example with a full JSON
/// document where the source logged a partial update.
#[test]
fn replicated_transaction_is_matched_by_gtid_only() {
    for text in ["1", "tag:1"] {
        let id = format!("2afd0cd9-e529-11f1-a6e9-02fc00000001:{text}");
        let plan_with = |original_commit_us| {
            let events = EventBuilder {
                original_commit_us,
                ..builder()
            };
            let mut file = InMemoryBinlogFileBuilder::new(events, &GtidSet::new());
            file.extend(&events.insert(id.parse().unwrap(), 1, 1, &[0, 1, 0, 0, 0, 1, b'x']));
            let name = "binlog.1".to_owned();
            plan_tail([(name, file.bytes())], &|_| true, &|_| Some(1)).unwrap()
        };
        assert_eq!(
            plan_with(Some(builder().commit_us - 1)),
            BinlogTailRepairPlan::NoTail
        );
        for original_commit_us in [None, Some(builder().commit_us)] {
            let clone_reason = expect_clone_reason(plan_with(original_commit_us));
            assert!(
                matches!(
                    clone_reason,
                    UnrepairableBinlogReason::ChecksumMismatch { .. }
                ),
                "{clone_reason}"
            );
        }
    }
}

#[test]
fn irreversible_tail_requires_clone() {
    let file = file(&[insert(1), statement(2, "CREATE SERVER s", None)]);
    assert!(matches!(
        expect_clone_reason(plan_of(&[&file], &[1])),
        UnrepairableBinlogReason::NotRollbackable {
            blocker: RollbackBlocker::StatementWithoutXid,
            ..
        }
    ));
}

#[test]
fn truncated_tail_starts_after_last_intact_transaction() {
    let intact = file(&[insert(1), insert(2)]);
    let start = offsets(&intact)[1];
    for len in start as usize + 1..intact.len() {
        let cut = expect_tail(plan_of(&[&intact[..len]], &[1, 2]));
        assert_eq!(
            (cut.offset, cut.transactions.len()),
            (start, 0),
            "truncated at {len}"
        );
    }
    assert_eq!(
        plan_of(&[&intact[..start as usize]], &[1, 2]),
        BinlogTailRepairPlan::NoTail
    );
}

/// Covers threat A26: a server that does not sync its binlog can lose any part of it in a power
/// failure.
#[test]
fn corruption_anywhere_does_not_require_clone() {
    let first = file(&[insert(1)]);
    let second = file(&[]);
    // A file that ends right after its format description event is valid and empty.
    let format_end = 4 + builder().format_description("9.7.4", 0).len();
    for len in (0..second.len()).filter(|len| *len != format_end) {
        let truncated = expect_tail(plan_of(&[&first, &second[..len]], &[1]));
        assert_eq!(truncated.file, "binlog.2", "truncated at {len}");
        let only_file = expect_tail(plan_of(&[&second[..len]], &[]));
        assert_eq!(only_file.file, "binlog.1", "truncated at {len}");
    }
    let mut bytes = file(&[insert(1), insert(2), insert(3)]);
    let start = offsets(&bytes)[1];
    bytes[start as usize + 30] ^= 1;
    for (accepted, tail) in [(&[1, 2, 3][..], vec![]), (&[1], vec![3])] {
        let cut = expect_tail(plan_of(&[&bytes], accepted));
        assert_eq!((cut.offset, sequences(&cut)), (start, tail));
    }
}

#[test]
fn recognizes_inert_statements_in_any_spelling() {
    let plain = |text: &str| class(statement(1, text, None));
    for inert in [
        "FLUSH TABLES",
        "analyze table t",
        "OPTIMIZE TABLE t",
        " repair table t",
        "# weekly\nREPAIR TABLE t",
        "-- weekly\n--\n\tREPAIR/**/TABLE t",
        "/* a */ # b\n /* c\n */REPAIR TABLE t",
        "/*!40000 REPAIR TABLE t */",
        "/*! FLUSH*/ TABLES",
        "/*+ x */ analyze table t",
        "ALTER TABLE t ANALYZE PARTITION ALL",
        "# x\nalter table `s```.`drop x` /* */ optimize partition p0",
        "ALTER TABLE s . t$1 REPAIR PARTITION p0, p1",
    ] {
        assert_eq!(plain(inert), RollbackEligibility::Inert, "{inert}");
    }
    let other_class = RollbackEligibility::NotRollbackable(RollbackBlocker::StatementWithoutXid);
    // MySQL removes the `!` from a conditional comment that it did not execute before logging the
    // statement.
    for other in [
        "/* 99999 FLUSH */ DROP TABLE t",
        "# FLUSH TABLES\rDROP TABLE t",
        "--FLUSH TABLES",
        "/* FLUSH TABLES",
        "/* 99999 /* x */ FLUSH */ DROP TABLE t",
        "# FLUSH TABLES",
    ] {
        assert_eq!(plain(other), other_class, "{other}");
    }
    for alter in [
        "ALTER TABLE analyze PARTITION BY HASH (a)",
        "ALTER TABLE `t` ADD COLUMN repair INT",
        "ALTER TABLE t REBUILD PARTITION p0",
    ] {
        let class = class(statement(1, alter, Some(7)));
        assert_eq!(
            class,
            RollbackEligibility::Rollbackable(RollbackableTxnKind::Ddl),
            "{alter}"
        );
    }
}

#[test]
fn classes_match_crash_recovery() {
    use RollbackBlocker::Tablespace;
    let plain = |text: &str| class(statement(1, text, None));
    let (yes, no) = (
        RollbackEligibility::Rollbackable,
        RollbackEligibility::NotRollbackable,
    );
    assert_eq!(class(insert(1)), yes(RollbackableTxnKind::Rows));
    let ddl = yes(RollbackableTxnKind::Ddl);
    for (text, expected) in [
        ("CREATE TABLE t (i INT)", ddl),
        ("create table t (engine int) engine = 'InnoDB'", ddl),
        // The xid shows that the server substituted InnoDB.
        ("CREATE TABLE t (i INT) ENGINE=MyISAM", ddl),
        ("ALTER TABLE t ADD CHECK (engine = 'diesel')", ddl),
        ("CREATE TABLE t (import INT) TABLESPACE s", ddl),
        ("ALTER TABLE t ADD import INT, TABLESPACE s", ddl),
        (
            "ALTER TABLE t -- in /backup/*.ibd\nDISCARD TABLESPACE",
            no(Tablespace),
        ),
        ("/* x */ ALTER TABLE t DISCARD TABLESPACE", no(Tablespace)),
        (
            "ALTER TABLE t IMPORT PARTITION p TABLESPACE",
            no(Tablespace),
        ),
    ] {
        assert_eq!(class(statement(1, text, Some(7))), expected, "{text}");
    }
    let (nothing, no_xid) = (
        yes(RollbackableTxnKind::NoOpDdl),
        no(RollbackBlocker::StatementWithoutXid),
    );
    for (text, expected) in [
        ("DROP VIEW IF EXISTS v", nothing),
        ("/* x */ create database if not exists d", nothing),
        ("CREATE TABLE /*!32312 IF NOT EXISTS*/ t (i INT)", nothing),
        ("DROP TABLE t", no_xid),
        ("ALTER USER IF EXISTS u", no_xid),
        ("CREATE TABLE t (i INT) ENGINE=MyISAM", no_xid),
        ("alter table t engine memory", no_xid),
        ("ALTER INSTANCE ROTATE INNODB MASTER KEY", no_xid),
        ("CREATE TABLE IF NOT EXISTS t (i INT) ENGINE=CSV", nothing),
        (
            "DROP TABLE IF EXISTS `t` /* generated by server */",
            nothing,
        ),
        ("ALTER TABLE t MODIFY engine INT", nothing),
        ("ALTER /*!50000 TABLE */ t", nothing),
        ("TRUNCATE mysql.slow_log", nothing),
    ] {
        assert_eq!(plain(text), expected, "{text}");
    }
    assert_eq!(plain("XA COMMIT X'61',X'',1"), yes(RollbackableTxnKind::Xa));
    let empty = empty_transaction(gtid(1), 1, &builder());
    assert_eq!(class(empty), RollbackEligibility::Inert);
    let mut no_xid = insert(1);
    no_xid[4] = builder().query("", "COMMIT", None);
    assert_eq!(class(no_xid), no(RollbackBlocker::NonTransactional));
    let mut by_statement = insert(1);
    by_statement[2] = builder().query("app", "UPDATE t SET i = 1", None);
    by_statement.remove(3);
    assert_eq!(class(by_statement), no(RollbackBlocker::StatementFormat));
    let payload = builder().event(EventType::TRANSACTION_PAYLOAD, 0, &[1, 1, 2, 0, 9, 9]);
    let compressed = vec![insert(1)[0].clone(), payload];
    assert_eq!(class(compressed), yes(RollbackableTxnKind::CompressedRows));
}

#[test]
fn long_ddl_rolls_back_unless_it_may_move_tablespace() {
    let padding = " ".repeat(2 * quorate_binlog::HEAD_BYTES);
    let long =
        |head: &str, end: &str| class(statement(1, &format!("{head}{padding}{end}"), Some(7)));
    let ddl = RollbackEligibility::Rollbackable(RollbackableTxnKind::Ddl);
    assert_eq!(long("CREATE TABLE t (i INT", ")"), ddl);
    assert_eq!(long("ALTER TABLE t ADD PARTITION (", "PARTITION p)"), ddl);
    for (head, end) in [
        ("", "ALTER TABLE t DISCARD TABLESPACE"),
        ("ALTER TABLE t", "DISCARD TABLESPACE"),
        ("ALTER TABLE `t(` DISCARD PARTITION p", "TABLESPACE"),
    ] {
        assert!(
            matches!(long(head, end), RollbackEligibility::NotRollbackable(_)),
            "{head}"
        );
    }
}

#[test]
fn verifies_event_larger_than_buffer() {
    let mut row = vec![0; 3 << 20];
    row[2 << 20] = 7;
    let transaction = builder().insert(gtid(1), 1, 1, &row);
    let mut checksummer = quorate_binlog::TransactionChecksummer::new();
    for event in &transaction {
        let event = quorate_binlog::Event::parse(event.clone(), builder().algorithm).unwrap();
        checksummer.update(&event);
    }
    let mut bytes = file(&[transaction]);
    assert_eq!(checksums(&bytes)[&gtid(1)], checksummer.finish());
    let at = bytes.len() - (1 << 20);
    bytes[at] ^= 1;
    assert!(matches!(
        scan(&bytes).last(),
        Some(BinlogScanItem::Corruption { .. })
    ));
}

#[test]
fn reports_encrypted_binlog() {
    let mut scanner = BinlogFileScanner::new(&b"\xfdbin and more"[..]);
    assert!(matches!(scanner.next_item(), Err(ScanError::Encrypted)));
}

#[test]
fn detects_corrupt_checksum_algorithm() {
    let mut bytes = file(&[insert(1)]);
    let end = 4 + builder().format_description("9.7.4", 0).len();
    assert_eq!(bytes[end - 5], 1, "CRC32");
    bytes[end - 5] = 0;
    assert!(matches!(
        scan(&bytes)[..],
        [BinlogScanItem::Corruption { .. }]
    ));
}

#[test]
fn scans_binlog_without_checksums() {
    let events = EventBuilder {
        algorithm: quorate_binlog::ChecksumAlgorithm::Off,
        ..builder()
    };
    let mut plain = InMemoryBinlogFileBuilder::new(events, &GtidSet::new());
    plain.extend(&events.insert(gtid(1), 1, 1, &[0, 1, 0, 0, 0, 1, b'x']));
    let with = file(&[insert(1)]);
    assert_eq!(checksums(plain.bytes()), checksums(&with));
}

proptest! {
    #[test]
    fn detects_all_corruption_without_panic(
        flips in proptest::collection::vec((4_usize..2000, 1_u8..), 1..4),
        len in 0_usize..2000,
    ) {
        let whole = file(&[insert(1), statement(2, "FLUSH TABLES", None), insert(3)]);
        let mut bytes = whole.clone();
        for (at, bits) in flips {
            let at = 4 + at % (whole.len() - 4);
            bytes[at] ^= bits;
        }
        bytes.truncate(4 + len % (whole.len() - 4));
        let good = scan(&whole);
        let seen = scan(&bytes);
        for item in &seen {
            // Every reported item other than corruption must match an item of the intact file,
            // including its offsets.
            let known = good.contains(item) || matches!(item, BinlogScanItem::Corruption { .. });
            prop_assert!(known, "{:?}", item);
        }
        let changed = bytes.iter().zip(&whole).any(|(now, then)| now != then);
        let noticed = seen.iter().any(|item| matches!(item, BinlogScanItem::Corruption { .. }));
        // MySQL changes the in-use flag of the format description event without updating the
        // checksum.
        let only_flag = bytes.iter().zip(&whole).enumerate().all(|(at, (now, then))| {
            now == then || at == 21 && now ^ then == 1
        });
        prop_assert!(!changed || noticed || only_flag);
    }
}
