"""Compares the server's responses to many statements with those that the proxy reconstructs after a crash.

Usage: answers.py PORT CA_FILE SEED

1. Each statement runs normally in a separate schema, and its response is recorded.
2. The script sets up a second schema and a new session for each statement.
3. It prints `ready` and the number of transactions that the statements commit, not counting prepared statements, and
   waits for a line of input.
4. All statements run concurrently in their second schemas, while the test kills the primary.
5. It prints one tab-separated line per statement: `same` if the responses should be equal, `told` if an error with
   the GTID is expected, `unknown` if one without it, or `any` for a generated case, the statement, the recorded response, and the response after
   the crash.
"""

import random
import re
import sys
import threading

import mysql.connector
import pymysql

# The error for a lost connection names a GTID only if that transaction was committed.
GTID = re.compile(r"[0-9a-f-]{36}:\w")

PORT, CA, SEED = int(sys.argv[1]), sys.argv[2], int(sys.argv[3])
GENERATED_CASES = 150
FOUND_ROWS = 2
CREATE_TABLE = "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, v INT, s VARCHAR(400))"
FOUR_ROWS = [CREATE_TABLE, "INSERT INTO t (v) VALUES (1), (2), (3), (3)"]
NO_AUTO_INCREMENT = ["CREATE TABLE t (id INT PRIMARY KEY, v INT)", "INSERT INTO t VALUES (1, 1), (2, 2)"]
TWO_KEYS = [
    "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, v INT UNIQUE, w INT)",
    "INSERT INTO t (v) VALUES (1), (2)",
]
NOTES = ["CREATE TABLE notes (id INT AUTO_INCREMENT PRIMARY KEY, v INT)", "INSERT INTO notes VALUES (500, 1)"]
PARENT_CHILD = [
    "CREATE TABLE p (id INT PRIMARY KEY, v INT)",
    "CREATE TABLE c (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE ON UPDATE CASCADE)",
    "INSERT INTO p VALUES (1, 1), (2, 2), (3, 3)",
    "INSERT INTO c VALUES (1, 1), (2, 1), (3, 2)",
]
TREE = [
    "CREATE TABLE t (id INT PRIMARY KEY, up INT, FOREIGN KEY (up) REFERENCES t (id) ON DELETE CASCADE)",
    "INSERT INTO t VALUES (1, NULL), (2, 1), (3, 1), (4, NULL), (5, NULL)",
]
MANY_ROWS = [
    *FOUR_ROWS,
    "INSERT INTO t (v, s) SELECT 9, REPEAT('x', 400) FROM t a, t b, t c, t d, t e, t f LIMIT 4000",
]


def with_trigger(when, event):
    return [*FOUR_ROWS, *NOTES, f"CREATE TRIGGER g {when} {event} ON t FOR EACH ROW INSERT INTO notes (v) VALUES (1), (2)"]


