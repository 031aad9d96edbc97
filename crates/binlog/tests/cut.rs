//! Tests how the unaccepted tail of a binlog is found and classified before its server restarts.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_binlog::build::{EventBuilder, FileBuilder};
use quorate_binlog::{
    Class, CloneReason, Cut, CutPlan, EventType, FileScanner, Form, Found, Obstacle, ScanError,
    ScannedTransaction, empty_checksum, empty_transaction, plan,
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
    let mut file = FileBuilder::new(builder(), &GtidSet::new());
    for transaction in transactions {
        file.extend(transaction);
    }
    file.into_bytes()
}

fn transactions(file: &[u8]) -> impl Iterator<Item = ScannedTransaction> {
    found(file).into_iter().filter_map(|found| match found {
        Found::Transaction(transaction) => Some(transaction),
        _ => None,
    })
}

fn offsets(file: &[u8]) -> Vec<u64> {
    transactions(file).map(|one| one.start).collect()
}

fn found(file: &[u8]) -> Vec<Found> {
    let mut scanner = FileScanner::new(file);
    std::iter::from_fn(|| scanner.next_found().unwrap()).collect()
}

fn class(transaction: Vec<Bytes>) -> Class {
    match found(&file(&[transaction])).last() {
        Some(Found::Transaction(transaction)) => transaction.class,
        other => panic!("expected a transaction, got {other:?}"),
    }
}

fn checksums(file: &[u8]) -> BTreeMap<Gtid, u32> {
    let checksums = transactions(file).map(|one| (one.gtid, one.checksum));
    checksums.collect()
}

fn plan_of(files: &[&[u8]], accepted: &[u64]) -> CutPlan {
    let files = files
        .iter()
        .enumerate()
        .map(|(at, file)| (format!("binlog.{}", at + 1), *file));
    let accepted = |gtid: &Gtid| accepted.contains(&gtid.sequence);
    plan(files, &accepted, &|_| None).unwrap()
}

fn cut(plan: CutPlan) -> Cut {
    match plan {
        CutPlan::Cut(cut) => cut,
        other => panic!("expected a tail to discard, got {other:?}"),
    }
}

fn sequences(cut: &Cut) -> Vec<u64> {
    let tail = cut.tail.iter();
    tail.map(|one| one.transaction.gtid.sequence).collect()
}

fn reason(plan: CutPlan) -> CloneReason {
    match plan {
        CutPlan::Clone { reason } => reason,
        other => panic!("expected a clone, got {other:?}"),
    }
}

#[test]
fn a_binlog_of_accepted_transactions_is_left_alone() {
    assert_eq!(
        plan_of(&[&file(&[insert(1), insert(2)])], &[1, 2]),
        CutPlan::Nothing
    );
}

#[test]
fn the_tail_starts_at_the_first_transaction_that_is_not_accepted_and_spans_files() {
    let first = file(&[insert(1), insert(2)]);
    let second = file(&[insert(3)]);
    let cut = cut(plan_of(&[&first, &second], &[1]));
    assert_eq!(cut.file, "binlog.1");
    assert_eq!(cut.offset, offsets(&first)[1]);
    assert_eq!(cut.drop_files, ["binlog.2"]);
    assert_eq!(sequences(&cut), [2, 3]);
}

#[test]
fn a_tail_has_what_is_not_accepted_whatever_is_between() {
    let file = file(&[insert(1), insert(2), insert(3), insert(4)]);
    let cut = cut(plan_of(&[&file], &[1, 3]));
    assert_eq!(
        (cut.offset, sequences(&cut)),
        (offsets(&file)[1], vec![2, 4])
    );
}

#[test]
fn inert_errant_transactions_neither_start_a_tail_nor_count_as_a_hole() {
    let flush = || statement(9, "FLUSH PRIVILEGES", None);
    let holed = file(&[insert(1), flush(), insert(2)]);
    assert_eq!(plan_of(&[&holed], &[1, 2]), CutPlan::Nothing);

    let with_tail = file(&[insert(1), flush(), insert(2)]);
    let cut = cut(plan_of(&[&with_tail], &[1]));
    assert_eq!(cut.offset, offsets(&with_tail)[2]);
}

