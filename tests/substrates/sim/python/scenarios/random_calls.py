"""Random sequences of socket calls. The arguments are the first seed and the number of seeds.

The network settles after each call that can send something, so the results are deterministic.
"""

import random
import socket
import sys

from observe import (
    abort,
    attempt,
    close_all,
    connected,
    keep,
    listener,
    pair,
    pending_error,
    polled,
    refusing_address,
    settle,
    tcp,
    udp,
)

CALLS_PER_SEED = 14

# Name -> (weight, whether the call can send something, the call).
CALLS = {
    "send": (6, True, lambda sock: sock.send(b"abc")),
    "send_nothing": (1, True, lambda sock: sock.send(b"")),
    "recv": (4, False, lambda sock: sock.recv(99)),
    "recv_part": (2, False, lambda sock: sock.recv(2)),
    "peek": (1, False, lambda sock: sock.recv(99, socket.MSG_PEEK)),
    "error": (1, False, pending_error),
    "peer": (1, False, lambda sock: bool(sock.getpeername())),
    "shut_rd": (1, True, lambda sock: sock.shutdown(socket.SHUT_RD)),
    "shut_wr": (2, True, lambda sock: sock.shutdown(socket.SHUT_WR)),
    "shut_rdwr": (1, True, lambda sock: sock.shutdown(socket.SHUT_RDWR)),
    "close": (1, True, lambda sock: sock.close()),
    "abort": (1, True, abort),
}


def connecting(address):
    sock = tcp()
    sock.setblocking(False)
    attempt(sock.connect, address)
    return sock


def accepted_late():
    """Return a connection whose client sent data and its FIN before the server accepted it."""
    server = listener()
    client = connecting(server.getsockname())
    settle()
    client.send(b"early")
    client.shutdown(socket.SHUT_WR)
    settle()
    accepted = keep(server.accept()[0])
    accepted.setblocking(False)
    return client, accepted


def datagram_peers():
    a, b = udp(), udp()
    for sock, peer in ((a, b), (b, a)):
        sock.connect(peer.getsockname())
        sock.setblocking(False)
    return a, b


SETUPS = {
    "tcp": (8, connected),
    "accepted_late": (1, accepted_late),
    "refused": (1, lambda: [connecting(refusing_address())]),
    "pair": (2, pair),
    "udp": (2, datagram_peers),
}


def choose(rng, table):
    return rng.choices(list(table), [entry[0] for entry in table.values()])[0]


def sequence(seed):
    rng = random.Random(seed)
    setup = choose(rng, SETUPS)
    sockets = dict(zip("ab", SETUPS[setup][1](), strict=False))
    settle()
    yield setup
    for _ in range(CALLS_PER_SEED):
        if not sockets:
            return
        side, name = rng.choice(list(sockets)), choose(rng, CALLS)
        if setup == "udp" and name in ("close", "abort"):
            continue  # another process could bind the port and receive the peer's datagrams
        _, sends, call = CALLS[name]
        result = attempt(call, sockets[side])
        if sends:
            settle()
        if sockets[side].fileno() < 0:
            del sockets[side]
        yield f"{side}.{name} {result!r} {' '.join(map(polled, sockets.values()))}"


first, count = map(int, sys.argv[1:])
for seed in range(first, first + count):
    print(f"seed {seed}: {' | '.join(sequence(seed))}", flush=True)
    close_all()
