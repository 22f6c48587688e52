"""Small programs for sweeps: ``python services.py ROLE PORT [BUG]``.

An order goes from ``web`` through Redis to ``worker``, which charges it at ``bank``.
"""

import contextlib
import json
import os
import sys
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

role, port, *bugs = sys.argv[1:]
charges, mutex = [], threading.Lock()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(charges if role == "bank" else int(queue.get("count") or 0))

    def do_POST(self):
        if role == "bank":
            charges.extend([self.path] * (self.path not in charges or "no-key" in bugs))
        elif self.path == "/increment":
            with threading.Lock() if "no-mutex" in bugs else mutex:
                queue.set("count", int(queue.get("count") or 0) + 1)
        else:
            queue.rpush("orders", self.path)
        self.respond(None)

    def respond(self, value):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())


def work():
    """Errors end the process, and the sweep restarts it."""
    while True:
        order = queue.lpop("orders") if "early-pop" in bugs else queue.lindex("orders", 0)
        if order is None:
            time.sleep(0.05)
            continue
        urllib.request.urlopen(os.environ["BANK"] + order.decode(), b"").close()
        queue.lrem("orders", 1, order)


def seed():
    """Create the counter at the first start."""
    if "marks-first" not in bugs:
        queue.setnx("count", 10)
    elif queue.setnx("seeded", 1):
        queue.set("count", 10)
    else:
        assert "strict" not in bugs or queue.exists("count")


if role != "bank":
    import redis

    queue = redis.from_url(os.environ["QUEUE"])
if "seeds" in bugs:
    seed()
if "subscribes" in bugs:
    with contextlib.suppress(redis.ConnectionError):
        subscription = queue.pubsub()
        subscription.subscribe("news")
if role == "worker":
    work()
ThreadingHTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()
