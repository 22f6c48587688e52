"""Programs that turn orders into receipts, each with a bug that people report and a correct twin.

Usage: receipts.py ROLE DESIGN PORT. A design that ends with "-fixed" is the twin.
"""

import contextlib
import http.server
import os
import sys
import time
from urllib.request import urlopen

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

role, design, port = sys.argv[1:]
is_fixed = design.endswith("-fixed")
design = design.removesuffix("-fixed")
db = redis.Redis.from_url(os.environ["DB"], retry=Retry(NoBackoff(), 0))
SCRIPT = "return redis.call('SET', 'receipts', 1)"
digests = []


def submit():
    if design == "double":
        is_new = db.set("order", 1, nx=True) if is_fixed else not db.get("order")
        if is_new:
            db.set("order", 1)
            db.incr("receipts")
    elif design == "winner":  # is correct, but only one of two submissions gets a receipt
        db.incr("requests")
        return int(db.setnx("receipts", 1))
    elif design == "script":
        if digests and not is_fixed:
            db.evalsha(digests[0], 0)
        else:
            db.eval(SCRIPT, 0)
            digests.append(db.script_load(SCRIPT))
    elif design == "early" and not is_fixed:
        db.set("job", 1)
        db.set("order", 1)
    else:
        db.set("order", 1)
        db.set("job", 1)
    return 1


def send_mail():
    for _ in range(3):
        with contextlib.suppress(OSError):
            return urlopen(os.environ["MAIL"], b"-").read()
        time.sleep(0.2)
    return None


def work():
    if not db.get("job"):
        return
    if design == "lockstep":  # two nodes always race by themselves
        time.sleep(0.1)
        db.incr("receipts")
    elif design == "claim":
        if db.set("claim", 1, nx=is_fixed):
            db.incr("receipts")
    elif design == "early":
        if db.get("order"):
            db.set("receipts", 1)
    elif design == "retries":
        if send_mail():
            db.set("receipts", 1)
        elif is_fixed:
            return
    else:
        db.set("receipts", 1)
    db.delete("job")


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(1)
        try:
            status, body = 200, b"%d" % (submit() if role == "web" else 1)
        except redis.RedisError:
            status, body = 500, b""
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if role != "worker":
    http.server.ThreadingHTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()
while True:
    try:
        work()
    except redis.RedisError:
        if is_fixed:
            db.connection_pool.disconnect()
    phase_s = 0 if design == "lockstep" else 0.2 * int(os.environ["SPLITBRAIN_NODE"][-1])
    time.sleep(0.4 - (time.monotonic() + phase_s) % 0.4)
