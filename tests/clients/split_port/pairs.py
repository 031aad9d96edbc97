"""Inserts rows through the read/write split port and reads each one back, until stdin is closed.

Usage: pairs.py PORT CA_FILE

A rolled-back write is retried. A write whose connection was lost must be readable too, if the error names its committed
GTID. A stale read or any other error is fatal.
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
ER_LOCK_DEADLOCK, CR_SERVER_LOST = 1213, 2013


class WriteReadLoop(threading.Thread):
    stop = threading.Event()
    failed = []

    def __init__(self, number):
        super().__init__()
        self.number, self.rows, self.retries, self.lost_responses, self.longest = number, 0, 0, 0, 0
        self.session = self.connect()

    def connect(self):
        return pymysql.connect(autocommit=True, **LOGIN)

    def run(self):
        try:
            while not self.stop.is_set():
                self.write()
                self.rows += 1
                started = time.monotonic()
                found = self.read()
                self.longest = max(self.longest, time.monotonic() - started)
                assert found == ((self.rows, self.rows - 1),), (self.number, found, self.rows)
        except Exception as error:
            self.failed.append(f"writer {self.number} failed at row {self.rows}: {error!r}")
            self.stop.set()

    def execute(self, sql, values):
        with self.session.cursor() as cursor:
            cursor.execute(sql, values)
            return cursor.fetchall()

    def read(self):
        while True:
            try:
                return self.execute("SELECT COUNT(*), MAX(v) FROM notes WHERE writer = %s", (self.number,))
            except pymysql.MySQLError as error:
                # The port does not retry a read whose server died while running it.
                if error.args[0] != ER_LOCK_DEADLOCK:
                    raise

    def write(self):
        while True:
            try:
                self.execute("INSERT INTO notes (writer, v) VALUES (%s, %s)", (self.number, self.rows))
                return
            except pymysql.MySQLError as error:
                if error.args[0] == ER_LOCK_DEADLOCK:
                    self.retries += 1
                elif error.args[0] == CR_SERVER_LOST and GTID.search(error.args[1]):
                    self.lost_responses += 1
                    self.session = self.connect()
                    # The new session did not write that row. It sees the row for sure only after a write of its own.
                    self.execute("INSERT INTO notes (writer, v) VALUES (-1, 0)", ())
                    return
                else:
                    raise


def main():
    setup = pymysql.connect(autocommit=True, **LOGIN)
    setup.cursor().execute("ALTER TABLE notes ADD writer INT, ADD KEY (writer)")
    writers = [WriteReadLoop(number) for number in range(WRITERS)]
    for writer in writers:
        writer.start()
    sys.stdin.read()
    WriteReadLoop.stop.set()
    for writer in writers:
        writer.join()
    if WriteReadLoop.failed:
        sys.exit("\n".join(WriteReadLoop.failed))
    counters = ["rows", "retries", "lost_responses"]
    rows, retries, lost_responses = (sum(getattr(writer, name) for writer in writers) for name in counters)
    longest = max(writer.longest for writer in writers)
    print(f"{rows} rows were written and read back; {retries} writes were retried, {lost_responses} lost their response")
    print(f"the longest read took {longest * 1000:.0f} ms")


main()
