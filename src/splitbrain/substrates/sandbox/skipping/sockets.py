"""Finds the connections that hold the clock, although all threads are blocked.

Between processes on one machine, the kernel delivers bytes before their sender's call returns. It
uses its own timers only for Nagle's algorithm, which is turned off here, and to repeat a handshake
that a full backlog has dropped. A peer that does not share the clock works in real time.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from splitbrain.substrates.sandbox.resumption import borrowed
from splitbrain.substrates.sandbox.skipping.calls import BILLION, PAIR
from splitbrain.substrates.sandbox.skipping.threads import Thread

_TCP_INFO: Final = struct.Struct("B23xI")
"""The state and the unacknowledged segments in ``struct tcp_info``."""
_SYN_SENT: Final = 2
_CONNECTIONS_MAX: Final = 4096


class _Connection(NamedTuple):
    """``outside`` is the address of a peer that does not share the clock, or ""."""

    inode: int
    owner: str
    outside: str


@contextlib.contextmanager
def _socket_of(pid: int, descriptor: int) -> Iterator[socket.socket]:
    with borrowed(pid, descriptor) as duplicate:
        wrapper = socket.socket(fileno=duplicate)
        try:
            yield wrapper
        finally:
            wrapper.detach()


def timeout_ns(thread: Thread, descriptor: int, option: int) -> int:
    """Return a timeout of a socket, or 0 if it has none or is no socket."""
    with contextlib.suppress(OSError), _socket_of(thread.process.pid, descriptor) as connection:
        setting = connection.getsockopt(socket.SOL_SOCKET, option, PAIR.size)
        seconds, microseconds = PAIR.unpack(setting)
        return int(seconds * BILLION + microseconds * 1000)
    return 0


class Connections:
    """The connections that may be in progress, by their process and descriptor."""

    def __init__(self) -> None:
        self._watched: dict[tuple[int, int], _Connection] = {}

    def add(self, thread: Thread, descriptor: int, outside: str) -> None:
        """Watch a socket that is about to connect or to listen."""
        with (
            contextlib.suppress(OSError),
            _socket_of(thread.process.pid, descriptor) as connection,
        ):
            if connection.proto == socket.IPPROTO_TCP:  # an accepted socket inherits this
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            elif not outside:
                return
            inode = os.fstat(connection.fileno()).st_ino
            entry = _Connection(inode, thread.member.name, outside)
            self._watched[thread.process.pid, descriptor] = entry
        if len(self._watched) > _CONNECTIONS_MAX:
            self.describe_hold()

    def describe_hold(self) -> str:
        """Describe a connection that holds the clock, or return "". Forget those that do not."""
        self._watched = {
            key: entry for key, entry in self._watched.items() if _is_holding(*key, entry)
        }
        for _, owner, outside in self._watched.values():
            if outside:
                return f"{owner} has a connection to {outside}, which is outside the test"
            return f"{owner} has a connection that its peer does not accept"
        return ""


def _is_holding(pid: int, descriptor: int, entry: _Connection) -> bool:
    with contextlib.suppress(OSError), _socket_of(pid, descriptor) as connection:
        if os.fstat(connection.fileno()).st_ino != entry.inode:
            return False
        if entry.outside:
            return True
        if connection.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            return False
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        state, unacknowledged = _TCP_INFO.unpack(info)
        return bool(state == _SYN_SENT or unacknowledged)
    return False
