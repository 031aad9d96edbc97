"""Runs real connectors against the read/write split port.

Usage: clients.py PORT CA_FILE MYSQL_CLIENT [MYSQL_CLIENT_OPTION...]

The cases are based on bugs that users reported for other proxies; their docstrings name those reports. A case fails if
a result differs from that of a single server.
"""

import subprocess
import sys

import mysql.connector
import pymysql

PORT, CA, MYSQL = int(sys.argv[1]), sys.argv[2], sys.argv[3:]
LOGIN = {"host": "127.0.0.1", "port": PORT, "user": "app", "password": "app", "database": "app"}
PAIRS = 300


def connect_pymysql(**options):
    return pymysql.connect(ssl_ca=CA, ssl_verify_identity=True, autocommit=True, **LOGIN, **options)


def connect_connector():
    return mysql.connector.connect(ssl_ca=CA, ssl_verify_identity=True, autocommit=True, use_pure=True, **LOGIN)


def execute(session, sql, values=None):
    with session.cursor() as cursor:
        cursor.execute(sql, values)
        return [tuple(row) for row in cursor.fetchall()] if cursor.description else cursor.rowcount


def expect(session, sql, rows, values=None):
    found = execute(session, sql, values)
    assert found == rows, (sql, found, rows)


def reads_own_writes(session):
    """ProxySQL 1249, 3433."""
    for value in range(PAIRS):
        execute(session, "INSERT INTO notes (v) VALUES (%s)", (value,))
        expect(session, "SELECT MAX(v), COUNT(*) FROM notes", [(value, value + 1)])
    execute(session, "DELETE FROM notes")
    expect(session, "SELECT COUNT(*) FROM notes", [(0,)])


def transaction_stays_on_primary(session):
    """ShardingSphere 8215."""
    execute(session, "START TRANSACTION")
    execute(session, "INSERT INTO notes (v) VALUES (7)")
    expect(session, "SELECT v FROM notes", [(7,)])
    execute(session, "ROLLBACK")
    expect(session, "SELECT v FROM notes", [])
    execute(session, "SET autocommit = 0")
    execute(session, "INSERT INTO notes (v) VALUES (8)")
    expect(session, "SELECT v FROM notes", [(8,)])
    execute(session, "ROLLBACK")
    execute(session, "SET autocommit = 1")


def temporary_tables_are_visible(session):
    """ProxySQL 939, 941, 1341."""
    execute(session, "CREATE TEMPORARY TABLE mine SELECT id FROM words")
    execute(session, "INSERT INTO mine VALUES (100)")
    expect(session, "SELECT COUNT(*) FROM mine", [(4,)])
    execute(session, "DROP TEMPORARY TABLE mine")


def user_variables_keep_values(session):
    """ProxySQL 653, 1506."""
    execute(session, "SET @word = 'two'")
    expect(session, "SELECT id FROM words WHERE word = @word", [(2,)])
    expect(session, "SELECT @n := MAX(id) FROM words", [(3,)])
    expect(session, "SELECT @n FROM words LIMIT 1", [(3,)])


def settings_apply_to_reads(session):
    """Router 36674083, 36663727; ProxySQL 916, 2084."""
    expect(session, "SELECT word || 'x' FROM words WHERE id = 1", [(0,)])
    execute(session, "SET SESSION sql_mode = 'ANSI_QUOTES,PIPES_AS_CONCAT', time_zone = '+05:00'")
    expect(session, 'SELECT "word" || \'x\', FROM_UNIXTIME(0) + 0 FROM words WHERE id = 1', [("onex", 19700101050000)])
    execute(session, "CREATE DATABASE IF NOT EXISTS app_two")
    execute(session, "CREATE TABLE IF NOT EXISTS app_two.words SELECT 9 AS id, 'nine' AS word")
    execute(session, "USE app_two")
    expect(session, "SELECT id, word FROM words", [(9, "nine")])
    execute(session, "USE app")
    execute(session, "SET timestamp = 86400")
    expect(session, "SELECT UNIX_TIMESTAMP() FROM words LIMIT 1", [(86400,)])


def writing_functions_run_on_primary(session):
    expect(session, "SELECT counted(id) FROM words WHERE id = 2", [(1,)])
    expect(session, "SELECT n FROM counting WHERE id = 2", [(2,)])
    expect(session, "SELECT COUNT(*) FROM counts", [(2,)])


