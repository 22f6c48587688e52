"""A single-node key-value store with a log and a snapshot. It does not depend on splitbrain.

    python3 server.py 127.0.0.1:8001 /var/lib/store [--fixed]

A request is a JSON line, ["get", KEY] or ["cas", KEY, OLD, NEW]. The response is a JSON line with
the key's previous value.

Each change is synced to the log before it is acknowledged. From time to time, the store writes a
snapshot and empties the log. Without --fixed, it has a deliberate bug: the new snapshot replaces
the old one before its contents are synced. A power loss is harmful only in that brief window.
"""

import json
import os
import sys
import threading
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer

CHANGES_PER_SNAPSHOT = 15


class Store:
    """Holds the data. Both files consist of lines of the form ``[key, value]``."""

    def __init__(self, *, fixed):
        self.fixed = fixed
        self.lock = threading.Lock()
        self.data = {}
        for path in filter(Path.exists, (Path("snapshot"), Path("log"))):
            *lines, _ = path.read_text().split("\n")  # the last line is empty or torn
            self.data.update(map(json.loads, lines))
        self.log = Path("log").open("a")  # noqa: SIM115 - stays open
        self.take_snapshot()

    def execute(self, action, key, old=None, new=None):
        with self.lock:
            value = self.data.get(key)
            if action == "cas" and value == old:
                print(json.dumps([key, new]), file=self.log, flush=True)
                os.fsync(self.log.fileno())
                self.data[key] = new
                self.changes += 1
                if self.changes == CHANGES_PER_SNAPSHOT:
                    self.take_snapshot()
            return value

    def take_snapshot(self):
        with Path("snapshot.new").open("w") as file:
            file.writelines(json.dumps(item) + "\n" for item in self.data.items())
        if self.fixed:
            sync("snapshot.new")
        Path("snapshot.new").replace("snapshot")
        sync(".")
        if not self.fixed:
            sync("snapshot")  # too late, because the old snapshot is already gone
        self.log.truncate(0)
        os.fsync(self.log.fileno())
        self.changes = 0
        print(f"saved a snapshot of {len(self.data)} keys", flush=True)  # noqa: T201


def sync(path):
    """Make the contents of a file, or the names in a directory, durable."""
    fd = os.open(path, os.O_RDONLY)
    os.fsync(fd)
    os.close(fd)


class Handler(StreamRequestHandler):
    """Executes the request of one connection."""

    def handle(self):
        if line := self.rfile.readline():
            self.wfile.write(json.dumps(store.execute(*json.loads(line))).encode() + b"\n")


if __name__ == "__main__":
    host, port = sys.argv[1].split(":")
    os.chdir(sys.argv[2])
    store = Store(fixed="--fixed" in sys.argv)
    ThreadingTCPServer.allow_reuse_address = True
    ThreadingTCPServer.request_queue_size = 128
    ThreadingTCPServer((host, int(port)), Handler).serve_forever()