/// Covers threat A7: a GTID that was reused for a different transaction.
#[test]
fn another_transaction_under_an_accepted_gtid_means_clone() {
    let file = file(&[insert(1), statement(2, "FLUSH TABLES", None)]);
    let mut index = checksums(&file);
    let go = |index: &BTreeMap<Gtid, u32>| {
        let name = "binlog.1".to_owned();
        plan([(name, &file[..])], &|_| true, &|gtid| {
            index.get(gtid).copied()
        })
        .unwrap()
    };
    assert_eq!(go(&index), CutPlan::Nothing);
    // The cluster accepted the FLUSH as an empty transaction, which is equivalent.
    index.insert(gtid(2), empty_checksum(gtid(2)));
    assert_eq!(go(&index), CutPlan::Nothing);
    index.insert(gtid(2), 1);
    assert!(matches!(
        reason(go(&index)),
        CloneReason::ChecksumDiffers { .. }
    ));
}

/// A replica may log an applied transaction in a different form, for example with a full JSON
/// document where the source logged a partial update.
#[test]
fn what_a_server_applied_as_a_replica_is_known_by_its_gtid() {
    for text in ["1", "tag:1"] {
        let id = format!("2afd0cd9-e529-11f1-a6e9-02fc00000001:{text}");
        let judged = |original_commit_us| {
            let events = EventBuilder {
                original_commit_us,
                ..builder()
            };
            let mut file = FileBuilder::new(events, &GtidSet::new());
            file.extend(&events.insert(id.parse().unwrap(), 1, 1, &[0, 1, 0, 0, 0, 1, b'x']));
            let name = "binlog.1".to_owned();
            plan([(name, file.bytes())], &|_| true, &|_| Some(1)).unwrap()
        };
        assert_eq!(judged(Some(builder().commit_us - 1)), CutPlan::Nothing);
        for own in [None, Some(builder().commit_us)] {
            let why = reason(judged(own));
            assert!(matches!(why, CloneReason::ChecksumDiffers { .. }), "{why}");
        }
    }
}

#[test]
fn a_tail_that_would_not_be_rolled_back_means_clone() {
    let file = file(&[insert(1), statement(2, "CREATE SERVER s", None)]);
    assert!(matches!(
        reason(plan_of(&[&file], &[1])),
        CloneReason::NotRollbackable {
            obstacle: Obstacle::StatementWithoutXid,
            ..
        }
    ));
}

#[test]
fn a_torn_end_is_cut_at_the_last_good_transaction() {
    let whole = file(&[insert(1), insert(2)]);
    let start = offsets(&whole)[1];
    for len in start as usize + 1..whole.len() {
        let cut = cut(plan_of(&[&whole[..len]], &[1, 2]));
        assert_eq!((cut.offset, cut.tail.len()), (start, 0), "truncated at {len}");
    }
    assert_eq!(
        plan_of(&[&whole[..start as usize]], &[1, 2]),
        CutPlan::Nothing
    );
}

/// Covers threat A26: a server that does not sync its binlog can lose any part of it in a power
/// failure.
#[test]
fn damage_anywhere_keeps_no_server_from_starting() {
    let first = file(&[insert(1)]);
    let second = file(&[]);
    // A file that ends right after its format description event is valid and empty.
    let format_end = 4 + builder().format_description("9.7.4", 0).len();
    for len in (0..second.len()).filter(|len| *len != format_end) {
        let torn = cut(plan_of(&[&first, &second[..len]], &[1]));
        assert_eq!(torn.file, "binlog.2", "truncated at {len}");
        let alone = cut(plan_of(&[&second[..len]], &[]));
        assert_eq!(alone.file, "binlog.1", "truncated at {len}");
    }
    let mut bytes = file(&[insert(1), insert(2), insert(3)]);
    let start = offsets(&bytes)[1];
    bytes[start as usize + 30] ^= 1;
    for (accepted, tail) in [(&[1, 2, 3][..], vec![]), (&[1], vec![3])] {
        let cut = cut(plan_of(&[&bytes], accepted));
        assert_eq!((cut.offset, sequences(&cut)), (start, tail));
    }
}

#[test]
fn a_harmless_statement_is_one_in_any_spelling() {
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
        assert_eq!(plain(inert), Class::Inert, "{inert}");
    }
    let other_class = Class::NotRollbackable(Obstacle::StatementWithoutXid);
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
        assert_eq!(class, Class::Rollbackable(Form::Ddl), "{alter}");
    }
}

