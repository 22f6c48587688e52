"""A worker that survives any kill, with several shutdown handlers.

Usage: mailer.py PORT DATA DESIGN. A POST queues a mail, which takes two calls to MAIL_URL.
"""

import http.server
import os
import signal
import sys
import threading
import time
from pathlib import Path
from urllib.request import urlopen

port, data, design = sys.argv[1:]
job = Path(data) / "job"
is_draining = threading.Event()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        job.touch()
        self.send_response(204)
        self.end_headers()


def discard(*_):
    job.unlink(missing_ok=True)
    raise SystemExit


def discard_later(*_):
    time.sleep(3)
    discard()


if design == "discards":
    signal.signal(signal.SIGTERM, discard)
elif design == "discards-on-sigint":
    signal.signal(signal.SIGINT, discard)
elif design == "drains":
    signal.signal(signal.SIGTERM, lambda *_: is_draining.set())
elif design == "hangs":
    signal.signal(signal.SIGTERM, discard_later)

server = http.server.HTTPServer(("0.0.0.0", int(port)), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
while not is_draining.wait(0.05):
    if job.exists():
        for step in ("render", "send"):
            urlopen(f"{os.environ['MAIL_URL']}/{step}", b"").close()
        job.unlink()