# Statements whose response the proxy reconstructs exactly, as (setup, statement). `{db}` stands for the schema name.
RECONSTRUCTED = [
    (FOUR_ROWS, "INSERT INTO t (v) VALUES (1)"),
    (FOUR_ROWS, "INSERT INTO t (v) VALUES (1), (2), (3)"),
    (FOUR_ROWS, "INSERT INTO t VALUES (NULL, 1, 'a')"),
    (FOUR_ROWS, "INSERT INTO t VALUES (0, 1, 'a')"),
    (FOUR_ROWS, "INSERT INTO t VALUES (77, 1, 'a')"),
    (FOUR_ROWS, "INSERT INTO t (id, v) VALUES (-77, 1)"),
    (FOUR_ROWS, "INSERT INTO t SET v = 1"),
    (FOUR_ROWS, "INSERT INTO {db}.t () VALUES ()"),
    (FOUR_ROWS, "INSERT INTO t (v) SELECT v FROM t"),
    (FOUR_ROWS, "INSERT INTO t (v) VALUES (1) ON DUPLICATE KEY UPDATE v = 5"),
    (FOUR_ROWS, "REPLACE INTO t (v) VALUES (1)"),
    (FOUR_ROWS, "INSERT INTO t (id, v) VALUES (2, 1) ON DUPLICATE KEY UPDATE v = 5"),
    (FOUR_ROWS, "INSERT INTO t SET id = 2, v = 1 ON DUPLICATE KEY UPDATE id = 40, v = 5"),
    (TWO_KEYS, "INSERT INTO t (v) VALUES (2) AS new ON DUPLICATE KEY UPDATE w = new.v + 5"),
    (NO_AUTO_INCREMENT, "INSERT INTO t VALUES (1, 1) ON DUPLICATE KEY UPDATE v = v + 1"),
    (FOUR_ROWS, "REPLACE INTO t (id, v) VALUES (1, 5)"),
    (TWO_KEYS, "REPLACE INTO t (v) VALUES (2)"),
    (TWO_KEYS, "REPLACE INTO t VALUES (1, 2, 9)"),
    (TWO_KEYS, "REPLACE INTO t SET id = 1, v = 7"),
    (NO_AUTO_INCREMENT, "INSERT INTO t VALUES (5, 5)"),
    (NO_AUTO_INCREMENT, "INSERT INTO t VALUES (5, 5), (6, 6)"),
    (with_trigger("AFTER", "UPDATE"), "UPDATE t SET v = 3"),
    (with_trigger("AFTER", "DELETE"), "DELETE FROM t WHERE v = 3"),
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
    (FOUR_ROWS, "UPDATE t SET v = 3"),
    (FOUR_ROWS, "UPDATE t AS x SET x.v = x.v + 1 WHERE id IN (SELECT 1 UNION SELECT 2)"),
    (FOUR_ROWS, "DELETE FROM t"),
    (FOUR_ROWS, "DELETE FROM t ORDER BY id LIMIT 3"),
    (MANY_ROWS, "DELETE FROM t WHERE v = 9"),
    (PARENT_CHILD, "DELETE FROM p"),
    (PARENT_CHILD, "UPDATE p SET id = id + 10"),
    (TREE, "DELETE FROM t WHERE id = 4"),
    (TREE, "DELETE FROM t WHERE id = 1"),
    ([], "CREATE TABLE t (id INT)"),
    (FOUR_ROWS, "DROP TABLE t"),
    (FOUR_ROWS, "TRUNCATE TABLE t"),
    (FOUR_ROWS, "RENAME TABLE t TO u"),
    (FOUR_ROWS, "ALTER TABLE t ADD n INT, ALGORITHM=INPLACE"),
    (FOUR_ROWS, "CREATE INDEX i ON t (v) ALGORITHM=INPLACE"),
    (FOUR_ROWS, "CREATE VIEW w AS SELECT v FROM t"),
    ([], "CREATE DATABASE {db}_more"),
    ([], "ALTER DATABASE {db} CHARACTER SET latin1"),
    ([], "CREATE USER {db}"),
    (["CREATE USER {db}"], "GRANT SELECT ON {db}.* TO {db}"),
]
# Statements whose response cannot be reconstructed. The client gets an error that names the committed GTID.
GTID_ONLY = [
    (NO_AUTO_INCREMENT, "INSERT INTO t VALUES (1, 1), (2, 7), (3, 3), (3, 4) ON DUPLICATE KEY UPDATE v = VALUES(v)"),
    (with_trigger("AFTER", "INSERT"), "INSERT INTO t (v) VALUES (1), (2)"),
    (TWO_KEYS, "INSERT INTO t (v) VALUES (2) ON DUPLICATE KEY UPDATE w = `last_insert_id`(55)"),
    (FOUR_ROWS, "INSERT IGNORE INTO t (v) VALUES (1)"),
    (FOUR_ROWS, "INSERT INTO t VALUES (NULL, 1, 'a'), (90, 1, 'a')"),
    (FOUR_ROWS, "INSERT INTO t (id, v) VALUES (1, 1), (9, 9) ON DUPLICATE KEY UPDATE v = 5"),
    (NO_AUTO_INCREMENT, "REPLACE INTO t VALUES (1, 1), (2, 5)"),
    (FOUR_ROWS, "UPDATE t SET v = LAST_INSERT_ID(v + 7) WHERE id = 1"),
    (FOUR_ROWS, "ALTER TABLE t MODIFY v BIGINT"),
    (["CREATE DATABASE {db}_more"], "DROP DATABASE {db}_more"),
    ([*FOUR_ROWS, "CREATE VIEW w AS SELECT * FROM t"], "INSERT INTO w (v) VALUES (1)"),
]
# Statements whose first write comes from a stored program. The client is told that the outcome is unknown.
UNKNOWN = [
    (with_trigger("BEFORE", "INSERT"), "INSERT INTO t (v) VALUES (1)"),
    ([*FOUR_ROWS, "CREATE PROCEDURE p() DELETE FROM t"], "CALL p()"),
]


