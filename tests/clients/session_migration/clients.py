"""Checks that sessions of real connectors keep their state when the primary changes.

Usage: clients.py PORT OTHER_NODE_PORT CA_FILE

In each round it sets up its sessions, prints `ready`, and waits for a line of input. If that line is `again`, it checks
the sessions and starts the next round; otherwise it exits.
"""

import sys
import threading
import time

import mysql.connector
import pymysql

PORT, OTHER_PORT, CA = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
LOGIN = {"host": "127.0.0.1", "user": "app", "password": "app", "database": "app"}


def connect_pymysql(port=PORT, tls=True, **options):
    tls_options = {"ssl_ca": CA, "ssl_verify_identity": True} if tls else {"ssl_disabled": True}
    return pymysql.connect(port=port, **LOGIN, **tls_options, **options)


def connect_connector(port=PORT, **options):
    return mysql.connector.connect(
        port=port, ssl_ca=CA, ssl_verify_identity=True, autocommit=True, use_pure=True, **LOGIN, **options
    )


def execute(session, sql, values=None):
    with session.cursor() as cursor:
        cursor.execute(sql, values)
        return cursor.fetchall()


def error_code(action):
    """Runs `action`, and returns the number of the MySQL error that it raises."""
    try:
        return f"expected an error, got {action()!r}"
    except (pymysql.MySQLError, mysql.connector.Error) as error:
        return error.args[0]


class SessionSettings:
    """Session variables, the default database and LAST_INSERT_ID() survive the migration."""

    def __init__(self):
        self.session = connect_pymysql(autocommit=True)
        execute(self.session, "SET SESSION sql_mode = CONCAT(@@sql_mode, ',ANSI_QUOTES'), time_zone = '+05:00'")
        execute(self.session, "SET @tenant = 'a;b''c'")
        execute(self.session, "USE information_schema")
        execute(self.session, "INSERT INTO app.numbered (v) VALUES (1)")
        self.before = self.state()

    def state(self):
        names = "DATABASE(), @@sql_mode, @@time_zone, @tenant, @@character_set_client, LAST_INSERT_ID(), @@autocommit"
        return execute(self.session, f"SELECT {names}")

    def check(self):
        assert self.state() == self.before, (self.state(), self.before)
        self.session.close()


class UserVariables(SessionSettings):
    """User variables keep their types and the values that the first server computed."""

    COMPUTED = {
        "i": "(SELECT -5)", "u": "CAST(18446744073709551615 AS UNSIGNED) + 0", "d": "(SELECT 1.50)", "f": "RAND()",
        "e": "POW(10, 30)", "s": "CONCAT('it''s ', 'ä')", "l": "CONVERT('ö' USING latin1)", "b": "UNHEX('00FF27')",
        "n": "(SELECT NULL)", "t": "NOW(6)",
    }

    def __init__(self):
        self.session = connect_pymysql(autocommit=True)
        for name, value in self.COMPUTED.items():
            execute(self.session, f"SET @{name} = {value}")
        self.before = self.state()

    def state(self):
        columns = "@{0}, HEX(@{0}), CHARSET(@{0}), COLLATION(@{0}), JSON_TYPE(JSON_EXTRACT(JSON_ARRAY(@{0}), '$[0]'))"
        return execute(self.session, "SELECT " + ", ".join(columns.format(name) for name in self.COMPUTED))


class OpenTransaction:
    """An open transaction is rolled back. The client gets error 1213 and retries on the same connection."""

    def __init__(self, next_statement):
        self.next, self.session = next_statement, connect_pymysql()
        self.session.begin()
        execute(self.session, "INSERT INTO app.numbered (v) VALUES (2)")

    def check(self):
        if self.next == "ROLLBACK":
            execute(self.session, self.next)
        else:
            assert (number := error_code(lambda: execute(self.session, self.next))) == 1213, (self.next, number)
            self.session.rollback()
        execute(self.session, "INSERT INTO app.numbered (v) VALUES (3)")
        self.session.commit()
        self.session.close()


class PreparedStatements:
    """Prepared statements keep working after the migration, alongside newly prepared ones."""

    def __init__(self):
        self.session = connect_connector()
        self.old = self.session.cursor(prepared=True)
        self.old.execute("SELECT %s + 1, %s", (1, "a"))
        assert self.old.fetchall() == [(2, "a")]

    def check(self):
        new = self.session.cursor(prepared=True)
        for number in range(3):
            self.old.execute("SELECT %s + 1, %s", (number, "b"))
            assert self.old.fetchall() == [(number + 1, "b")]
            new.execute("SELECT %s * 2", (number,))
            assert new.fetchall() == [(number * 2,)]
        new.close()
        self.old.close()
        self.session.close()


