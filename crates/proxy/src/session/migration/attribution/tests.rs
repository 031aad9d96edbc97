//! Tests of threat A45: another connection's transaction must not pass for that of a lost command.

use bytes::Bytes;
use quorate_binlog::build::{ColumnType, EventBuilder};
use quorate_binlog::{ChecksumAlgorithm, EventType};
use quorate_types::Uuid;

use super::*;
use crate::session::migration::testing::{AUTOCOMMIT, in_flight};

fn summarize(events: &[Bytes]) -> TransactionChangeSummary {
    let gtid = Gtid {
        source: Uuid([7; 16]).into(),
        sequence: 1,
    };
    let mut all = EventBuilder::new(1).gtid(gtid, 0, 1).to_vec();
    all.extend(events.concat());
    TransactionChangeSummary::parse(&all, ChecksumAlgorithm::Crc32).unwrap()
}

/// Builds a transaction on `app.t (id INT, s VARCHAR(40))` with the row `(7, 'a')`. An update
/// changes the string to `b`.
fn rows(kind: EventType) -> TransactionChangeSummary {
    let builder = EventBuilder::new(1);
    let mut images = vec![0, 7, 0, 0, 0, 1, b'a'];
    if kind == EventType::UPDATE_ROWS {
        images.extend([0, 7, 0, 0, 0, 1, b'b']);
    }
    summarize(&[
        builder.begin("app"),
        builder.table_map(1, "app", "t", &[ColumnType::Int, ColumnType::Varchar(40)]),
        builder.rows(kind, 1, 2, &images, true),
        builder.xid(1),
    ])
}

fn ddl(text: &str) -> TransactionChangeSummary {
    summarize(&[EventBuilder::new(1).query("app", text, Some(1))])
}

fn fits_rows(state: &SessionState, kind: EventType) -> bool {
    let (expected, effects) = (expected_row(state).unwrap(), rows(kind));
    let names = column_names(&expected).into_iter();
    let positions: Vec<usize> = names
        .map(|name| if name == b"id" { 1 } else { 2 })
        .collect();
    let table = changed_table(&expected, &effects);
    table.is_some_and(|table| has_expected_values(&expected, table, &positions))
}

#[test]
fn rows_must_agree_with_constants() {
    let (insert, update, delete) = (
        EventType::WRITE_ROWS,
        EventType::UPDATE_ROWS,
        EventType::DELETE_ROWS,
    );
    for (text, kind, expected) in [
        ("INSERT INTO t VALUES (7, 'a'), (8, 'b');", insert, true),
        ("INSERT INTO t VALUES (0, 'a')", insert, true),
        (
            "INSERT IGNORE INTO t VALUES (6, 'x'), (7, 'a')",
            insert,
            true,
        ),
        (
            "INSERT INTO t VALUES (7, 'x') ON DUPLICATE KEY UPDATE s = 'b'",
            update,
            true,
        ),
        ("INSERT INTO t VALUES (8, 'a')", insert, false),
        (
            "INSERT IGNORE t (s, id) VALUE ('b', SLEEP(9))",
            insert,
            false,
        ),
        ("REPLACE INTO app.t SET id = -7", insert, false),
        (
            "INSERT INTO t SELECT 8, s FROM u WHERE SLEEP(9)",
            insert,
            false,
        ),
        ("INSERT INTO u VALUES (7, 'a')", insert, false),
        ("INSERT INTO t VALUES (7, 'a')", delete, false),
        (
            "UPDATE t AS x SET x.s = 'b' WHERE x.id = 7 AND s = 'A'",
            update,
            true,
        ),
        ("UPDATE t SET s = 'b' WHERE id = 8 OR id = 7", update, true),
        ("UPDATE t SET s = 'a' WHERE id = 7", update, false),
        (
            "UPDATE t SET s = CONCAT(s, 'x') WHERE s > '' AND id = 8",
            update,
            false,
        ),
        ("DELETE FROM t WHERE id = 6 + 1", delete, true),
        ("DELETE FROM t WHERE `id` = '8' LIMIT 1", delete, false),
        ("DELETE FROM t", insert, false),
    ] {
        let state = in_flight(AUTOCOMMIT, text, None);
        assert_eq!(fits_rows(&state, kind), expected, "{text}");
    }
}

