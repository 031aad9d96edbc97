"""Checks SQLAlchemy's connection pools before and after a switchover, with and without `pool_pre_ping`.

Usage: by_sqlalchemy.py PORT CA_FILE

Prints `ready` when its connections are set up for the switchover, waits for a line of input, checks the connections,
and prints `ready` again.
"""

import sys
from contextlib import ExitStack

from sqlalchemy import Column, Integer, MetaData, String, Table, create_engine, func, insert, select
from sqlalchemy.exc import DBAPIError

PORT, CA = sys.argv[1:]
POOL_SIZE = 5
DRIVERS = {
    "pymysql": {"ssl_ca": CA, "ssl_verify_identity": True},
    "mysqlconnector": {"ssl_ca": CA, "ssl_verify_identity": True},
}
table = Table("by_sqlalchemy", MetaData(), Column("id", Integer, primary_key=True), Column("v", String(20)))


class Pool:
    def __init__(self, driver, pre_ping):
        self.name = f"SQLAlchemy with {driver}, pool_pre_ping={pre_ping}"
        url = f"mysql+{driver}://app:app@127.0.0.1:{PORT}/app"
        self.engine = create_engine(url, connect_args=DRIVERS[driver], pool_pre_ping=pre_ping, pool_size=POOL_SIZE)
        table.metadata.create_all(self.engine)
        self.use_all_connections()
        self.open_connection = self.engine.connect()
        self.write()

    def write(self):
        return self.open_connection.execute(insert(table).values(v=self.name[-20:]))

    def use_all_connections(self):
        with ExitStack() as stack:
            for session in [stack.enter_context(self.engine.connect()) for _ in range(POOL_SIZE)]:
                assert session.scalar(select(func.count()).select_from(table)) >= 0

    def check_after_switchover(self):
        try:
            raise AssertionError(f"expected an error, got {self.write()}")
        except DBAPIError as error:
            assert error.orig.args[0] == 1213 and not error.connection_invalidated, error
        self.open_connection.rollback()
        assert self.write().inserted_primary_key[0] > 0
        self.open_connection.commit()
        self.open_connection.close()
        self.use_all_connections()
        assert self.engine.pool.overflow() <= 0


def main():
    pools = [Pool(driver, pre_ping) for driver in DRIVERS for pre_ping in [True, False]]
    print("ready", flush=True)
    sys.stdin.readline()
    for pool in pools:
        pool.check_after_switchover()
        print(pool.name, flush=True)
    print("ready", flush=True)


main()
