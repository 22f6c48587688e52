"""A wallet that moves 10 from one account to another: ``wallet.py FLAW NOISE TWIN DATA PORT SINK``.

Only the twin ``buggy`` has the flaw. ``wallet.go`` is the same program, without SQLite.
"""

import contextlib
import os
import sqlite3
import sys
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

DEBIT, CREDIT = "debit\n", "credit\n"
OPENING = "open\n"


def replace_file(name, text, *, deletes_first=False):
    with tempfile.NamedTemporaryFile("w", dir=".", delete=False) as file:
        file.write(text)
    if deletes_first:
        os.unlink(name)
    os.replace(file.name, name)


class Wallet:
    def __init__(self, flaw, twin, sink):
        self.flaw, self.is_buggy, self.sink = flaw, twin == "buggy", sink
        self.unflushed = ""
        if not os.path.exists("entries.log"):
            replace_file("wallet", OPENING)
        self.journal = open("entries.log", "a")  # noqa: SIM115
        self.db = None
        if flaw.startswith("sqlite-"):
            self.db = sqlite3.connect("wallet.db", isolation_level=None)
            self.db.execute(f"PRAGMA journal_mode={flaw.removeprefix('sqlite-')}")
            self.db.execute("CREATE TABLE IF NOT EXISTS entries (text)")

    def entries(self):
        if self.flaw == "status":
            return urlopen(self.sink).read().decode()
        paths = map(Path, ("wallet", "other", "entries.log"))
        texts = [path.read_text() for path in paths if path.exists()]
        if self.db:
            texts += [text for (text,) in self.db.execute("SELECT text FROM entries")]
        return "".join(texts) + self.unflushed

    def transfer(self):
        parts = [DEBIT, CREDIT] if self.is_buggy else [DEBIT + CREDIT]
        whole = OPENING + DEBIT + CREDIT
        if self.db:
            self.db.executemany("INSERT INTO entries VALUES (?)", [(part,) for part in parts])
        elif self.flaw == "status":
            self.forward()
        elif self.flaw == "buffered" and self.is_buggy:
            self.unflushed = DEBIT + CREDIT
            self.journal.write(self.unflushed)
        elif self.flaw in ("two-appends", "buffered"):
            for part in parts:
                self.journal.write(part)
                self.journal.flush()
        elif not self.is_buggy:
            replace_file("wallet", whole)
        elif self.flaw == "in-place":
            Path("wallet").write_text(whole)
        elif self.flaw == "deletes-first":
            replace_file("wallet", whole, deletes_first=True)
        elif self.flaw == "two-files":
            replace_file("wallet", OPENING + DEBIT)
            replace_file("other", CREDIT)
        else:
            threading.Thread(target=replace_file, args=("wallet", whole)).start()

    def forward(self):
        ignored = [HTTPError] if self.is_buggy else []
        with contextlib.suppress(*ignored):
            urlopen(self.sink, data=b"").close()


def make_noise(noise):
    while noise != "none":
        if noise == "log":
            with open("server.log", "a") as log:
                log.write(f"{time.ctime()} INFO still running\n")
        else:
            Path("heartbeat").write_text(str(time.monotonic()))
        time.sleep(0.4)


def main(flaw, noise, twin, data, port, sink):
    os.chdir(data)
    wallet = Wallet(flaw, twin, sink)
    threading.Thread(target=make_noise, args=(noise,), daemon=True).start()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(wallet.entries().encode())

        def do_POST(self):
            wallet.transfer()
            self.send_response(204)
            self.end_headers()

    HTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
