//! Tests of the routing rules for read/write splitting.

use super::*;

#[track_caller]
fn all(place_of_all: Place, texts: &[&str]) {
    for text in texts {
        assert_eq!(place(text.as_bytes(), true), place_of_all, "{text}");
    }
}

#[test]
fn what_only_reads_tables_goes_to_a_replica() {
    all(
        Place::Replica,
        &[
            "SELECT * FROM t",
            " \n/* app:shop */ select a, 'for update' FROM t WHERE b IN (1, 2) -- into\n;",
            "(SELECT a FROM t) UNION (SELECT b FROM u) ORDER BY 1 LIMIT 5",
            "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5) SELECT * FROM n",
            "TABLE t ORDER BY a",
            "SELECT SQL_CALC_FOUND_ROWS a FROM t LIMIT 1",
            "SELECT COUNT(*), MAX(`a`), GROUP_CONCAT(DISTINCT b SEPARATOR ';') FROM shop.t GROUP BY c HAVING (COUNT(*) > 1)",
            "SELECT CAST(a AS DECIMAL(10, 2)) FROM t FORCE INDEX (i) WHERE MATCH (b) AGAINST ('x')",
            "SELECT a FROM t WHERE name = 'mysql' AND at > NOW() - INTERVAL (2) DAY",
            "SELECT a FROM t WHERE kind = 'update' AND `into` = \"delete\"",
            "SELECT /*+ MAX_EXECUTION_TIME(100) */ a FROM t",
            "SELECT share, updates FROM t",
        ],
    );
}

#[test]
fn what_may_write_lock_or_depend_on_its_session_stays_on_the_primary() {
    all(
        Place::Primary,
        &[
            "",
            "/* nothing */ -- at all",
            ";",
            "INSERT INTO t SELECT * FROM u",
            "EXPLAIN SELECT * FROM t",
            "SHOW TABLES",
            "SELECT 1",
            "SELECT NOW(), DATABASE()",
            "VALUES ROW(1, 2)",
            "SELECT a FROM t FOR UPDATE",
            // ProxySQL issue 2440: its pattern expected `FOR UPDATE` at the end of the text.
            "SELECT a FROM t ORDER BY a LIMIT 1 FOR UPDATE /*application:marketplace*/",
            "SELECT a FROM t FOR /**/ SHARE SKIP LOCKED",
            "SELECT a FROM t LOCK IN SHARE MODE",
            "SELECT a INTO @a FROM t",
            "SELECT a FROM t INTO OUTFILE '/tmp/a'",
            "WITH x AS (SELECT 1) UPDATE t SET a = 1",
            "WITH x AS (SELECT 1) DELETE FROM t",
            "SELECT a FROM t; DELETE FROM t",
            "SELECT a FROM t WHERE b = @b",
            "SELECT @@server_id FROM t",
            "SELECT @n := @n + 1 FROM t",
            "SELECT /*!50000 a INTO @a */ FROM t",
            "SELECT $$ a $$ FROM t",
        ],
    );
}

#[test]
fn functions_are_known_or_stay_on_the_primary() {
    all(
        Place::Primary,
        &[
            "SELECT charge(a) FROM t",
            "SELECT charge /**/ (a) FROM t",
            // With a gap before the parenthesis, the name refers to a stored function.
            "SELECT count (a) FROM t",
            "SELECT MAX/**/(a) FROM t",
            "SELECT shop.charge(a) FROM t",
            "SELECT shop.lower(a) FROM t",
            "SELECT `lower`(a) FROM t",
            "SELECT LAST_INSERT_ID() FROM t",
            "SELECT GET_LOCK('a', 1) FROM t",
            "SELECT CONNECTION_ID(), a FROM t",
            "SELECT SLEEP(1) FROM t",
            "SELECT UUID() FROM t",
            "SELECT LOAD_FILE('/etc/hosts') FROM t",
        ],
    );
}

#[test]
fn tables_that_show_their_server_are_the_primary_s() {
    all(
        Place::Primary,
        &[
            "SELECT * FROM performance_schema.threads",
            "SELECT * FROM `information_schema` . `processlist`",
            "SELECT * FROM t JOIN sys.processlist",
            "SELECT * FROM mysql.user",
        ],
    );
}

#[test]
fn questions_about_the_statement_before_follow_it() {
    all(
        Place::AsBefore,
        &[
            "SHOW WARNINGS",
            "show count(*) errors;",
            "SELECT FOUND_ROWS()",
            "SELECT ROW_COUNT() AS n;",
            "SELECT @@warning_count",
            "SELECT @@session.error_count",
        ],
    );
    all(
        Place::Primary,
        &[
            "SHOW WARNINGS; DELETE FROM t",
            "SELECT FOUND_ROWS() INTO @n",
            "SELECT FOUND_ROWS(), a FROM t",
            "INSERT INTO t VALUES (ROW_COUNT())",
            "SELECT @warning_count",
        ],
    );
}

/// Covers MySQL Router bugs 116950 and 116952.
#[test]
fn quotes_are_read_as_the_session_has_them() {
    let text = br"SELECT a FROM t WHERE b = 'c\' FOR UPDATE";
    assert_eq!(place(text, false), Place::Primary);
    let text = br"SELECT a FROM t WHERE b = 'c\' FOR UPDATE'";
    assert_eq!(place(text, true), Place::Replica);
    all(
        Place::Primary,
        &["SELECT * FROM \"performance_schema\".\"threads\""],
    );
}
