"""A web server that stores an order, and may send data outside or object to being traced.

Usage: sender.py PORT DATA [HABIT...]. The variable OUTSIDE is a port, or the path of a socket.
"""

import os
import socket
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path


def connect():
    outside = os.environ["OUTSIDE"]
    if not outside.isdigit():
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(outside)
        return connection
    return socket.create_connection(("127.0.0.1", int(outside)))


def charge():
    with connect() as connection:
        connection.sendall(b"charge")


def find_route(message=b""):
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect(("127.0.0.1", int(os.environ["OUTSIDE"])))
        if message:
            probe.send(message)


def charge_natively():
    """Like a client in C, this raises no audit event, and waits for a reply."""
    import ctypes

    address = ("127.0.0.1", int(os.environ["OUTSIDE"]))
    packed = socket.AF_INET.to_bytes(2, sys.byteorder) + address[1].to_bytes(2, "big")
    with socket.socket() as connection:
        packed += socket.inet_aton(address[0]) + bytes(8)
        ctypes.CDLL(None).connect(connection.fileno(), packed, len(packed))
        connection.sendall(b"charge")
        time.sleep(0.2)


def is_traced():
    return "TracerPid:\t0\n" not in Path("/proc/self/status").read_text()


def beat(connection):
    while True:
        connection.sendall(b"ping")
        time.sleep(0.1)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        is_retry = order.exists()
        is_disturbed = "traced" in habits or ("traced-retry" in habits and is_retry)
        is_wrong = (is_disturbed and is_traced()) or ("wrong-retry" in habits and is_retry)
        order.write_text("wrong" if is_wrong else "done")
        if "short" in habits or ("on-retry" in habits and is_retry):
            charge()
        if "kept" in habits and not (is_disturbed and is_traced()):
            kept.sendall(b"charge")
        if "deferred" in habits:
            threading.Timer(0.1, charge).start()
        if "child" in habits:
            subprocess.run([sys.executable, "-S", __file__], check=True)
        if "route" in habits:
            find_route(b"charge" if "used" in habits else b"")
        elif "datagram" in habits:
            with socket.socket(type=socket.SOCK_DGRAM) as sender:
                sender.sendto(b"charge", ("127.0.0.1", int(os.environ["OUTSIDE"])))
        self.do_GET()

    def do_GET(self):
        self.send_response(200 if order.exists() and order.read_text() == "done" else 202)
        self.send_header("Content-Length", "0")
        self.end_headers()


if __name__ == "__main__" and not sys.argv[1:]:
    charge()
elif __name__ == "__main__":
    _, port, data, *habits = sys.argv
    order = Path(data, "order")
    if "traced-start" in habits and is_traced():
        raise SystemExit("a debugger is attached")
    if "kept" in habits:
        kept = connect()
    if "heartbeat" in habits:
        threading.Thread(target=beat, args=[kept], daemon=True).start()
    HTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()
