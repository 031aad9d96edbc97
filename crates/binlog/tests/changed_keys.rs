//! Tests the extraction of changed row keys from transactions recorded on a real MySQL server.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeSet;

use quorate_binlog::{
    Beyond, ChangedKeys, ChecksumAlgorithm, EventError, FollowedTable, Key, KeyValue,
};

const KEYS: &str = include_str!("../testdata/keys-9.7.hex");

/// Returns the events listed under `title` in the test data.
fn transaction(title: &str) -> Vec<u8> {
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
    let mut lines = KEYS.lines();
    let is_title = |line: &str| line.strip_prefix("# ") == Some(title);
    assert!(lines.any(is_title), "{title}");
    let events = lines.take_while(|line| !line.starts_with('#'));
    events
        .flat_map(|line| line.as_bytes().chunks(2).map(byte))
        .collect()
}

/// Returns a table whose key has a column of each supported type.
fn keyed() -> FollowedTable {
    FollowedTable {
        schema: "app".to_owned(),
        name: "keyed".to_owned(),
        columns: 10,
        key: (1..8).collect(),
    }
}

fn plain() -> FollowedTable {
    FollowedTable {
        schema: "app".to_owned(),
        name: "plain".to_owned(),
        columns: 2,
        key: vec![0],
    }
}

type Read = Result<(BTreeSet<Key>, Option<Beyond>), EventError>;

fn read(table: &FollowedTable, pieces: &[&[u8]]) -> Read {
    let mut keys = ChangedKeys::new(table, ChecksumAlgorithm::Crc32);
    for piece in pieces {
        keys.push(piece)?;
    }
    Ok((keys.take(), keys.beyond()))
}

fn ids(title: &str) -> (Vec<i64>, Option<Beyond>) {
    let (keys, beyond) = read(&plain(), &[&transaction(title)]).unwrap();
    let id = |key: &Key| match key[..] {
        [KeyValue::Integer { value, bits: 64 }] => value,
        _ => panic!("{key:?}"),
    };
    (keys.iter().map(id).collect(), beyond)
}

fn key(number: i64) -> Key {
    let bytes = |bytes: &[u8]| KeyValue::Bytes(bytes.to_vec());
    let time = |text: &str| KeyValue::Time(text.to_owned());
    vec![
        KeyValue::Integer {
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
fn the_keys_of_rows_are_found_before_and_after_a_change() {
    for (title, numbers) in [
        // -1 is the sign-extended form of 65535 in an unsigned column.
        ("INSERT INTO keyed", &[-1][..]),
        ("UPDATE keyed", &[-1, 1]),
        ("UPDATE keyed, minimal", &[1, 2]),
        ("UPDATE keyed, minimal, other column", &[2]),
        ("SAVEPOINT", &[2]),
    ] {
        let found = read(&keyed(), &[&transaction(title)]).unwrap();
        let wanted = numbers.iter().map(|number| key(*number)).collect();
        assert_eq!(found, (wanted, None), "{title}");
    }
}

#[test]
fn only_what_a_transaction_keeps_counts_and_when_it_does() {
    let xa = || "X'78',X'',1".to_owned();
    assert_eq!(ids("SAVEPOINT"), (vec![1, 9], None));
    assert_eq!(ids("COMPRESSED"), (vec![2, 3, 9], None));
    assert_eq!(ids("XA PREPARE"), (vec![3], Some(Beyond::Prepared(xa()))));
    assert_eq!(ids("XA COMMIT"), (vec![], Some(Beyond::Commits(xa()))));
    assert_eq!(ids("XA ONE PHASE"), (vec![3], None));
    let other = "X'79',X'',1".to_owned();
    assert_eq!(ids("XA ROLLBACK"), (vec![], Some(Beyond::RollsBack(other))));
}

#[test]
fn statements_that_change_the_table_without_rows_are_told() {
    for title in [
        "ALTER TABLE plain ADD INDEX (a)",
        "TRUNCATE plain",
        "RENAME TABLE plain TO plain2",
        "CREATE TABLE plain (id BIGINT PRIMARY KEY, a INT)",
        "DROP DATABASE app",
    ] {
        let beyond = ids(title).1;
        assert!(matches!(beyond, Some(Beyond::Unfollowed(_))), "{title}");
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
fn a_transaction_may_come_in_any_pieces() {
    for title in ["UPDATE keyed", "COMPRESSED"] {
        let table = if title == "COMPRESSED" {
            plain()
        } else {
            keyed()
        };
        let events = transaction(title);
        let whole = read(&table, &[&events]).unwrap();
        assert!(!whole.0.is_empty());
        for at in 0..events.len() {
            let (first, second) = events.split_at(at);
            assert_eq!(read(&table, &[first, second]).as_ref(), Ok(&whole));
        }
    }
}

#[test]
fn what_cannot_be_followed_is_an_error_and_never_left_out() {
    let other_columns = FollowedTable {
        columns: 3,
        ..plain()
    };
    assert!(read(&other_columns, &[&transaction("COMPRESSED")]).is_err());
    let by_an_enum = FollowedTable {
        key: vec![9],
        ..keyed()
    };
    assert!(read(&by_an_enum, &[&transaction("UPDATE keyed")]).is_err());
    for title in ["UPDATE keyed", "COMPRESSED", "XA PREPARE"] {
        let events = transaction(title);
        for at in 0..events.len() {
            let mut damaged = events.clone();
            for byte in [0, 0xff] {
                damaged[at] = byte;
                let _ = read(&plain(), &[&damaged]);
                let _ = read(&keyed(), &[&damaged]);
            }
        }
    }
}
