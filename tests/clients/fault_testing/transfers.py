"""Programs with a known bug, for `quorate demo` to find. Usage: transfers.py BUG buggy|correct

Each run moves 40 units from account 1 to account 2, over one connection.
"""

import os
import sys
import time
import uuid

import pymysql

IS_BUGGY = sys.argv[2] == "buggy"
TAKE = "UPDATE accounts SET balance = balance - 1 WHERE id = 1"
GIVE = "UPDATE accounts SET balance = balance + 1 WHERE id = 2"
MOVE = "UPDATE accounts SET balance = balance + IF(id = 2, 1, -1)"
ROLLED_BACK = 1213


class Session:
    """Opens its connection at the first use after `close`."""

    connection: pymysql.Connection | None = None

    def run(self, sql: str) -> tuple:
        self.connection = self.connection or pymysql.connect(
            host=os.environ["MYSQL_HOST"],
            port=int(os.environ["MYSQL_PORT"]),
            user=os.environ["MYSQL_USER"],
            password=os.environ["MYSQL_PASSWORD"],
            database=os.environ["MYSQL_DATABASE"],
            autocommit=True,
        )
        with self.connection.cursor() as cursor:
            cursor.execute(sql)
            return cursor.fetchall()

    def close(self) -> None:
        self.connection = None


def blind_retry(session: Session, key: str, balance: int) -> None:
    """The correct twin changes only the balances that it expects."""
    session.run(MOVE if IS_BUGGY else f"{MOVE} WHERE ABS(balance) = {balance}")


def continue_after_1213(session: Session, key: str, balance: int) -> None:
    session.run("BEGIN")
    for sql in [TAKE, GIVE, f"INSERT INTO requests VALUES ('{key}')"]:
        try:
            session.run(sql)
        except pymysql.OperationalError as error:
            if not IS_BUGGY or error.args[0] != ROLLED_BACK:
                raise
            session.run("BEGIN")
            session.run(sql)
    session.run("COMMIT")


def ignore_failed_commit(session: Session, key: str, balance: int) -> None:
    for sql in ["BEGIN", f"INSERT INTO requests VALUES ('{key}')", TAKE, GIVE]:
        session.run(sql)
    try:
        session.run("COMMIT")
    except pymysql.OperationalError:
        if not IS_BUGGY:
            raise
        session.close()


def never_reconnect(session: Session, key: str, balance: int) -> None:
    for sql in ["BEGIN", f"INSERT INTO requests VALUES ('{key}')", MOVE, "COMMIT"]:
        session.run(sql)


def retry(session: Session, work):
    for _ in range(50):
        try:
            return work()
        except pymysql.IntegrityError:
            session.close()
            return None  # an earlier attempt committed
        except (pymysql.OperationalError, pymysql.InterfaceError):
            if not (IS_BUGGY and transfer is never_reconnect):
                session.close()
            time.sleep(0.2)
    raise SystemExit("gave up")


transfer = globals()[sys.argv[1]]
session = Session()
[(start,)] = retry(session, lambda: session.run("SELECT balance FROM accounts WHERE id = 2"))
time.sleep(1.5)  # A framework connects long before its first transaction.
for balance in range(start, start + 40):
    key = uuid.uuid4().hex
    retry(session, lambda: transfer(session, key, balance))
    time.sleep(0.02)
