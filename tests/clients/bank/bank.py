"""The bank in Django, SQLAlchemy and peewee. See README.md for the protocol."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

import pymysql

PORT, CA_FILE, FRAMEWORK, STYLE = sys.argv[1:]
TLS = {"ssl_ca": CA_FILE, "ssl_verify_cert": True, "ssl_verify_identity": True}
INSERT = "INSERT INTO ledger (transfer, amount) VALUES (%s, %s)"
DEPOSIT = "INSERT INTO deposits VALUES (%s, 1) ON DUPLICATE KEY UPDATE times = times + 1"

# Each framework has its own virtual environment.
if FRAMEWORK == "django":
    import django.conf
    import django.db.transaction
elif FRAMEWORK == "sqlalchemy":
    import sqlalchemy
elif FRAMEWORK == "peewee":
    import peewee
    import playhouse.shortcuts

Execute = Callable[[str, tuple[int, ...]], object]


def django_transaction(work: Callable[[], None], attempts: int = 3) -> None:
    for attempt in range(1, attempts + 1):
        try:
            with django.db.transaction.atomic():
                return work()
        except django.db.OperationalError as error:
            if error.args[0] != 1213 or attempt == attempts:
                raise


def sqlalchemy_transaction(
    engine: sqlalchemy.Engine, work: Callable[[sqlalchemy.Connection], None], attempts: int = 3
) -> None:
    for attempt in range(1, attempts + 1):
        try:
            with engine.begin() as connection:
                return work(connection)
        except sqlalchemy.exc.OperationalError as error:
            if error.orig.args[0] != 1213 or attempt == attempts:
                raise


def peewee_transaction(db: peewee.Database, work: Callable[[], None], attempts: int = 3) -> None:
    for attempt in range(1, attempts + 1):
        try:
            with db.atomic():
                return work()
        except peewee.OperationalError as error:
            if error.args[0] != 1213 or attempt == attempts:
                raise


class Request:
    def __init__(self, line: str) -> None:
        transfer_id, self.pause, retry = line.split()
        self.id = int(transfer_id)
        self.attempts = 3 if retry == "retry" else 1

    def pause_at(self, *points: str) -> None:
        if self.pause in points:
            self.pause = "none"
            print("paused", flush=True)
            if not sys.stdin.readline():
                sys.exit(0)


def is_rolled_back(error: Exception) -> bool:
    return getattr(error, "orig", error).args[:1] == (1213,)


def transfer(request: Request, execute: Execute, nested: Callable[[], AbstractContextManager[object]]) -> None:
    request.pause_at("begin")
    execute(INSERT, (request.id, -10))
    with nested() if STYLE == "nested" else nullcontext():
        request.pause_at("middle")
        execute(INSERT, (request.id, 7))
    execute(INSERT, (request.id, 3))
    request.pause_at("commit")


def deposit(request: Request, execute: Execute) -> None:
    request.pause_at("begin", "middle", "commit")
    for attempt in range(1, request.attempts + 1):
        try:
            execute(DEPOSIT, (request.id,))
            return
        except Exception as error:
            if not is_rolled_back(error) or attempt == request.attempts:
                raise


class DjangoBank:
    def __init__(self) -> None:
        pymysql.install_as_MySQLdb()
        login = {"HOST": "127.0.0.1", "PORT": PORT, "NAME": "app", "USER": "app", "PASSWORD": "app"}
        database = {"ENGINE": "django.db.backends.mysql", "OPTIONS": TLS, **login}
        django.conf.settings.configure(DATABASES={"default": database})
        django.setup()
        self.execute("SELECT 1", ())
        django.db.close_old_connections()

    @staticmethod
    def execute(sql: str, values: tuple[int, ...]) -> None:
        with django.db.connection.cursor() as cursor:
            cursor.execute(sql, values)

    def serve(self, request: Request) -> None:
        try:
            if STYLE == "autocommit":
                django.db.connection.ensure_connection()
                deposit(request, self.execute)
            else:
                atomic = django.db.transaction.atomic
                django_transaction(lambda: transfer(request, self.execute, atomic), request.attempts)
        finally:
            django.db.close_old_connections()


class SqlAlchemyBank:
    def __init__(self) -> None:
        url = f"mysql+pymysql://app:app@127.0.0.1:{PORT}/app"
        options = {"isolation_level": "AUTOCOMMIT"} if STYLE == "autocommit" else {}
        self.engine = sqlalchemy.create_engine(url, connect_args=TLS, **options)
        with self.engine.connect() as connection:
            connection.exec_driver_sql("SELECT 1")

    def serve(self, request: Request) -> None:
        if STYLE == "autocommit":
            with self.engine.connect() as connection:
                deposit(request, connection.exec_driver_sql)
        else:
            sqlalchemy_transaction(
                self.engine, lambda conn: transfer(request, conn.exec_driver_sql, conn.begin_nested), request.attempts
            )


class PeeweeBank:
    def __init__(self) -> None:
        class ReconnectingDatabase(playhouse.shortcuts.ReconnectMixin, peewee.MySQLDatabase):
            """Resends a statement outside a transaction after error 2006 or 2013."""

        database = ReconnectingDatabase if STYLE == "autocommit" else peewee.MySQLDatabase
        self.db = database("app", host="127.0.0.1", port=int(PORT), user="app", password="app", **TLS)
        self.db.execute_sql("SELECT 1")

    def serve(self, request: Request) -> None:
        db = self.db
        try:
            db.connect(reuse_if_open=True)
            if STYLE == "autocommit":
                deposit(request, db.execute_sql)
            else:
                peewee_transaction(db, lambda: transfer(request, db.execute_sql, db.atomic), request.attempts)
        except Exception:
            db.close()
            raise


def main() -> None:
    banks = {"django": DjangoBank, "sqlalchemy": SqlAlchemyBank, "peewee": PeeweeBank}
    if FRAMEWORK not in banks or STYLE not in ("sequential", "nested", "autocommit"):
        sys.exit(f"unsupported framework or style: {FRAMEWORK} {STYLE}")
    bank = banks[FRAMEWORK]()
    print("ready", flush=True)
    for line in sys.stdin:
        request = Request(line)
        try:
            bank.serve(request)
            print("confirmed", flush=True)
        except Exception as error:
            print("rolled-back" if is_rolled_back(error) else "failed", *str(error).split(), flush=True)


if __name__ == "__main__":
    main()