def diagnostics_match_previous_statement(session):
    """ProxySQL 1751, 2101."""
    expect(session, "SELECT SQL_CALC_FOUND_ROWS id FROM words ORDER BY id LIMIT 1", [(1,)])
    expect(session, "SELECT FOUND_ROWS()", [(3,)])
    expect(session, "SELECT SQL_CALC_FOUND_ROWS id FROM words ORDER BY id LIMIT 2", [(1,), (2,)])
    execute(session, "INSERT INTO notes (v) VALUES (FOUND_ROWS())")
    expect(session, "SELECT ROW_COUNT()", [(1,)])
    number = execute(session, "SELECT LAST_INSERT_ID()")
    expect(session, "SELECT v FROM notes WHERE id = %s", [(3,)], number[0])
    expect(session, "SELECT CAST(word AS SIGNED) FROM words WHERE id = 1", [(0,)])
    warnings = execute(session, "SHOW WARNINGS")
    assert [row[1] for row in warnings] == [1292], warnings
    expect(session, "SELECT @@warning_count", [(1,)])
    expect(session, "SELECT LAST_INSERT_ID()", number)
    execute(session, "DELETE FROM notes")
    expect(session, "SELECT ROW_COUNT()", [(1,)])


def locking_reads_run_on_primary(session):
    """ProxySQL 2440."""
    other = connect_pymysql()
    execute(session, "START TRANSACTION")
    execute(session, "SELECT id FROM words WHERE id = 1 FOR UPDATE /*application:shop*/")
    execute(other, "SET innodb_lock_wait_timeout = 1")
    try:
        execute(other, "SELECT id FROM words WHERE id = 1 FOR UPDATE /*application:shop*/")
        raise AssertionError("SELECT ... FOR UPDATE did not lock the row")
    except pymysql.MySQLError as error:
        assert error.args[0] == 1205, error
    execute(session, "COMMIT")


def errors_match_primary(session):
    for sql, number in [("SELECT * FROM nowhere", 1146), ("SELECT none FROM words", 1054), ("SELECT FROM words", 1064)]:
        try:
            execute(session, sql)
            raise AssertionError(f"expected an error from {sql}")
        except pymysql.MySQLError as error:
            assert error.args[0] == number, (sql, error)


def prepared_statements_read_and_write():
    """MaxScale MXS-2521, ProxySQL 5883."""
    session = connect_connector()
    read, write = session.cursor(prepared=True), session.cursor(prepared=True)
    for value in range(20):
        write.execute("INSERT INTO notes (v) VALUES (%s)", (value,))
        read.execute("SELECT v, %s FROM notes WHERE id = %s", ("x" * value, write.lastrowid))
        assert read.fetchall() == [(value, "x" * value)], value
        if value % 5 == 4:
            # Run the read on the primary too, so that the statement alternates between both servers.
            session.cmd_query("START TRANSACTION")
            read.execute("SELECT v, %s FROM notes WHERE id = %s", ("y", write.lastrowid))
            assert read.fetchall() == [(value, "y")], value
            session.cmd_query("COMMIT")
    read.close()
    write.close()
    session.cmd_reset_connection()
    expect(session, "SELECT COUNT(*) FROM notes", [(20,)])
    expect(session, "DELETE FROM notes", 20)
    session.close()


def mysql_client_reads_own_writes():
    read = "SELECT v FROM notes"
    script = f"INSERT INTO notes (v) VALUES (5); {read}; SHOW WARNINGS; DELETE FROM notes; {read};"
    login = [f"--port={PORT}", "--user=app", "--password=app", "app"]
    command = [*MYSQL, *login, "--skip-column-names", f"--execute={script}"]
    result = subprocess.run(command, capture_output=True, text=True, check=True)
    assert result.stdout == "5\n", result


def main():
    cases = [
        reads_own_writes,
        transaction_stays_on_primary,
        temporary_tables_are_visible,
        user_variables_keep_values,
        settings_apply_to_reads,
        writing_functions_run_on_primary,
        diagnostics_match_previous_statement,
        locking_reads_run_on_primary,
        errors_match_primary,
    ]
    for case in cases:
        session = connect_pymysql()
        case(session)
        session.close()
        print(case.__name__, flush=True)
    for case in [prepared_statements_read_and_write, mysql_client_reads_own_writes]:
        case()
        print(case.__name__, flush=True)


main()
