"""A small example database, used by the plugins that ``splitbrain new system`` generates.

    python3 -m splitbrain.skeletons.stand_in 127.0.0.1:8000 /tmp/data

The server exposes SQLite over HTTP, and loses no acknowledged write when it is killed. Each
connection is a session. When a connection closes, its open transaction is rolled back.

    GET    /KEY                              {"value": ...}; null if the key is absent
    PUT    /KEY  {"value": ...}              {}
    POST   /KEY  {"old": ..., "new": ...}    {}, or 409 {"value": ...} if the value is not "old"
    DELETE /KEY                              {}
    POST   /     {"sql": ..., "values": []}  {"names", "rows", "count"}, or 400 {"error", "text"}

To send SQL to this server from Python, call ``stand_in.connect``, which returns a PEP 249
connection. To start the server in a test, use the context manager ``stand_in.running``.
"""

from __future__ import annotations

import contextlib
import json
import socket
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

_PUT = "INSERT INTO items VALUES (?, ?) ON CONFLICT (key) DO UPDATE SET value = excluded.value"


class _Session(BaseHTTPRequestHandler):
    """Handles one connection."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def __init__(self, file: Path, *arguments: Any) -> None:
        self.file = file
        super().__init__(*arguments)

    def handle(self) -> None:
        """Handle all requests of the connection."""
        with contextlib.closing(_open_database(self.file)) as self.database:
            super().handle()

    def do_GET(self) -> None:
        """Handle one request, of any method."""
        request = json.loads(
            self.rfile.read(int(self.headers.get("Content-Length", 0))) or b"{}"
        )
        try:
            status, reply = self.execute(self.path[1:], request)
        except sqlite3.Error as error:
            status, reply = 400, {"error": type(error).__name__, "text": str(error)}
        body = json.dumps(reply).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815  # http.server requires these names

    def execute(self, key: str, request: Mapping[str, Any]) -> tuple[int, Mapping[str, Any]]:
        """Execute a request, and return the status and the body of the response."""
        if not key:
            # SQLite does not grant locks in order, so a longer wait could starve this session.
            self.database.execute("PRAGMA busy_timeout = 200")
            cursor = self.database.execute(request["sql"], request["values"])
            names = [column[0] for column in cursor.description or ()]
            return 200, {"names": names, "rows": cursor.fetchall(), "count": cursor.rowcount}
        if self.command == "GET":
            return 200, {"value": self.value(key)}
        self.database.execute("BEGIN IMMEDIATE")
        with self.database:  # commits
            if self.command == "DELETE":
                self.database.execute("DELETE FROM items WHERE key = ?", (key,))
                return 200, {}
            if self.command == "POST" and (stored := self.value(key)) != request["old"]:
                return 409, {"value": stored}
            value = request["new" if self.command == "POST" else "value"]
            self.database.execute(_PUT, (key, json.dumps(value)))
            return 200, {}

    def value(self, key: str) -> Any:
        """Return the stored value, or None."""
        row = self.database.execute("SELECT value FROM items WHERE key = ?", (key,)).fetchone()
        return json.loads(row[0]) if row else None

    def log_message(self, *args: Any) -> None:
        """Disable the access log."""


def _open_database(file: Path) -> sqlite3.Connection:
    database = sqlite3.connect(file, timeout=5.0, isolation_level=None)
    database.execute("PRAGMA synchronous = NORMAL")  # enough to survive a killed process
    return database


def serve(address: str, directory: str) -> None:
    """Serve the database in ``directory`` at ``address`` (``host:port``) until the process exits."""
    file = Path(directory, "data.sqlite")
    with contextlib.closing(_open_database(file)) as database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("CREATE TABLE IF NOT EXISTS items (key TEXT PRIMARY KEY, value TEXT)")
    host, _, port = address.rpartition(":")
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer((host, int(port)), partial(_Session, file)).serve_forever()


@contextlib.contextmanager
def running(directory: Path) -> Iterator[str]:
    """Run a stand-in server on a free local port for the duration of a ``with`` block.

    The server stores its data in ``directory``. The context manager yields the server's address as
    ``host:port``, which you can pass to ``--endpoints``.
    """
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{sock.getsockname()[1]}"
    server = subprocess.Popen([sys.executable, "-m", __name__, address, str(directory)])
    try:
        while server.poll() is None:
            with (
                contextlib.suppress(OSError),
                contextlib.closing(HTTPConnection(address)) as connection,
            ):
                connection.connect()
                break
            time.sleep(0.05)
        yield address
    finally:
        server.terminate()
        server.wait()


# --- the driver -----------------------------------------------------------------------------------


def connect(address: str, timeout: float) -> Connection:
    """Open a PEP 249 connection to the stand-in server at ``address`` (``host:port``).

    The connection is in autocommit mode; execute ``BEGIN`` to start a transaction. ``timeout`` is
    the socket timeout in seconds.

    Raises:
        sqlite3.OperationalError: the server cannot be reached.
    """
    connection = HTTPConnection(address, timeout=timeout)
    try:
        connection.connect()
    except OSError as error:
        raise sqlite3.OperationalError(f"cannot connect: {error}") from error
    return Connection(connection)


class Connection:
    """A PEP 249 connection that also serves as its own cursor."""

    description: Sequence[Sequence[str | None]] | None = None
    rowcount = -1

    def __init__(self, connection: HTTPConnection) -> None:
        self._connection = connection
        self._rows: Sequence[Any] = ()

    def cursor(self) -> Connection:
        return self

    def execute(self, sql: str, values: Sequence[Any] = ()) -> None:
        """Execute one statement, with ``values`` bound to its ``?`` placeholders.

        Raises:
            sqlite3.Error: the statement failed, or the connection was lost.
        """
        try:
            self._connection.request("POST", "/", json.dumps({"sql": sql, "values": values}))
            response = self._connection.getresponse()
            reply = json.loads(response.read())
        except (OSError, HTTPException, ValueError) as error:
            raise sqlite3.OperationalError(f"connection lost: {error}") from error
        if response.status != 200:
            raise getattr(sqlite3, reply["error"])(reply["text"])
        self.description = [(name, *[None] * 6) for name in reply["names"]] or None
        self._rows, self.rowcount = reply["rows"], reply["count"]

    def fetchall(self) -> Sequence[Any]:
        return self._rows

    def close(self) -> None:
        self._connection.close()


if __name__ == "__main__":
    serve(*sys.argv[1:])