class Case:
    """A statement under test, with its schema setup and the options of its session."""

    def __init__(self, is_reconstructed, setup, statement, before=(), flags=0, values=None):
        # The proxy knows the tables with triggers only by their names, without schemas.
        if any("TRIGGER" in step for step in setup):
            statement, *setup = (re.sub(r"\bt\b", "triggered", sql) for sql in [statement, *setup])
        self.is_reconstructed, self.setup, self.statement = is_reconstructed, setup, statement
        self.before, self.flags, self.values = before, flags, values

    def open(self, schema, root):
        self.schema = schema
        with root.cursor() as cursor:
            cursor.execute(f"CREATE DATABASE {schema}")
            cursor.execute(f"USE {schema}")
            for statement in self.setup:
                cursor.execute(statement.replace("{db}", schema))
        login = {"host": "127.0.0.1", "port": PORT, "user": "app", "password": "app", "database": schema}
        options = {"ssl_ca": CA, "ssl_verify_identity": True, "autocommit": True}
        if self.values:
            self.session = mysql.connector.connect(use_pure=True, **login, **options)
            self.cursor = self.session.cursor(prepared=True)
        else:
            self.session = pymysql.connect(client_flag=self.flags, **login, **options)
            self.cursor = self.session.cursor()
        # The proxy sets its commit mark before the first possible write, and needs the server's response to that.
        for statement in ["DO 0", *self.before]:
            self.cursor.execute(statement)

    def run(self):
        """Runs the statement, and records its affected rows, its insert ID and LAST_INSERT_ID(), or its error."""
        try:
            self.cursor.execute(self.statement.replace("{db}", self.schema), self.values)
            self.response = [self.cursor.rowcount, self.cursor.lastrowid or 0]
            self.cursor.execute("SELECT LAST_INSERT_ID()")
            self.response.append(self.cursor.fetchone()[0])
        except (pymysql.MySQLError, mysql.connector.Error) as error:
            was_committed, is_unknown = GTID.search(str(error)), "may or may not have happened" in str(error)
            self.response = [error.args[0], "committed" if was_committed else "unknown" if is_unknown else str(error)]

    def run_across_crash(self):
        """Runs the statement while its server is killed.

        A prepared statement is still waiting for the response to COM_STMT_PREPARE at that time. If that has taken more
        than a second, the proxy does not repeat it, and the client does so on a new connection.
        """
        self.run()
        if self.values and not self.session.is_connected():
            self.session.reconnect()
            self.cursor = self.session.cursor(prepared=True)
            self.run()


