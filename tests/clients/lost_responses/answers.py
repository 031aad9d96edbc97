"""The answers to many statements: as the server gives them, and as a port gives them when the server is lost.

Called with a port and the authority's certificate. Each statement runs in a schema of its own, and its answer is
noted. Then there is a second schema for it, with a session of its own. The script says `ready` with the number of
transactions that all statements make, but for prepared ones, and waits for a line. Then all of them run at once, each
in its second schema, and the script writes a line for each: whether the answers have to be equal, the statement, and
both answers.
"""

import re
import sys
import threading

import mysql.connector
import pymysql

# The error for a lost connection names a GTID only if that transaction was committed.
ER_LOCK_DEADLOCK = 1213
GTID = re.compile(r"[0-9a-f-]{36}:\w")

PORT, CA = int(sys.argv[1]), sys.argv[2]
FOUND_ROWS = 2
T = "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, v INT, s VARCHAR(400))"
FOUR = [T, "INSERT INTO t (v) VALUES (1), (2), (3), (3)"]
PLAIN = ["CREATE TABLE t (id INT PRIMARY KEY, v INT)", "INSERT INTO t VALUES (1, 1), (2, 2)"]
NOTES = ["CREATE TABLE notes (id INT AUTO_INCREMENT PRIMARY KEY, v INT)", "INSERT INTO notes VALUES (500, 1)"]
FAMILY = [
    "CREATE TABLE p (id INT PRIMARY KEY, v INT)",
    "CREATE TABLE c (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE ON UPDATE CASCADE)",
    "INSERT INTO p VALUES (1, 1), (2, 2), (3, 3)",
    "INSERT INTO c VALUES (1, 1), (2, 1), (3, 2)",
]
TREE = [
    "CREATE TABLE t (id INT PRIMARY KEY, up INT, FOREIGN KEY (up) REFERENCES t (id) ON DELETE CASCADE)",
    "INSERT INTO t VALUES (1, NULL), (2, 1), (3, 1), (4, NULL), (5, NULL)",
]
MANY = [
    *FOUR,
    "INSERT INTO t (v, s) SELECT 9, REPEAT('x', 400) FROM t a, t b, t c, t d, t e, t f LIMIT 4000",
]


def note(when, event):
    return [*FOUR, *NOTES, f"CREATE TRIGGER g {when} {event} ON t FOR EACH ROW INSERT INTO notes (v) VALUES (1), (2)"]


