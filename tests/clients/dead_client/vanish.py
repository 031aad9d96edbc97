"""Locks a row through the proxy, then disappears as if its machine had lost power.

Usage: vanish.py PORT
"""

import os
import socket
import sys
import time

import pymysql

# From linux/tcp.h. Closing a socket in repair mode sends neither FIN nor RST to the peer.
TCP_REPAIR = 19


def main() -> None:
    connection = pymysql.connect(
        host="127.0.0.1",
        port=int(sys.argv[1]),
        user="app",
        password="app",
        database="app",
    )
    with connection.cursor() as cursor:
        cursor.execute("BEGIN")
        cursor.execute("UPDATE held SET v = 1 WHERE id = 1")
    # Wait for the kernel's delayed ACK. Otherwise the peer would retransmit its response, and get an RST.
    time.sleep(1)
    connection._sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
    os._exit(0)


if __name__ == "__main__":
    main()
