"""A program that a kill leaves with a marker: ``python restarts.py PORT DATA REACTION``.

A POST creates the marker, and removes it again. The reaction is that of a start which finds it.
"""

import os
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

port, data, reaction = sys.argv[1:]
marker = Path(data, "busy")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self):
        marker.touch()
        marker.unlink(missing_ok=True)
        self.do_GET()


def count_start():
    with open(os.environ["STARTS"], "a") as starts:
        starts.write(".")
        return starts.tell()


def react():
    if reaction == "exits" and not Path("fixed").exists():
        raise SystemExit("error: found a stale marker")
    if reaction == "hangs":
        print("waiting for the marker to disappear", flush=True)
        threading.Event().wait()
    if reaction == "flaps":
        threading.Timer(0.5, os._exit, [3]).start()
    if reaction == "slow":
        time.sleep(1.5 * float(os.environ["READY_S"]))
    if reaction == "comes-back" and count_start() % 3:
        raise SystemExit("error: try again")
    if reaction == "port":
        raise SystemExit("error: address already in use")
    if reaction == "migrates":
        raise SystemExit("error: the migration is incomplete")


if marker.exists():
    react()
if reaction == "migrates":
    marker.touch()
    marker.unlink()
HTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()
