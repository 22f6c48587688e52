"""Buffered files for sockets and pipes, which several threads can share.

A buffered file holds a lock in C while it blocks. All simulated threads are one real thread, so a
second one would fail with "reentrant call". These subclasses make it wait, as it does on Linux.
"""

from __future__ import annotations

import io
from collections.abc import Callable
from typing import Any, Final

from splitbrain.guest import scheduler
from splitbrain.guest.patching import replace
from splitbrain.guest.scheduler import current_ident

_READING: Final = "close", "peek", "read", "read1", "readinto", "readinto1", "readline"
_WRITING: Final = "close", "flush", "write"


def _exclusive(method: Callable[..., Any]) -> Callable[..., Any]:
    def call(self: Any, *arguments: Any, **named: Any) -> Any:
        ident = current_ident()
        if self._user == ident:
            return method(self, *arguments, **named)
        while self._user:
            scheduler.wait((vars(self).setdefault("_waiters", {}),))
        self._user = ident
        try:
            return method(self, *arguments, **named)
        finally:
            self._user = 0
            if self._waiters:
                scheduler.wake_all(self._waiters)

    return call


def _shareable(base: Any, names: tuple[str, ...]) -> Any:
    methods = {name: _exclusive(getattr(base, name)) for name in names}
    attributes = {"__module__": base.__module__, "_user": 0, "_waiters": None}
    return type(base.__name__, (base,), methods | attributes)


shareable_io: Final[Any] = type(io)("io")
"""A copy of the ``io`` module with these subclasses."""
vars(shareable_io).update(
    vars(io),
    BufferedReader=_shareable(io.BufferedReader, _READING),
    BufferedWriter=_shareable(io.BufferedWriter, _WRITING),
)


def install() -> None:
    """Use the subclasses in ``socket.makefile``. ``_socket`` must have been replaced."""
    import socket

    replace(socket, io=shareable_io)
