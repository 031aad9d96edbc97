"""Deposits 1, 300 times. An idempotency key makes each deposit safe to repeat."""

import os
import time
import uuid

import pymysql


def connect() -> pymysql.Connection:
    return pymysql.connect(
        host=os.environ["MYSQL_HOST"],
        port=int(os.environ["MYSQL_PORT"]),
        user=os.environ["MYSQL_USER"],
        password=os.environ["MYSQL_PASSWORD"],
        database=os.environ["MYSQL_DATABASE"],
        ssl_ca=os.environ["MYSQL_SSL_CA"],
    )


def deposit(request_id: str) -> None:
    for _ in range(20):
        try:
            with connect() as connection, connection.cursor() as cursor:
                cursor.execute("INSERT INTO requests VALUES (%s)", [request_id])
                cursor.execute("UPDATE accounts SET balance = balance + 1 WHERE id = 1")
                connection.commit()
            return
        except pymysql.IntegrityError:
            return  # an earlier attempt committed
        except pymysql.OperationalError:
            time.sleep(0.2)
    raise SystemExit(f"gave up on deposit {request_id}")


for _ in range(300):
    deposit(str(uuid.uuid4()))
    time.sleep(0.02)
