"""A server that keeps one note. Its arguments are its port, its directory and its design."""

import contextlib
import ctypes
import os
import sqlite3
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

PORT, DIRECTORY, DESIGN, *FLAWS = sys.argv[1:]
DIRECTORY = DIRECTORY.removesuffix("/server.pid")
PATH = Path(DIRECTORY, "note")


def sync(descriptor):
    if "syncfs" in FLAWS:
        ctypes.CDLL(None).syncfs(descriptor)
    elif "unsynced" not in FLAWS:
        with ignoring("ignores-sync"):
            os.fsync(descriptor)


def ignoring(flaw):
    errors = (OSError, sqlite3.Error) if flaw in FLAWS else ()
    return contextlib.suppress(*errors)


class Memory:
    note = b""

    def save(self, note):
        self.note = note

    def load(self):
        return self.note


class Append:
    def __init__(self):
        self.file = PATH.open("a+b", buffering=-1 if "buffered" in FLAWS else 0)

    def save(self, note):
        self.file.write(note)
        sync(self.file.fileno())

    def load(self):
        self.file.seek(0)
        return self.file.read()


class Rename:
    def save(self, note):
        draft = PATH.with_suffix(".new")
        with draft.open("wb") as file:
            file.write(note)
            file.flush()
            sync(file.fileno())
        draft.rename(PATH)
        os.fsync(os.open(DIRECTORY, os.O_RDONLY))

    def load(self):
        return PATH.read_bytes() if PATH.exists() else b""


class Sqlite:
    def __init__(self):
        self.db = sqlite3.connect(PATH, isolation_level=None)
        self.db.execute(f"PRAGMA journal_mode={DESIGN}")
        self.db.execute(f"PRAGMA synchronous={'NORMAL' if 'unsynced' in FLAWS else 'EXTRA'}")
        self.db.execute("CREATE TABLE IF NOT EXISTS notes (note)")

    def save(self, note):
        self.db.execute("INSERT INTO notes VALUES (?)", [note])

    def load(self):
        return b"".join(note for (note,) in self.db.execute("SELECT note FROM notes"))


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        try:
            with ignoring("ignores-errors"):
                STORE.save(self.rfile.read(int(self.headers["Content-Length"])))
        except OSError:
            if "exits" in FLAWS:
                os._exit(1)
            raise
        self.reply(b"saved")

    def do_GET(self):
        self.reply(STORE.load())

    def reply(self, body):
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if "pid-file" in FLAWS:
    Path(DIRECTORY, "draft").write_text(str(os.getpid()))
    Path(DIRECTORY, "draft").rename(Path(DIRECTORY, "server.pid"))
if "logs" in FLAWS:
    Path(DIRECTORY, "logs").mkdir(exist_ok=True)
    Path(DIRECTORY, "logs/server.log").write_text("INFO started")
if "fragile" in FLAWS and PATH.with_suffix(".new").exists():
    raise ValueError("unexpected draft")
STORE = {"memory": Memory, "append": Append, "rename": Rename}.get(DESIGN, Sqlite)()
HTTPServer(("127.0.0.1", int(PORT)), Handler).serve_forever()
