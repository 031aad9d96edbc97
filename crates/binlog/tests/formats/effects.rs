//! Compares the row counts parsed from recorded transactions with the responses that MySQL 9.7.4
//! sent for their statements.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use quorate_binlog::build::EventBuilder;
use quorate_binlog::{
    ChecksumAlgorithm, EventError, EventType, TableAffectedRows, TransactionChangeSummary,
};

const ROWS: &str = include_str!("../../testdata/rows-9.7.hex");

/// Returns the events of the recorded statement that starts with `statement`, and the affected rows
/// and last insert id of its response.
fn transaction(statement: &str) -> (Vec<u8>, [u64; 2]) {
    let mut lines = ROWS.lines();
    let title = lines
        .find(|line| {
            line.strip_prefix("# ")
                .is_some_and(|title| title.starts_with(statement))
        })
        .unwrap();
    let numbers: Vec<u64> = title
        .rsplit_once(": OK with ")
        .unwrap()
        .1
        .split(' ')
        .filter_map(|word| word.parse().ok())
        .collect();
    let events = lines.take_while(|line| !line.starts_with('#'));
    let bytes = events.flat_map(|line| hex::decode(line).unwrap());
    (bytes.collect(), numbers.try_into().unwrap())
}

fn read(events: &[u8]) -> Result<TransactionChangeSummary, EventError> {
    TransactionChangeSummary::parse(events, ChecksumAlgorithm::Crc32)
}

fn counts(table: &TableAffectedRows) -> [u64; 3] {
    [table.inserted, table.updated, table.deleted]
}

#[test]
fn counts_rows_with_any_column_type() {
    for (statement, expected) in [
        ("INSERT INTO kinds (a,b,c,id", [1, 0, 0]),
        ("INSERT INTO kinds (a,e)", [2, 0, 0]),
        ("UPDATE kinds", [0, 2, 0]),
        ("DELETE FROM kinds", [0, 0, 3]),
    ] {
        let (events, [rows, id]) = transaction(statement);
        let effects = read(&events).unwrap();
        let [table] = &effects.tables[..] else {
            panic!("{effects:?}");
        };
        assert_eq!(counts(table), expected, "{statement}");
        assert_eq!(expected.iter().sum::<u64>(), rows, "{statement}");
        assert!(table.is_table(b"app", b"kinds") && effects.schema == b"app");
        assert!(!effects.is_ddl && !table.may_cascade);
        // A plain `UPDATE` reports no id. An upsert needs that of the updated row, here the first inserted one.
        let id = match table.updated {
            0 => id,
            _ => transaction("INSERT INTO kinds (a,b,c,id").1[1],
        };
        // The `id` column is the table's fourth.
        assert_eq!(
            table.first_insert_id(3, true).unwrap_or(0),
            id,
            "{statement}"
        );
    }
    let (events, _) = transaction("INSERT INTO kinds (a,b,c,id");
    let table = &read(&events).unwrap().tables[0];
    assert_eq!(table.first_insert_id(0, false), Some(u64::MAX));
    assert_eq!(table.first_insert_id(0, true), Some(255));
    assert_eq!(table.first_insert_id(4, false), Some(-5_i64 as u64));
    assert_eq!(table.first_insert_id(5, false), None, "FLOAT");
    assert_eq!(table.first_insert_id(99, false), None);
}

#[test]
fn distinguishes_trigger_and_cascade_rows() {
    let (events, [rows, id]) = transaction("INSERT INTO audited");
    let effects = read(&events).unwrap();
    let [audited, notes] = &effects.tables[..] else {
        panic!("{effects:?}");
    };
    assert_eq!((audited.inserted, notes.inserted), (rows, 2));
    assert_eq!(audited.first_insert_id(0, false), Some(id));

    let (events, [rows, _]) = transaction("DELETE FROM tree");
    let tree = &read(&events).unwrap().tables[0];
    assert!(tree.deleted > rows && tree.may_cascade, "{tree:?}");
}

#[test]
fn counts_rows_of_compressed_transaction() {
    let (events, [rows, id]) = transaction("INSERT INTO notes (v) SELECT");
    let table = &read(&events).unwrap().tables[0];
    assert_eq!(
        (table.inserted, table.first_insert_id(0, false)),
        (rows, Some(id))
    );
}

#[test]
fn detects_ddl() {
    let (events, _) = transaction("CREATE TABLE late ");
    let effects = read(&events).unwrap();
    assert!(effects.is_ddl && effects.tables.is_empty());
    // MySQL may log an `Intvar` event before a `GRANT`.
    let builder = EventBuilder::new(1);
    let gtid = "30b06607-e52b-11f1-b1db-02fc00000001:1".parse().unwrap();
    let variable = builder.event(EventType::INTVAR, 0, &[1, 5, 0, 0, 0, 0, 0, 0, 0]);
    let grant = builder.query("app", "GRANT SELECT ON app.* TO u", Some(7));
    let transaction_bytes = [builder.gtid(gtid, 0, 1), variable.clone(), grant].concat();
    assert!(read(&transaction_bytes).unwrap().is_ddl);
    // Row changes logged in statement format cannot be counted.
    let (begin, insert) = (builder.begin("app"), builder.query("app", "INSERT", None));
    let transaction_bytes = [
        builder.gtid(gtid, 0, 1),
        begin,
        variable,
        insert,
        builder.xid(1),
    ]
    .concat();
    assert!(read(&transaction_bytes).is_err());
    // `CREATE TABLE … SELECT` logs both DDL and rows, which is not supported.
    let (events, _) = transaction("CREATE TABLE later ");
    assert!(read(&events).is_err());
}

#[test]
fn damaged_transactions_do_not_panic() {
    for statement in ["INSERT INTO kinds", "UPDATE kinds", "INSERT INTO notes"] {
        let (events, _) = transaction(statement);
        for at in 0..events.len() {
            assert!(read(&events[..at]).is_err(), "{statement} {at}");
            let mut damaged = events.clone();
            for byte in [0, 0xff] {
                damaged[at] = byte;
                let _ = read(&damaged);
            }
        }
    }
}
