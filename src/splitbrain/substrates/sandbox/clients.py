"""Runs a client program that can connect only to a test's addresses.

Its arguments are a ``Policy`` in JSON, and the program. Unlike a network namespace, this needs no
privileges, and the program keeps this machine's address, on which the faults of client links depend.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import queue
import selectors
import signal
import sys
import threading
from collections.abc import Sequence
from typing import Final, NamedTuple

from splitbrain.substrates.sandbox import network, seccomp
from splitbrain.substrates.sandbox.messages import CLIENT, Event, Permissions

_NOT_STARTED: Final = 127


class Policy(NamedTuple):
    """Where a program may connect.

    Attributes:
        addresses: patterns of ``fnmatch``.
        published: for each published port, its host (or ""), its number, and the address behind it.
        log: the file to which each refused address is appended.
        system_sockets: as for ``Network``.
        resolves: whether it may query this machine's DNS servers.
    """

    addresses: Sequence[str]
    published: Sequence[tuple[str, int, str, int]]
    log: str
    system_sockets: Sequence[str]
    resolves: bool = True


class _Supervisor:
    """Implements ``network.Surroundings``, in a thread without the filter."""

    def __init__(self, policy: Policy) -> None:
        self._log = policy.log
        self._refused: set[str] = set()
        self._selector = selectors.DefaultSelector()
        permissions = Permissions([f"{CLIENT}->{address}" for address in policy.addresses])
        self._network = network.Network(
            permissions, policy.system_sockets, self, self._selector
        )
        for host, port, container, target in policy.published:
            self._network.redirections.setdefault(("", port), {CLIENT: (container, target)})
            self._network.redirections[host, port] = {CLIENT: (container, target)}
        if not policy.resolves:
            self._network.resolvers = []

    def identify(self, thread: int) -> tuple[str, str]:
        return CLIENT, ""

    def node_of(self, thread: int) -> str:
        return CLIENT

    def is_own_file(self, path: str) -> bool:
        return False

    def decide_creation(self, thread: int, path: str) -> int | None:
        return None

    def record(self, event: Event) -> None:
        if event.kind in ("refused", "nowhere") and event.subject not in self._refused:
            self._refused.add(event.subject)
            with open(self._log, "ab") as log:
                log.write(os.fsencode(f"{event.subject}\n"))

    def serve(self, listeners: queue.SimpleQueue[int]) -> None:
        listener = listeners.get()
        self._selector.register(listener, selectors.EVENT_READ, lambda: self._decide(listener))
        while True:
            for key, _ in self._selector.select():
                key.data()

    def _decide(self, listener: int) -> None:
        with contextlib.suppress(FileNotFoundError, InterruptedError):
            call = seccomp.HeldCall(listener)
            try:
                call.respond(self._network.decide(call))
            except (OSError, ValueError, OverflowError) as error:
                call.respond(getattr(error, "errno", None) or errno.EINVAL)


def _run(policy: str, *argv: str) -> int:
    """Run the program, and end as it does."""
    listeners = queue.SimpleQueue[int]()
    supervisor = _Supervisor(Policy(*json.loads(policy)))
    threading.Thread(target=supervisor.serve, args=[listeners], daemon=True).start()
    try:
        listeners.put(seccomp.hold(network.CALLS))
        pid = os.posix_spawnp(
            argv[0], argv, os.environ, setsigdef=(signal.SIGPIPE, signal.SIGXFSZ)
        )
    except OSError as error:
        os.write(2, f"cannot start {argv[0]}: {error.strerror}\n".encode())
        return _NOT_STARTED
    nothing = os.open(os.devnull, os.O_RDWR)
    for stream in (0, 1):  # so that the caller notices if the program closes a pipe
        os.dup2(nothing, stream)
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    if code < 0:
        with contextlib.suppress(OSError):  # SIGKILL has no handler
            signal.signal(-code, signal.SIG_DFL)
        signal.raise_signal(-code)
    return code


def main() -> None:
    os._exit(_run(*sys.argv[1:]))
