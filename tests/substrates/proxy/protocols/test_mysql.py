"""The parser between real MySQL drivers, and MariaDB or MySQL."""

from __future__ import annotations

import contextlib
import shutil
import subprocess

import pytest

from splitbrain import TestSpec
from splitbrain.systems.mysql import launch
from splitbrain.systems.mysql.oracle.launch import find_server, server_program
from tests.certificates import certificate
from tests.substrates.proxy.protocols.oracle import PADDING, check_changes_are_writes
from tests.substrates.proxy.protocols.servers import free_port, running
from tests.substrates.proxy.protocols.wiretap import CLIENT, SECRET, SERVER, wiretap

pymysql = pytest.importorskip("pymysql", reason="pip install -e .[dev]")
connector = pytest.importorskip("mysql.connector", reason="pip install -e .[dev]")
pytestmark = pytest.mark.processes

INSERT = "INSERT INTO orders VALUES (%s, %s)"
LOGIN = {"host": "127.0.0.1", "user": launch.USER, "password": SECRET}
SHOP_CALLS = [
    "INSERT INTO orders VALUES (?) -> data",
    "INSERT INTO orders VALUES (?) -> error",
    "SELECT note FROM orders WHERE id = ? -> data",
    "DELETE FROM orders WHERE id = ? -> empty",
    "COMMIT[INSERT orders, DELETE orders] -> data, writes",
    "SELECT note FROM orders WHERE id = ? -> empty",
    "COMMIT[] -> empty",
]


def connect(port: int, **options):
    return pymysql.connect(
        **{"database": "shop", "ssl_disabled": True, **LOGIN, **options}, port=port
    )


@pytest.fixture(
    scope="module", params=["mariadb", pytest.param("mysql", marks=pytest.mark.deep)]
)
def port(request, tmp_path_factory):
    port, directory = free_port(), tmp_path_factory.mktemp(request.param)
    settings = [f"--port={port}", "--bind-address=127.0.0.1", "--max-allowed-packet=64M"]
    settings += ["--local-infile=1", "--skip-log-bin", "--performance-schema=OFF"]
    if request.param == "mariadb":
        if not shutil.which("mariadb-install-db"):
            pytest.skip("apt install mariadb-server")
        argv, environment = launch.command(str(directory), SECRET, settings), {}
    else:
        if not find_server(TestSpec(workload="append")):
            pytest.skip("install mysql-server from conda-forge, and put its mysqld on the PATH")
        public, private = certificate(directory, "server")
        settings += [f"--ssl-cert={public}", f"--ssl-key={private}"]
        program = server_program(str(directory), SECRET, settings)
        argv, environment = program.argv, program.environment
    with running(argv, lambda: connect(port, database=None), environment):
        with connect(port, database=None) as connection:
            connection.query("CREATE DATABASE shop")
            connection.query("CREATE TABLE shop.orders (id int PRIMARY KEY, note longtext)")
            connection.query(
                "CREATE PROCEDURE shop.report() BEGIN SELECT 1; SELECT id FROM orders; END"
            )
        yield port


@pytest.fixture
def direct(port):
    with connect(port, autocommit=True) as connection:
        connection.query("DELETE FROM orders")
        yield connection.cursor()


@pytest.fixture
def tap(port, direct):
    with wiretap(port) as tap:
        yield tap


@pytest.mark.parametrize("driver", ["pymysql", "attributes", "prepared"])
def test_all_drivers_have_the_same_calls(tap, driver):
    if driver == "pymysql":
        connection = connect(tap.port)
        cursor = connection.cursor()
    else:
        options = {"ssl_disabled": True, "use_pure": True}
        connection = connector.connect(**LOGIN, **options, port=tap.port, database="shop")
        cursor = connection.cursor(prepared=driver != "attributes")
        if driver == "attributes" and "MariaDB" not in connection.server_info:
            for name, value in (("trace", SECRET), ("span", 70_000), ("rate", 0.5)):
                cursor.add_attribute(name, value)
    with contextlib.closing(connection):
        cursor.execute(INSERT, (1, f"\\'\"{SECRET}"))
        with pytest.raises((pymysql.IntegrityError, connector.IntegrityError)):
            cursor.execute(INSERT, (1, None))
        connection.ping()
        for key in (1, 2):
            cursor.execute("SELECT `note` FROM orders WHERE id = %s", (key,))
            if cursor.fetchall():
                cursor.execute("DELETE FROM orders WHERE id = %s", (-1,))
            connection.commit()
    assert tap.calls[1].status == "1062"
    assert tap.take() == SHOP_CALLS


