//! Converts columns between all pairs of types, both by an online schema change and by a plain
//! `ALTER TABLE`. Either the values must match, or the online change must be refused.

use quorate_mysqld::AdminSession;
use quorate_schema_change::{AlterError, AlterTempSchemaSql, ShadowTableCopy};
use quorate_types::SchemaChangeSpec;

use crate::fixture::{ServerFixture, run};

const INTEGERS: &str = "0, 1, 3, -1, 69, 255, 2026, 20260102, 9223372036854775807";
const FRACTIONS: &str = "0, 1, 3, -0.5, 0.1, 2.5, 3.5, 1234.5678, 1e15, 1e-7, 16777217";
const TEXTS: &str = "'', '1', '3', ' 7', '2.5', '1e3', '12ab', 'a', 'A', 'a,b', 'grün ', '2026-01-02 03:04:05.678', \
                     '12:30', X'00'";
const TIMES: &str = "'2026-01-02 03:04:05.678', '1999-12-31 23:59:59.999', '1970-01-02', '0000-00-00', '2020-00-05'";
const JSON: &str = r#"'1', '"1"', '{"b": [1, 2.50], "a": null}', 'true'"#;

const TYPES: [(&str, &str); 28] = [
    ("TINYINT", INTEGERS),
    ("INT UNSIGNED", INTEGERS),
    ("INT(6) ZEROFILL", INTEGERS),
    ("BIGINT", INTEGERS),
    ("DECIMAL(3,0)", FRACTIONS),
    ("DECIMAL(20,4)", FRACTIONS),
    ("FLOAT", FRACTIONS),
    ("FLOAT(9,2)", FRACTIONS),
    ("DOUBLE", FRACTIONS),
    ("BIT(3)", INTEGERS),
    ("BIT(16)", INTEGERS),
    ("CHAR(4)", TEXTS),
    ("VARCHAR(40)", TEXTS),
    ("VARCHAR(40) CHARSET latin1", TEXTS),
    ("TEXT", TEXTS),
    ("MEDIUMTEXT", JSON),
    ("BINARY(6)", TEXTS),
    ("BLOB", TEXTS),
    ("ENUM('3', 'a', '1', 'b')", TEXTS),
    ("ENUM('b', '1', 'A')", TEXTS),
    ("SET('b', '3', 'a')", TEXTS),
    ("DATE", TIMES),
    ("DATETIME", TIMES),
    ("DATETIME(3)", TIMES),
    ("TIMESTAMP(1) NULL", TIMES),
    (
        "TIME(2)",
        "'03:04:05.678', '-838:59:59', '00:00:00', '25:00:00'",
    ),
    ("YEAR", "0, 1999, 2026"),
    ("JSON", JSON),
];

/// Creates two identical tables, each with one column of the given type for every entry of
/// [`TYPES`].
async fn create_tables(root: &mut AdminSession, (column_type, values): (&str, &str)) {
    let columns = (0..TYPES.len()).map(|index| format!(", c{index} {column_type}"));
    let columns: String = columns.collect();
    let rows = values.split(", ").scan(String::new(), |pending, part| {
        // A quoted value may contain a comma.
        *pending += part;
        let is_complete = pending.matches('\'').count() % 2 == 0;
        Some(if is_complete {
            Some(std::mem::take(pending))
        } else {
            *pending += ", ";
            None
        })
    });
    let rows = rows.flatten().enumerate();
    let rows =
        rows.map(|(id, value)| format!("({id}{})", format!(", {value}").repeat(TYPES.len())));
    let rows = rows.collect::<Vec<_>>().join(", ");
    for table in ["app.t", "app.twin"] {
        run(root, &format!("DROP TABLE IF EXISTS {table}")).await;
        let create = format!("CREATE TABLE {table} (id INT PRIMARY KEY{columns})");
        run(root, &create).await;
        run(root, &format!("INSERT INTO {table} VALUES {rows}")).await;
    }
}

/// Copies the table with these columns converted, and removes from `columns` those whose conversion
/// is refused. Returns the `ALTER TABLE` clauses that were used.
async fn copy_convertible(copier: &mut AdminSession, columns: &mut Vec<usize>) -> String {
    loop {
        let clauses = columns
            .iter()
            .map(|index| format!("MODIFY c{index} {}", TYPES[*index].0));
        let alteration = SchemaChangeSpec {
            schema: "app".to_owned(),
            table: "t".to_owned(),
            change: clauses.collect::<Vec<_>>().join(", "),
            // In strict mode, an error in one column would prevent comparing the others.
            settings: [("sql_mode".to_owned(), String::new())].into(),
        };
        let before = columns.len();
        match ShadowTableCopy::begin(copier, &alteration, 0, "").await {
            Ok(copy) => {
                copy.copy_chunk(copier, None, 100)
                    .await
                    .expect("copy the rows");
                let compared = copy.comparison().compare_range(copier, None, 100).await;
                let (differences, _) = compared.expect("compare the rows");
                assert!(differences.is_empty(), "false alarm: {differences:?}");
                run(copier, "COMMIT").await;
                return alteration.change;
            }
            Err(AlterError::Refused(reason)) => {
                let reason = reason.to_string();
                columns.retain(|index| !reason.contains(&format!("`c{index}`")));
                assert!(columns.len() < before, "{reason}");
            }
            Err(error) => panic!("{error:?}"),
        }
    }
}

#[tokio::test]
#[ignore = "long tier"]
async fn online_change_converts_values_like_plain_alter() {
    let fixture = ServerFixture::new().await;
    let (process, mut root) = fixture.start_writable(&["CREATE DATABASE app"]).await;
    let mut copier = fixture.wait_for_root(&process).await;
    ShadowTableCopy::prepare_session(&mut copier)
        .await
        .expect("prepare the copy session");
    let (mut compared, mut mismatches) = (0, Vec::new());
    for (from, values) in TYPES {
        create_tables(&mut root, (from, values)).await;
        // No `sql_mode` allows converting text that is not valid JSON to a JSON column.
        let is_convertible = |index: &usize| TYPES[*index].0 != "JSON" || values != TEXTS;
        let mut columns: Vec<_> = (0..TYPES.len()).filter(is_convertible).collect();
        let change = copy_convertible(&mut copier, &mut columns).await;
        run(&mut root, &format!("ALTER TABLE app.twin {change}")).await;
        for index in columns {
            let sql = format!(
                "SELECT GROUP_CONCAT(id, ': ', HEX(CONCAT(t.c{index})), ' for ', HEX(CONCAT(twin.c{index})) SEPARATOR ', '), \
                 COUNT(*) FROM quorate_alter.t RIGHT JOIN app.twin USING (id) \
                 WHERE NOT HEX(CONCAT(t.c{index})) <=> HEX(CONCAT(twin.c{index})) HAVING COUNT(*) > 0"
            );
            let differing = run(&mut root, &sql).await.rows;
            let differing = differing.first().map(|row| row.text(0).unwrap_or_default());
            mismatches
                .extend(differing.map(|rows| format!("{from} to {}: {rows}", TYPES[index].0)));
            compared += 1;
        }
        AlterTempSchemaSql::drop_all(&mut copier)
            .await
            .expect("clean up");
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    assert!(compared > 400, "only {compared} type pairs were compared");
    fixture.kill(&process).await;
}
