"""Forwards connections to the API server, until the process in the first argument exits.

It runs in the container's network namespace. Its standard input is a listening socket that belongs
to the machine's network namespace.
"""

import contextlib
import os
import select
import socket
import sys
import threading

API_SERVER = ("127.0.0.1", 6443)


def copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


def forward(client: socket.socket) -> None:
    with client, contextlib.suppress(OSError), socket.create_connection(API_SERVER) as server:
        responses = threading.Thread(target=copy, args=(server, client), daemon=True)
        responses.start()
        copy(client, server)
        responses.join()


def main() -> None:
    listener = socket.socket(fileno=0)
    owner = os.pidfd_open(int(sys.argv[1]))
    while owner not in select.select([listener, owner], [], [])[0]:
        client, _ = listener.accept()
        threading.Thread(target=forward, args=(client,), daemon=True).start()


if __name__ == "__main__":
    main()
