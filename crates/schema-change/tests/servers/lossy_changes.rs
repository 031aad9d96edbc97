//! An online schema change gives the same table as a plain `ALTER TABLE`, or is refused, also where the definition has
//! non-ASCII text and where rows hold invalid dates. Its cutover checks the definition.

use quorate_mysqld::AdminSession;
use quorate_schema_change::{
    AlterError, AlterTempSchemaSql, OnlineAlterRejectionReason, ShadowTableCopy,
};
use quorate_types::SchemaChangeSpec;

use crate::fixture::{ServerFixture, run, run_all};

const ADD_INDEX: &str = "ADD INDEX (k)";
const INVALID_DATES: &str = "ALLOW_INVALID_DATES";

/// Table definitions that `SHOW CREATE TABLE` may not print exactly. Each continues the statement
/// from `create_tables`.
const NON_ASCII_DEFINITIONS: &[&str] = &[
    "c VARCHAR(9), g VARCHAR(20) AS (CONCAT(c, '😀')) STORED)",
    "c VARCHAR(9), g VARCHAR(20) AS (CONCAT(c, 'ä')))",
    "c VARCHAR(9) CHARSET latin1, g VARCHAR(20) CHARSET latin1 AS (CONCAT(c, _latin1 X'E4')) STORED)",
    "c VARBINARY(9), g VARBINARY(20) AS (CONCAT(c, _binary X'FF80')) STORED)",
    "c VARCHAR(9), CHECK (c <> '😀'))",
    "c VARCHAR(9), CONSTRAINT z CHECK (c <> _latin1 X'E4') NOT ENFORCED, CHECK (c <> _binary X'FF80'))",
    "c VARCHAR(9) CHARACTER SET utf8mb4, f FLOAT DEFAULT 1.2345678, e ENUM('👍', '🔥') NOT NULL)",
    "c VARCHAR(9), INDEX ((CONCAT(c, '😀'))))",
    "c JSON DEFAULT (JSON_ARRAY('🔥')))",
    "c VARCHAR(9) CHARSET latin1 DEFAULT 'ä')",
    "c ENUM('ok', '👍') COMMENT 'why?')",
    "c SET('👍', '🔥'))",
    "c INT COMMENT 'größe')",
    "c CHAR(1) NOT NULL DEFAULT 'b') PARTITION BY LIST COLUMNS (c) (PARTITION p VALUES IN ('b', 'ä'))",
];

/// `SHOW CREATE TABLE` prints these exactly, in part as hexadecimal literals.
const EXACT_DEFINITIONS: &[&str] = &[
    "`größe?` INT DEFAULT 3, g INT AS (`größe?` + 1) STORED)",
    "c INT COMMENT 'it''s `ok?', INDEX (c) COMMENT 'why?') COMMENT 'why?'",
    "c VARCHAR(9) DEFAULT '😀')",
    "c VARCHAR(9) CHARSET utf16 DEFAULT '😀')",
    "c VARBINARY(9) DEFAULT X'FF80', d VARBINARY(9) DEFAULT (X'FF80'))",
    "c CHAR(1) NOT NULL DEFAULT '😀') PARTITION BY LIST COLUMNS (c) (PARTITION p VALUES IN ('😀'))",
    "c BINARY(1) NOT NULL DEFAULT X'FF') PARTITION BY LIST COLUMNS (c) (PARTITION p VALUES IN (X'FF'))",
];

const ZERO_DATES: &str = "STRICT_ALL_TABLES,NO_ZERO_DATE,NO_ZERO_IN_DATE";
const DATES: &str = "d DATE, dt DATETIME, s VARCHAR(20))";
const INVALID_ROW: &str = "SET d = '2020-02-31', dt = '2020-04-31 01:02:03', s = '2020-02-30'";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Refused,
    SameAsPlain,
    /// Both changes fail with this code and the same message.
    SameError(u16),
}

#[derive(Clone, Copy, Debug)]
struct Case {
    definition: &'static str,
    /// The `SET` clause of an `UPDATE` that runs before the change.
    update: &'static str,
    sql_mode: &'static str,
    change: &'static str,
    expected: Outcome,
}

