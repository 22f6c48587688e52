"""Fixtures for front ends backed by a dict instead of a cluster, and a reference MariaDB."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pymysql
import pytest

from splitbrain.cluster import TxnOptions
from splitbrain.cluster.frontends import serving
from splitbrain.cluster.frontends.sockets import ConnectionHandler, listening

APPLIED = "applied"
"""The error code for a commit that succeeds but is reported as an unknown outcome."""


class MemoryTxn:
    """The transaction methods that the front ends use, without concurrency control."""

    def __init__(self, pairs: dict[bytes, bytes], start_ts: int, fail: list[Exception]) -> None:
        self.facts = SimpleNamespace(start_ts=start_ts)
        self.has_ended = False
        self._stored, self._fail = pairs, fail
        self._pairs = dict(pairs)

    async def get(self, key: bytes) -> bytes | None:
        return self._pairs.get(key)

    async def batch_get(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        return {key: self._pairs[key] for key in keys if key in self._pairs}

    async def lock(self, keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
        return {key: self._pairs.get(key) for key in keys}

    async def scan(self, start: bytes, end: bytes, *, limit: int = 0) -> list[Any]:
        pairs = sorted(pair for pair in self._pairs.items() if start <= pair[0] < end)
        return pairs[: limit or None]

    async def put(self, key: bytes, value: bytes) -> None:
        self._pairs[key] = value

    async def delete(self, key: bytes) -> None:
        self._pairs.pop(key, None)

    async def commit(self) -> None:
        self.has_ended = True
        failure = self._fail.pop(0) if self._fail else None
        if failure is None or failure.args[0] == APPLIED:
            self._stored.clear()
            self._stored.update(self._pairs)
        if failure is not None:
            raise failure

    async def rollback(self, *, wait: bool = False) -> None:
        self.has_ended = True


class MemoryClient:
    """A client whose cluster is a dict.

    Attributes:
        fail: the exceptions that the next commits raise.
    """

    def __init__(self) -> None:
        self.pairs: dict[bytes, bytes] = {}
        self.fail: list[Exception] = []
        self.txn = self
        self._clock = itertools.count(1)

    async def begin(self, _options: TxnOptions) -> MemoryTxn:
        return MemoryTxn(self.pairs, next(self._clock), self.fail)


@contextlib.contextmanager
def served(
    client: MemoryClient, handler: ConnectionHandler | None = None, **options: Any
) -> Iterator[int]:
    """Run a server (MySQL by default) in a separate thread, and yield its port."""
    server_options = serving.ServerOptions(mysql=1, **options)
    ports: list[int] = []
    started = threading.Event()
    loop = asyncio.new_event_loop()
    end = asyncio.Event()

    async def serve() -> None:
        mysql = serving.mysql_handler(client, server_options, server_options.tls())
        async with listening("127.0.0.1", 0, handler or mysql) as port:
            ports.append(port)
            started.set()
            await end.wait()

    thread = threading.Thread(target=loop.run_until_complete, args=(serve(),))
    thread.start()
    try:
        assert started.wait(10)
        yield ports[0]
    finally:
        loop.call_soon_threadsafe(end.set)
        thread.join()
        loop.close()


@pytest.fixture
def memory() -> MemoryClient:
    return MemoryClient()


@pytest.fixture
def connect(memory: MemoryClient) -> Iterator[Callable[..., pymysql.Connection[Any]]]:
    """Yield a function that opens PyMySQL connections."""
    with served(memory) as port, contextlib.ExitStack() as stack:

        def open_one(**options: Any) -> pymysql.Connection[Any]:
            options = {"user": "ann", "database": "test", "autocommit": True, **options}
            connection = pymysql.connect(host="127.0.0.1", port=port, **options)
            stack.callback(lambda: connection.open and connection.close())
            return connection

        yield open_one


@pytest.fixture(scope="session")
def mariadb(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start MariaDB with a binary default collation, and yield its socket path."""
    if shutil.which("mariadbd") is None or shutil.which("mariadb-install-db") is None:
        pytest.skip("MariaDB is not installed: apt-get install mariadb-server")
    directory = tmp_path_factory.mktemp("mariadb")
    data, socket = (
        directory / "data",
        Path(f"/tmp/splitbrain-test-{directory.stat().st_ino}.sock"),
    )
    install = (
        "mariadb-install-db",
        "--no-defaults",
        f"--datadir={data}",
        "--auth-root-authentication-method=normal",
    )
    options = (
        "--user=root",
        "--character-set-server=utf8mb4",
        "--collation-server=utf8mb4_nopad_bin",
        "--debug-no-sync",
        "--innodb-flush-log-at-trx-commit=0",
        "--innodb-flush-method=nosync",
        "--innodb-file-per-table=0",
    )
    subprocess.run([*install, *options], check=True, capture_output=True)
    server = subprocess.Popen(
        [
            "mariadbd",
            "--no-defaults",
            *options,
            f"--datadir={data}",
            f"--socket={socket}",
            "--skip-networking",
        ],
        stderr=subprocess.DEVNULL,
    )
    try:
        deadline_s = time.monotonic() + 60
        while not socket.exists():
            assert time.monotonic() < deadline_s
            time.sleep(0.05)
        yield str(socket)
    finally:
        server.kill()
        server.wait()
        socket.unlink(missing_ok=True)
