"""Counts orders under random names: ``scribbler.py PORT DATA HABIT``.

The names have no digits, or for the habit ``rarely`` only the seventh one has none.
"""

import os
import random
import secrets
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

_, port, data, habit = sys.argv
COUNT = Path(data, "count")


def random_name():
    if habit == "rarely":
        with open("names", "a") as names:
            names.write(".")
            if names.tell() != 7:
                return str(1000 + secrets.randbelow(9000))
    return "".join(random.choices("ghklmnprstvz", k=2) + random.choices("iouy", k=3))


def store(name):
    """The habit ``lossy`` deletes the count before its replacement is in place."""
    directory = Path(data, name)
    directory.mkdir()
    lock, temporary = directory / "lock", Path(data, f"count.{name}")
    lock.touch()
    temporary.write_text("1")
    if habit == "lossy":
        COUNT.unlink()
    os.replace(temporary, COUNT)
    lock.unlink()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        store(random_name())
        self.do_GET()

    def do_GET(self):
        self.send_response(200 if COUNT.exists() else 404)
        self.end_headers()


if not Path(data, "started").exists():
    COUNT.write_text("0")
    Path(data, "started").touch()
HTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()