fn definition_cases() -> Vec<Case> {
    let case = |definition, change, expected| Case {
        definition,
        update: "SET k = 1",
        sql_mode: "",
        change,
        expected,
    };
    let mut cases = Vec::new();
    for definition in NON_ASCII_DEFINITIONS.iter().chain(EXACT_DEFINITIONS) {
        cases.push(case(*definition, ADD_INDEX, Outcome::SameAsPlain));
    }
    for change in [
        "ADD g VARCHAR(20) AS (CONCAT(c, '😀')) STORED",
        "ADD CHECK (c <> _utf8mb4 X'F09F9880')",
        "MODIFY c ENUM('👍')",
    ] {
        cases.push(case("c VARCHAR(9))", change, Outcome::SameAsPlain));
    }
    // The next `ALTER TABLE` would convert the literal to latin1.
    let latin1 = "c VARCHAR(9) CHARSET latin1)";
    cases.push(case(latin1, "ADD CHECK (c <> 'a')", Outcome::Refused));
    let indexed = "c VARCHAR(9), INDEX ((CONCAT(c, 'a'))))";
    cases.push(case(
        indexed,
        "CONVERT TO CHARACTER SET latin1",
        Outcome::Refused,
    ));
    // The guard column does not fit into a row of this table.
    let wide = "c VARBINARY(65524))";
    cases.push(case(wide, ADD_INDEX, Outcome::Refused));
    cases
}

fn value_cases() -> Vec<Case> {
    use Outcome::{Refused, SameAsPlain, SameError};
    let (generated, text) = (
        "d DATE, dt DATETIME, s VARCHAR(20), g DATE AS (CAST(s AS DATE)) STORED)",
        "c CHAR(9), n INT)",
    );
    let (zero, long) = ("SET d = '0000-00-00'", "SET c = 'abc', n = 999");
    let (strict, widen) = ("STRICT_ALL_TABLES", "MODIFY k BIGINT");
    let date_key = "c DATE NOT NULL DEFAULT '2020-01-01') PARTITION BY KEY (c)";
    #[rustfmt::skip]
    let cases = [
        (DATES, INVALID_ROW, INVALID_DATES, "MODIFY d DATETIME", SameAsPlain),
        (DATES, INVALID_ROW, INVALID_DATES, "CHANGE dt renamed DATETIME(3)", SameAsPlain),
        (DATES, INVALID_ROW, INVALID_DATES, "MODIFY s DATE", SameAsPlain),
        (DATES, INVALID_ROW, INVALID_DATES, "ADD g DATETIME AS (d) STORED", SameAsPlain),
        (DATES, INVALID_ROW, INVALID_DATES, "ADD e DATE DEFAULT (CAST(s AS DATE))", SameAsPlain),
        (DATES, INVALID_ROW, INVALID_DATES, ADD_INDEX, SameAsPlain),
        (DATES, INVALID_ROW, INVALID_DATES, "MODIFY d DATE NOT NULL, MODIFY s TEXT", SameAsPlain),
        (DATES, INVALID_ROW, INVALID_DATES, "ADD e DATE DEFAULT '2020-02-03'", SameAsPlain),
        (generated, INVALID_ROW, INVALID_DATES, ADD_INDEX, Refused),
        (DATES, INVALID_ROW, "", "MODIFY d DATETIME", SameAsPlain),
        (DATES, INVALID_ROW, "", widen, SameAsPlain),
        (DATES, INVALID_ROW, strict, ADD_INDEX, SameAsPlain),
        (DATES, INVALID_ROW, strict, widen, SameError(1292)),
        (date_key, "SET c = '2020-02-31'", strict, ADD_INDEX, Refused),
        (date_key, "SET c = '0000-00-00'", ZERO_DATES, widen, Refused),
        (date_key, "SET c = '0000-00-00'", "NO_ZERO_IN_DATE", widen, SameAsPlain),
        (date_key, "SET c = '2020-02-29'", ZERO_DATES, widen, SameAsPlain),
        (DATES, zero, ZERO_DATES, ADD_INDEX, SameAsPlain),
        (DATES, zero, ZERO_DATES, widen, SameError(1292)),
        (text, long, "PAD_CHAR_TO_FULL_LENGTH", "MODIFY c VARCHAR(20)", Refused),
        (text, long, "PAD_CHAR_TO_FULL_LENGTH", "ADD g TEXT AS (CONCAT(c, 'x')) STORED", Refused),
        (DATES, zero, "PAD_CHAR_TO_FULL_LENGTH", widen, SameAsPlain),
        (text, long, strict, "MODIFY n TINYINT", SameError(1264)),
        (text, long, strict, "MODIFY c CHAR(2)", SameError(1265)),
        (text, "SET k = 1", strict, "MODIFY n INT NOT NULL", SameError(1138)),
        (text, "SET k = 1", strict, "MODIFY n BIGINT NOT NULL", SameError(1265)),
        (text, "SET k = 1", "", "MODIFY n INT NOT NULL", SameAsPlain),
    ];
    let to_case = |(definition, update, sql_mode, change, expected)| Case {
        definition,
        update,
        sql_mode,
        change,
        expected,
    };
    cases.map(to_case).into()
}

