"""Real connectors at the port whose reads go to replicas.

Called with that port, the authority's certificate, and the program and options of the `mysql` client. Each trial is
what users reported of other proxies; it ends with an error if the answer is not the one of a single server.
"""

import subprocess
import sys

import mysql.connector
import pymysql

PORT, CA, MYSQL = int(sys.argv[1]), sys.argv[2], sys.argv[3:]
LOGIN = {"host": "127.0.0.1", "port": PORT, "user": "app", "password": "app", "database": "app"}
PAIRS = 300


def by_pymysql(**options):
    return pymysql.connect(ssl_ca=CA, ssl_verify_identity=True, autocommit=True, **LOGIN, **options)


def by_connector():
    return mysql.connector.connect(ssl_ca=CA, ssl_verify_identity=True, autocommit=True, use_pure=True, **LOGIN)


def ask(session, sql, values=None):
    with session.cursor() as cursor:
        cursor.execute(sql, values)
        return [tuple(row) for row in cursor.fetchall()] if cursor.description else cursor.rowcount


def expect(session, sql, rows, values=None):
    found = ask(session, sql, values)
    assert found == rows, (sql, found, rows)


def each_write_is_read_at_once(session):
    """ProxySQL 1249, 3433."""
    for value in range(PAIRS):
        ask(session, "INSERT INTO notes (v) VALUES (%s)", (value,))
        expect(session, "SELECT MAX(v), COUNT(*) FROM notes", [(value, value + 1)])
    ask(session, "DELETE FROM notes")
    expect(session, "SELECT COUNT(*) FROM notes", [(0,)])


def a_transaction_is_whole(session):
    """ShardingSphere 8215."""
    ask(session, "START TRANSACTION")
    ask(session, "INSERT INTO notes (v) VALUES (7)")
    expect(session, "SELECT v FROM notes", [(7,)])
    ask(session, "ROLLBACK")
    expect(session, "SELECT v FROM notes", [])
    ask(session, "SET autocommit = 0")
    ask(session, "INSERT INTO notes (v) VALUES (8)")
    expect(session, "SELECT v FROM notes", [(8,)])
    ask(session, "ROLLBACK")
    ask(session, "SET autocommit = 1")


def temporary_tables_are_there(session):
    """ProxySQL 939, 941, 1341."""
    ask(session, "CREATE TEMPORARY TABLE mine SELECT id FROM words")
    ask(session, "INSERT INTO mine VALUES (100)")
    expect(session, "SELECT COUNT(*) FROM mine", [(4,)])
    ask(session, "DROP TEMPORARY TABLE mine")


def variables_keep_their_values(session):
    """ProxySQL 653, 1506."""
    ask(session, "SET @word = 'two'")
    expect(session, "SELECT id FROM words WHERE word = @word", [(2,)])
    expect(session, "SELECT @n := MAX(id) FROM words", [(3,)])
    expect(session, "SELECT @n FROM words LIMIT 1", [(3,)])


def settings_hold_for_reads(session):
    """Router 36674083, 36663727; ProxySQL 916, 2084."""
    expect(session, "SELECT word || 'x' FROM words WHERE id = 1", [(0,)])
    ask(session, "SET SESSION sql_mode = 'ANSI_QUOTES,PIPES_AS_CONCAT', time_zone = '+05:00'")
    expect(session, 'SELECT "word" || \'x\', FROM_UNIXTIME(0) + 0 FROM words WHERE id = 1', [("onex", 19700101050000)])
    ask(session, "CREATE DATABASE IF NOT EXISTS app_two")
    ask(session, "CREATE TABLE IF NOT EXISTS app_two.words SELECT 9 AS id, 'nine' AS word")
    ask(session, "USE app_two")
    expect(session, "SELECT id, word FROM words", [(9, "nine")])
    ask(session, "USE app")
    ask(session, "SET timestamp = 86400")
    expect(session, "SELECT UNIX_TIMESTAMP() FROM words LIMIT 1", [(86400,)])


