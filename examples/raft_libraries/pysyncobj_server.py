"""A key-value server on PySyncObj. Reads also go through the log, so that they are not stale."""

import json
import socketserver
import sys

from pysyncobj import SyncObj, SyncObjConf, SyncObjException, replicated

directory, listen, own_address, *peers = sys.argv[1:]


class Store(SyncObj):
    """The replicated state machine."""

    def __init__(self):
        settings = SyncObjConf(
            journalFile=f"{directory}/journal",
            fullDumpFile=f"{directory}/dump",
            logCompactionMinEntries=30,  # with the default of 5000, no test would send a snapshot
        )
        super().__init__(own_address, [peer.split("=")[0] for peer in peers], settings)
        self.data = {}

    @replicated
    def put(self, key, value):
        self.data[key] = value

    @replicated
    def get(self, key):
        return self.data.get(key)


class Handler(socketserver.StreamRequestHandler):
    """Serves one request."""

    def handle(self):
        if line := self.rfile.readline():
            name, *arguments = json.loads(line)
            try:
                response = "ok", getattr(store, name)(*arguments, sync=True, timeout=1.5)
            except SyncObjException as error:
                response = "unknown", str(error.errorCode)
            self.wfile.write(json.dumps(response).encode() + b"\n")


store = Store()
host, port = listen.split(":")
socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer.request_queue_size = 64
socketserver.ThreadingTCPServer((host, int(port)), Handler).serve_forever()
