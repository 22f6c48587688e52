"""A program that prepares Redis in its first start: ``python migrator.py PORT [QUIRK...]``.

It appends a line to the file ``$STARTS`` for each start. A POST adds one to its counter.
"""

import os
import signal
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

port, *quirks = sys.argv[1:]
cache = redis.from_url(os.environ["CACHE"], retry=Retry(NoBackoff(), int("retries" in quirks)))
marker = Path(os.environ["DATA"], "migrated")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(cache.get("count"))

    def do_POST(self):
        if "stale-lock" not in quirks or holds_lock:
            cache.incr("count")
        if "welcomes" in quirks and is_first:
            cache.set("welcome", 1)
        if "background" in quirks:
            threading.Timer(0.1, cache.incr, ["late"]).start()
        self.respond(b"")

    def respond(self, body):
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def migrate():
    for table in "abcdefghijkl":
        cache.set(f"table-{table}", 1)
        time.sleep(float(os.environ.get("STEP_S", "0")))
    cache.set("count", 10)
    marker.touch()


def release_lock(*_):
    cache.delete("lock")
    os._exit(0)


is_first = not marker.exists()
with open(os.environ["STARTS"], "a") as starts:
    print("first" if is_first else "later", file=starts)
if is_first:
    migrate()
holds_lock = "stale-lock" in quirks and cache.setnx("lock", 1)
if "unlocks" in quirks:
    signal.signal(signal.SIGTERM, release_lock)
assert is_first or "starts-once" not in quirks
ThreadingHTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()
