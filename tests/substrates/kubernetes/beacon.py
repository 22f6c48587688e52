"""A program for pods that logs every datagram from its peers, and serves a dictionary over TCP.

Its log shows which packets crossed a partition, independently of splitbrain's agents.
"""

import contextlib
import ctypes
import json
import os
import signal
import socket
import socketserver
import threading
import time

PORT = 7000
values = {}
lock = threading.Lock()


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        with contextlib.suppress(ConnectionError):
            for line in self.rfile:
                if line.startswith(b"GET"):  # the liveness probe
                    self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")
                    return
                key, *value = json.loads(line)
                with lock:
                    if value:
                        values[key] = value[0]
                    response = json.dumps(values.get(key))
                self.wfile.write(f"{response}\n".encode())


def send(sock):
    """Call beacon-0, which is never replaced."""
    address = None
    while True:
        with contextlib.suppress(OSError):
            address = address or (socket.gethostbyname("beacon-0.beacon"), PORT)
            sock.sendto(f"{socket.gethostname()} {time.time_ns()}".encode(), address)
        time.sleep(0.05)


def crash(*_):
    ctypes.string_at(0)


def panic(*_):
    print("thread 'main' panicked at src/main.rs:1:1:\nthe log is closed", flush=True)
    os._exit(101)


def give_up(*_):
    print("lost the lease", flush=True)
    os._exit(1)


def main():
    os.open("/data/values", os.O_CREAT | os.O_RDWR)  # kills require a volume that is in use
    signal.signal(signal.SIGINT, give_up)
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    signal.signal(signal.SIGUSR1, crash)
    signal.signal(signal.SIGUSR2, lambda *_: signal.signal(signal.SIGTERM, crash))
    signal.signal(signal.SIGHUP, lambda *_: signal.signal(signal.SIGTERM, panic))
    socketserver.ThreadingTCPServer.allow_reuse_address = True
    server = socketserver.ThreadingTCPServer(("", PORT), Handler)
    threading.Thread(target=server.serve_forever).start()
    sock = socket.socket(type=socket.SOCK_DGRAM)
    sock.bind(("", PORT))
    print("started", time.time_ns(), flush=True)
    if socket.gethostname() == "beacon-2":
        send(sock)
    while True:
        print("heard", sock.recv(100).decode(), time.time_ns(), flush=True)


if __name__ == "__main__":
    main()
