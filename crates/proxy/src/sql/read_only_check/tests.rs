//! Tests of the statements that the gate allows, and of the text that it sends for them.

use quorate_sql::ServerVersion;

use super::*;

const DIALECT: SqlDialect = SqlDialect {
    version: ServerVersion::Exact(80402),
    ..SqlDialect::DEFAULT
};

#[test]
fn sends_its_own_keywords() {
    let cases: &[(&[u8], GuardedKind, &[u8])] = &[
        (b"/* a */ select /*+ b */ 1", Plain, b"SELECT /*+ b */ 1"),
        (b"-- a\n(select * from t)", Query, b"(select * from t)"),
        (b"select 1 from dual", Plain, b"SELECT 1 from dual"),
        (b"\xa0call\xa0p()", Program, b"CALL\xa0p()"),
        (b"/*!99999 SELECT */ CALL p()", Program, b"CALL p()"),
        (b"/*!80000 EXECUTE s */", Program, b"/*! EXECUTE s */"),
        (
            b"/*! DROP */ TEMPORARY TABLE t",
            TemporaryTable,
            b"DROP TEMPORARY TABLE t",
        ),
        (
            b"/*!40101 SET # a\n NAMES x */",
            Plain,
            b"/*! SET NAMES x */",
        ),
        (
            b"SET @a = f(1, @@global.b)",
            Plain,
            b"SET @a = f(1, @@global.b)",
        ),
        (
            b"FLUSH /*!40101 LOCAL */ TABLES",
            Plain,
            b"FLUSH LOCAL TABLES",
        ),
        (b"flush table t", Plain, b"FLUSH LOCAL TABLE t"),
        (b"start transaction read only", Begin, b"BEGIN"),
        (
            b"show count(*) errors",
            Diagnostics,
            b"SHOW COUNT(*) errors",
        ),
        (b"select row_count() ", Diagnostics, b"select row_count()"),
        (
            b"select row_count(), f()",
            Plain,
            b"SELECT row_count(), f()",
        ),
        (b"/*!99999 DROP TABLE t */", Plain, b"/**/"),
    ];
    for &(text, kind, sent) in cases {
        let expected = ReadOnlySessionStatement {
            kind,
            text: sent.to_vec(),
        };
        let parsed = ReadOnlySessionStatement::parse(text, DIALECT);
        assert_eq!(parsed, Some(expected), "{}", text.escape_ascii());
    }
}

#[test]
fn rejects_every_other_form() {
    let cases: &[&[u8]] = &[
        b"START TRANSACTION READ /* a */ WRITE",
        b"START TRANSACTION READ\xffWRITE",
        b"CREATE TABLE t (a INT) START TRANSACTION",
        b"CREATE /*!99999 TEMPORARY */ TABLE t (a INT)",
        b"XA COMMIT 'a'",
        b"ANALYZE TABLE t",
        b"FLUSH PRIVILEGES",
        b"BINLOG 'a'",
        b"SET /*! DEFAULT */ ROLE r TO u",
        b"SET\xa0DEFAULT\xa0ROLE r TO u",
        b"SET \xffDEFAULT ROLE r TO u",
        b"SET @a = 1, GLOBAL b = 2",
        b"SET @@PERSIST.b = 2",
        b"SET `gtid_next` = 'a'",
        b"\xffCALL p()",
        b"; SELECT 1",
    ];
    for text in cases {
        let parsed = ReadOnlySessionStatement::parse(text, DIALECT);
        assert_eq!(parsed, None, "{}", text.escape_ascii());
    }
}

#[test]
fn splits_at_the_first_semicolon_token() {
    let text = trim_terminators(b"DO ';' /* ; */; DO 2 ;\n; ");
    let (first, rest) = split_first_statement(text, DIALECT);
    assert_eq!(first, b"DO ';' /* ; */");
    assert_eq!(rest, Some(&b" DO 2"[..]));
    assert!(!has_ambiguous_end("DO 'é', '\\n'".as_bytes()));
    assert!(has_ambiguous_end(b"DO '\x95\\'") && has_ambiguous_end(b"DO \"a\\\""));
}