def generate_case(rng):
    """Returns a write whose response must be MySQL's, or an error."""
    columns = [
        rng.choice(["id INT PRIMARY KEY", "id INT AUTO_INCREMENT PRIMARY KEY"]),
        rng.choice(["v INT", "v INT UNIQUE", "v INT DEFAULT 4", "v TINYINT NOT NULL DEFAULT 0"]),
        rng.choice(["s VARCHAR(9)", "s VARCHAR(9) DEFAULT 'none'", "s VARCHAR(9) DEFAULT (UPPER('a'))"]),
        *rng.sample(["at TIMESTAMP(6) NULL ON UPDATE NOW(6)", "g INT AS (v + 1)", "h INT INVISIBLE DEFAULT 1"], rng.randrange(3)),
    ]
    setup = [f"CREATE TABLE t ({', '.join(columns)})", "INSERT INTO t (id, v, s) VALUES (1, 1, NULL), (2, 2, NULL), (3, 3, 'a')"]
    if rng.random() < 0.3:
        event, body = rng.choice([
            ("INSERT", "NEW.id = 50 + NEW.v"), ("INSERT", "NEW.id = 0"), ("INSERT", "NEW.s = NULL"), ("UPDATE", "NEW.v = OLD.v"),
        ])
        setup.append(f"CREATE TRIGGER g BEFORE {event} ON t FOR EACH ROW SET {body}")
    choices = {"id": ["NULL", "0", "1", "2", "7", "'8'"], "v": ["1", "2", "5", "6", "DEFAULT"], "s": ["NULL", "'a'", "DEFAULT"]}
    names = rng.choice([["id", "v", "s"], ["id", "v"], ["v", "s"], ["v"]])
    rows = (", ".join(rng.choice(choices[name]) for name in names) for _ in range(rng.choice([1, 1, 3])))
    values = f"INTO t ({', '.join(names)}) VALUES ({'), ('.join(rows)})"
    change = rng.choice(["v = v + 10", "v = 2", "s = NULL", "s = 'A', v = v", "id = id + 20"])
    upsert = rng.choice([change, "v = VALUES(v), s = VALUES(s)"])
    condition = rng.choice(["id = 2", "id > 1", "s IS NULL", "TRUE"])
    statement = rng.choice([
        f"INSERT {values}", f"REPLACE {values}", *[f"INSERT {values} ON DUPLICATE KEY UPDATE {upsert}"] * 2,
        f"UPDATE t SET {change} WHERE {condition}", f"DELETE FROM t WHERE {condition}",
    ])
    mode = rng.choice(["DEFAULT", "''", "'NO_AUTO_VALUE_ON_ZERO'"])
    return Case("any", setup, statement, [f"SET sql_mode = {mode}"], rng.choice([0, 0, FOUND_ROWS]))


def all_cases():
    rng = random.Random(SEED)
    yield from (generate_case(rng) for _ in range(GENERATED_CASES))
    yield from (Case(True, *args) for args in RECONSTRUCTED)
    yield from (Case(False, *args) for args in GTID_ONLY)
    yield from (Case(None, *args) for args in UNKNOWN)
    insert, delete = "INSERT INTO t (v, s) VALUES (%s, %s)", "DELETE FROM t WHERE v > %s"
    yield Case(True, FOUR_ROWS, insert, values=(5, "x"))
    yield Case(True, FOUR_ROWS, delete, values=(1,))
    yield Case(True, FOUR_ROWS, "CREATE TABLE u (a INT)", ["BEGIN", "INSERT INTO t (v) VALUES (1)"])
    yield Case(True, FOUR_ROWS, "DELETE FROM t", flags=FOUND_ROWS)
    yield Case(False, FOUR_ROWS, "UPDATE t SET v = 3", flags=FOUND_ROWS)
    yield Case(True, TWO_KEYS, "INSERT INTO t (v) VALUES (2) ON DUPLICATE KEY UPDATE w = 5", flags=FOUND_ROWS)
    yield Case(True, FOUR_ROWS, "INSERT INTO t (v) VALUES ('x')", ["SET sql_mode = ''"])


def count_transactions(root):
    """Returns the number of transactions that the server has executed."""
    with root.cursor() as cursor:
        cursor.execute("SELECT @@GLOBAL.gtid_executed")
        sources = cursor.fetchone()[0].split(",")
    intervals = (part.split("-") for source in sources for part in source.split(":")[1:] if part[0].isdigit())
    return sum(int(interval[-1]) - int(interval[0]) + 1 for interval in intervals)


def main():
    options = {"ssl_ca": CA, "ssl_verify_identity": True}
    root = pymysql.connect(host="127.0.0.1", port=PORT, user="app", password="app", autocommit=True, **options)
    cases, count, recorded = [], 0, []
    for number, case in enumerate(all_cases()):
        case.open(f"given_{number}", root)
        before = count_transactions(root)
        case.run()
        case.session.close()
        if case.is_reconstructed == "any" and count_transactions(root) == before:
            continue
        cases.append(case)
        # A prepared statement blocks on the response to COM_STMT_PREPARE, so it commits nothing before the crash.
        if not case.values:
            count += count_transactions(root) - before
        recorded.append(case.response)
        case.open(f"lost_{number}", root)
    print("ready", count, flush=True)
    sys.stdin.readline()
    threads = [threading.Thread(target=case.run_across_crash) for case in cases]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for case, response in zip(cases, recorded):
        expected = {True: "same", False: "told", None: "unknown", "any": "any"}[case.is_reconstructed]
        print(expected, [case.statement, case.setup, case.before, case.flags], response, case.response, sep="\t", flush=True)


main()