class ResetConnection:
    """COM_RESET_CONNECTION clears variables and locks, but keeps the default database."""

    def __init__(self):
        self.session = connect_connector()
        for sql in ["USE information_schema", "SET @tenant = 1", "DO GET_LOCK('reset', 1)"]:
            execute(self.session, sql)
        self.session.cmd_reset_connection()
        self.before = self.state()

    def state(self):
        return execute(self.session, "SELECT DATABASE(), @tenant")

    def check(self):
        assert self.before == self.state() == [("information_schema", None)], (self.before, self.state())
        self.session.close()


class MultiPacketCommand:
    """DML that spans several protocol packets works before and after the migration."""

    def __init__(self):
        self.session = connect_pymysql(autocommit=True, max_allowed_packet=64 << 20)
        execute(self.session, "CREATE TABLE IF NOT EXISTS long_command (id INT PRIMARY KEY)")
        self.check()

    def check(self):
        execute(self.session, "DELETE FROM long_command WHERE id = LENGTH(%s)", ("x" * (17 << 20),))
        assert execute(self.session, "SELECT 7") == ((7,),)


class PinnedSession:
    """A session with state that cannot be migrated loses its connection, and never gets a wrong result."""

    def __init__(self, setup, next_statement, code=2006):
        self.next, self.code, self.session = next_statement, code, connect_pymysql(autocommit=True)
        execute(self.session, setup)

    def check(self):
        number = error_code(lambda: execute(self.session, self.next))
        assert number == self.code, (self.next, number)


class WithoutTls:
    """A session without TLS can be migrated, because the proxy learned its password from another login."""

    def __init__(self):
        connect_pymysql().close()
        self.session = connect_pymysql(tls=False, autocommit=True)

    def check(self):
        self.session.ping(reconnect=False)
        assert execute(self.session, "SELECT 1") == ((1,),)
        self.session.close()


class KillQuery:
    """KILL QUERY (Ctrl-C in a client), sent through another node, reaches the session on its new server."""

    def __init__(self):
        self.session = connect_pymysql(autocommit=True)
        self.bystander = connect_pymysql(autocommit=True)

    def check(self):
        found = []
        started = time.monotonic()
        sleeper = threading.Thread(target=lambda: found.append(error_code(lambda: execute(self.session, SLEEP))))
        sleeper.start()
        watcher = connect_pymysql(port=OTHER_PORT, autocommit=True)
        while not execute(watcher, f"SELECT 1 FROM performance_schema.processlist WHERE INFO = '{SLEEP}'"):
            assert time.monotonic() < started + 20, "timed out waiting for the statement to start"
        execute(watcher, f"KILL QUERY {self.session.thread_id()}")
        sleeper.join()
        assert time.monotonic() < started + 50, found
        assert execute(self.session, "SELECT 5") == ((5,),)
        assert execute(self.bystander, "SELECT 6") == ((6,),)


SLEEP = "SELECT SLEEP(60)"


def create_cases():
    yield SessionSettings()
    yield UserVariables()
    for statement in ["INSERT INTO app.numbered (v) VALUES (4)", "COMMIT", "SELECT 1", "BEGIN", "ROLLBACK"]:
        yield OpenTransaction(statement)
    yield PreparedStatements()
    yield ResetConnection()
    yield MultiPacketCommand()
    yield PinnedSession("CREATE TEMPORARY TABLE app.mine SELECT 1", "SELECT * FROM app.mine")
    yield PinnedSession("SELECT GET_LOCK('mine', 1)", "SELECT 1")
    yield PinnedSession("SELECT @a := 1", "SELECT @a")
    yield PinnedSession("UPDATE app.numbered SET v = 0 WHERE id = -1", "SELECT ROW_COUNT()", code=2013)
    yield WithoutTls()
    yield KillQuery()


def main():
    while True:
        cases = list(create_cases())
        print("ready", flush=True)
        if sys.stdin.readline() != "again\n":
            return
        for case in cases:
            case.check()
            print(type(case).__name__, flush=True)


main()