def test_files_procedures_and_large_packets_are_not_blocked(tap, tmp_path):
    (tmp_path / SECRET).write_text("".join(f"{number}\tx\n" for number in range(3000)))
    large = "x" * (17 << 20)
    with connect(tap.port, autocommit=True, local_infile=True) as connection:
        cursor = connection.cursor()
        cursor.execute("LOAD DATA LOCAL INFILE %s INTO TABLE orders", (str(tmp_path / SECRET),))
        cursor.execute("CALL report()")
        cursor.nextset()
        assert len(cursor.fetchall()) == 3000
        cursor.execute("SELECT lower(%s)", (large,))
        assert cursor.fetchone() == (large,)
        cursor.execute("DELETE FROM orders")
    assert tap.take() == [
        "LOAD DATA LOCAL INFILE ? INTO TABLE orders -> data, writes",
        "CALL report() -> data, writes",
        "SELECT lower(?) -> data",
        "DELETE FROM orders -> data, writes",
    ]


def test_statements_that_commit_implicitly_are_writes(tap):
    with connect(tap.port) as connection:
        connection.cursor().execute(INSERT, (1, ""))
        connection.query("DROP TABLE IF EXISTS other")
        connection.cursor().execute(INSERT, (2, ""))
        connection.autocommit(True)
    assert tap.take()[1::2] == [
        "DROP TABLE IF EXISTS other -> data, writes",
        "COMMIT[INSERT orders] -> data, writes",
    ]


def test_mariadb_client_with_extended_capabilities(tap):
    if not shutil.which("mariadb"):
        pytest.skip("apt install mariadb-client")
    argv = ["mariadb", "--no-defaults", "--skip-ssl", "-h127.0.0.1", f"-P{tap.port}", "shop"]
    argv += [f"-u{launch.USER}", f"-p{SECRET}", "-e", "CALL report(); SELECT * FROM orders"]
    subprocess.run(argv, check=True, capture_output=True)
    assert tap.take() == ["CALL report() -> data, writes", "SELECT * FROM orders -> empty"]


@pytest.mark.parametrize("protocol", ["bytes", "tls"])
def test_compression_and_tls_fall_back_to_exchanges(tap, direct, protocol):
    if protocol == "tls" and "MariaDB" in direct.connection.server_version:
        pytest.skip("only MySQL is started with a certificate")
    options = {"compress": protocol == "bytes", "ssl_disabled": protocol == "bytes"}
    with connector.connect(**LOGIN, **options, port=tap.port, database="shop") as connection:
        connection.cursor().execute(INSERT, (1, SECRET))
        connection.commit()
    assert {call.protocol for call in tap.calls} == {protocol}


@pytest.mark.parametrize("side", [CLIENT, SERVER])
def test_write_is_lasting_only_at_the_reply_mark(tap, direct, side):
    tap.reset_at = (side, "COMMIT")
    connection = connect(tap.port)
    connection.cursor().execute(INSERT, (1, ""))
    with pytest.raises(pymysql.OperationalError):
        connection.commit()
    assert direct.execute("SELECT * FROM orders") == side


FUNCTIONS = ("pay", "date_paid", "f1234", "`a b`", "1pay", "shop.lower", "$lower")
ADD = "UPDATE counter SET n = n + 1"
WRITES = [
    ADD,
    *(f"SELECT {name}(1) FROM DUAL" for name in FUNCTIONS),
    "SET @id = pay(1)",
    "SET NAMES utf8mb4, @id = (SELECT pay(1))",
    "SELECT pay(1) INTO @id",
    "SELECT pay(1) FROM information_schema.engines LIMIT 1",
    "SHOW DATABASES WHERE pay(1)",
    "DO pay(1)",
    "SELECT 1 /*!50000 + pay(1) */",
    f"/*! {ADD} */",
    f"SET @a = 1; {ADD}",
    f"SET @a = 1 {PADDING}; {ADD}",
    f"PREPARE p FROM '{ADD}'; EXECUTE p",
    "UPDATE counter SET n = 0 WHERE id = 2 AND shop.note(1) < 0",
    "SET GLOBAL max_connections = @@global.max_connections + 1",
    "SET @a = 1, @@global.max_connections = @@global.max_connections + 1",
    "SET PASSWORD FOR ann = 'a'",
]
MARIADB_WRITES = [
    f"/*M!100000 {ADD} */",
    f"SET STATEMENT max_statement_time = 60 FOR {ADD}",
    f"BEGIN NOT ATOMIC {ADD}; END",
    f"EXECUTE IMMEDIATE '{ADD}'",
    f"ANALYZE {ADD}",
    "SELECT NEXT VALUE FOR ids",
    "SET @id = nextval(ids)",
]
ENDINGS = [
    "COMMIT",
    "BEGIN",
    "START TRANSACTION READ ONLY",
    "SET autocommit = 1",
    "SET @a = 1, @@SESSION.autocommit := ON",
    "SET `autocommit` = DEFAULT",
    "/*! COMMIT */",
    "LOCK TABLES orders READ",
    "CHECK TABLE orders",
    "DROP TABLE missing",
    "FLUSH TABLES orders",
]


