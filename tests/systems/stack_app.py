"""Programs for the tests of stacks.

store HOST PORT FILE    appends each POSTed path to a file, and returns the file's lines
front HOST PORT URL     forwards requests, and resends them once if RETRY is set
"""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

OPENER = build_opener(ProxyHandler({}))


def store(path):
    with Path(sys.argv[4]).open("ab+", buffering=0) as file:
        if path != "/":
            file.write(f"{path}\n".encode())
        file.seek(0)
        return file.read()


def front(path, retries="RETRY" in os.environ):
    try:
        return OPENER.open(sys.argv[4] + path, b"", timeout=1).read()
    except OSError:
        if not retries:
            raise
        return front(path, retries=False)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = {"store": store, "front": front}[sys.argv[1]](self.path)
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))


if __name__ == "__main__":
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer((sys.argv[2], int(sys.argv[3])), Handler).serve_forever()
