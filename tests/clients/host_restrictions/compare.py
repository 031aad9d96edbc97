"""Compares logins through Quorate's ports with logins to mysqld itself, from many client addresses.

It runs in a network namespace in which every address is routed to loopback. The only argument is a JSON
object that describes the cluster.
"""

import json
import random
import socket
import ssl
import struct
import subprocess
import sys
import time

import pymysql

BALANCER = "127.0.0.200"
# The addresses that a node can connect from without any setup.
LOCAL = ["127.0.0.1", "127.0.0.9", "127.3.0.4", "10.0.0.1"]
REMOTE = ["10.0.0.9", "10.0.7.7", "10.8.0.9", "192.0.2.7"]
REMOTE_IPV6 = ["2001:db8::7", "2001:db8:1::7"]
# No two hosts that match the same client have the same rank, so all servers sort them alike.
HOSTS = [
    "%", "%", "%.9", "10.%", "127.%", "10.0.%", "127.0.%", "10.0.0.%", "2001:%", "2001:db8::7",
    "127.0.0.1", "127.0.0.9", "10.0.0.1", "10.0.7.7", "127.0.0.0/8", "10.0.0.0/24", "10.0.0.0/255.255.0.0",
]
USERS = ["ann", "bob", "cy"]
ROUNDS = 8
# For an unknown account, mysqld picks a random plugin, and reports 1524 if that one is not loaded.
DENIED_CODES = (1045, 1130, 1524)
COM_CHANGE_USER = 0x11
IP_TRANSPARENT = 19

cluster = json.loads(sys.argv[1])
rng = random.Random(cluster["seed"])
tls_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
tls_context.check_hostname = False
tls_context.verify_mode = ssl.CERT_NONE


def query(session, sql):
    with session.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall()


def value(session, sql):
    return query(session, sql)[0][0]


def root(path):
    return pymysql.connect(unix_socket=path, user="root", autocommit=True)


def administer(statements):
    """Runs statements on the primary, and waits until all servers have them."""
    with root(cluster["sockets"][0]) as primary:
        for sql in statements:
            query(primary, sql)
        executed = value(primary, "SELECT @@GLOBAL.gtid_executed")
    for path in cluster["sockets"][1:]:
        with root(path) as replica:
            assert value(replica, f"SELECT WAIT_FOR_EXECUTED_GTID_SET('{executed}', 30)") == 0


def connect_from(address, port):
    is_ipv6 = ":" in address
    stream = socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET)
    stream.settimeout(30)
    stream.setsockopt(socket.SOL_IP, IP_TRANSPARENT, 1)
    stream.bind((address, 0))
    stream.connect(("::1" if is_ipv6 else "127.0.0.1", port))
    return stream


def connect_through_balancer(address, port):
    stream = connect_from(BALANCER, port)
    family, destination = ("TCP6", "::1") if ":" in address else ("TCP4", "127.0.0.1")
    stream.sendall(f"PROXY {family} {address} {destination} 40000 {port}\r\n".encode())
    return stream


def log_in(stream, user, password="", tls=True):
    options = {"ssl": tls_context} if tls else {"ssl_disabled": True}
    session = pymysql.connect(
        user=user, password=password, defer_connect=True, autocommit=True, read_timeout=30, **options
    )
    session.connect(stream)
    return session


def change_user(session, user):
    """Changes to a user that has no password. PyMySQL has no method for this."""
    utf8mb4 = struct.pack("<H", 45)
    session._execute_command(COM_CHANGE_USER, user.encode() + b"\0\0\0" + utf8mb4 + b"caching_sha2_password\0\0")
    while not session._read_packet().is_ok_packet():
        session.write_packet(b"")


def account(stream, user, tls, by_change_user):
    """Returns the account that a user gets, or None if access is denied."""
    try:
        with log_in(stream, "entry" if by_change_user else user, tls=tls) as session:
            if by_change_user:
                change_user(session, user)
            return value(session, "SELECT CURRENT_USER()")
    except pymysql.Error as error:
        assert error.args[0] in DENIED_CODES, error
        return None


