"""A large connection pool under write load.

Usage: pool.py PORT CA_FILE CONNECTIONS

Only some of the connections are busy at a time. The script inserts each row exactly once, until stdin is closed. It
handles two errors: a rolled-back transaction is retried, and a lost connection whose error names the committed GTID
counts as success. Any other error is fatal.

At the end it prints five numbers: the rows written, the longest time without a completed write (ms), the duration of
the slowest write (ms), the rolled-back transactions, and the commits whose response was lost.
"""

import random
import re
import sys
import threading
import time

import mysql.connector

# The error for a lost connection names a GTID only if that transaction was committed.
GTID = re.compile(r"[0-9a-f-]{36}:\w")

PORT, CA, COUNT = int(sys.argv[1]), sys.argv[2], int(sys.argv[3])
WRITERS = 50
# The mean time in seconds between two writes of one writer, which keeps the servers busy but not overloaded.
PAUSE = 0.1
ER_LOCK_DEADLOCK, CR_SERVER_LOST = 1213, 2013
LOGIN = {"host": "127.0.0.1", "port": PORT, "user": "app", "password": "app", "database": "app", "autocommit": True}


def connect():
    """Connects without TLS, because each TLS connection takes this connector a tenth of a second."""
    return mysql.connector.connect(ssl_disabled=True, **LOGIN)


def cache_password():
    """Logs in once with TLS, so that the proxy learns the password."""
    mysql.connector.connect(ssl_ca=CA, ssl_verify_identity=True, **LOGIN).close()


class Writer(threading.Thread):
    stop = threading.Event()
    failed = []

    def __init__(self, number):
        super().__init__()
        self.number = number
        self.sessions = [connect() for _ in range(COUNT // WRITERS)]
        self.rows, self.longest, self.rolled_back, self.lost_responses = 0, 0, 0, 0
        self.completed_at = []

    def run(self):
        while not self.stop.is_set():
            started = time.monotonic()
            if not self.write():
                self.stop.set()
                return
            self.completed_at.append(time.monotonic())
            self.longest = max(self.longest, self.completed_at[-1] - started)
            self.rows += 1
            self.stop.wait(random.uniform(0, 2 * PAUSE))

    def write(self):
        """Inserts one row through the next session. Returns False after an unexpected error."""
        index = self.rows % len(self.sessions)
        insert = ("INSERT INTO pooled (writer, v) VALUES (%s, %s)", (self.number, self.rows))
        while True:
            try:
                with self.sessions[index].cursor() as cursor:
                    if self.rows % 3:
                        cursor.execute(*insert)
                    else:
                        cursor.execute("BEGIN")
                        cursor.execute(*insert)
                        cursor.execute("COMMIT")
                return True
            except mysql.connector.Error as error:
                # Match the text: the connector may query sql_mode first, and wraps an error from that query.
                if f"{ER_LOCK_DEADLOCK} (40001)" in str(error):
                    self.rolled_back += 1
                elif error.errno == CR_SERVER_LOST and GTID.search(str(error)):
                    self.lost_responses += 1
                    self.sessions[index] = connect()
                    return True
                else:
                    self.failed.append(f"failed to insert row {self.rows} of writer {self.number}: {error!r}")
                    return False


def main():
    cache_password()
    writers = [Writer(number) for number in range(WRITERS)]
    for writer in writers:
        writer.start()
    print("ready", flush=True)
    sys.stdin.read()
    Writer.stop.set()
    for writer in writers:
        writer.join()
    if Writer.failed:
        sys.exit("\n".join(Writer.failed))
    for session in (session for writer in writers for session in writer.sessions):
        session.ping(reconnect=False)
    sums = [sum(getattr(writer, name) for writer in writers) for name in ["rows", "rolled_back", "lost_responses"]]
    completed_at = sorted(at for writer in writers for at in writer.completed_at)
    pause = max(after - before for before, after in zip(completed_at, completed_at[1:]))
    longest = max(writer.longest for writer in writers)
    print(sums[0], round(pause * 1000), round(longest * 1000), *sums[1:], flush=True)


main()
