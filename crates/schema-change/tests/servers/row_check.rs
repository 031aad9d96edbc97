//! An online schema change copies and compares rows by index ranges for every shape of key, and the comparison finds
//! each kind of damage to the shadow table.

use std::collections::BTreeSet;

use quorate_mysqld::AdminSession;
use quorate_schema_change::{AlterTempSchemaSql, RowDifference, ShadowTableCopy};
use quorate_types::SchemaChangeSpec;

use crate::fixture::{ServerFixture, run, run_all};

const ROWS: u64 = 1500;
const CHUNK_ROWS: u64 = 20;

/// The type of the key column `k`, its value for `x` from 0 to 2, and the key with the rest of the table definition.
const KEYS: &[(&str, &str, &str)] = &[
    ("INT", "x", "(k, i))"),
    ("INT", "x", "(k DESC, i))"),
    ("INT", "x", "(k, i DESC))"),
    ("INT", "x", "(k, i)) PARTITION BY HASH (i) PARTITIONS 3"),
    ("ENUM('z', '3', 'a')", "x + 1", "(k, i))"),
    ("ENUM('z', '3', 'a')", "x + 1", "(k DESC, i))"),
    ("SET('z', '3')", "x", "(k, i))"),
    ("BIT(64)", "18446744073709551615 - x", "(k, i))"),
    ("FLOAT", "x / 10", "(k, i))"),
    ("DECIMAL(30, 10)", "x / 10 - 0.1", "(k, i))"),
    ("YEAR", "IF(x, 2000 + x, 0)", "(k, i))"),
    ("TIME(1)", "x - 1.5", "(k, i))"),
    ("DATE", "IF(x, 20200100 + x, 0)", "(k, i))"),
    ("TIMESTAMP", "IF(x, FROM_UNIXTIME(x), 0)", "(k, i))"),
    ("CHAR(9) COLLATE utf16_bin", "x", "(k, i))"),
    ("VARCHAR(9) COLLATE latin1_german2_ci", "x", "(k, i))"),
    ("TEXT", "CONCAT(i, ' and more')", "(k(5)))"),
    ("BLOB", "x", "(k(5), i))"),
];

async fn start_copy(copier: &mut AdminSession, change: &str, sql_mode: &str) -> ShadowTableCopy {
    let settings = [("sql_mode", sql_mode), ("time_zone", "+05:00")];
    let alteration = SchemaChangeSpec {
        schema: "app".to_owned(),
        table: "t".to_owned(),
        change: change.to_owned(),
        settings: settings
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
    };
    let prepared = ShadowTableCopy::prepare_session(copier).await;
    prepared.expect("prepare the copy session");
    let copy = ShadowTableCopy::begin(copier, &alteration, 0, "").await;
    copy.expect("create the shadow table")
}

async fn rows_read(session: &mut AdminSession) -> u64 {
    let counters = run(session, "SHOW SESSION STATUS LIKE 'Handler_read%'").await;
    let values = counters.rows.iter().filter_map(|row| row.text(1));
    values.filter_map(|value| value.parse::<u64>().ok()).sum()
}

/// Copies and compares the table in chunks, and then repairs and compares single rows.
async fn check_key(copier: &mut AdminSession, case: &str) {
    let copy = start_copy(copier, "MODIFY v BIGINT", "STRICT_ALL_TABLES").await;
    let (mut after, mut keys) = (None::<Vec<String>>, BTreeSet::new());
    let start = rows_read(copier).await;
    loop {
        let chunk = copy.copy_chunk(copier, after.as_deref(), CHUNK_ROWS).await;
        let last_key = chunk.expect(case).last_key;
        let compared = copy
            .comparison()
            .compare_range(copier, after.as_deref(), CHUNK_ROWS)
            .await;
        let (differences, _) = compared.expect(case);
        assert!(differences.is_empty(), "{case}: {differences:?}");
        keys.extend(last_key.clone());
        after = last_key;
        if after.is_none() {
            break;
        }
    }
    // Each row is read twice for the copy and three times for the comparison. Scanning the rest of the table, or of
    // the rows with the same `k`, for each chunk would take several times as many reads.
    let read = rows_read(copier).await - start;
    assert!(read < 12 * ROWS, "{case}: {read} rows read");
    let counts = copy.comparison().count_rows(copier).await;
    assert_eq!(counts.expect(case), (ROWS, ROWS), "{case}");

    run(copier, "UPDATE quorate_alter.t SET v = -1").await;
    let start = rows_read(copier).await;
    let stale = copy.comparison().compare_keys(copier, &keys).await;
    assert_eq!(stale.expect(case).len(), keys.len(), "{case}");
    copy.recopy_rows(copier, &keys, None).await.expect(case);
    let repaired = copy.comparison().compare_keys(copier, &keys).await;
    assert!(repaired.expect(case).is_empty(), "{case}");
    let read = rows_read(copier).await - start;
    assert!(read < ROWS, "{case}: {read} rows read by key");
    AlterTempSchemaSql::drop_all(copier).await.expect(case);
}