# Answered exactly: a schema's statements, and one more; `{db}` is the schema's name.
SAME = [
    (FOUR, "INSERT INTO t (v) VALUES (1)"),
    (FOUR, "INSERT INTO t (v) VALUES (1), (2), (3)"),
    (FOUR, "INSERT INTO t VALUES (NULL, 1, 'a')"),
    (FOUR, "INSERT INTO t VALUES (0, 1, 'a')"),
    (FOUR, "INSERT INTO t VALUES (77, 1, 'a')"),
    (FOUR, "INSERT INTO t (id, v) VALUES (-77, 1)"),
    (FOUR, "INSERT INTO t SET v = 1"),
    (FOUR, "INSERT INTO {db}.t () VALUES ()"),
    (FOUR, "INSERT INTO t (v) SELECT v FROM t"),
    (FOUR, "INSERT INTO t (v) VALUES (1) ON DUPLICATE KEY UPDATE v = 5"),
    (FOUR, "REPLACE INTO t (v) VALUES (1)"),
    (PLAIN, "INSERT INTO t VALUES (5, 5)"),
    (PLAIN, "INSERT INTO t VALUES (5, 5), (6, 6)"),
    (note("BEFORE", "INSERT"), "INSERT INTO t (v) VALUES (1)"),
    (note("AFTER", "INSERT"), "INSERT INTO t (v) VALUES (1), (2)"),
    (note("BEFORE", "UPDATE"), "UPDATE t SET v = 3"),
    (note("AFTER", "DELETE"), "DELETE FROM t WHERE v = 3"),
    (["CREATE TABLE t (v INT, id BIGINT UNSIGNED AUTO_INCREMENT, KEY (id)) AUTO_INCREMENT = 18446744073709551000"],
     "INSERT INTO t (v) VALUES (1)"),
    (["CREATE TABLE t (v INT, id TINYINT UNSIGNED AUTO_INCREMENT, KEY (id)) AUTO_INCREMENT = 200"],
     "INSERT INTO t (v) VALUES (1)"),
    (["CREATE TABLE t (v INT, id INT AUTO_INCREMENT PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 4"],
     "INSERT INTO t (v) VALUES (1), (2), (3)"),
    (["CREATE TABLE t (v INT, id INT AUTO_INCREMENT PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 4",
      "INSERT INTO t (v) VALUES (1), (2), (3)"], "UPDATE t SET id = id + 101"),
    (["CREATE TABLE t (a INT, g INT AS (a + 1), h INT AS (a + 2) STORED, id INT AUTO_INCREMENT PRIMARY KEY, KEY (g))"],
     "INSERT INTO t (a) VALUES (1)"),
    (["SET sql_generate_invisible_primary_key = ON", "CREATE TABLE t (v INT)",
      "SET sql_generate_invisible_primary_key = OFF"], "INSERT INTO t (v) VALUES (1)"),
    (FOUR, "UPDATE t SET v = 3"),
    (FOUR, "UPDATE t AS x SET x.v = x.v + 1 WHERE id IN (SELECT 1 UNION SELECT 2)"),
    (FOUR, "DELETE FROM t"),
    (FOUR, "DELETE FROM t ORDER BY id LIMIT 3"),
    (MANY, "DELETE FROM t WHERE v = 9"),
    (FAMILY, "DELETE FROM p"),
    (FAMILY, "UPDATE p SET id = id + 10"),
    (TREE, "DELETE FROM t WHERE id = 4"),
    (TREE, "DELETE FROM t WHERE id = 1"),
    ([], "CREATE TABLE t (id INT)"),
    (FOUR, "DROP TABLE t"),
    (FOUR, "TRUNCATE TABLE t"),
    (FOUR, "RENAME TABLE t TO u"),
    (FOUR, "ALTER TABLE t ADD n INT, ALGORITHM=INPLACE"),
    (FOUR, "CREATE INDEX i ON t (v) ALGORITHM=INPLACE"),
    (FOUR, "CREATE VIEW w AS SELECT v FROM t"),
    ([], "CREATE DATABASE {db}_more"),
    ([], "ALTER DATABASE {db} CHARACTER SET latin1"),
    ([], "CREATE USER {db}"),
    (["CREATE USER {db}"], "GRANT SELECT ON {db}.* TO {db}"),
]
# Answered with an error that names the transaction.
TOLD = [
    (FOUR, "INSERT IGNORE INTO t (v) VALUES (1)"),
    (FOUR, "INSERT INTO t VALUES (NULL, 1, 'a'), (90, 1, 'a')"),
    (FOUR, "INSERT INTO t (id, v) VALUES (1, 1) ON DUPLICATE KEY UPDATE v = 5"),
    (FOUR, "REPLACE INTO t (id, v) VALUES (1, 5)"),
    (FOUR, "UPDATE t SET v = LAST_INSERT_ID(v + 7) WHERE id = 1"),
    ([*FOUR, "CREATE VIEW w AS SELECT * FROM t"], "INSERT INTO w (v) VALUES (1)"),
    (FOUR, "ALTER TABLE t MODIFY v BIGINT"),
    (FOUR, "CREATE TABLE u SELECT * FROM t"),
    (["CREATE DATABASE {db}_more"], "DROP DATABASE {db}_more"),
]


