//! Tests the extraction of changed row keys from transactions recorded on a real MySQL server.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeSet;

use quorate_binlog::{
    ChangeTrackedTable, ChangedKeyScanner, ChecksumAlgorithm, EventError, KeyColumnValue,
    RowKeyValues, XaOrUntrackedStatement,
};

const KEYS: &str = include_str!("../../testdata/keys-9.7.hex");

/// Returns the events listed under `title` in the test data.
fn transaction(title: &str) -> Vec<u8> {
    let mut lines = KEYS.lines();
    let is_title = |line: &str| line.strip_prefix("# ") == Some(title);
    assert!(lines.any(is_title), "{title}");
    let events = lines.take_while(|line| !line.starts_with('#'));
    events.flat_map(|line| hex::decode(line).unwrap()).collect()
}

/// Returns a table whose key has a column of each supported type.
fn keyed() -> ChangeTrackedTable {
    ChangeTrackedTable {
        schema: "app".to_owned(),
        name: "keyed".to_owned(),
        column_count: 10,
        key_columns: (1..8).collect(),
    }
}

fn plain() -> ChangeTrackedTable {
    ChangeTrackedTable {
        schema: "app".to_owned(),
        name: "plain".to_owned(),
        column_count: 2,
        key_columns: vec![0],
    }
}

type ScanResult = Result<(BTreeSet<RowKeyValues>, Option<XaOrUntrackedStatement>), EventError>;

fn scan(table: &ChangeTrackedTable, chunks: &[&[u8]]) -> ScanResult {
    let mut keys = ChangedKeyScanner::new(table, ChecksumAlgorithm::Crc32);
    for chunk in chunks {
        keys.push(chunk)?;
    }
    Ok((keys.take_keys(), keys.into_side_effect()))
}

fn ids(title: &str) -> (Vec<i64>, Option<XaOrUntrackedStatement>) {
    let (keys, side_effect) = scan(&plain(), &[&transaction(title)]).unwrap();
    let id = |key: &RowKeyValues| match key[..] {
        [KeyColumnValue::Integer { value, bits: 64 }] => value,
        _ => panic!("{key:?}"),
    };
    (keys.iter().map(id).collect(), side_effect)
}

fn key(number: i64) -> RowKeyValues {
    let bytes = |bytes: &[u8]| KeyColumnValue::Bytes(bytes.to_vec());
    let time = |text: &str| KeyColumnValue::Time(text.to_owned());
    vec![
        KeyColumnValue::Integer {
            value: number,
            bits: 16,
        },
        bytes(b"gr\xfcn"),
        bytes("äb".as_bytes()),
        // The binlog omits the padding.
        bytes(&[10, 11]),
        time("2026-12-31"),
        time("1999-01-02 03:04:05.067"),
        time("9999-12-31 23:59:59"),
    ]
}

#[test]
fn finds_keys_in_before_and_after_images() {
    for (title, numbers) in [
        // -1 is the sign-extended form of 65535 in an unsigned column.
        ("INSERT INTO keyed", &[-1][..]),
        ("UPDATE keyed", &[-1, 1]),
        ("UPDATE keyed, minimal", &[1, 2]),
        ("UPDATE keyed, minimal, other column", &[2]),
        ("SAVEPOINT", &[2]),
    ] {
        let found = scan(&keyed(), &[&transaction(title)]).unwrap();
        let expected = numbers.iter().map(|number| key(*number)).collect();
        assert_eq!(found, (expected, None), "{title}");
    }
}

#[test]
fn reports_committed_keys_and_xa_state() {
    let xa = || "X'78',X'',1".to_owned();
    assert_eq!(ids("SAVEPOINT"), (vec![1, 9], None));
    assert_eq!(ids("COMPRESSED"), (vec![2, 3, 9], None));
    assert_eq!(
        ids("XA PREPARE"),
        (vec![3], Some(XaOrUntrackedStatement::XaPrepare(xa())))
    );
    assert_eq!(
        ids("XA COMMIT"),
        (vec![], Some(XaOrUntrackedStatement::XaCommit(xa())))
    );
    assert_eq!(ids("XA ONE PHASE"), (vec![3], None));
    let other = "X'79',X'',1".to_owned();
    assert_eq!(
        ids("XA ROLLBACK"),
        (vec![], Some(XaOrUntrackedStatement::XaRollback(other)))
    );
}

#[test]
fn reports_ddl_on_tracked_table() {
    for title in [
        "ALTER TABLE plain ADD INDEX (a)",
        "TRUNCATE plain",
        "RENAME TABLE plain TO plain2",
        "CREATE TABLE plain (id BIGINT PRIMARY KEY, a INT)",
        "DROP DATABASE app",
    ] {
        let side_effect = ids(title).1;
        assert!(
            matches!(
                side_effect,
                Some(XaOrUntrackedStatement::UntrackedStatement(_))
            ),
            "{title}"
        );
    }
    for title in [
        "CREATE VIEW pv AS SELECT * FROM plain",
        "ANALYZE TABLE plain",
        "GRANT SELECT ON app.plain TO root@localhost",
        "CREATE TABLE other.plain (id INT PRIMARY KEY)",
        "ALTER TABLE other.plain ADD a INT",
        "DROP DATABASE other",
    ] {
        assert_eq!(ids(title), (vec![], None), "{title}");
    }
}

#[test]
fn accepts_any_chunk_boundary() {
    for title in ["UPDATE keyed", "COMPRESSED"] {
        let table = if title == "COMPRESSED" {
            plain()
        } else {
            keyed()
        };
        let events = transaction(title);
        let expected = scan(&table, &[&events]).unwrap();
        assert!(!expected.0.is_empty());
        for at in 0..events.len() {
            let (first, second) = events.split_at(at);
            assert_eq!(scan(&table, &[first, second]).as_ref(), Ok(&expected));
        }
    }
}

#[test]
fn rejects_untrackable_rows_without_panic() {
    let other_columns = ChangeTrackedTable {
        column_count: 3,
        ..plain()
    };
    assert!(scan(&other_columns, &[&transaction("COMPRESSED")]).is_err());
    let enum_key = ChangeTrackedTable {
        key_columns: vec![9],
        ..keyed()
    };
    assert!(scan(&enum_key, &[&transaction("UPDATE keyed")]).is_err());
    for title in ["UPDATE keyed", "COMPRESSED", "XA PREPARE"] {
        let events = transaction(title);
        for at in 0..events.len() {
            let mut damaged = events.clone();
            for byte in [0, 0xff] {
                damaged[at] = byte;
                let _ = scan(&plain(), &[&damaged]);
                let _ = scan(&keyed(), &[&damaged]);
            }
        }
    }
}