#[tokio::test]
async fn every_key_shape_is_read_by_index_ranges() {
    let fixture = ServerFixture::new().await;
    let setup = ["CREATE DATABASE app", "SET cte_max_recursion_depth = 2000"];
    let (process, mut root) = fixture.start_writable(&setup).await;
    let mut copier = fixture.wait_for_root(&process).await;
    for (column_type, value, key) in KEYS {
        let create = format!(
            "CREATE TABLE app.t (k {column_type} NOT NULL, i INT, v INT, PRIMARY KEY {key}"
        );
        let fill = format!(
            "INSERT INTO app.t WITH RECURSIVE n (i, x) AS (SELECT 1, 0 UNION ALL SELECT i + 1, i % 3 FROM n \
             WHERE i < {ROWS}) SELECT {value}, i, i FROM n"
        );
        run_all(&mut root, &["DROP TABLE IF EXISTS app.t", &create, &fill]).await;
        check_key(&mut copier, &create).await;
    }
    fixture.kill(&process).await;
}

#[tokio::test]
async fn comparison_finds_each_kind_of_damage() {
    const CHANGE: &str = "MODIFY amount DECIMAL(9, 1), MODIFY day DATETIME, MODIFY label ENUM('b', 'a'), \
                          MODIFY name VARCHAR(9) CHARSET latin1, ADD added INT DEFAULT 7";
    let fixture = ServerFixture::new().await;
    let setup = [
        "CREATE DATABASE app",
        "CREATE TABLE app.t (id INT PRIMARY KEY, amount DECIMAL(9, 2), day DATE, label ENUM('a', 'b'), \
         name VARCHAR(9), same VARCHAR(9))",
        "INSERT INTO app.t VALUES (1, 1.25, '2020-02-29', 'a', 'name', 'same')",
    ];
    let (process, _root) = fixture.start_writable(&setup).await;
    let mut copier = fixture.wait_for_root(&process).await;
    let copy = start_copy(&mut copier, CHANGE, "").await;
    let chunk = copy.copy_chunk(&mut copier, None, 10).await;
    chunk.expect("copy the row");
    run(&mut copier, "COMMIT").await;
    let keys = BTreeSet::from([vec!["1".to_owned()], vec!["2".to_owned()]]);
    let wrong = |column: &str| vec![RowDifference::Column(column.to_owned())];
    for (assignment, expected) in [
        ("id = 1", Vec::new()),
        ("id = 2", vec![RowDifference::Missing, RowDifference::Extra]),
        ("amount = 1.2", wrong("amount")),
        ("day = '0000-00-00'", wrong("day")),
        ("day = '2020-02-29 00:00:01'", wrong("day")),
        ("label = 'b'", wrong("label")),
        ("name = 'Name'", wrong("name")),
        ("same = 'same '", wrong("same")),
        ("same = NULL", wrong("same")),
        ("added = 8", wrong("added")),
    ] {
        run(
            &mut copier,
            &format!("UPDATE quorate_alter.t SET {assignment}"),
        )
        .await;
        let found = copy.comparison().compare_keys(&mut copier, &keys).await;
        let found: Vec<_> = found.expect(assignment).into_values().collect();
        assert_eq!(found, expected, "{assignment}");
        run(&mut copier, "ROLLBACK").await;
    }
    fixture.kill(&process).await;
}

#[tokio::test]
async fn comparison_finds_a_generated_date_that_an_in_place_change_would_keep() {
    let fixture = ServerFixture::new().await;
    let setup = [
        "CREATE DATABASE app",
        "CREATE TABLE app.t (id INT PRIMARY KEY, at DATETIME, day DATE AS (DATE(at)) STORED)",
        "SET sql_mode = 'ALLOW_INVALID_DATES'",
        "INSERT INTO app.t (id, at) VALUES (1, '2021-04-31 10:00:00')",
    ];
    let (process, _root) = fixture.start_writable(&setup).await;
    let mut copier = fixture.wait_for_root(&process).await;
    let copy = start_copy(&mut copier, "ADD INDEX (at)", "").await;
    let chunk = copy.copy_chunk(&mut copier, None, 10).await;
    chunk.expect("copy the row");
    let compared = copy.comparison().compare_range(&mut copier, None, 10).await;
    let (differences, _) = compared.expect("compare the row");
    let found: Vec<_> = differences.into_values().collect();
    assert_eq!(found, [RowDifference::Recomputed("day".to_owned())]);
    fixture.kill(&process).await;
}

#[tokio::test]
async fn recopies_row_whose_prefix_sorts_after_the_bound() {
    let fixture = ServerFixture::new().await;
    let setup = [
        "CREATE DATABASE app",
        "CREATE TABLE app.t (k VARCHAR(9) COLLATE utf8mb4_0900_ai_ci, v INT, PRIMARY KEY (k(2)))",
        // The first value is a sharp s followed by "az". It sorts before "ssb", but its prefix sorts after "ss".
        "INSERT INTO app.t VALUES (_utf8mb4 X'C39F617A', 1), ('ssb', 2), ('a', 3)",
    ];
    let (process, _root) = fixture.start_writable(&setup).await;
    let mut copier = fixture.wait_for_root(&process).await;
    let copy = start_copy(&mut copier, "MODIFY v BIGINT", "").await;
    let chunk = copy.copy_chunk(&mut copier, None, 10).await;
    chunk.expect("copy the rows");
    run(&mut copier, "UPDATE quorate_alter.t SET v = -1").await;
    let keys = BTreeSet::from([vec!["C39F617A".to_owned()], vec!["61".to_owned()]]);
    let bound = ["737362".to_owned()];
    let recopied = copy.recopy_rows(&mut copier, &keys, Some(&bound[..])).await;
    recopied.expect("copy the rows again");
    let differences = copy.comparison().compare_keys(&mut copier, &keys).await;
    assert!(differences.expect("compare the rows").is_empty());
    fixture.kill(&process).await;
}