#[test]
fn classes_follow_what_the_server_rolls_back() {
    use Obstacle::Tablespace;
    let plain = |text: &str| class(statement(1, text, None));
    let (yes, no) = (Class::Rollbackable, Class::NotRollbackable);
    assert_eq!(class(insert(1)), yes(Form::Rows));
    let ddl = yes(Form::Ddl);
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
    let (nothing, no_xid) = (yes(Form::Nothing), no(Obstacle::StatementWithoutXid));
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
    assert_eq!(plain("XA COMMIT X'61',X'',1"), yes(Form::Xa));
    let empty = empty_transaction(gtid(1), 1, &builder());
    assert_eq!(class(empty), Class::Inert);
    let mut no_xid = insert(1);
    no_xid[4] = builder().query("", "COMMIT", None);
    assert_eq!(class(no_xid), no(Obstacle::NoXid));
    let mut by_statement = insert(1);
    by_statement[2] = builder().query("app", "UPDATE t SET i = 1", None);
    by_statement.remove(3);
    assert_eq!(class(by_statement), no(Obstacle::StatementFormat));
    let payload = builder().event(EventType::TRANSACTION_PAYLOAD, 0, &[1, 1, 2, 0, 9, 9]);
    let compressed = vec![insert(1)[0].clone(), payload];
    assert_eq!(class(compressed), yes(Form::Payload));
}

#[test]
fn long_ddl_is_rolled_back_unless_it_may_move_a_tablespace() {
    let padding = " ".repeat(2 * quorate_binlog::HEAD_BYTES);
    let long =
        |head: &str, end: &str| class(statement(1, &format!("{head}{padding}{end}"), Some(7)));
    let ddl = Class::Rollbackable(Form::Ddl);
    assert_eq!(long("CREATE TABLE t (i INT", ")"), ddl);
    assert_eq!(long("ALTER TABLE t ADD PARTITION (", "PARTITION p)"), ddl);
    for (head, end) in [
        ("", "ALTER TABLE t DISCARD TABLESPACE"),
        ("ALTER TABLE t", "DISCARD TABLESPACE"),
        ("ALTER TABLE `t(` DISCARD PARTITION p", "TABLESPACE"),
    ] {
        assert!(
            matches!(long(head, end), Class::NotRollbackable(_)),
            "{head}"
        );
    }
}

#[test]
fn an_event_larger_than_the_buffer_is_checked_like_any_other() {
    let mut row = vec![0; 3 << 20];
    row[2 << 20] = 7;
    let transaction = builder().insert(gtid(1), 1, 1, &row);
    let mut whole = quorate_binlog::Checksummer::new();
    for event in &transaction {
        let event = quorate_binlog::Event::parse(event.clone(), builder().algorithm).unwrap();
        whole.update(&event);
    }
    let mut bytes = file(&[transaction]);
    assert_eq!(checksums(&bytes)[&gtid(1)], whole.finish());
    let at = bytes.len() - (1 << 20);
    bytes[at] ^= 1;
    assert!(matches!(found(&bytes).last(), Some(Found::Damage { .. })));
}

#[test]
fn an_encrypted_binlog_is_named_as_such() {
    let mut scanner = FileScanner::new(&b"\xfdbin and more"[..]);
    assert!(matches!(scanner.next_found(), Err(ScanError::Encrypted)));
}

#[test]
fn a_flipped_checksum_algorithm_does_not_switch_checking_off() {
    let mut bytes = file(&[insert(1)]);
    let end = 4 + builder().format_description("9.7.4", 0).len();
    assert_eq!(bytes[end - 5], 1, "CRC32");
    bytes[end - 5] = 0;
    assert!(matches!(found(&bytes)[..], [Found::Damage { .. }]));
}

#[test]
fn a_binlog_without_checksums_is_read_too() {
    let events = EventBuilder {
        algorithm: quorate_binlog::ChecksumAlgorithm::Off,
        ..builder()
    };
    let mut plain = FileBuilder::new(events, &GtidSet::new());
    plain.extend(&events.insert(gtid(1), 1, 1, &[0, 1, 0, 0, 0, 1, b'x']));
    let with = file(&[insert(1)]);
    assert_eq!(checksums(plain.bytes()), checksums(&with));
}

proptest! {
    #[test]
    fn damage_is_never_overlooked_and_never_panics(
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
        let good = found(&whole);
        let seen = found(&bytes);
        for one in &seen {
            // Every reported item other than corruption must match an item of the intact file,
            // including its offsets.
            let known = good.contains(one) || matches!(one, Found::Damage { .. });
            prop_assert!(known, "{:?}", one);
        }
        let changed = bytes.iter().zip(&whole).any(|(now, then)| now != then);
        let noticed = seen.iter().any(|one| matches!(one, Found::Damage { .. }));
        // MySQL changes the in-use flag of the format description event without updating the
        // checksum.
        let only_flag = bytes.iter().zip(&whole).enumerate().all(|(at, (now, then))| {
            now == then || at == 21 && now ^ then == 1
        });
        prop_assert!(!changed || noticed || only_flag);
    }
}
