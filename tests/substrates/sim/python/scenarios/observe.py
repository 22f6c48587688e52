"""Shared code of the scenario programs, which use only the standard library.

A scenario is a generator of observations. A program prints one line for each of its scenarios, and
must print the same lines on Linux and in the simulator. Therefore an observation never contains a
port, a descriptor, a path or a duration. Arguments select scenarios by name.
"""

import errno
import os
import select
import socket
import struct
import sys
import time
import traceback

HOST = "127.0.0.1"
SETTLE_S = 0.002
BRIEF_S = 0.005  # a timeout that is meant to expire
POLL_FLAGS = ("IN", "PRI", "OUT", "ERR", "HUP", "NVAL", "RDHUP")
ALL_EVENTS = select.POLLIN | select.POLLPRI | select.POLLOUT | select.POLLRDHUP

_scenarios = []
_opened = []
_epolls = {}


def scenario(function):
    _scenarios.append(function)
    return function


def main():
    os.chdir(os.environ.get("SCENARIO_DIRECTORY", "."))
    for function in _scenarios:
        if sys.argv[1:] and function.__name__ not in sys.argv[1:]:
            continue
        observations = []
        try:
            for observation in function():
                observations.append(repr(observation))
        except Exception as error:  # noqa: BLE001
            observations.append(f"CRASHED {traceback.format_exception(error)[-3:]}")
        close_all()
        print(f"{function.__name__}: {' | '.join(observations)}", flush=True)


def attempt(function, *arguments, **options):
    """Return the call's result, or the name of the error that it raised."""
    try:
        return function(*arguments, **options)
    except socket.gaierror as error:
        return f"gaierror {error.errno}"
    except OSError as error:
        return (
            errno.errorcode[error.errno] if error.errno else f"{type(error).__name__} {error}"
        )
    except Exception as error:  # noqa: BLE001
        return type(error).__name__


def settle():
    """Wait until everything that was sent has arrived."""
    time.sleep(SETTLE_S)


def keep(resource):
    """Close the resource at the end of the scenario."""
    _opened.append(resource)
    return resource


def close_all():
    while _opened:
        attempt(_opened.pop().close)


def tcp():
    return keep(socket.socket())


def udp():
    sock = keep(socket.socket(type=socket.SOCK_DGRAM))
    sock.bind((HOST, 0))
    return sock


def listener(backlog=8):
    sock = tcp()
    sock.bind((HOST, 0))
    sock.listen(backlog)
    return sock


def refusing_address():
    """Return an address that is bound, so that no other process has it, but does not listen."""
    sock = tcp()
    sock.bind((HOST, 0))
    return sock.getsockname()


def connected(*, blocking=False):
    server = listener()
    client = tcp()
    client.connect(server.getsockname())
    accepted = keep(server.accept()[0])
    server.close()
    for sock in (client, accepted):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setblocking(blocking)
    return client, accepted


def pair(*, blocking=False):
    ends = socket.socketpair()
    for sock in ends:
        keep(sock).setblocking(blocking)
    return ends


def pipe(*, blocking=False):
    ends = os.pipe()
    for end in ends:
        os.set_blocking(end, blocking)
    return keep(Descriptor(ends[0])), keep(Descriptor(ends[1]))


class Descriptor:
    """A bare file descriptor with the method names of a socket."""

    def __init__(self, number):
        self.number = number

    def fileno(self):
        return self.number

    def send(self, data):
        return os.write(self.number, data)

    def recv(self, size):
        return os.read(self.number, size)

    def close(self):
        number, self.number = self.number, -1
        os.close(number)


def abort(sock):
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()


def pending_error(sock):
    return errno.errorcode.get(sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR), 0)


def fill(sock):
    """Send on a non-blocking socket until its buffers are full, and return the number of bytes."""
    total = 0
    while True:
        before = total
        while isinstance(sent := attempt(sock.send, bytes(60_000)), int):
            total += sent
            assert total < 100_000_000, "the buffer has no limit"
        settle()
        if total == before:
            return total


def drain(sock, total):
    """Receive the given number of bytes from a non-blocking socket."""
    received = 0
    while received < total and select.select([sock], [], [], 5)[0]:
        received += len(sock.recv(1 << 20))
    return received


def flag_names(mask):
    return "+".join(name for name in POLL_FLAGS if mask & getattr(select, f"POLL{name}")) or "-"


def polled(sock):
    poller = select.poll()
    poller.register(sock, ALL_EVENTS)
    return flag_names(sum(mask for _, mask in poller.poll(0)))


def readiness(sock):
    """Return the results of poll, epoll and select. The epoll object stays registered."""
    if sock not in _epolls:
        _epolls[sock] = keep(select.epoll())
        _epolls[sock].register(sock, ALL_EVENTS)
    epolled = flag_names(sum(mask for _, mask in _epolls[sock].poll(0)))
    selected = select.select([sock], [sock], [sock], 0)
    letters = "".join(letter for letter, ready in zip("rwx", selected, strict=True) if ready)
    return f"{polled(sock)} {epolled} {letters}"
