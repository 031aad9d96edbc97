"""Sessions of pools that live through changes of the primary, and new ones that begin meanwhile.

Called with a port and the authority's certificate. It says `ready` when its sessions are as they should be found again,
and checks them at the next input line, which is `crashed` if the primary was killed. Its last line has the numbers of logins and of those that failed.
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
# What was inserted, and then another server is asked for LAST_INSERT_ID().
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
# Set again and again, as pools do for each transaction.
SETTINGS = [
    ["SET sql_mode = CONCAT(@@sql_mode, ',ANSI_QUOTES')", "SET autocommit = 0", "SET autocommit = 1"],
    ["SET SESSION TRANSACTION READ ONLY", "SET SESSION TRANSACTION READ WRITE"],
    ["SET @old = @@sql_mode, sql_mode = ''", "SET sql_mode = @old"],
]
STATE = "SELECT @@sql_mode, @@autocommit, @@transaction_read_only, @old"


def connect():
    return pymysql.connect(autocommit=True, **LOGIN)


def ask(session, sql):
    with session.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall()


def insert(number, statements):
    """A session after these statements. One of them may fail, as it does everywhere."""
    session = connect()
    first = 1000 * (number + 1)
    for sql in statements:
        try:
            ask(session, sql.format(first, first + 1, first + 2))
        except pymysql.IntegrityError:
            pass
    return session


def last_ids(sessions):
    return [ask(session, "SELECT LAST_INSERT_ID()")[0][0] for session in sessions]


def insert_all():
    setup = connect()
    for sql in TABLES:
        ask(setup, sql)
    setup.close()
    return [insert(number, statements) for number, statements in enumerate(INSERTS)]


def set_often(statements):
    """A session, and what it is then."""
    session = connect()
    for sql in statements + statements[-2:] * 100:
        ask(session, sql)
    return session, ask(session, STATE)


class Logins(threading.Thread):
    """One after the other, as applications without a pool do."""

    def __init__(self):
        super().__init__(daemon=True)
        self.stop, self.count, self.failed, self.retries = False, 0, [], 0

    def read(self, session):
        """Reads, and retries once on the same connection if a server crash interrupted the read."""
        try:
            return ask(session, "SELECT 1")
        except pymysql.OperationalError as error:
            if error.args[0] != ER_LOCK_DEADLOCK:
                raise
            self.retries += 1
            return ask(session, "SELECT 1")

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
        # The first sessions stay where they are, and the others get the same numbers.
        expected = last_ids(insert_all())
        inserted = insert_all()
        pooled = [set_often(statements) for statements in SETTINGS]
        logins = [Logins() for _ in range(4)]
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
            assert ask(session, STATE) == before, (before, ask(session, STATE))


main()
