"""A CDC consumer that reads the binlog feed by GTID with python-mysql-replication.

Usage: follow.py OUTPUT_FILE TABLE END_ID FEED_PORT...

Writes one line of JSON per complete transaction: its GTID and its row events on TABLE, each as the
kind of event and the row's first column. Exits after the transaction that inserts END_ID. When the
connection to a feed is lost, it resumes at the next feed from the GTIDs received so far. The
environment variable FEED_PASSWORD holds the password.
"""

import json
import os
import sys
import time

from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.event import GtidEvent, QueryEvent, XidEvent
from pymysqlreplication.row_event import (
    DeleteRowsEvent,
    UpdateRowsEvent,
    WriteRowsEvent,
)

KINDS = {
    WriteRowsEvent: ("INSERT", "values"),
    UpdateRowsEvent: ("UPDATE", "before_values"),
    DeleteRowsEvent: ("DELETE", "values"),
}
FIRST_FILE_POSITION = {"log_file": "quorate.000000", "log_pos": 4, "resume_stream": True}


def format_gtid_set(seen):
    """Formats the received GTIDs as a set. A feed delivers each source's GTIDs without gaps."""
    return ",".join(f"{source}:1-{last}" for source, last in seen.items())


def read_feed(port, seen, table, out):
    """Yields the rows of each complete transaction, until the feed closes the connection."""
    stream = BinLogStreamReader(
        connection_settings={
            "host": "127.0.0.1",
            "port": port,
            "user": "quorate_feed",
            "passwd": os.environ["FEED_PASSWORD"],
            "connect_timeout": 5,
            "read_timeout": 10,
        },
        server_id=900001,
        # The library cannot request an empty GTID set, so the first connection names the first file.
        **({"auto_position": format_gtid_set(seen)} if seen else FIRST_FILE_POSITION),
        blocking=True,
        slave_heartbeat=1,
        verify_checksum=True,
        enable_logging=False,
        only_events=[GtidEvent, QueryEvent, XidEvent, *KINDS],
    )
    gtid, rows = None, []
    try:
        for event in stream:
            if isinstance(event, GtidEvent):
                gtid, rows = event.gtid, []
                continue
            if type(event) in KINDS:
                kind, image = KINDS[type(event)]
                if event.table == table:
                    for row in event.rows:
                        rows.append([kind, next(iter(row[image].values()))])
                continue
            if isinstance(event, QueryEvent) and event.query == "BEGIN":
                continue
            source, number = gtid.split(":")
            last = seen.get(source, 0)
            if int(number) != last + 1:
                sys.exit(f"GTID out of sequence: received {gtid} after {source}:{last}")
            seen[source] = int(number)
            print(json.dumps({"gtid": gtid, "rows": rows}), file=out, flush=True)
            yield rows
    finally:
        stream.close()


def main():
    path, table, end_id, *ports = sys.argv[1:]
    end_id, ports = int(end_id), [int(port) for port in ports]
    seen = {}
    with open(path, "w", encoding="utf-8") as out:
        while True:
            try:
                for rows in read_feed(ports[0], seen, table, out):
                    if any(row == ["INSERT", end_id] for row in rows):
                        return
                print("the feed closed the connection", file=sys.stderr)
            except Exception as error:  # The library raises various errors for a lost connection.
                # The Rust test searches for "lost the feed".
                print(f"lost the feed on {ports[0]}: {error!r}", file=sys.stderr)
            # Try the next feed, and move the failed one to the end of the list.
            ports.append(ports.pop(0))
            time.sleep(0.1)


main()
