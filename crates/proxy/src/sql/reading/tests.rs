//! Tests of statement analysis.

use super::*;

fn read(text: &str) -> Reading {
    Reading::of(text.as_bytes(), true)
}

fn of(text: &str) -> (Fate, Leaves) {
    let Reading { fate, leaves, .. } = read(text);
    (fate, leaves)
}

#[test]
fn plain_statements_leave_nothing() {
    for text in [
        "SELECT * FROM t WHERE a = ':=' AND b = @x AND get_lockers > 1",
        "(SELECT 1) UNION (SELECT 2)",
        "/* app */ insert INTO t (a) VALUES ('it\\'s; temporary')",
        "SELECT @@version_comment LIMIT 1;",
        "SELECT /*!40001 SQL_NO_CACHE */ 1",
        "ROLLBACK TO SAVEPOINT s",
        "SELECT * INTO OUTFILE '/tmp/x' FROM t",
    ] {
        assert_eq!(of(text), (Fate::Rows, Leaves::Nothing), "{text}");
    }
    for (text, fate) in [
        ("COMMIT", Fate::Commit),
        ("commit work ;", Fate::Commit),
        ("COMMIT AND CHAIN", Fate::Unknown),
        ("ROLLBACK", Fate::Rollback),
        ("rollback release", Fate::Unknown),
        ("BEGIN", Fate::Unknown),
        ("START TRANSACTION READ ONLY", Fate::Unknown),
        ("CREATE TABLE t (a INT)", Fate::Unknown),
    ] {
        assert_eq!(of(text), (fate, Leaves::Nothing), "{text}");
    }
    let (_, leaves) = of("USE `shop`");
    assert_eq!(leaves, Leaves::Setting(Setting::of("database")));
}

#[test]
fn what_no_other_server_has_is_named() {
    for text in [
        "SELECT SQL_CALC_FOUND_ROWS @a := 1",
        "SELECT @a := GET_LOCK('a', 1), GET_LOCK('b', 1)",
        "SELECT `get_lock`('a', 1)",
        "DO GET_LOCK('a', 1)",
        "CREATE /**/ TEMPORARY TABLE t SELECT 1",
        "SET @a = 1; SELECT SQL_CALC_FOUND_ROWS a FROM t",
        "SELECT /*!99999 SQL_NO_CACHE */ 1",
        "SELECT 1; CALL p()",
        "LOCK TABLES t READ",
        "FLUSH TABLES WITH READ LOCK",
        "XA START 'x'",
        "HANDLER t OPEN",
        "PREPARE s FROM 'SELECT 1'",
        "START REPLICA",
        "FROBNICATE",
        "a_word_that_is_longer_than_all",
        "'text'",
    ] {
        let leaves = of(text).1;
        let is_state = matches!(leaves, Leaves::State(_) | Leaves::Held(Held::Takes(..)));
        assert!(is_state, "{text}");
    }
    assert_eq!(of("DELETE FROM t; COMMIT").0, Fate::Unknown);
    assert_eq!(of("CALL p(1)"), (Fate::Unknown, Leaves::Nothing));
    let variable = BTreeSet::from([b"@a".to_vec()]);
    assert_eq!(of("CALL p(@a)").1, Leaves::Variables(variable));
    let (_, leaves) = of("SELECT SQL_CALC_FOUND_ROWS a FROM t LIMIT 1");
    assert!(matches!(leaves, Leaves::ForNext(_)));
}

#[test]
fn each_of_several_statements_leaves_its_own() {
    let leaves = |text: &str| of(text).1;
    for text in [
        "INSERT INTO t VALUES (';'); SELECT 1;",
        "BEGIN; DELETE FROM t; COMMIT",
        "CREATE PROCEDURE p() BEGIN DECLARE a INT; SELECT 1; END",
        "create definer=`a`@`%` trigger t before insert on t for each row begin set new.a = 1; end;",
    ] {
        assert_eq!(of(text), (Fate::Unknown, Leaves::Nothing), "{text}");
    }
    let both = leaves("SET NAMES latin1; /* ; */ SELECT GET_LOCK('a', 1)");
    let expected = vec![
        (b"SET NAMES latin1".to_vec(), leaves("SET NAMES latin1")),
        (
            b" /* ; */ SELECT GET_LOCK('a', 1)".to_vec(),
            leaves("SELECT GET_LOCK('a', 1)"),
        ),
    ];
    assert_eq!(both, Leaves::Each(expected));
    let hidden = leaves("CREATE PROCEDURE p() BEGIN SELECT 1; END; DO GET_LOCK('a', 1)");
    assert_ne!(hidden, Leaves::Nothing);
}

