r"""A small multi-node key-value service. It does not depend on splitbrain.

    python3 server.py --name n2 --listen 127.0.0.1:8002 --data /var/lib/kv \
        --peers n1=127.0.0.1:8001,n3=127.0.0.1:8003 --primary n1

    GET  /KEY                            200 {"value": ...}; the value is null if the key is absent
    PUT  /KEY  {"value": ...}            200 {}
    POST /KEY  {"old": ..., "new": ...}  200 {}, or 409 {"value": ...} if the value is not "old"

Status 503 means that the request had no effect. Status 504 means that its outcome is unknown.

The primary holds the data, and fsyncs each change to a log before it responds. The other nodes
forward requests to it. ``--stale`` adds a deliberate bug: every node serves reads from a cache.
"""

import argparse
import json
import os
import threading
import time
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer


class Primary:
    """Holds the data, and logs each change as a line ``[key, value]``."""

    def __init__(self, directory):
        self.lock = threading.Lock()
        self.data = {}
        self.log = (Path(directory) / "log.jsonl").open("a+b")
        self.log.seek(0)
        valid_bytes = 0
        for line in self.log.read().splitlines(keepends=True):
            if line.endswith(b"\n"):  # an incomplete last line was never acknowledged
                key, value = json.loads(line)
                self.data[key] = value
                valid_bytes += len(line)
        self.log.truncate(valid_bytes)

    def execute(self, method, key, body):
        """Execute a request, and return the status and the body of the response."""
        with self.lock:
            value = self.data.get(key)
            if method == "GET":
                return 200, {"value": value if key else dict(self.data)}
            if method == "POST" and value != body["old"]:
                return 409, {"value": value}
            value = body["new" if method == "POST" else "value"]
            self.log.write(json.dumps([key, value]).encode() + b"\n")
            self.log.flush()
            os.fsync(self.log.fileno())
            self.data[key] = value
            return 200, {}


class Secondary:
    """Forwards requests to the primary."""

    def __init__(self, primary):
        self.primary = primary

    def execute(self, method, key, body):
        """Return the primary's response, 503 if nothing was sent, or 504 if nothing came back."""
        connection = HTTPConnection(self.primary, timeout=1.0)
        try:
            connection.connect()
        except OSError as error:
            return 503, {"error": f"cannot connect to the primary: {error}"}
        try:
            connection.request(method, f"/{key}", json.dumps(body))
            response = connection.getresponse()
            return response.status, json.loads(response.read())
        except (OSError, ValueError, HTTPException) as error:
            return 504, {"error": f"no response from the primary: {error}"}
        finally:
            connection.close()


class StaleCache:
    """Wraps a node, and serves its reads from a cache that is refreshed once a second."""

    def __init__(self, node):
        self.node, self.cache = node, {}
        threading.Thread(target=self.refresh_forever, daemon=True).start()

    def refresh_forever(self):
        while True:
            status, payload = self.node.execute("GET", "", None)  # GET / returns all keys
            self.cache = payload["value"] if status == 200 else self.cache
            time.sleep(1.0)

    def execute(self, method, key, body):
        if method == "GET" and key:
            return 200, {"value": self.cache.get(key)}
        return self.node.execute(method, key, body)


class Handler(BaseHTTPRequestHandler):
    """Passes each HTTP request to the node's ``execute``."""

    node = None

    def do_GET(self):
        body = json.loads(
            self.rfile.read(int(self.headers.get("Content-Length", 0))) or b"null"
        )
        status, payload = self.node.execute(self.command, self.path[1:], body)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(payload).encode())

    do_PUT = do_POST = do_GET

    def log_message(self, *args):
        """Disable the access log."""


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    for option in ("--name", "--listen", "--data", "--peers", "--primary"):
        parser.add_argument(option, required=True)
    parser.add_argument("--stale", action="store_true")
    args = parser.parse_args()
    peers = dict(peer.split("=") for peer in args.peers.split(",") if peer)
    node = Primary(args.data) if args.name == args.primary else Secondary(peers[args.primary])
    Handler.node = StaleCache(node) if args.stale else node
    # HTTPServer looks up its own address in DNS before it listens, which can take 5 s.
    ThreadingTCPServer.allow_reuse_address = ThreadingTCPServer.daemon_threads = True
    ThreadingTCPServer.request_queue_size = 128
    host, port = args.listen.split(":")
    ThreadingTCPServer((host, int(port)), Handler).serve_forever()