def compare_login(accounts, address, user, port):
    tls, by_change_user = rng.random() < 0.5, rng.random() < 0.3
    connect = connect_through_balancer if ":" in address or rng.random() < 0.5 else connect_from
    expected = account(connect_from(address, cluster["server_port"]), user, tls, by_change_user)
    case = f"{user} from {address} at port {port} ({connect.__name__}, {tls=}, {by_change_user=})"
    case += f"; accounts: {sorted(accounts)}"
    try:
        found = account(connect(address, port), user, tls, by_change_user)
    except AssertionError as error:
        raise AssertionError(f"unexpected error for {case}") from error
    names = ("", user, "entry")
    is_unrestricted = all(host == "%" for name, host in accounts if name in names)
    must_admit = cluster["is_transparent"] or address in LOCAL or is_unrestricted
    assert found == expected or (found is None and not must_admit), f"{found} instead of {expected} for {case}"


def compare_random_accounts():
    administer(["CREATE USER entry@'%'"])
    addresses = LOCAL + REMOTE + (REMOTE_IPV6 if cluster["is_transparent"] else [])
    for number in range(ROUNDS):
        accounts = {(user, host) for user in USERS for host in rng.sample(HOSTS, rng.randint(1, 3))}
        if number % 4 == 3:
            accounts.add(("", rng.choice(["%", "127.%", "10.0.%", "10.0.7.7"])))
        names = ", ".join(f"'{user}'@'{host}'" for user, host in sorted(accounts))
        administer([f"CREATE USER {names}"])
        for address in addresses:
            for user in USERS:
                for port in cluster["ports"]:
                    compare_login(accounts, address, user, port)
        administer([f"DROP USER {names}"])


def check_internal_accounts():
    """Quorate's accounts for 127.0.0.1 have passwords. This account stands in for them."""
    administer(["CREATE USER maint@'127.0.0.1'"])
    # Linux binds to the last two addresses, but then connects from 127.0.0.1.
    for address in REMOTE + REMOTE_IPV6 + ["0.0.0.0", "127.255.255.255"]:
        for port in cluster["ports"]:
            assert account(connect_through_balancer(address, port), "maint", True, False) is None, address


def check_logins_by_the_proxy():
    """Replica reads, KILL and session migration use the client's address."""
    clients = [("far", "127.0.0.9", "127.0.0.9"), ("subnet", "10.0.%", "10.0.7.7")]
    for user, host, _ in clients:
        administer([
            f"CREATE USER {user}@'{host}' IDENTIFIED BY 'own', {user}@'127.0.0.1' IDENTIFIED BY 'other'",
            f"GRANT SELECT ON app.* TO {user}@'{host}'",
        ])
    administer(["CREATE TABLE app.t (id INT PRIMARY KEY)"])
    sessions = []
    for user, host, address in clients:
        for port in cluster["ports"]:
            sessions.append((f"{user}@{host}", log_in(connect_through_balancer(address, port), user, "own")))
        split = sessions[-1][1]
        victim = log_in(connect_through_balancer(address, cluster["ports"][-1]), user, "own")
        query(split, f"KILL {victim.thread_id()}")
        try:
            query(victim, "DO 1")
            raise AssertionError(f"the session of {user} survived KILL")
        except pymysql.OperationalError:
            pass
        wait_for_replica_read(split, user)
    # The nodes drop a new cached password within two rounds of 3 s if they find no account for it.
    time.sleep(7)
    subprocess.run(cluster["switchover"], check=True)
    for expected, session in sessions:
        assert value(session, "SELECT CURRENT_USER()") == expected


def wait_for_replica_read(split, user):
    """Reads at the split port until a replica has executed the read for this user."""
    sql = (
        "SELECT COUNT(*) FROM performance_schema.events_statements_summary_by_user_by_event_name "
        f"WHERE USER = '{user}' AND EVENT_NAME = 'statement/sql/select' AND COUNT_STAR > 100"
    )
    deadline = time.monotonic() + 30
    while True:
        for _ in range(110):
            query(split, "SELECT id FROM app.t")
        for path in cluster["sockets"][1:]:
            with root(path) as replica:
                if value(replica, sql):
                    return
        assert time.monotonic() < deadline, f"no replica serves the reads of {user}"


compare_random_accounts()
check_internal_accounts()
if len(cluster["sockets"]) > 1:
    check_logins_by_the_proxy()