#[test]
fn what_is_made_of_several_statements_may_be_half_done() {
    for text in [
        "USE other; SELECT * FROM missing",
        "SET time_zone = '+05:00'; SELECT * FROM missing",
        "EXECUTE s",
        "INSERT INTO t VALUES (3, GET_LOCK('a', 0))",
    ] {
        let half_done = of(text).1.half_done();
        assert!(matches!(half_done, Leaves::State(_)), "{text}");
    }
    for text in [
        "INSERT INTO t VALUES (1)",
        "SELECT GET_LOCK('a', 1)",
        "LOCK TABLES t READ",
    ] {
        assert_eq!(of(text).1.half_done(), Leaves::Nothing, "{text}");
    }
    let leaves = of("SELECT @a := 1, MAX(a) FROM t").1;
    assert_eq!(leaves.half_done(), leaves);
}

#[test]
fn only_plain_reads_may_be_executed_twice() {
    for (text, reads) in [
        ("SELECT 'for update' FROM t", true),
        ("(SELECT 1) UNION (SELECT 2)", true),
        ("show tables", true),
        ("SELECT * FROM t FOR UPDATE", false),
        ("SELECT * FROM t LOCK IN SHARE MODE", false),
        ("SELECT 1 INTO OUTFILE 'f'", false),
        ("WITH a AS (SELECT 1) DELETE FROM t", false),
        ("RENAME TABLE a TO b", false),
        ("INSERT INTO t SELECT 1", false),
        ("SELECT 1;", true),
        ("SELECT 1; DROP TABLE t", false),
    ] {
        assert_eq!(read(text).only_reads, reads, "{text}");
    }
}

#[test]
fn variables_are_named_whose_values_only_the_server_knows() {
    for (text, names) in [
        ("SELECT @a := 1", &["@a"][..]),
        (
            "SELECT @r := @r + 1, @s FROM t, (SELECT @r := 0) v",
            &["@r"],
        ),
        (
            "SELECT a, b INTO @a, @`b c` FROM t WHERE d = @d",
            &["@a", "@`b c`"],
        ),
        ("LOAD DATA INFILE 'f' INTO TABLE t (@a, b)", &["@a"]),
        ("SET @now = NOW()", &["@now"]),
        ("SET @a = 1, @N = (SELECT COUNT(*) FROM t)", &["@a", "@n"]),
        ("SET @a = CURRENT_TIMESTAMP", &["@a"]),
        ("SET @a = LAST_INSERT_ID()", &["@a"]),
        ("SET @a = @@hostname", &["@a"]),
        ("SET @a = (@b := 5)", &["@a", "@b"]),
    ] {
        let names = names.iter().map(|name| name.as_bytes().to_vec());
        assert_eq!(of(text).1, Leaves::Variables(names.collect()), "{text}");
    }
    for text in ["SET @a = GET_LOCK('a', 1)", "SET @a = NOW(), sql_mode = ''"] {
        assert!(matches!(of(text).1, Leaves::State(_)), "{text}");
    }
}

#[test]
fn questions_about_the_last_statement_are_recognised() {
    let asks = |text: &str| read(text).asks_about_the_last;
    for text in [
        "SHOW WARNINGS",
        "show count(*) errors",
        "SELECT FOUND_ROWS()",
        "SELECT ROW_COUNT() AS n",
        "SELECT @@session.warning_count",
        "GET DIAGNOSTICS @n = ROW_COUNT",
    ] {
        assert!(asks(text), "{text}");
    }
    for text in [
        "SHOW TABLES",
        "SELECT warnings FROM t",
        "SELECT 'row_count'",
    ] {
        assert!(!asks(text), "{text}");
    }
}

#[test]
fn only_statements_without_tables_tell_nothing_of_them() {
    let tells = |text: &str| read(text).tells_of_tables;
    for text in [
        "",
        "SET NAMES utf8mb4",
        "SET @a = 1, time_zone = '+01:00'",
        "USE shop",
        "START TRANSACTION READ ONLY",
        "COMMIT",
        "SELECT @@version_comment LIMIT 1",
        "SELECT CONNECTION_ID(), DATABASE(), 'from'",
        "SHOW SESSION VARIABLES LIKE 'sql_mode'",
        "SHOW WARNINGS",
    ] {
        assert!(!tells(text), "{text}");
    }
    for text in [
        "SELECT a FROM t",
        "SELECT price(5)",
        "SELECT `lower`(5)",
        "SELECT GET_LOCK('a', 1)",
        "SET @a = (SELECT MAX(a) FROM t)",
        "SET @a = last_price()",
        "UPDATE t SET a = 1",
        "SHOW TABLES",
        "CALL p()",
        "TABLE t",
        "SELECT 1; SELECT a FROM t",
        "SELECT /*!99999 a FROM t */ 1",
    ] {
        assert!(tells(text), "{text}");
    }
}
