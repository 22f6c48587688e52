"""Shows chosen system calls of processes that fail under ptrace, through seccomp's notifications.

Ignored signals and debuggers work as usual. However, the end of a call cannot be seen, and a signal
with a handler can make a held call fail with EINTR. Keepers import this file as a top-level module,
so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import os
import queue
import select
import socket
import struct
import threading
from collections.abc import Callable, Collection, Sequence

if __package__:
    from splitbrain.substrates.sockets import interception
else:
    import interception  # type: ignore[import-not-found,no-redef]

_OLDEST_LINUX = (5, 8)
"""Older versions do not report that the last process has exited."""
_RECEIVE, _RESPOND, _CONTINUE = 0xC0502100, 0xC0182101, 1
_NOTIFICATION = struct.Struct("QI4xi12x6Q")
_RESPONSE = struct.Struct("QqiI")


def enter(calls: Collection[str], connection: socket.socket) -> None:
    """Pass these calls of this thread and its descendants to ``serve``, at the socket's other end.

    Raises:
        OSError: the machine is not supported.
    """
    interception.require_support(_OLDEST_LINUX)
    installed = queue.SimpleQueue[list[int]]()
    # The filter holds sendmsg, but not that of an older thread.
    sender = threading.Thread(
        target=lambda: socket.send_fds(connection, [b"."], installed.get())
    )
    sender.start()
    listeners = []
    try:
        listeners.append(interception.install(calls, notifies=True))
    finally:
        installed.put(listeners)
        sender.join()
    os.close(*listeners)


def serve(
    calls: Collection[str],
    connection: socket.socket,
    examine: Callable[[int, str, Sequence[int]], None],
) -> None:
    """Call ``examine`` with the thread, name and arguments of each call, until all have exited."""
    import fcntl  # this module is also imported on systems without it

    _, listeners, _, _ = socket.recv_fds(connection, 1, 1)
    if not listeners:
        return
    (listener,) = listeners
    names = interception.names_by_number(calls)
    events = select.poll()
    events.register(listener, select.POLLIN)
    while not any(event & select.POLLHUP for _, event in events.poll()):
        with contextlib.suppress(FileNotFoundError):  # a signal has ended the call
            notification = bytearray(_NOTIFICATION.size)
            fcntl.ioctl(listener, _RECEIVE, notification)
            key, thread, number, *arguments = _NOTIFICATION.unpack(notification)
            examine(thread, names[number], arguments)
            fcntl.ioctl(listener, _RESPOND, _RESPONSE.pack(key, 0, 0, _CONTINUE))
