"""Checks that pooled sessions keep their state when the primary changes, and that new logins succeed meanwhile.

Usage: kept.py PORT CA_FILE

In each round it sets up its sessions, prints `ready`, and checks them at the next line of input. That line is `crashed`
if the primary was killed. When stdin is closed, it prints the total number of logins.
"""

import sys
import threading

import pymysql

ER_LOCK_DEADLOCK = 1213
PORT, CA = int(sys.argv[1]), sys.argv[2]
LOGIN = {"host": "127.0.0.1", "port": PORT, "user": "app", "password": "app", "database": "app", "ssl_ca": CA}
TABLES = [
    "DROP TABLE IF EXISTS given, plain",
    "CREATE TABLE given (id INT AUTO_INCREMENT PRIMARY KEY, v INT UNIQUE)",
    "CREATE TABLE plain (id INT PRIMARY KEY, v INT)",
    "INSERT INTO given VALUES (500, 500)",
]
# Each list runs in one session, whose LAST_INSERT_ID() must be unchanged after its migration to another server.
INSERTS = [
    ["INSERT INTO given (v) VALUES ({0})"],
    ["INSERT INTO given (v) VALUES ({0})", "INSERT INTO given VALUES ({1}, {1})"],
    ["INSERT INTO given VALUES (NULL, {0})", "INSERT INTO app.given (v, id) VALUES ({0} + 1, {1})", "DO 1"],
    ["INSERT INTO given VALUES (NULL, {0}), (NULL, {1}), (NULL, {2})"],
    ["INSERT INTO given (v) VALUES ({0})", "INSERT INTO given VALUES ({1}, {1}), ({2}, {2})"],
    ["INSERT INTO given (v) VALUES ({0})", "INSERT INTO plain VALUES ({0}, LAST_INSERT_ID())"],
    [
        "INSERT INTO given (v) VALUES ({0})",
        "INSERT INTO given (v) VALUES ({1})",
        "INSERT INTO given (v) VALUES ({0}) ON DUPLICATE KEY UPDATE v = {2}",
    ],
    ["INSERT INTO given (v) VALUES ({0})", "INSERT INTO given (v) VALUES (500)"],
    ["INSERT INTO given (v) VALUES ({0})", "UPDATE given SET v = LAST_INSERT_ID(v + 1) WHERE v = {0}"],
    ["INSERT INTO given (v) VALUES ({0})", "REPLACE INTO given VALUES ({1}, {0})"],
]
# The last two statements of each list are repeated many times, as pools repeat them for each transaction.
SETTINGS = [
    ["SET sql_mode = CONCAT(@@sql_mode, ',ANSI_QUOTES')", "SET autocommit = 0", "SET autocommit = 1"],
    ["SET SESSION TRANSACTION READ ONLY", "SET SESSION TRANSACTION READ WRITE"],
    ["SET @old = @@sql_mode, sql_mode = ''", "SET sql_mode = @old"],
]
STATE_QUERY = "SELECT @@sql_mode, @@autocommit, @@transaction_read_only, @old"


def connect():
    return pymysql.connect(autocommit=True, **LOGIN)


def execute(session, sql):
    with session.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall()


def insert(number, statements):
    """Returns a new session that has run the statements. Duplicate key errors are expected and ignored."""
    session = connect()
    first = 1000 * (number + 1)
    for sql in statements:
        try:
            execute(session, sql.format(first, first + 1, first + 2))
        except pymysql.IntegrityError:
            pass
    return session


def last_ids(sessions):
    return [execute(session, "SELECT LAST_INSERT_ID()")[0][0] for session in sessions]


def insert_all():
    setup = connect()
    for sql in TABLES:
        execute(setup, sql)
    setup.close()
    return [insert(number, statements) for number, statements in enumerate(INSERTS)]


def repeat_settings(statements):
    """Returns a new session that has changed its settings many times, and the resulting state."""
    session = connect()
    for sql in statements + statements[-2:] * 100:
        execute(session, sql)
    return session, execute(session, STATE_QUERY)


class LoginLoop(threading.Thread):
    """A thread that opens one short connection after another, like an application without a pool."""

    def __init__(self):
        super().__init__(daemon=True)
        self.stop, self.count, self.failed, self.retries = False, 0, [], 0

    def read(self, session):
        """Reads, and retries once on the same connection if a server crash interrupted the read."""
        try:
            return execute(session, "SELECT 1")
        except pymysql.OperationalError as error:
            if error.args[0] != ER_LOCK_DEADLOCK:
                raise
            self.retries += 1
            return execute(session, "SELECT 1")

    def run(self):
        while not self.stop:
            self.count += 1
            try:
                session = connect()
                assert self.read(session) == ((1,),)
                session.close()
            except pymysql.MySQLError as error:
                self.failed.append(repr(error))


def main():
    count = 0
    while True:
        # The reference sessions are not migrated. The second set recreates the tables, so it gets the same IDs.
        expected = last_ids(insert_all())
        inserted = insert_all()
        pooled = [repeat_settings(statements) for statements in SETTINGS]
        logins = [LoginLoop() for _ in range(4)]
        for login in logins:
            login.start()
        print("ready", flush=True)
        line = sys.stdin.readline()
        for login in logins:
            login.stop = True
        for login in logins:
            login.join()
        failed = [error for login in logins for error in login.failed]
        assert not failed, failed
        retries = [login.retries for login in logins]
        assert max(retries) <= (1 if line == "crashed\n" else 0), retries
        count += sum(login.count for login in logins)
        if not line:
            print(count)
            return
        found = last_ids(inserted)
        assert found == expected, list(zip(INSERTS, found, expected))
        for session, before in pooled:
            assert execute(session, STATE_QUERY) == before, (before, execute(session, STATE_QUERY))


main()
