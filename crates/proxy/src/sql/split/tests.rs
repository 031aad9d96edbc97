//! Tests of the routing rules for read/write splitting.

use super::*;

#[track_caller]
fn assert_routes(expected: RouteTarget, texts: &[&str]) {
    for text in texts {
        assert_eq!(
            route_statement(text.as_bytes(), SqlDialect::DEFAULT),
            expected,
            "{text}"
        );
    }
}

#[test]
fn routes_plain_reads_to_replica() {
    assert_routes(
        RouteTarget::Replica,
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
fn routes_writes_locks_and_session_reads_to_primary() {
    assert_routes(
        RouteTarget::Primary,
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
            // A number with a fraction or an exponent needs no space before a keyword.
            "SELECT a FROM t WHERE b > 1.5FOR SHARE",
            "SELECT a FROM t WHERE b > 1e1INTO OUTFILE 'a'",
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
fn routes_unknown_functions_to_primary() {
    assert_routes(
        RouteTarget::Primary,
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
fn routes_system_schemas_to_primary() {
    assert_routes(
        RouteTarget::Primary,
        &[
            "SELECT * FROM performance_schema.threads",
            "SELECT * FROM `information_schema` . `processlist`",
            "SELECT * FROM t JOIN sys.processlist",
            "SELECT * FROM mysql.user",
        ],
    );
}

#[test]
fn routes_diagnostics_to_previous_server() {
    assert_routes(
        RouteTarget::PreviousServer,
        &[
            "SHOW WARNINGS",
            "show count(*) errors;",
            "SELECT FOUND_ROWS()",
            "SELECT ROW_COUNT() AS n;",
            "SELECT @@warning_count",
            "SELECT @@session.error_count",
        ],
    );
    assert_routes(
        RouteTarget::Primary,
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
fn honors_session_quoting_mode() {
    let text = br"SELECT a FROM t WHERE b = 'c\' FOR UPDATE";
    let no_escapes = SqlDialect {
        backslash_escapes: false,
        ..SqlDialect::DEFAULT
    };
    assert_eq!(route_statement(text, no_escapes), RouteTarget::Primary);
    let text = br"SELECT a FROM t WHERE b = 'c\' FOR UPDATE'";
    assert_eq!(
        route_statement(text, SqlDialect::DEFAULT),
        RouteTarget::Replica
    );
    assert_routes(
        RouteTarget::Primary,
        &["SELECT * FROM \"performance_schema\".\"threads\""],
    );
}
