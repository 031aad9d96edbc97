//! Tests of parsing statements that can commit on their own.

use super::*;

fn parse(text: &str) -> Option<AutocommitStatement> {
    AutocommitStatement::parse(text.as_bytes(), SqlDialect::DEFAULT)
}

fn table(name: &str) -> TableName {
    let (schema, name) = match name.split_once('.') {
        Some((schema, name)) => (Some(schema.as_bytes().to_vec()), name),
        None => (None, name),
    };
    TableName {
        schema,
        name: name.as_bytes().to_vec(),
    }
}

#[test]
fn finds_target_table_of_update_and_delete() {
    for (text, name) in [
        ("UPDATE t SET a = 1, b = 2 WHERE c IN (SELECT 1)", "t"),
        ("update `shop`.`or``ders` AS o set o.a = ?", "shop.or`ders"),
        ("UPDATE t o SET o.a = 1 LIMIT 1;", "t"),
    ] {
        assert_eq!(
            parse(text),
            Some(AutocommitStatement::Update(table(name))),
            "{text}"
        );
    }
    for (text, name) in [
        ("DELETE FROM t", "t"),
        ("DELETE FROM shop.t WHERE a = 1", "shop.t"),
        ("DELETE FROM t AS a ORDER BY b LIMIT 5", "t"),
        ("/* app */ delete from t x where x.a = ?", "t"),
    ] {
        assert_eq!(
            parse(text),
            Some(AutocommitStatement::Delete(table(name))),
            "{text}"
        );
    }
}

#[test]
fn rejects_statements_with_unpredictable_response() {
    for text in [
        "UPDATE t, u SET t.a = 1",
        "UPDATE t JOIN u SET t.a = 1",
        "UPDATE IGNORE t SET a = 1",
        "UPDATE t SET a = 1; DELETE FROM t",
        "DELETE t FROM t JOIN u",
        "DELETE FROM t USING t JOIN u",
        "DELETE FROM t, u USING t JOIN u",
        "DELETE IGNORE FROM t",
        "INSERT IGNORE INTO t VALUES (1)",
        "INSERT INTO t (SELECT 1)",
        "INSERT INTO 't' VALUES (1)",
        "LOAD DATA INFILE 'f' INTO TABLE t",
        "DROP DATABASE d",
        "DROP TABLE a, b",
        "ALTER TABLE t ADD a INT",
        "ALTER TABLE t REORGANIZE PARTITION p INTO (PARTITION q), ALGORITHM=INPLACE",
        "CREATE INDEX i ON t (a)",
        "CREATE UNIQUE INDEX i ON t (a) ALGORITHM = COPY",
        "DROP INDEX i ON t",
        "CREATE USER u IDENTIFIED BY RANDOM PASSWORD",
        "CREATE SERVER s FOREIGN DATA WRAPPER mysql OPTIONS (HOST 'h')",
        "ANALYZE TABLE t",
        "CALL p()",
        "SELECT f()",
        "INSERT",
        "INSERT INTO t VALUES (1",
        "UPDATE",
        "",
    ] {
        assert_eq!(parse(text), None, "{text}");
    }
}

#[test]
fn ddl_has_fixed_row_count() {
    for (text, rows) in [
        ("CREATE TABLE t (a INT)", 0),
        ("CREATE OR REPLACE VIEW v AS SELECT 1", 0),
        (
            "CREATE DEFINER = a@b TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET NEW.a = 1",
            0,
        ),
        ("DROP TABLE IF EXISTS t", 0),
        ("TRUNCATE t", 0),
        ("RENAME TABLE a TO b, c TO d", 0),
        ("GRANT SELECT ON *.* TO u", 0),
        ("DROP USER u, v", 0),
        ("CREATE DATABASE d", 1),
        ("ALTER SCHEMA d CHARACTER SET utf8mb4", 1),
        ("ALTER TABLE t ADD a INT, ALGORITHM=INSTANT", 0),
        ("CREATE INDEX i ON t (a) ALGORITHM INPLACE", 0),
    ] {
        assert_eq!(parse(text), Some(AutocommitStatement::Ddl(rows)), "{text}");
    }
}

#[test]
fn parses_insert_columns_and_values() {
    use AutoIncrementValue::{Explicit, Generated, Negative, Unknown};
    use InsertValues::{MultiRow, SingleRow};
    let insert = |text: &str| match parse(text) {
        Some(AutocommitStatement::Insert(insert)) => insert,
        other => panic!("{text}: {other:?}"),
    };
    let columns =
        |names: &[&str]| Some(names.iter().map(|name| name.as_bytes().to_vec()).collect());
    for (text, names, values, may_update) in [
        (
            "INSERT INTO t VALUES (NULL, 5, -5, f(1, 2), 0, 00, ?)",
            None,
            SingleRow(vec![
                Generated, Explicit, Negative, Unknown, Generated, Unknown, Unknown,
            ]),
            false,
        ),
        (
            "insert t (`a`, b) value (DEFAULT, 'x')",
            columns(&["a", "b"]),
            SingleRow(vec![Generated, Unknown]),
            false,
        ),
        (
            "INSERT INTO t () VALUES ()",
            columns(&[]),
            SingleRow(vec![]),
            false,
        ),
        (
            "INSERT INTO t SET a = 5, b = NULL",
            columns(&["a", "b"]),
            SingleRow(vec![Explicit, Generated]),
            false,
        ),
        (
            "INSERT INTO t (a, b, c) VALUES (1, 2, f()), (NULL, 3, 4)",
            columns(&["a", "b", "c"]),
            MultiRow(vec![Generated, Explicit, Unknown]),
            false,
        ),
        (
            "INSERT INTO t (a) SELECT a FROM u",
            columns(&["a"]),
            InsertValues::FromQuery,
            false,
        ),
        (
            "INSERT INTO t (a) VALUES (1) ON DUPLICATE KEY UPDATE a = 2",
            columns(&["a"]),
            SingleRow(vec![Explicit]),
            true,
        ),
        (
            "REPLACE INTO t (a) VALUES (1)",
            columns(&["a"]),
            SingleRow(vec![Explicit]),
            true,
        ),
    ] {
        let expected = InsertStatement {
            table: table("t"),
            columns: names,
            values,
            may_update,
            replaces: text.starts_with("REPLACE"),
        };
        assert_eq!(insert(text), expected, "{text}");
    }
}

proptest::proptest! {
    #[test]
    fn arbitrary_text_does_not_panic(text in "[(),.;=a-c`'?0 -]{0,40}", verb in 0..4_usize) {
        let verb = ["INSERT ", "UPDATE ", "DELETE FROM ", "CREATE "][verb];
        let _ = parse(&format!("{verb}{text}"));
    }
}
