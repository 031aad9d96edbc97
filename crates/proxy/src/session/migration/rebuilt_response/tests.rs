//! Tests of reconstructing the row count and insert id of a lost OK packet.

use quorate_binlog::build::{ColumnType, EventBuilder};
use quorate_binlog::{ChecksumAlgorithm, EventType};
use quorate_types::Uuid;

use super::*;
use crate::sql::SqlDialect;

/// Builds the effects of a transaction in the schema `app`. Each entry is a table name, a row event
/// type and a row count.
fn effects(rows: &[(&str, EventType, u8)]) -> TransactionChangeSummary {
    let builder = EventBuilder {
        connection: 7,
        ..EventBuilder::new(1)
    };
    let gtid = Gtid {
        source: Uuid([7; 16]).into(),
        sequence: 1,
    };
    let mut events = vec![builder.gtid(gtid, 0, 1), builder.begin("app")];
    for (table, kind, count) in rows {
        let id = table.len() as u64;
        events.push(builder.table_map(id, "app", table, &[ColumnType::BigInt, ColumnType::Int]));
        let row = |number: u8| [0, number, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0];
        let images: u8 = if *kind == EventType::UPDATE_ROWS {
            2
        } else {
            1
        };
        let all: Vec<u8> = (0..*count * images).flat_map(|at| row(50 + at)).collect();
        events.push(builder.rows(*kind, id, 2, &all, true));
    }
    events.push(builder.xid(1));
    TransactionChangeSummary::parse(&events.concat(), ChecksumAlgorithm::Crc32).unwrap()
}

fn parse(text: &str) -> AutocommitStatement {
    AutocommitStatement::parse(text.as_bytes(), SqlDialect::DEFAULT).unwrap()
}

#[test]
fn counts_only_rows_of_target_table() {
    let (insert, update, delete) = (
        EventType::WRITE_ROWS,
        EventType::UPDATE_ROWS,
        EventType::DELETE_ROWS,
    );
    let counted = |text: &str, rows: &[(&str, EventType, u8)]| {
        affected_rows(&parse(text), &effects(rows), false)
    };
    assert_eq!(counted("DELETE FROM t", &[("t", delete, 3)]), Some(3));
    let triggered = [("notes", insert, 5), ("t", update, 2)];
    assert_eq!(counted("UPDATE app.t SET a = 1", &triggered), Some(2));
    assert_eq!(
        affected_rows(&parse("UPDATE t SET a = 1"), &effects(&triggered), true),
        None
    );
    assert_eq!(
        counted("INSERT INTO t VALUES (1)", &[("t", insert, 1)]),
        Some(1)
    );
    type Rows<'r> = &'r [(&'r str, EventType, u8)];
    const UPSERT: &str = "INSERT INTO t VALUES (1) ON DUPLICATE KEY UPDATE a = 2";
    const UPSERTS: &str = "INSERT INTO t VALUES (1), (2) ON DUPLICATE KEY UPDATE a = 2";
    let both: Rows<'_> = &[("t", insert, 1), ("t", update, 1)];
    let changing: [(&str, Rows<'_>, u64); 4] = [
        (UPSERT, &[("t", update, 1)], 2),
        (
            "INSERT t SET a = 1 ON DUPLICATE KEY UPDATE a = 2, b = 3",
            &[("t", update, 1)],
            2,
        ),
        (
            "REPLACE INTO t VALUES (1)",
            &[("t", delete, 1), ("t", insert, 1)],
            2,
        ),
        (
            "REPLACE INTO t VALUES (1)",
            &[("t", delete, 1), ("t", update, 1)],
            3,
        ),
    ];
    for (text, rows, expected) in changing {
        assert_eq!(counted(text, rows), Some(expected), "{text} {rows:?}");
    }
    assert_eq!(affected_rows(&parse(UPSERTS), &effects(both), false), None);
    let uncertain: [(&str, Rows<'_>); 7] = [
        ("DELETE FROM v", &[("t", delete, 3)]),
        ("DELETE FROM other.t", &[("t", delete, 3)]),
        ("DELETE FROM t", &[("t", delete, 1), ("t", update, 1)]),
        ("INSERT INTO t VALUES (1)", &[("t", insert, 2)]),
        ("INSERT INTO t VALUES (1)", &[("t", update, 1)]),
        ("REPLACE INTO t VALUES (1), (2)", &[("t", insert, 2)]),
        (UPSERT, &[("t", update, 2)]),
    ];
    for (text, rows) in uncertain {
        assert_eq!(counted(text, rows), None, "{text} {rows:?}");
    }
}

#[test]
fn distinguishes_generated_from_explicit_ids() {
    let effects = effects(&[("t", EventType::WRITE_ROWS, 1)]);
    let table = &effects.tables[0];
    let auto_increment = |response: &str| AutoIncrementInfo::parse(response).unwrap();
    let id_of = |text: &str, response: &str| match parse(text) {
        AutocommitStatement::Insert(insert) => insert_id(&insert, table, &auto_increment(response)),
        other => panic!("{other:?}"),
    };
    const ID: &str = "2 1 0 6964";
    assert_eq!(id_of("INSERT INTO t (v) VALUES (9)", ID), Some((50, true)));
    assert_eq!(id_of("INSERT INTO t (v) SELECT 9", ID), Some((50, true)));
    assert_eq!(
        id_of("INSERT INTO t VALUES (NULL, 9)", ID),
        Some((50, true))
    );
    assert_eq!(
        id_of("INSERT INTO t (v, ID) VALUES (9, 50)", ID),
        Some((50, false))
    );
    assert_eq!(
        id_of("INSERT INTO t (v) VALUES (9)", "2 0 0 "),
        Some((0, false))
    );
    for (text, response) in [
        ("INSERT INTO t (id, v) VALUES (?, 9)", ID),
        ("INSERT INTO t (id, v) VALUES (50, 9), (NULL, 9)", ID),
        ("INSERT INTO t VALUES (9)", ID),
        // The table has gained a column since the insert, or the account sees none of its columns.
        ("INSERT INTO t (v) VALUES (9)", "3 1 0 6964"),
        ("INSERT INTO t (v) VALUES (9)", "0  "),
    ] {
        let id = match (parse(text), AutoIncrementInfo::parse(response)) {
            (AutocommitStatement::Insert(insert), Some(auto_increment)) => {
                insert_id(&insert, table, &auto_increment)
            }
            _ => None,
        };
        assert_eq!(id, None, "{text} {response}");
    }
}

#[test]
fn upsert_reports_the_new_id_of_the_row_that_it_updated() {
    let effects = effects(&[("t", EventType::UPDATE_ROWS, 1)]);
    let auto_increment = AutoIncrementInfo::parse("2 1 0 6964").unwrap();
    for (text, expected) in [
        (
            "INSERT INTO t (id, v) VALUES (?, 9) ON DUPLICATE KEY UPDATE id = 51",
            Some((51, false)),
        ),
        (
            "INSERT INTO t (v) VALUES (8), (9) ON DUPLICATE KEY UPDATE v = 7",
            None,
        ),
        ("REPLACE INTO t (v) VALUES (9)", Some((51, true))),
    ] {
        let AutocommitStatement::Insert(insert) = parse(text) else {
            panic!("{text}");
        };
        assert_eq!(
            insert_id(&insert, &effects.tables[0], &auto_increment),
            expected,
            "{text}"
        );
    }
}
