# ruff: noqa: TID251
"""Small key-value servers, correct and buggy. Usage: ``stores.py CLASS ADDRESS DIRECTORY``.

Keys are small integers. Values are positive integers, and 0 means that a key has no value.
"""

import asyncio
import contextlib
import ctypes
import io
import mmap
import os
import socket
import sqlite3
import sys
import tempfile
import threading
import time
from pathlib import Path

NAME, ADDRESS, DATA = sys.argv[1:]
PAGE, SLOT = 4096, 8


class Memory:
    guard = threading.Lock()

    def __init__(self):
        self.values = {}
        self.open()

    def open(self):
        pass

    def get(self, key):
        return self.values.get(key, 0)

    def put(self, key, value):
        self.values[key] = value


class Crashing(Memory):
    def put(self, key, value):
        self.values[key] = value
        assert value < 0


class Slots(Memory):
    """Stores each key at a fixed position in the second page of a file."""

    path = f"{DATA}/slots"

    def open(self):
        self.fd = os.open(self.path, os.O_CREAT | os.O_RDWR, 0o644)
        os.ftruncate(self.fd, 2 * PAGE)
        os.fsync(self.fd)

    def get(self, key):
        return int.from_bytes(os.pread(self.fd, SLOT, PAGE + SLOT * key))

    def put(self, key, value):
        self.write(value.to_bytes(SLOT), PAGE + SLOT * key)
        self.sync()

    def write(self, data, position):
        os.pwrite(self.fd, data, position)

    def sync(self):
        os.fsync(self.fd)


class WritesInC(Slots):
    def write(self, data, position):
        ctypes.CDLL(None).pwrite(self.fd, data, len(data), ctypes.c_long(position))


class SyncsAnotherFile(Slots):
    def sync(self):
        with io.FileIO(f"{DATA}/other", "a") as file:
            os.fsync(file)


class Mapped(Slots):
    flushed = PAGE

    def open(self):
        super().open()
        self.memory = mmap.mmap(self.fd, 0)

    def write(self, data, position):
        self.memory[position : position + SLOT] = data

    def sync(self):
        self.memory.flush(self.flushed, PAGE)


class FlushesAnotherPage(Mapped):
    flushed = 0


class RelativePath(Slots):
    path = "slots"


class PartlyRelative(RelativePath):
    def open(self):
        super().open()
        Path(DATA, "format").write_text("1")


class WithSideFiles(Slots):
    """Also has a log, a PID file, a settings file and a temporary file in other directories."""

    def open(self):
        super().open()
        for path, text in ((Path("store.pid"), os.getpid()), (Path("settings"), "fast")):
            if not path.exists() or path.read_text() != str(text):
                path.write_text(str(text))
        print("serving", Path(DATA).resolve(), "from", Path.cwd())

    def put(self, key, value):
        with open("requests.log", "a") as log, tempfile.NamedTemporaryFile("w+") as scratch:
            print(key, file=log)
            print(value, file=scratch, flush=True)
            super().put(key, int(Path(scratch.name).read_text()))


class FilePerKey(Memory):
    def get(self, key):
        try:
            return int(Path(DATA, str(key)).read_text() or 0)
        except FileNotFoundError:
            return 0

    def put(self, key, value):
        Path(DATA, str(key)).write_text(str(value))


class RewritesWithoutLock(FilePerKey):
    guard = contextlib.nullcontext()


class RenamesFromTemporary(FilePerKey):
    def put(self, key, value):
        staging = tempfile.gettempdir()
        if os.stat(staging).st_dev != os.stat(DATA).st_dev:
            staging = DATA
        with tempfile.NamedTemporaryFile("w", dir=staging, delete=False) as file:
            print(value, file=file, flush=True)
            self.sync(file)
        os.replace(file.name, f"{DATA}/{key}")
        directory = os.open(DATA, os.O_RDONLY)
        os.fsync(directory)
        os.close(directory)

    def sync(self, file):
        os.fsync(file)


class RenamesUnsyncedFile(RenamesFromTemporary):
    def sync(self, file):
        pass


class FailsInThread(Memory):
    def put(self, key, value):
        super().put(key, value)
        if len(self.values) == 1:
            thread = threading.Thread(target=self.verify)
            thread.start()
            thread.join()

    def verify(self):
        assert not self.values, "the store is not empty"


class FailsInTask(FailsInThread):
    def verify(self):
        async def verify():
            FailsInThread.verify(self)

        async def start():
            asyncio.ensure_future(verify())  # noqa: RUF006
            await asyncio.sleep(0.001)

        asyncio.run(start())


class Sqlite(Memory):
    """Rows expire after an hour, by a comparison of Python's clock with SQLite's."""

    synchronous, pause_s = "FULL", 0

    def open(self):
        self.local = threading.local()
        self.connection().executescript(
            "PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS t (key PRIMARY KEY, value, written)"
        )

    def connection(self):
        if not vars(self.local):
            self.local.connection = sqlite3.connect(f"{DATA}/store.db", timeout=60)
            self.local.connection.execute(f"PRAGMA synchronous={self.synchronous}")
        return self.local.connection

    def get(self, key):
        query = (
            "SELECT value FROM t WHERE key = ? AND abs(strftime('%s', 'now') - written) < 3600"
        )
        return sum(value for (value,) in self.connection().execute(query, [key]))

    def put(self, key, value):
        with self.connection() as connection:
            connection.execute("REPLACE INTO t VALUES (?, ?, ?)", [key, value, time.time()])
            time.sleep(self.pause_s)


class SqliteWithContention(Sqlite):
    guard, pause_s = contextlib.nullcontext(), 0.01


class SqliteWithoutSync(Sqlite):
    synchronous = "OFF"


def respond(store, connection):
    with connection, connection.makefile() as requests, contextlib.suppress(ConnectionError):
        for request in requests:
            key, value = map(int, request.split())
            with store.guard:
                result = store.put(key, value) if value else store.get(key)
            connection.sendall(b"%d\n" % (result or 0))


def main():
    store = globals()[NAME]()
    host, port = ADDRESS.split(":")
    listener = socket.create_server((host, int(port)))
    while True:
        threading.Thread(
            target=respond, args=(store, listener.accept()[0]), daemon=True
        ).start()


main()
