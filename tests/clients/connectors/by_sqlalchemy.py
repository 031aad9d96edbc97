"""SQLAlchemy's pools before and after a change of the primary, with a test of each connection and without.

Called with a port and the authority's certificate. It says `ready` when its connections wait for another primary, and
goes on at the next line.
"""

import sys
from contextlib import ExitStack

from sqlalchemy import Column, Integer, MetaData, String, Table, create_engine, func, insert, select
from sqlalchemy.exc import DBAPIError

PORT, CA = sys.argv[1:]
SIZE = 5
DRIVERS = {
    "pymysql": {"ssl_ca": CA, "ssl_verify_identity": True},
    "mysqlconnector": {"ssl_ca": CA, "ssl_verify_identity": True},
}
table = Table("by_sqlalchemy", MetaData(), Column("id", Integer, primary_key=True), Column("v", String(20)))


class Pool:
    def __init__(self, driver, tests):
        self.name = f"SQLAlchemy with {driver}, pool_pre_ping={tests}"
        url = f"mysql+{driver}://app:app@127.0.0.1:{PORT}/app"
        self.engine = create_engine(url, connect_args=DRIVERS[driver], pool_pre_ping=tests, pool_size=SIZE)
        table.metadata.create_all(self.engine)
        self.use_all()
        self.open = self.engine.connect()
        self.write()

    def write(self):
        return self.open.execute(insert(table).values(v=self.name[-20:]))

    def use_all(self):
        with ExitStack() as stack:
            for session in [stack.enter_context(self.engine.connect()) for _ in range(SIZE)]:
                assert session.scalar(select(func.count()).select_from(table)) >= 0

    def after(self):
        try:
            raise AssertionError(f"no error, but {self.write()}")
        except DBAPIError as error:
            assert error.orig.args[0] == 1213 and not error.connection_invalidated, error
        self.open.rollback()
        assert self.write().inserted_primary_key[0] > 0
        self.open.commit()
        self.open.close()
        self.use_all()
        assert self.engine.pool.overflow() <= 0


def main():
    pools = [Pool(driver, tests) for driver in DRIVERS for tests in [True, False]]
    print("ready", flush=True)
    sys.stdin.readline()
    for pool in pools:
        pool.after()
        print(pool.name, flush=True)
    print("ready", flush=True)


main()