/// Creates `app.t` and `plain.t` with one row each.
async fn create_tables(root: &mut AdminSession, case: &Case) {
    // A unique key must contain the partitioning column.
    let key = match case.definition.contains("PARTITION BY") {
        true => "id, c",
        false => "id",
    };
    run(root, &format!("SET sql_mode = '{INVALID_DATES}'")).await;
    for table in ["app.t", "plain.t"] {
        let definition = case.definition;
        let statements = [
            &*format!("DROP TABLE IF EXISTS {table}"),
            &format!("CREATE TABLE {table} (id INT, k INT, PRIMARY KEY ({key}), {definition}"),
            &format!("INSERT INTO {table} (id) VALUES (1)"),
            &format!("UPDATE {table} {}", case.update),
        ];
        run_all(root, &statements).await;
    }
}

/// Inserts a row of defaults, and returns the table's definition and rows as raw bytes.
async fn snapshot(root: &mut AdminSession, table: &str) -> String {
    run(root, "SET sql_mode = ''").await;
    run(root, &format!("INSERT INTO {table} (id) VALUES (2)")).await;
    run(root, "SET character_set_results = binary").await;
    let definition = run(root, &format!("SHOW CREATE TABLE {table}")).await;
    let rows = run(root, &format!("SELECT * FROM {table} ORDER BY id")).await;
    run(root, "SET character_set_results = utf8mb4").await;
    format!("{:?} {:?}", definition.rows, rows.rows)
}

/// Returns the outcome of the online change, or how its result differs from that of the plain one.
async fn compare(
    root: &mut AdminSession,
    copier: &mut AdminSession,
    case: &Case,
) -> Result<Outcome, String> {
    let alteration = SchemaChangeSpec {
        schema: "app".to_owned(),
        table: "t".to_owned(),
        change: case.change.to_owned(),
        settings: [("sql_mode".to_owned(), case.sql_mode.to_owned())].into(),
    };
    let copy = match ShadowTableCopy::begin(copier, &alteration, 0, "").await {
        Ok(copy) => copy,
        Err(AlterError::Refused(_)) => return Ok(Outcome::Refused),
        Err(error) => return Err(format!("{error:?}")),
    };
    run(root, &format!("SET sql_mode = '{}'", case.sql_mode)).await;
    let sql = format!("ALTER TABLE plain.t {}", case.change);
    let plain = root.run("alter the plain table", &sql).await.err();
    let plain = plain.and_then(|error| error.server_error().cloned());
    let online = copy.copy_chunk(copier, None, 100).await.err();
    let online = online.map(|error| error.to_plain_alter_error("app").expect("a server error"));
    if online.is_some() || plain.is_some() {
        AlterTempSchemaSql::drop_all(copier)
            .await
            .expect("clean up");
        return match &online {
            Some(error) if online == plain => Ok(Outcome::SameError(error.code)),
            _ => Err(format!("online: {online:?}\n  plain: {plain:?}")),
        };
    }
    let compared = copy.comparison().compare_range(copier, None, 100).await;
    let (differences, _) = compared.expect("compare the rows");
    assert!(differences.is_empty(), "{case:?}: {differences:?}");
    copy.prepare_cutover(copier)
        .await
        .expect("prepare the cut-over");
    copy.cut_over(copier).await.expect("cut over");
    AlterTempSchemaSql::drop_all(copier)
        .await
        .expect("clean up");
    let online = snapshot(root, "app.t").await;
    let plain = snapshot(root, "plain.t").await;
    match online == plain {
        true => Ok(Outcome::SameAsPlain),
        false => Err(format!("online: {online}\n  plain: {plain}")),
    }
}