class Case:
    """A statement, and what its session differs in."""

    def __init__(self, is_same, setup, statement, before=(), flags=0, values=None):
        self.is_same, self.setup, self.statement = is_same, setup, statement
        self.before, self.flags, self.values = before, flags, values

    def open(self, schema, root):
        self.schema = schema
        with root.cursor() as cursor:
            cursor.execute(f"CREATE DATABASE {schema}")
            cursor.execute(f"USE {schema}")
            for statement in self.setup:
                cursor.execute(statement.replace("{db}", schema))
        login = {"host": "127.0.0.1", "port": PORT, "user": "app", "password": "app", "database": schema}
        secure = {"ssl_ca": CA, "ssl_verify_identity": True, "autocommit": True}
        if self.values:
            self.session = mysql.connector.connect(use_pure=True, **login, **secure)
            self.cursor = self.session.cursor(prepared=True)
        else:
            self.session = pymysql.connect(client_flag=self.flags, **login, **secure)
            self.cursor = self.session.cursor()
        for statement in self.before:
            self.cursor.execute(statement)

    def run(self):
        """Rows and id of the answer, and what the session says of its id then."""
        try:
            self.cursor.execute(self.statement.replace("{db}", self.schema), self.values)
            self.answer = [self.cursor.rowcount, self.cursor.lastrowid or 0]
            self.cursor.execute("SELECT LAST_INSERT_ID()")
            self.answer.append(self.cursor.fetchone()[0])
        except (pymysql.MySQLError, mysql.connector.Error) as error:
            was_committed = GTID.search(str(error))
            self.answer = [error.args[0], "committed" if was_committed else str(error)]

    def run_across_crash(self):
        """Runs the statement while its server is killed.

        A prepared statement is still waiting for the response to COM_STMT_PREPARE at that time. The proxy does not
        repeat a command that may have crashed the server, so the client gets error 1213 and retries.
        """
        self.run()
        if self.values:
            assert self.answer[0] == ER_LOCK_DEADLOCK, self.answer
            self.cursor = self.session.cursor(prepared=True)
            self.run()


def all_cases():
    yield from (Case(True, *of) for of in SAME)
    yield from (Case(False, *of) for of in TOLD)
    insert, delete = "INSERT INTO t (v, s) VALUES (%s, %s)", "DELETE FROM t WHERE v > %s"
    yield Case(True, FOUR, insert, values=(5, "x"))
    yield Case(True, FOUR, delete, values=(1,))
    yield Case(True, FOUR, "CREATE TABLE u (a INT)", ["BEGIN", "INSERT INTO t (v) VALUES (1)"])
    yield Case(True, FOUR, "DELETE FROM t", flags=FOUND_ROWS)
    yield Case(False, FOUR, "UPDATE t SET v = 3", flags=FOUND_ROWS)
    yield Case(False, FOUR, "INSERT INTO t (v) VALUES ('x')", ["SET sql_mode = ''"])


def transactions(root):
    """The number of them that the server has executed."""
    with root.cursor() as cursor:
        cursor.execute("SELECT @@GLOBAL.gtid_executed")
        sources = cursor.fetchone()[0].split(",")
    intervals = (part.split("-") for source in sources for part in source.split(":")[1:] if part[0].isdigit())
    return sum(int(interval[-1]) - int(interval[0]) + 1 for interval in intervals)


def main():
    secure = {"ssl_ca": CA, "ssl_verify_identity": True}
    root = pymysql.connect(host="127.0.0.1", port=PORT, user="app", password="app", autocommit=True, **secure)
    cases, count, given = list(all_cases()), 0, []
    for number, case in enumerate(cases):
        case.open(f"given_{number}", root)
        before = transactions(root)
        case.run()
        # A prepared statement waits for an answer before it is executed.
        if not case.values:
            count += transactions(root) - before
        given.append(case.answer)
        case.session.close()
        case.open(f"lost_{number}", root)
    print("ready", count, flush=True)
    sys.stdin.readline()
    threads = [threading.Thread(target=case.run_across_crash) for case in cases]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for case, answer in zip(cases, given):
        print("same" if case.is_same else "told", case.statement, answer, case.answer, sep="\t", flush=True)


main()
