"""A node that serves clients only after it has heard from a peer: ``peer.py MODE OWN PEER...``.

In mode ``udp`` it greets its peers with datagrams. Otherwise it uses TCP. In mode ``strict`` it
rejects a peer that has a different list of members, as etcd does. In mode ``deaf`` it ignores the
addresses of its peers, and in mode ``broken`` it connects correctly but never serves a client.
"""

import contextlib
import socket
import sys
import threading
import time

mode, *members = sys.argv[1:]
own, *peers = [(host, int(port)) for host, port in (each.split(":") for each in members)]
greeting = ",".join(sorted(members)).encode()
has_heard = threading.Event()


def greet(peer):
    while True:
        with contextlib.suppress(OSError):
            if mode == "udp":
                datagrams.sendto(greeting, peer)
            else:
                with socket.create_connection(peer) as connection:
                    connection.sendall(greeting)
                    connection.recv(1)
        time.sleep(0.2 if mode == "broken" else 0.02)


def receive():
    datagrams.recv(1024)
    has_heard.set()


def serve(connection):
    with connection, contextlib.suppress(OSError):
        request = connection.recv(1024)
        if request == b"?":
            connection.sendall(b"y" if has_heard.is_set() and mode != "broken" else b"n")
        elif request and (mode != "strict" or request == greeting):
            has_heard.set()
            connection.recv(1)


listener = socket.create_server(own)
if mode == "udp":
    datagrams = socket.socket(type=socket.SOCK_DGRAM)
    datagrams.bind(own)
    threading.Thread(target=receive).start()
for peer in peers if mode != "deaf" else ():
    threading.Thread(target=greet, args=(peer,)).start()
while True:
    threading.Thread(target=serve, args=(listener.accept()[0],)).start()
