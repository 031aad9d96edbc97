"""Sessions of real connectors that live through changes of the primary.

Called with a port, another node's port, and the authority's certificate. It says `ready` when its sessions are as
they should be found again, waits for a line, and goes on. A line that is not `again` ends it.
"""

import sys
import threading
import time

import mysql.connector
import pymysql

PORT, OTHER, CA = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
LOGIN = {"host": "127.0.0.1", "user": "app", "password": "app", "database": "app"}


def by_pymysql(port=PORT, tls=True, **options):
    secure = {"ssl_ca": CA, "ssl_verify_identity": True} if tls else {"ssl_disabled": True}
    return pymysql.connect(port=port, **LOGIN, **secure, **options)


def by_connector(port=PORT, **options):
    return mysql.connector.connect(
        port=port, ssl_ca=CA, ssl_verify_identity=True, autocommit=True, use_pure=True, **LOGIN, **options
    )


def ask(session, sql, values=None):
    with session.cursor() as cursor:
        cursor.execute(sql, values)
        return cursor.fetchall()


def error_of(action):
    """The number of the error that it ends with."""
    try:
        return f"no error, but {action()!r}"
    except (pymysql.MySQLError, mysql.connector.Error) as error:
        return error.args[0]


class Settings:
    """What a session set is there again, and what it inserted last."""

    def __init__(self):
        self.session = by_pymysql(autocommit=True)
        ask(self.session, "SET SESSION sql_mode = CONCAT(@@sql_mode, ',ANSI_QUOTES'), time_zone = '+05:00'")
        ask(self.session, "SET @tenant = 'a;b''c'")
        ask(self.session, "USE information_schema")
        ask(self.session, "INSERT INTO app.numbered (v) VALUES (1)")
        self.before = self.state()

    def state(self):
        names = "DATABASE(), @@sql_mode, @@time_zone, @tenant, @@character_set_client, LAST_INSERT_ID(), @@autocommit"
        return ask(self.session, f"SELECT {names}")

    def after(self):
        assert self.state() == self.before, (self.state(), self.before)
        self.session.close()


class Variables(Settings):
    """User variables have the values that the first server computed, and their types."""

    COMPUTED = {
        "i": "(SELECT -5)", "u": "CAST(18446744073709551615 AS UNSIGNED) + 0", "d": "(SELECT 1.50)", "f": "RAND()",
        "e": "POW(10, 30)", "s": "CONCAT('it''s ', 'ä')", "l": "CONVERT('ö' USING latin1)", "b": "UNHEX('00FF27')",
        "n": "(SELECT NULL)", "t": "NOW(6)",
    }

    def __init__(self):
        self.session = by_pymysql(autocommit=True)
        for name, value in self.COMPUTED.items():
            ask(self.session, f"SET @{name} = {value}")
        self.before = self.state()

    def state(self):
        looks = "@{0}, HEX(@{0}), CHARSET(@{0}), COLLATION(@{0}), JSON_TYPE(JSON_EXTRACT(JSON_ARRAY(@{0}), '$[0]'))"
        return ask(self.session, "SELECT " + ", ".join(looks.format(name) for name in self.COMPUTED))


class Transaction:
    """An open transaction is lost, its client is told so, and tries again on the same connection."""

    def __init__(self, next_statement):
        self.next, self.session = next_statement, by_pymysql()
        self.session.begin()
        ask(self.session, "INSERT INTO app.numbered (v) VALUES (2)")

    def after(self):
        if self.next == "ROLLBACK":
            ask(self.session, self.next)
        else:
            assert (number := error_of(lambda: ask(self.session, self.next))) == 1213, (self.next, number)
        ask(self.session, "INSERT INTO app.numbered (v) VALUES (3)")
        self.session.commit()
        self.session.close()