def functions_that_write_do(session):
    expect(session, "SELECT counted(id) FROM words WHERE id = 2", [(1,)])
    expect(session, "SELECT n FROM counting WHERE id = 2", [(2,)])
    expect(session, "SELECT COUNT(*) FROM counts", [(2,)])


def questions_about_the_statement_before_are_answered(session):
    """ProxySQL 1751, 2101."""
    expect(session, "SELECT SQL_CALC_FOUND_ROWS id FROM words ORDER BY id LIMIT 1", [(1,)])
    expect(session, "SELECT FOUND_ROWS()", [(3,)])
    expect(session, "SELECT SQL_CALC_FOUND_ROWS id FROM words ORDER BY id LIMIT 2", [(1,), (2,)])
    ask(session, "INSERT INTO notes (v) VALUES (FOUND_ROWS())")
    expect(session, "SELECT ROW_COUNT()", [(1,)])
    number = ask(session, "SELECT LAST_INSERT_ID()")
    expect(session, "SELECT v FROM notes WHERE id = %s", [(3,)], number[0])
    expect(session, "SELECT CAST(word AS SIGNED) FROM words WHERE id = 1", [(0,)])
    warnings = ask(session, "SHOW WARNINGS")
    assert [row[1] for row in warnings] == [1292], warnings
    expect(session, "SELECT @@warning_count", [(1,)])
    expect(session, "SELECT LAST_INSERT_ID()", number)
    ask(session, "DELETE FROM notes")
    expect(session, "SELECT ROW_COUNT()", [(1,)])


def rows_are_locked_where_they_are_written(session):
    """ProxySQL 2440."""
    other = by_pymysql()
    ask(session, "START TRANSACTION")
    ask(session, "SELECT id FROM words WHERE id = 1 FOR UPDATE /*application:shop*/")
    ask(other, "SET innodb_lock_wait_timeout = 1")
    try:
        ask(other, "SELECT id FROM words WHERE id = 1 FOR UPDATE /*application:shop*/")
        raise AssertionError("the row is not locked")
    except pymysql.MySQLError as error:
        assert error.args[0] == 1205, error
    ask(session, "COMMIT")


def errors_are_the_primary_s(session):
    for sql, number in [("SELECT * FROM nowhere", 1146), ("SELECT none FROM words", 1054), ("SELECT FROM words", 1064)]:
        try:
            ask(session, sql)
            raise AssertionError(f"no error of {sql}")
        except pymysql.MySQLError as error:
            assert error.args[0] == number, (sql, error)


def prepared_statements_read_and_write():
    """MaxScale MXS-2521, ProxySQL 5883."""
    session = by_connector()
    read, write = session.cursor(prepared=True), session.cursor(prepared=True)
    for value in range(20):
        write.execute("INSERT INTO notes (v) VALUES (%s)", (value,))
        read.execute("SELECT v, %s FROM notes WHERE id = %s", ("x" * value, write.lastrowid))
        assert read.fetchall() == [(value, "x" * value)], value
        if value % 5 == 4:
            # Each server has executed it last in turn.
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


def the_mysql_client_reads_what_it_wrote():
    read = "SELECT v FROM notes"
    script = f"INSERT INTO notes (v) VALUES (5); {read}; SHOW WARNINGS; DELETE FROM notes; {read};"
    login = [f"--port={PORT}", "--user=app", "--password=app", "app"]
    command = [*MYSQL, *login, "--skip-column-names", f"--execute={script}"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout == "5\n", done


def main():
    trials = [
        each_write_is_read_at_once,
        a_transaction_is_whole,
        temporary_tables_are_there,
        variables_keep_their_values,
        settings_hold_for_reads,
        functions_that_write_do,
        questions_about_the_statement_before_are_answered,
        rows_are_locked_where_they_are_written,
        errors_are_the_primary_s,
    ]
    for trial in trials:
        session = by_pymysql()
        trial(session)
        session.close()
        print(trial.__name__, flush=True)
    for trial in [prepared_statements_read_and_write, the_mysql_client_reads_what_it_wrote]:
        trial()
        print(trial.__name__, flush=True)


main()
