"""A small database server, so that a new test runs before it has a database of its own.

    python3 -m splitbrain.skeletons.stand_in 127.0.0.1:8000 /tmp/data

It is SQLite behind HTTP, and loses nothing in a kill.  Each connection is a session; when it ends, its
open transaction is rolled back.

    GET    /KEY                              {"value": ...}, null for a key that is absent
    PUT    /KEY  {"value": ...}              {}
    POST   /KEY  {"old": ..., "new": ...}    {}, or 409 {"value": ...} if the value is another
    DELETE /KEY                              {}
    POST   /     {"sql": ..., "values": []}  {"names", "rows", "count"}, or 400 {"error", "text"}

``connect`` is a driver for the last one, according to PEP 249.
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
    """One connection."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def __init__(self, file: Path, *arguments: Any) -> None:
        self.file = file
        super().__init__(*arguments)

    def handle(self) -> None:
        """Handle all requests of the connection."""
        with contextlib.closing(_opened(self.file)) as self.database:
            super().handle()

    def do_GET(self) -> None:
        """Handle one request, of any method."""
        request = json.loads(
            self.rfile.read(int(self.headers.get("Content-Length", 0))) or b"{}"
        )
        try:
            status, reply = self.carry_out(self.path[1:], request)
        except sqlite3.Error as error:
            status, reply = 400, {"error": type(error).__name__, "text": str(error)}
        answer = json.dumps(reply).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815 - http.server looks for these names

    def carry_out(self, key: str, request: Mapping[str, Any]) -> tuple[int, Mapping[str, Any]]:
        """The status and the answer."""
        if not key:
            # SQLite does not queue for locks, so that a longer wait may never end.
            self.database.execute("PRAGMA busy_timeout = 200")
            done = self.database.execute(request["sql"], request["values"])
            names = [column[0] for column in done.description or ()]
            return 200, {"names": names, "rows": done.fetchall(), "count": done.rowcount}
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
        """What is stored, or None."""
        row = self.database.execute("SELECT value FROM items WHERE key = ?", (key,)).fetchone()
        return json.loads(row[0]) if row else None

    def log_message(self, *words: Any) -> None:
        """Log no requests."""


def _opened(file: Path) -> sqlite3.Connection:
    database = sqlite3.connect(file, timeout=5.0, isolation_level=None)
    database.execute("PRAGMA synchronous = NORMAL")  # a kill of the process loses nothing
    return database


def serve(address: str, directory: str) -> None:
    """Serve the database in ``directory`` until the end."""
    file = Path(directory, "data.sqlite")
    with contextlib.closing(_opened(file)) as database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("CREATE TABLE IF NOT EXISTS items (key TEXT PRIMARY KEY, value TEXT)")
    host, _, port = address.rpartition(":")
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer((host, int(port)), partial(_Session, file)).serve_forever()


@contextlib.contextmanager
def running(directory: Path) -> Iterator[str]:
    """Run a server on a free port, for tests of existing servers; yields its address."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{free.getsockname()[1]}"
    server = subprocess.Popen([sys.executable, "-m", __name__, address, str(directory)])
    try:
        while server.poll() is None:
            with (
                contextlib.suppress(OSError),
                contextlib.closing(HTTPConnection(address)) as link,
            ):
                link.connect()
                break
            time.sleep(0.05)
        yield address
    finally:
        server.terminate()
        server.wait()


# --- the driver -----------------------------------------------------------------------------------


def connect(address: str, timeout: float) -> Connection:
    """A connection in autocommit mode; BEGIN starts a transaction.

    Raises:
        sqlite3.OperationalError: the server does not answer.
    """
    link = HTTPConnection(address, timeout=timeout)
    try:
        link.connect()
    except OSError as error:
        raise sqlite3.OperationalError(f"no connection: {error}") from error
    return Connection(link)


class Connection:
    """See PEP 249; it is its own cursor."""

    description: Sequence[Sequence[str | None]] | None = None
    rowcount = -1

    def __init__(self, link: HTTPConnection) -> None:
        self._link = link
        self._rows: Sequence[Any] = ()

    def cursor(self) -> Connection:
        return self

    def execute(self, sql: str, values: Sequence[Any] = ()) -> None:
        """One statement; its values stand for question marks.

        Raises:
            sqlite3.Error: by the names of PEP 249.
        """
        try:
            self._link.request("POST", "/", json.dumps({"sql": sql, "values": values}))
            answer = self._link.getresponse()
            reply = json.loads(answer.read())
        except (OSError, HTTPException, ValueError) as error:
            raise sqlite3.OperationalError(f"connection lost: {error}") from error
        if answer.status != 200:
            raise getattr(sqlite3, reply["error"])(reply["text"])
        self.description = [(name, *[None] * 6) for name in reply["names"]] or None
        self._rows, self.rowcount = reply["rows"], reply["count"]

    def fetchall(self) -> Sequence[Any]:
        return self._rows

    def close(self) -> None:
        self._link.close()


if __name__ == "__main__":
    serve(*sys.argv[1:])