class Prepared:
    """Prepared statements go on without their client's knowledge, beside new ones."""

    def __init__(self):
        self.session = by_connector()
        self.old = self.session.cursor(prepared=True)
        self.old.execute("SELECT %s + 1, %s", (1, "a"))
        assert self.old.fetchall() == [(2, "a")]

    def after(self):
        new = self.session.cursor(prepared=True)
        for number in range(3):
            self.old.execute("SELECT %s + 1, %s", (number, "b"))
            assert self.old.fetchall() == [(number + 1, "b")]
            new.execute("SELECT %s * 2", (number,))
            assert new.fetchall() == [(number * 2,)]
        new.close()
        self.old.close()
        self.session.close()


class Reset:
    """A reset takes back the settings, not the default database."""

    def __init__(self):
        self.session = by_connector()
        for sql in ["USE information_schema", "SET @tenant = 1", "DO GET_LOCK('reset', 1)"]:
            ask(self.session, sql)
        self.session.cmd_reset_connection()
        self.before = self.state()

    def state(self):
        return ask(self.session, "SELECT DATABASE(), @tenant")

    def after(self):
        assert self.before == self.state() == [("information_schema", None)], (self.before, self.state())
        self.session.close()


class Long:
    """A command that takes several packets."""

    def __init__(self):
        self.session = by_pymysql(autocommit=True, max_allowed_packet=64 << 20)
        self.after()

    def after(self):
        ask(self.session, "DO LENGTH(%s)", ("x" * (17 << 20),))
        assert ask(self.session, "SELECT 7") == ((7,),)


class OfOneServer:
    """What no other server has ends with a lost connection, and never with a wrong answer."""

    def __init__(self, before, after):
        self.next, self.session = after, by_pymysql(autocommit=True)
        ask(self.session, before)

    def after(self):
        number = error_of(lambda: ask(self.session, self.next))
        assert number == 2013, (self.next, number)


class WithoutTls:
    """Its password is known by others' logins."""

    def __init__(self):
        by_pymysql().close()
        self.session = by_pymysql(tls=False, autocommit=True)

    def after(self):
        self.session.ping(reconnect=False)
        assert ask(self.session, "SELECT 1") == ((1,),)
        self.session.close()


class Killed:
    """Ctrl-C by way of another node finds the session where it is now."""

    def __init__(self):
        self.session = by_pymysql(autocommit=True)
        self.bystander = by_pymysql(autocommit=True)

    def after(self):
        found = []
        begun = time.monotonic()
        sleeps = threading.Thread(target=lambda: found.append(error_of(lambda: ask(self.session, SLEEP))))
        sleeps.start()
        watcher = by_pymysql(port=OTHER, autocommit=True)
        while not ask(watcher, f"SELECT 1 FROM performance_schema.processlist WHERE INFO = '{SLEEP}'"):
            assert time.monotonic() < begun + 20, "the statement does not run"
        ask(watcher, f"KILL QUERY {self.session.thread_id()}")
        sleeps.join()
        assert time.monotonic() < begun + 50, found
        assert ask(self.session, "SELECT 5") == ((5,),)
        assert ask(self.bystander, "SELECT 6") == ((6,),)


SLEEP = "SELECT SLEEP(60)"


def trials():
    yield Settings()
    yield Variables()
    for statement in ["INSERT INTO app.numbered (v) VALUES (4)", "COMMIT", "SELECT 1", "BEGIN", "ROLLBACK"]:
        yield Transaction(statement)
    yield Prepared()
    yield Reset()
    yield Long()
    yield OfOneServer("CREATE TEMPORARY TABLE app.mine SELECT 1", "SELECT * FROM app.mine")
    yield OfOneServer("SELECT GET_LOCK('mine', 1)", "SELECT 1")
    yield OfOneServer("SELECT @a := 1", "SELECT @a")
    yield OfOneServer("UPDATE app.numbered SET v = 0 WHERE id = -1", "SELECT ROW_COUNT()")
    yield WithoutTls()
    yield Killed()


def main():
    while True:
        found = list(trials())
        print("ready", flush=True)
        if sys.stdin.readline() != "again\n":
            return
        for trial in found:
            trial.after()
            print(type(trial).__name__, flush=True)


main()
