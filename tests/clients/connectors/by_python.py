"""Whatever people do with one connector of Python, before and after a change of the primary.

Called with the connector's name, a port, and the authority's certificate. It says `ready` when its connections wait
for another primary, and goes on at the next line.
"""

import hashlib
import sys
import tempfile

NAME, PORT, CA = sys.argv[1], int(sys.argv[2]), sys.argv[3]
LOGIN = {"host": "127.0.0.1", "port": PORT, "user": "app", "password": "app", "database": "app"}
TABLE = "by_" + NAME
#: More than one packet of the protocol holds.
LARGE = 17 << 20

if NAME == "pymysql":
    import pymysql as connector
    from pymysql.constants.CLIENT import MULTI_STATEMENTS

    TLS, PLAIN = {"ssl_ca": CA, "ssl_verify_identity": True}, {"ssl_disabled": True}
    MORE = {"local_infile": True, "client_flag": MULTI_STATEMENTS}
elif NAME == "mysqlclient":
    import MySQLdb as connector
    from MySQLdb.constants.CLIENT import MULTI_STATEMENTS

    TLS, PLAIN, MORE = {"ssl": {"ca": CA}}, {}, {"local_infile": 1, "client_flag": MULTI_STATEMENTS}
else:
    import mysql.connector as connector

    TLS, PLAIN = {"ssl_ca": CA, "ssl_verify_identity": True}, {"ssl_disabled": True}
    MORE = {"allow_local_infile": True, "use_pure": NAME == "connector"}


def connect(tls=True):
    return connector.connect(**LOGIN, **(TLS if tls else PLAIN), **MORE)


def ask(session, sql, values=None, **options):
    with session.cursor(**options) as cursor:
        cursor.execute(sql, values)
        return [tuple(row) for row in cursor.fetchall()] if cursor.description else cursor.rowcount


def error_of(action):
    try:
        return f"no error, but {action()!r}"
    except connector.Error as error:
        return error.args[0]


def results(session, sql):
    """The rows of each result that has some."""
    found = []
    with session.cursor() as cursor:
        cursor.execute(sql)
        while True:
            if cursor.description:
                found.append([tuple(row) for row in cursor.fetchall()])
            if not cursor.nextset():
                return found


def count(session):
    return ask(session, f"SELECT COUNT(*) FROM {TABLE}")[0][0]


def check(session):
    ask(session, f"DROP TABLE IF EXISTS {TABLE}")
    ask(session, f"CREATE TABLE {TABLE} (id INT PRIMARY KEY, v LONGTEXT)")
    ask(session, f"INSERT INTO {TABLE} VALUES (1, 'ä'), (2, NULL)")
    session.rollback()
    assert count(session) == 0
    assert ask(session, f"INSERT INTO {TABLE} VALUES (%s, %s), (2, NULL)", (1, "ä")) == 2
    session.commit()
    assert error_of(lambda: ask(session, f"INSERT INTO {TABLE} VALUES (1, '')")) == 1062
    assert error_of(lambda: ask(session, "SELEKT 1")) == 1064
    assert ask(session, f"SELECT v FROM {TABLE} WHERE id < 3 ORDER BY id") == [("ä",), (None,)]

    text = "0123456789abcdef" * (LARGE // 16)
    ask(session, f"INSERT INTO {TABLE} VALUES (3, %s)", (text,))
    [[found, digest]] = ask(session, f"SELECT v, SHA2(v, 256) FROM {TABLE} WHERE id = 3")
    assert found == text and digest == hashlib.sha256(text.encode()).hexdigest()
    assert ask(session, f"DELETE FROM {TABLE} WHERE id = 3") == 1
    session.commit()


def check_results(session):
    several = f"SELECT 1; INSERT INTO {TABLE} VALUES (4, 'four'); SELECT 2 AS a, 3 AS b; DELETE FROM {TABLE} WHERE id = 4"
    assert results(session, several) == [[(1,)], [(2, 3)]]
    session.commit()
    ask(session, f"DROP PROCEDURE IF EXISTS p_{TABLE}")
    ask(session, f"CREATE PROCEDURE p_{TABLE}() BEGIN SELECT 5; SELECT 6 LIMIT 0; UPDATE {TABLE} SET v = 5; COMMIT; END")
    assert results(session, f"CALL p_{TABLE}()") == [[(5,)], []]
    assert ask(session, "SELECT 7") == [(7,)]


def check_file(session):
    with tempfile.NamedTemporaryFile("w") as file:
        file.writelines(f"{number}\tline {number}\n" for number in range(10, 20_010))
        file.flush()
        load = f"LOAD DATA LOCAL INFILE '{file.name}' INTO TABLE {TABLE}"
        assert ask(session, load) == 20_000
        session.commit()
        # Connector/Python ends its connection then.
        assert error_of(lambda: ask(connect(), load.replace(file.name, "/nowhere"))) not in [0, 2013]
    assert count(session) == 20_002
    assert ask(session, f"DELETE FROM {TABLE} WHERE id > 9") == 20_000
    session.commit()


class Idle:
    """It was used, is in the pool, and has what it set."""

    def __init__(self, tls):
        self.session = connect(tls)
        ask(self.session, "SET time_zone = '+05:00'")
        self.prepared = {"prepared": True} if NAME.startswith("connector") else {}
        self.check()

    def check(self):
        assert ask(self.session, "SELECT @@time_zone, %s", ("a",), **self.prepared) == [("+05:00", "a")]
        ask(self.session, f"UPDATE {TABLE} SET v = CONCAT(v, 'x') WHERE id = 1")
        self.session.commit()


class Transaction:
    """It is lost with its primary, and begun anew on the same connection."""

    def __init__(self, number):
        self.session, self.number = connect(), number
        self.insert()

    def insert(self):
        return ask(self.session, f"INSERT INTO {TABLE} VALUES ({self.number}, 'again')")

    def check(self):
        assert (number := error_of(self.insert)) == 1213, number
        self.insert()
        self.session.commit()
        self.session.close()


def main():
    for tls in [True, False]:
        session = connect(tls)
        for step in [check, check_results, check_file]:
            step(session)
            print(NAME, "with" if tls else "without", "TLS:", step.__name__, flush=True)
        session.close()
    waiting = [Idle(True), Idle(False), Transaction(5), Transaction(6)]
    print("ready", flush=True)
    sys.stdin.readline()
    for trial in waiting:
        trial.check()
        print(NAME, type(trial).__name__, flush=True)
    assert count(connect()) == 4
    print("ready", flush=True)


main()
