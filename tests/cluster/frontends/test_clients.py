"""MySQL and MongoDB clients, and splitbrain's workloads, against a ``splitbrain up`` cluster."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pymongo
import pymysql
import pytest

from splitbrain.cluster import connect
from splitbrain.cluster.frontends.tables import Tables
from splitbrain.cluster.messages.pd import GetRegion
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller
from splitbrain.runner import marks as mark
from splitbrain.substrates.heal import heal
from tests.cluster.rpc.processes import find_port

SPLITBRAIN = (sys.executable, "-m", "splitbrain")
MONGO_CLIENT = Path(__file__).parents[3] / "examples" / "mongodb-client" / "client.py"


class Up:
    """A running ``splitbrain up``.

    Attributes:
        mysql: the port for MySQL clients.
        mongo: the port for MongoDB clients.
    """

    def __init__(self, state: Path, *options: str) -> None:
        self.mysql, self.mongo = find_port(), find_port()
        self.environment = {**os.environ, "XDG_STATE_HOME": str(state)}
        ports = ("--mysql", str(self.mysql), "--mongo", str(self.mongo))
        arguments = ("up", "--json", *ports, *options)
        self._process = subprocess.Popen(
            (*SPLITBRAIN, *arguments),
            env=self.environment,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        assert self._process.stdout is not None
        self.served = json.loads(self._process.stdout.readline())

    def kill(self, node: str) -> None:
        """Kill the process of one node."""
        config = f"{self.served['directory']}/config/{node}/node.json"
        for entry in Path("/proc").glob("[0-9]*/cmdline"):
            try:
                arguments = entry.read_bytes().decode(errors="replace").split("\0")
            except OSError:
                continue  # the process has exited
            if arguments[1:4] == ["-m", "splitbrain.cluster.node", config]:
                os.kill(int(entry.parent.name), signal.SIGKILL)
                return
        raise AssertionError(f"{node} is not running")

    def close(self) -> None:
        self._process.send_signal(signal.SIGINT)
        try:
            self._process.communicate(timeout=30)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.communicate()


@contextlib.contextmanager
def running(state: Path, *options: str) -> Iterator[Up]:
    up = Up(state, *options)
    try:
        yield up
    finally:
        up.close()
        heal(str(state / "splitbrain" / "runs"))


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    state = tmp_path_factory.mktemp("state")
    with running(state, "--stores", "3", "--pds", "1") as started:
        yield started


def by_command_line(up: Up, statements: str) -> list[str]:
    """Run statements with the ``mariadb`` command-line client and return its output lines."""
    command = ("mariadb", "--host=127.0.0.1", f"--port={up.mysql}", "--user=ann", "--batch")
    result = subprocess.run(
        (*command, "--skip-column-names", "shop"),
        input=statements,
        capture_output=True,
        text=True,
    )
    assert result.stderr == ""
    return result.stdout.splitlines()


@pytest.mark.processes
def test_mysql_and_mongodb_clients_see_the_same_data(up: Up) -> None:
    if shutil.which("mariadb") is None:
        pytest.skip("the mariadb client is not installed: apt-get install mariadb-client")
    with (
        pymysql.connect(
            host="127.0.0.1", port=up.mysql, user="ann", autocommit=True
        ) as connection,
        connection.cursor() as cursor,
        pymongo.MongoClient("127.0.0.1", up.mongo) as client,
    ):
        cursor.execute("CREATE DATABASE shop")
        cursor.execute(
            "CREATE TABLE shop.stock (item VARCHAR(20) PRIMARY KEY, count INT NOT NULL)"
        )
        cursor.execute("BEGIN")
        cursor.executemany(
            "INSERT INTO shop.stock VALUES (%s, %s)", [("apple", 3), ("pear's", 5)]
        )
        assert by_command_line(up, "SELECT COUNT(*) FROM stock") == ["0"]
        cursor.execute("COMMIT")
        statements = (
            "UPDATE stock SET count = count + 1 WHERE item = 'apple'; SELECT * FROM stock"
        )
        assert by_command_line(up, statements) == ["apple\t4", "pear's\t5"]
        cursor.execute("BEGIN")
        cursor.execute("SELECT count FROM shop.stock WHERE item = %s FOR UPDATE", ("apple",))
        assert cursor.fetchall() == ((4,),)
        stock, orders = client.shop.stock, client.shop.orders
        with client.start_session() as session, session.start_transaction():
            orders.insert_one({"_id": 1, "items": ["pear's"]}, session=session)
            stock.update_one({"_id": "pear's"}, {"$inc": {"count": -1}}, session=session)
            cursor.execute("UPDATE shop.stock SET count = 0 WHERE item = 'apple'")
        cursor.execute("COMMIT")
        assert list(stock.find()) == [
            {"_id": "apple", "count": 0},
            {"_id": "pear's", "count": 4},
        ]
        assert by_command_line(up, "SELECT * FROM orders") == ['1\t["pear\'s"]']


def session(up: Up) -> pymysql.Connection[Any]:
    return pymysql.connect(host="127.0.0.1", port=up.mysql, database="test", autocommit=True)


@pytest.mark.processes
def test_a_locking_read_moves_on_to_the_next_row_after_waiting(up: Up) -> None:
    claim = "SELECT id FROM jobs WHERE done = 0 ORDER BY id LIMIT 1 FOR UPDATE"
    with session(up) as first, session(up) as second, ThreadPoolExecutor(1) as thread:
        first.query("CREATE TABLE jobs (id INT PRIMARY KEY, done INT)")
        first.query("INSERT INTO jobs VALUES (1, 0), (2, 0)")
        for connection in (first, second):
            connection.query("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
            connection.begin()
        first.query(claim)
        cursor = second.cursor()
        waiting = thread.submit(cursor.execute, claim)
        with pytest.raises(TimeoutError):
            waiting.result(timeout=1)
        first.query("UPDATE jobs SET done = 1 WHERE id = 1")
        first.commit()
        waiting.result()
        assert cursor.fetchall() == ((2,),)


@pytest.mark.processes
def test_an_oversized_value_gets_a_permanent_error(up: Up) -> None:
    with session(up) as connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE files (id INT PRIMARY KEY, data LONGTEXT)")
        with pytest.raises(pymysql.Error, match="use smaller values") as error:
            cursor.execute("INSERT INTO files VALUES (1, %s)", ("x" * 10_000_000,))
        assert error.value.args[0] == 1118
        assert cursor.execute("INSERT INTO files VALUES (1, 'small')") == 1


def run(up: Up, store: Path, *arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        (*SPLITBRAIN, "run", *arguments, "--results-dir", str(store), "--time-limit", "10"),
        env=up.environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def history(store: Path) -> Sequence[dict[str, Any]]:
    """Return the operations recorded so far by the only run in a results directory."""
    [*paths] = store.glob("*/*/history.jsonl")
    return (
        [json.loads(line) for line in paths[0].read_text().splitlines()[:-1]] if paths else []
    )


def workloads_on(up: Up) -> dict[str, tuple[str, ...]]:
    level = ("--level", "snapshot-isolation")
    mysql = ("--system", "mysql", "--endpoints", f"mysql://ann@127.0.0.1:{up.mysql}")
    mysql += ("--option", "isolation=repeatable-read")
    mongo = ("--client-program", f"{sys.executable} {MONGO_CLIENT}")
    mongo += ("--endpoints", f"127.0.0.1:{up.mongo}")
    return {
        "append": ("append", *mysql, *level),
        "bank": ("bank", *mysql),
        "mongo": ("append", *mongo, *level),
    }


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize("name", ["append", "bank", "mongo"])
def test_workloads_satisfy_snapshot_isolation_when_a_store_is_killed(
    name: str, tmp_path: Path
) -> None:
    store = tmp_path / "store"
    with (
        running(tmp_path / "state", "--stores", "3", "--pds", "1") as up,
        run(up, store, *workloads_on(up)[name]) as process,
    ):
        deadline_s = time.monotonic() + 60
        while len(history(store)) < 40:
            assert time.monotonic() < deadline_s
            time.sleep(0.1)
        mark.begin(next(store.glob("*/*/history.jsonl")).parent, "kill")
        up.kill("n1")
        output, _ = process.communicate(timeout=120)
    assert (process.returncode, "VALID: " in output) == (0, True), output


async def stores_of_region(up: Up, region: str) -> list[int]:
    """Return the IDs of the stores that hold the row with this ``region`` value."""
    async with connect(up.served["pd"]) as client:
        table = await Tables(await client.txn.begin()).table(("test", "t"))
    assert table is not None
    caller = GrpcCaller({"pd1": up.served["pd"][0]}, ["pd1"])
    try:
        request = GetRegion(encode_key(table.start([region, 1])))
        answer = await caller.call("pd1", request, timeout_s=5)
    finally:
        await caller.close()
    if answer.region is None:  # only the other half of a split has been reported so far
        return []
    return [peer.store_id for peer in answer.region.region.peers]


@pytest.mark.deep
@pytest.mark.processes
def test_rows_move_to_the_stores_of_their_region(tmp_path: Path) -> None:
    spec = tmp_path / "cluster.toml"
    spec.write_text(
        'stores = 2\nreplicas = 1\nplacement_drivers = 1\nsites = ["east", "west"]\n'
    )
    with (
        running(tmp_path / "state", "--spec", str(spec)) as up,
        pymysql.connect(
            host="127.0.0.1", port=up.mysql, database="test", autocommit=True
        ) as connection,
        connection.cursor() as cursor,
    ):
        cursor.execute("CREATE TABLE t (region VARCHAR(9), id INT, PRIMARY KEY (region, id))")
        cursor.execute("INSERT INTO t VALUES ('east', 1), ('west', 1)")
        deadline_s = time.monotonic() + 90
        while [asyncio.run(stores_of_region(up, region)) for region in ("east", "west")] != [
            [1],
            [2],
        ]:
            assert time.monotonic() < deadline_s
            time.sleep(0.5)
        assert cursor.execute("SELECT * FROM t") == 2
