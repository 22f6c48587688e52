"""A server that counts in Redis: on a request for /DELAY, and once by itself if given a delay.

Its retry counts twice if a reply is lost. Only a write with the delay 0.5 is never retried.
"""

import contextlib
import socket
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer


def count(tries):
    for _ in range(tries):
        address = "127.0.0.1", int(sys.argv[2])
        with contextlib.suppress(OSError), socket.create_connection(address) as cache:
            cache.sendall(f"AUTH {sys.argv[3]}\r\n".encode())
            cache.recv(100)
            cache.sendall(b"INCR count\r\n")
            if cache.recv(100):
                return


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path != "/":
            delay_s = float(self.path[1:])
            threading.Timer(delay_s, count, [1 if delay_s == 0.5 else 2]).start()
        self.send_response(200)
        self.end_headers()


if __name__ == "__main__":
    for delay in sys.argv[4:]:
        threading.Timer(float(delay), count, [2]).start()
    HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