#[test]
fn rows_must_agree_with_parameters() {
    for (id, letter, expected) in [
        (7, b'a', true),
        (8, b'a', false),
        (7, b'b', false),
        (0xf9, b'a', false),
    ] {
        // No NULLs, the types TINY and STRING, and the values.
        let parameters = [0, 1, 1, 0, 254, 0, id, 1, letter];
        let state = in_flight(
            AUTOCOMMIT,
            "INSERT INTO t VALUES (?, ?)",
            Some(&parameters[..]),
        );
        assert_eq!(
            fits_rows(&state, EventType::WRITE_ROWS),
            expected,
            "{id} {letter}"
        );
    }
}

#[test]
fn transactions_must_have_form_of_command() {
    let row = || Some(rows(EventType::WRITE_ROWS));
    let logged = |text: &str| Some(ddl(text));
    let instant = "ALTER TABLE t ADD a INT, ALGORITHM=INSTANT";
    for (text, was_open, transactions, expected) in [
        ("INSERT INTO t VALUES (7)", false, vec![row()], true),
        ("INSERT INTO t VALUES (7)", false, vec![row(), row()], false),
        (
            "INSERT INTO t VALUES (7)",
            false,
            vec![logged("TRUNCATE t")],
            false,
        ),
        (
            "INSERT INTO t VALUES (7); DELETE FROM u",
            false,
            vec![row()],
            false,
        ),
        ("CALL p()", false, vec![row()], false),
        ("SELECT SLEEP(9)", false, vec![row()], false),
        ("BEGIN", false, vec![row()], false),
        ("COMMIT", true, vec![row()], true),
        ("COMMIT", true, vec![None], true),
        ("COMMIT", true, vec![row(), row()], false),
        ("COMMIT", true, vec![logged("TRUNCATE t")], false),
        ("TRUNCATE t", true, vec![row(), logged("TRUNCATE t")], true),
        ("TRUNCATE t", false, vec![logged("TRUNCATE u")], false),
        (
            "ALTER TABLE t ADD a INT",
            false,
            vec![logged(instant)],
            true,
        ),
        (
            "ALTER TABLE t ADD b INT",
            false,
            vec![logged(instant)],
            false,
        ),
        (
            "drop table app.t",
            false,
            vec![logged("DROP TABLE `t`")],
            true,
        ),
        ("DROP TABLE u", false, vec![logged("DROP TABLE `t`")], false),
        (
            "GRANT ALL ON app.* TO u",
            false,
            vec![logged("GRANT ALL PRIVILEGES ON `app`.* TO 'u'@'%'")],
            true,
        ),
    ] {
        let state = in_flight(AUTOCOMMIT, text, None);
        let fits = has_expected_form(&state, &transactions, was_open);
        assert_eq!(fits, expected, "{text} {transactions:?}");
    }
}

#[test]
fn write_must_be_able_to_commit_and_must_name_changed_table() {
    const IN_TRANSACTION: u8 = 3;
    let transactions = [Some(rows(EventType::WRITE_ROWS))];
    for (status, text, expected) in [
        (AUTOCOMMIT, "LOAD DATA INFILE 'x' INTO TABLE `T`", true),
        (AUTOCOMMIT, "LOAD DATA INFILE 't' INTO TABLE u", false),
        (AUTOCOMMIT, "UPDATE u, v SET u.a = v.a", false),
        (AUTOCOMMIT, "WITH c AS (SELECT 1) DELETE FROM u", false),
        (IN_TRANSACTION, "INSERT INTO t VALUES (7, 'a')", false),
        (0, "INSERT INTO t VALUES (7, 'a')", false),
    ] {
        let state = in_flight(status, text, None);
        let fits = has_expected_form(&state, &transactions, status == IN_TRANSACTION);
        assert_eq!(fits, expected, "{status} {text}");
    }
}
