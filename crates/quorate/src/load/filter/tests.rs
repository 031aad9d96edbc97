//! Tests which statements of a dump reach the client, and which dumps count as complete.

use super::*;

fn filter(dump: &str) -> anyhow::Result<(String, DumpFilter)> {
    let (mut filter, mut out) = (DumpFilter::default(), Vec::new());
    (filter.schema, filter.is_dialect_confirmed) = (DefaultSchema::Other, true);
    filter.copy(&mut dump.as_bytes(), &mut out, 0)?;
    Ok((String::from_utf8(out)?, filter))
}

#[test]
fn skips_only_what_concerns_the_source_or_the_mysql_schema() {
    let parts = [
        (true, "/*!50503 SET NAMES utf8mb4 */;"),
        (
            false,
            "\n/*!50606 SET GLOBAL INNODB_STATS_AUTO_RECALC=OFF */;",
        ),
        (
            false,
            "\nSET @@SESSION.SQL_LOG_BIN= 0; set  global a = 1, b = 2; SET sql_log_bin = 0\\g",
        ),
        (
            false,
            "\nSET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ 'a:1-5,\nb:1-9';",
        ),
        (false, "\nCHANGE REPLICATION SOURCE TO SOURCE_LOG_POS=157;"),
        (
            true,
            "\nINSERT INTO t VALUES ('\\';\nSET GLOBAL a = 1;\nUSE mysql;\nDELIMITER x\n', `mysql`.f());",
        ),
        (
            true,
            "\n/* ;\nSET GLOBAL a = 1; */ DO 1; -- it's\nDELIMITER $$\n",
        ),
        (
            true,
            "CREATE PROCEDURE p() BEGIN DO 1;\nSET GLOBAL a = 1;\nEND$$\r\ndelimiter ;\r\n",
        ),
        (
            false,
            "/*!40000 DROP DATABASE IF EXISTS `mysql`*/; CREATE DATABASE /*!32312 IF NOT EXISTS*/ mysql;",
        ),
        (
            false,
            "\nREPLACE INTO `mysql` . user VALUES (1); TRUNCATE mysql.db;",
        ),
        (false, "\nuse mysql\nDROP TABLE user;"),
        (
            true,
            "\nINSERT INTO shop.t VALUES (1); SET NAMES latin1; CREATE DATABASE shop;\nUSE `shop`; DROP TABLE t;",
        ),
        (true, "\nUSE `mysql2 old`; DROP TABLE t;\nwarnings\n"),
        (false, "CREATE DEFINER=`a`@`%` PROCEDURE mysql.p() DO 0;"),
        (
            false,
            "\n\\u mysql\nDELETE FROM user; CREATE INDEX i ON user (a);",
        ),
        (
            true,
            "CREATE OR REPLACE VIEW shop.v AS SELECT 1; CREATE UNIQUE INDEX i ON shop.t (a);",
        ),
    ];
    let breaks = |text: &str| "\n".repeat(text.matches('\n').count());
    let expected = parts.map(|(is_kept, text)| {
        if is_kept {
            text.to_owned()
        } else {
            breaks(text)
        }
    });
    let (passed, filter) = filter(&parts.map(|(_, text)| text).concat()).unwrap();
    assert_eq!(passed, expected.concat());
    assert!(filter.has_skipped_mysql_schema);
}

#[test]
fn refuses_what_it_can_neither_skip_nor_run() {
    for dump in [
        "DROP TABLE t, mysql.user;",
        "SET @a = 1, GLOBAL b = 2;",
        "USE MySQL;",
        "UPDATE t, mysql.db SET a = 1;",
    ] {
        assert!(filter(dump).is_err(), "{dump}");
    }
}

#[test]
fn statement_may_span_several_reads() {
    let insert = format!(
        "INSERT INTO t VALUES ('{}');",
        "\\'\nSET GLOBAL a = 1;".repeat(200_000)
    );
    let (passed, _) = filter(&format!("{insert}SET GLOBAL a = 1;{insert}")).unwrap();
    assert!(passed == insert.repeat(2));
}

#[test]
fn every_shorter_dump_is_incomplete() {
    const ROWS: &str = "INSERT INTO t VALUES ('\n-- Dump completed\n'),(2);\n";
    for (header, footer) in [
        (
            "/*M!999999\\- enable the sandbox mode */\n-- MariaDB dump 10.19\n",
            "-- Dump completed",
        ),
        (
            "-- MySQL dump 10.13\nDO 0;\n-- Dump completed\n-- MySQL dump 10.13\n",
            "-- Dump completed",
        ),
        (
            "-- Dump created by MySQL pump utility\n",
            "-- Dump end time",
        ),
        (
            "/*\n Navicat Premium\n*/\nSET FOREIGN_KEY_CHECKS = 0;\n",
            "SET FOREIGN_KEY_CHECKS = 1;",
        ),
        (
            "/*!40101 SET @OLD_SQL_MODE=@@SQL_MODE */;\n",
            "/*!40101 SET SQL_MODE=IFNULL(@OLD_SQL_MODE, '') */;",
        ),
        ("LOCK TABLES t WRITE;\n", "UNLOCK TABLES;"),
        ("START TRANSACTION;\nDELETE FROM t;\n", "COMMIT;"),
        ("SET autocommit = 0;\nDELETE FROM t;\n", "COMMIT;"),
    ] {
        let dump = [header, ROWS, footer].concat();
        for len in (header.len()..=dump.len()).chain([0]) {
            let problem = filter(&dump[..len]).unwrap().1.completeness.problem();
            assert_eq!(
                problem.is_none(),
                len == dump.len(),
                "{}: {problem:?}",
                &dump[..len]
            );
        }
    }
    assert_eq!(filter("DO 1;DELETE FROM t").unwrap().0, "DO 1;");
}

#[test]
fn switching_keys_becomes_a_commit() {
    for (statement, is_replaced) in [
        ("/*!40000 ALTER TABLE `t` DISABLE KEYS */;", true),
        ("alter table t enable keys;", true),
        ("ALTER TABLE t DISABLE KEYS, ADD c INT;", false),
        ("ALTER TABLE t DROP `keys`;", false),
    ] {
        let (out, _) = filter(statement).unwrap();
        let expected = if is_replaced {
            "COMMIT AND NO CHAIN NO RELEASE ;"
        } else {
            statement
        };
        assert_eq!(out, expected);
    }
}

#[test]
fn sql_modes_of_mysql_5_7_are_removed_only_from_sql_mode() {
    let dump = |modes: &str| {
        format!(
            "/*!50003 SET sql_mode = '{modes}' */ ;\nSET @a = 'NO_KEY_OPTIONS', @@SESSION.SQL_MODE='{modes}';\n\
             UPDATE t SET sql_mode = 'NO_KEY_OPTIONS';"
        )
    };
    for (old, new) in [
        ("NO_AUTO_CREATE_USER", ""),
        (
            "ANSI_QUOTES,NO_KEY_OPTIONS,NO_AUTO_CREATE_USER,STRICT_ALL_TABLES",
            "ANSI_QUOTES,STRICT_ALL_TABLES",
        ),
    ] {
        assert_eq!(filter(&dump(old)).unwrap().0, dump(new));
    }
}