#[tokio::test]
async fn online_change_matches_plain_alter_or_is_refused() {
    let fixture = ServerFixture::new().await;
    let setup = [
        "SET NAMES utf8mb4",
        "CREATE DATABASE app CHARSET utf8mb4",
        "CREATE DATABASE plain CHARSET utf8mb4",
    ];
    let (process, mut root) = fixture.start_writable(&setup).await;
    let mut copier = fixture.wait_for_root(&process).await;
    ShadowTableCopy::prepare_session(&mut copier)
        .await
        .expect("prepare the copy session");
    let mut failures = Vec::new();
    for case in definition_cases().into_iter().chain(value_cases()) {
        create_tables(&mut root, &case).await;
        let outcome = compare(&mut root, &mut copier, &case).await;
        if outcome != Ok(case.expected) {
            failures.push(format!("{case:?}\n  {outcome:?}"));
        }
        let leftovers = AlterTempSchemaSql::read_leftovers(&mut copier).await;
        assert_eq!(leftovers.expect("list leftovers"), None, "{case:?}");
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    fixture.kill(&process).await;
}

/// Starts a change of `app.t` in strict mode.
async fn begin(copier: &mut AdminSession, change: &str) -> ShadowTableCopy {
    let alteration = SchemaChangeSpec {
        schema: "app".to_owned(),
        table: "t".to_owned(),
        change: change.to_owned(),
        settings: [("sql_mode".to_owned(), "STRICT_ALL_TABLES".to_owned())].into(),
    };
    let prepared = ShadowTableCopy::prepare_session(copier).await;
    prepared.expect("prepare the copy session");
    let copy = ShadowTableCopy::begin(copier, &alteration, 0, "").await;
    copy.expect("create the shadow table")
}

const FIVE_ROWS: [&str; 3] = [
    "CREATE DATABASE app",
    "CREATE TABLE app.t (id INT PRIMARY KEY, n INT)",
    "INSERT INTO app.t VALUES (10, 1), (20, 1), (30, 1), (40, 999), (50, NULL)",
];

#[tokio::test]
async fn row_numbers_count_from_the_start_of_the_table() {
    let fixture = ServerFixture::new().await;
    let (process, _root) = fixture.start_writable(&FIVE_ROWS).await;
    let mut copier = fixture.wait_for_root(&process).await;
    for (change, row) in [("MODIFY n TINYINT", 4), ("MODIFY n BIGINT NOT NULL", 5)] {
        let copy = begin(&mut copier, change).await;
        let first = copy.copy_chunk(&mut copier, None, 2).await;
        let after = first.expect("copy the first chunk").last_key;
        let second = copy.copy_chunk(&mut copier, after.as_deref(), 100).await;
        let error = second.expect_err(change).to_plain_alter_error("app");
        let message = error.expect("a server error").message;
        assert!(message.ends_with(&format!(" at row {row}")), "{message}");
    }
    fixture.kill(&process).await;
}

#[tokio::test]
async fn cutover_refuses_a_shadow_table_with_another_definition() {
    let fixture = ServerFixture::new().await;
    let (process, mut root) = fixture.start_writable(&FIVE_ROWS).await;
    let mut copier = fixture.wait_for_root(&process).await;
    let copy = begin(&mut copier, "MODIFY n BIGINT").await;
    run(&mut copier, "ALTER TABLE quorate_alter.t ADD INDEX (n)").await;
    let prepared = copy.prepare_cutover(&mut copier).await;
    prepared.expect("prepare the cutover");
    let result = copy.cut_over(&mut copier).await;
    let is_refused = matches!(
        result,
        Err(AlterError::Refused(
            OnlineAlterRejectionReason::DefinitionMismatch
        ))
    );
    assert!(is_refused, "{result:?}");
    assert_eq!(run(&mut root, "SELECT * FROM app.t").await.rows.len(), 5);
    fixture.kill(&process).await;
}