@pytest.fixture
def functions(direct):
    direct.execute("SET GLOBAL log_bin_trust_function_creators = 1")
    direct.execute("CREATE TABLE IF NOT EXISTS counter SELECT 2 AS id, 0 AS n")
    direct.execute("CREATE USER IF NOT EXISTS ann")
    bodies = dict.fromkeys(FUNCTIONS, ADD)
    bodies["note"] = "INSERT INTO orders SELECT count(*), '' FROM orders"
    for name, body in bodies.items():
        direct.execute(
            f"CREATE FUNCTION IF NOT EXISTS {name}(a int) RETURNS int BEGIN {body}; RETURN 1; END"
        )


@pytest.mark.usefixtures("functions")
def test_every_change_passes_through_a_possible_write(tap, direct):
    def send(request: str) -> None:
        with contextlib.suppress(pymysql.DatabaseError), connection.cursor() as cursor:
            cursor.execute(request)

    def read_state() -> object:
        direct.execute(f"SELECT {state}, @@global.max_connections")
        return direct.fetchall()

    state = """(SELECT sum(n) FROM counter), (SELECT count(*) FROM orders),
        (SELECT authentication_string FROM mysql.user WHERE user = 'ann')"""
    writes = WRITES
    if "MariaDB" in direct.connection.server_version:
        direct.execute("CREATE SEQUENCE ids NOCACHE")
        state += ", (SELECT next_not_cached_value FROM ids)"
        writes = [
            *MARIADB_WRITES,
            *(each.replace("= 'a'", "= PASSWORD('a')") for each in WRITES),
        ]
    scripts = [[write] for write in writes]
    scripts += [["BEGIN", write, "COMMIT"] for write in writes if "PASSWORD" not in write]
    for write in (ADD, "SET @id = pay(1)"):
        scripts += [["SET autocommit = 0", write, ending] for ending in ENDINGS]
        scripts.append(["XA START 'a'", write, "XA END 'a'", "XA PREPARE 'a'", "XA COMMIT 'a'"])
        scripts.append(["SET autocommit = 0", f"SET autocommit = 1; {write}"])
    flags = pymysql.constants.CLIENT.MULTI_STATEMENTS
    for script in scripts:
        with connect(tap.port, autocommit=True, client_flag=flags) as connection:
            assert check_changes_are_writes(tap, script, send, read_state), script


def test_settings_are_not_calls_and_polls_cannot_write(tap):
    with connect(tap.port, sql_mode="TRADITIONAL", collation="utf8mb4_bin") as connection:
        cursor = connection.cursor()
        cursor.execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE")
        cursor.execute("SET sql_mode = CONCAT(@@global.sql_mode, ''), @@time_zone = '+00:00'")
        cursor.execute("SHOW VARIABLES LIKE 'sql_mode'")
        assert not tap.calls
        cursor.execute("SELECT id, now() FROM orders FOR UPDATE")
        cursor.execute("UPDATE orders SET note = concat(note, 'a')")
        connection.commit()
    assert [call.may_write for call in tap.calls] == [False] * 3


def test_contents_have_the_parameters_of_prepared_statements(tap):
    options = {"ssl_disabled": True, "use_pure": True, "database": "shop"}
    with connector.connect(**LOGIN, **options, port=tap.port) as connection:
        for key in (1, 1, 70_000):
            cursor = connection.cursor(prepared=True)
            cursor.execute("UPDATE orders SET note = %s WHERE id IN (%s, %s)", ("a", None, key))
            connection.commit()
    first, same, other = (call.content for call in tap.calls[1::2])
    assert first == same
    assert b"70000" in other
