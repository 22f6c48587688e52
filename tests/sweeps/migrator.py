"""A program that prepares Redis in its first start: ``python migrator.py PORT [QUIRK...]``.

It appends a line to the file ``$STARTS`` for each start. A POST adds one to its counter.
"""

import os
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
        cache.incr("count")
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


is_first = not marker.exists()
with open(os.environ["STARTS"], "a") as starts:
    print("first" if is_first else "later", file=starts)
if is_first:
    migrate()
ThreadingHTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()
