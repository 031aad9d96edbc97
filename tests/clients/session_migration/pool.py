"""A pool of connections under load. Called with a port, the authority's certificate, and the number of connections.

A part of it is busy at a time. It writes until its input ends, each row once. Of errors it knows two: a transaction
that was rolled back is tried again, and a statement whose commit is certain is counted. Any other ends it. Then it
says how many rows there are, how long no write ended at all and how long the longest one took, in milliseconds, and
how often it met each error.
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
# Between two writes of one of them, so that the servers are busy and not flooded.
PAUSE = 0.1
ROLLED_BACK, LOST = 1213, 2013
LOGIN = {"host": "127.0.0.1", "port": PORT, "user": "app", "password": "app", "database": "app", "autocommit": True}


def connect():
    """Without TLS, which costs this client a tenth of a second each time."""
    return mysql.connector.connect(ssl_disabled=True, **LOGIN)


def teach():
    """The port learns the password from a client in TLS."""
    mysql.connector.connect(ssl_ca=CA, ssl_verify_identity=True, **LOGIN).close()


class Writer(threading.Thread):
    stop = threading.Event()
    failed = []

    def __init__(self, number):
        super().__init__()
        self.number = number
        self.sessions = [connect() for _ in range(COUNT // WRITERS)]
        self.rows, self.longest, self.rolled_back, self.told = 0, 0, 0, 0
        self.ended = []

    def run(self):
        while not self.stop.is_set():
            begun = time.monotonic()
            if not self.write():
                self.stop.set()
                return
            self.ended.append(time.monotonic())
            self.longest = max(self.longest, self.ended[-1] - begun)
            self.rows += 1
            self.stop.wait(random.uniform(0, 2 * PAUSE))

    def write(self):
        """One row, by one of the sessions."""
        place = self.rows % len(self.sessions)
        insert = ("INSERT INTO pooled (writer, v) VALUES (%s, %s)", (self.number, self.rows))
        while True:
            try:
                with self.sessions[place].cursor() as cursor:
                    if self.rows % 3:
                        cursor.execute(*insert)
                    else:
                        cursor.execute("BEGIN")
                        cursor.execute(*insert)
                        cursor.execute("COMMIT")
                return True
            except mysql.connector.Error as error:
                # It looks for the session's sql_mode in between, and then wraps what it meets.
                if f"{ROLLED_BACK} (40001)" in str(error):
                    self.rolled_back += 1
                elif error.errno == LOST and GTID.search(str(error)):
                    self.told += 1
                    self.sessions[place] = connect()
                    return True
                else:
                    self.failed.append(f"row {self.rows} of {self.number}: {error!r}")
                    return False


def main():
    teach()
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
    sums = [sum(getattr(writer, name) for writer in writers) for name in ["rows", "rolled_back", "told"]]
    ended = sorted(at for writer in writers for at in writer.ended)
    pause = max(after - before for before, after in zip(ended, ended[1:]))
    longest = max(writer.longest for writer in writers)
    print(sums[0], round(pause * 1000), round(longest * 1000), *sums[1:], flush=True)


main()
