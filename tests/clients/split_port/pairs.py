"""Writes rows and reads each one back, until its input ends.

Called with a port and the authority's certificate. A transaction that was rolled back is tried again, and a row whose
commit is certain is read, too. An old row, or any other error, ends it.
"""

import re
import sys
import threading
import time

import pymysql

# The error for a lost connection names a GTID only if that transaction was committed.
GTID = re.compile(r"[0-9a-f-]{36}:\w")

PORT, CA = int(sys.argv[1]), sys.argv[2]
LOGIN = {"host": "127.0.0.1", "port": PORT, "user": "app", "password": "app", "database": "app", "ssl_ca": CA}
WRITERS = 4
ROLLED_BACK, LOST = 1213, 2013


class Pairs(threading.Thread):
    stop = threading.Event()
    failed = []

    def __init__(self, number):
        super().__init__()
        self.number, self.rows, self.again, self.told, self.longest = number, 0, 0, 0, 0
        self.session = self.connect()

    def connect(self):
        return pymysql.connect(autocommit=True, **LOGIN)

    def run(self):
        try:
            while not self.stop.is_set():
                self.write()
                self.rows += 1
                begun = time.monotonic()
                found = self.read()
                self.longest = max(self.longest, time.monotonic() - begun)
                assert found == ((self.rows, self.rows - 1),), (self.number, found, self.rows)
        except Exception as error:
            self.failed.append(f"row {self.rows} of {self.number}: {error!r}")
            self.stop.set()

    def ask(self, sql, values):
        with self.session.cursor() as cursor:
            cursor.execute(sql, values)
            return cursor.fetchall()

    def read(self):
        while True:
            try:
                return self.ask("SELECT COUNT(*), MAX(v) FROM notes WHERE writer = %s", (self.number,))
            except pymysql.MySQLError as error:
                # The port does not retry a read whose server died while running it.
                if error.args[0] != ROLLED_BACK:
                    raise

    def write(self):
        while True:
            try:
                self.ask("INSERT INTO notes (writer, v) VALUES (%s, %s)", (self.number, self.rows))
                return
            except pymysql.MySQLError as error:
                if error.args[0] == ROLLED_BACK:
                    self.again += 1
                elif error.args[0] == LOST and GTID.search(error.args[1]):
                    self.told += 1
                    self.session = self.connect()
                    # Another session did not write it.
                    self.ask("INSERT INTO notes (writer, v) VALUES (-1, 0)", ())
                    return
                else:
                    raise


def main():
    setup = pymysql.connect(autocommit=True, **LOGIN)
    setup.cursor().execute("ALTER TABLE notes ADD writer INT, ADD KEY (writer)")
    writers = [Pairs(number) for number in range(WRITERS)]
    for writer in writers:
        writer.start()
    sys.stdin.read()
    Pairs.stop.set()
    for writer in writers:
        writer.join()
    if Pairs.failed:
        sys.exit("\n".join(Pairs.failed))
    rows, again, told = (sum(getattr(writer, name) for writer in writers) for name in ["rows", "again", "told"])
    longest = max(writer.longest for writer in writers)
    print(f"{rows} rows were read as they were written; {again} writes were tried again, {told} lost their answer")
    print(f"the longest read took {longest * 1000:.0f} ms")


main()
