//! Converts columns between all pairs of types, both by an online schema change and by a plain
//! `ALTER TABLE`. Either the values must match, or the online change must be refused.

mod story;

use quorate_mysqld::{AlterError, OwnSchema, Session, TableCopy};
use quorate_types::Alteration;
use story::{Story, run};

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
async fn make(root: &mut Session, (kind, values): (&str, &str)) {
    let columns = (0..TYPES.len()).map(|at| format!(", c{at} {kind}"));
    let columns: String = columns.collect();
    let rows = values.split(", ").scan(String::new(), |open, part| {
        // A quoted value may contain a comma.
        *open += part;
        let is_whole = open.matches('\'').count() % 2 == 0;
        Some(if is_whole {
            Some(std::mem::take(open))
        } else {
            *open += ", ";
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
async fn copy(copier: &mut Session, columns: &mut Vec<usize>) -> String {
    loop {
        let clauses = columns
            .iter()
            .map(|at| format!("MODIFY c{at} {}", TYPES[*at].0));
        let alteration = Alteration {
            schema: "app".to_owned(),
            table: "t".to_owned(),
            change: clauses.collect::<Vec<_>>().join(", "),
            // In strict mode, an error in one column would prevent comparing the others.
            settings: [("sql_mode".to_owned(), String::new())].into(),
        };
        let before = columns.len();
        match TableCopy::begin(copier, &alteration, 0, "").await {
            Ok(copy) => {
                copy.copy(copier, None, 100).await.expect("copy the rows");
                run(copier, "COMMIT").await;
                return alteration.change;
            }
            Err(AlterError::Refused(why)) => {
                columns.retain(|at| !why.contains(&format!("`c{at}`")));
                assert!(columns.len() < before, "{why}");
            }
            Err(error) => panic!("{error:?}"),
        }
    }
}

#[tokio::test]
async fn a_copy_converts_values_as_alter_table_does() {
    let story = Story::begin().await;
    let (process, mut root) = story.writable(&["CREATE DATABASE app"]).await;
    let mut copier = story.root(&process).await;
    TableCopy::prepare(&mut copier).await.expect("prepare the copy session");
    let (mut compared, mut wrong) = (0, Vec::new());
    for (from, values) in TYPES {
        make(&mut root, (from, values)).await;
        // No `sql_mode` allows converting text that is not valid JSON to a JSON column.
        let may_be = |at: &usize| TYPES[*at].0 != "JSON" || values != TEXTS;
        let mut columns: Vec<_> = (0..TYPES.len()).filter(may_be).collect();
        let change = copy(&mut copier, &mut columns).await;
        run(&mut root, &format!("ALTER TABLE app.twin {change}")).await;
        for at in columns {
            let sql = format!(
                "SELECT GROUP_CONCAT(id, ': ', HEX(CONCAT(t.c{at})), ' for ', HEX(CONCAT(twin.c{at})) SEPARATOR ', '), \
                 COUNT(*) FROM quorate_alter.t RIGHT JOIN app.twin USING (id) \
                 WHERE NOT HEX(CONCAT(t.c{at})) <=> HEX(CONCAT(twin.c{at})) HAVING COUNT(*) > 0"
            );
            let other = run(&mut root, &sql).await.rows;
            let other = other.first().map(|row| row.text(0).unwrap_or_default());
            wrong.extend(other.map(|rows| format!("{from} to {}: {rows}", TYPES[at].0)));
            compared += 1;
        }
        OwnSchema::remove(&mut copier).await.expect("clean up");
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(compared > 400, "only {compared} type pairs were compared");
    story.kill(&process).await;
}
