"""Runs parts of a computation in forked processes, which inherit models that cannot be pickled."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Generator, Iterable
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe, wait
from typing import Any, NoReturn

Work = Callable[[Callable[[Any], None]], None]
"""Is called with a function that sends a message to the parent."""


def messages(
    works: Iterable[Work], remaining_s: Callable[[], float]
) -> Generator[Any, None, None]:
    """Yield the processes' messages until all have exited or no time remains, and then kill them.

    A process that fails, or cannot be started, just sends no more. This process must have one thread.
    """
    children: dict[Any, int] = {}
    try:
        for work in works:
            with suppress(OSError):
                ours, theirs = Pipe()
                pid = os.fork()
                if pid == 0:
                    _serve(work, theirs, [ours, *children])
                children[ours] = pid
                theirs.close()
        running: list[Any] = list(children)
        while running:
            timeout_s = remaining_s()
            if not timeout_s:
                break
            ready: list[Any] = wait(running, min(timeout_s, 60))
            for connection in ready:
                try:
                    yield connection.recv()
                except Exception:  # noqa: BLE001 - it exited, or sent what cannot be unpickled
                    running.remove(connection)
    finally:
        for connection, pid in children.items():
            connection.close()
            with suppress(OSError):
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)


def _serve(work: Work, parent: Connection, inherited: list[Connection]) -> NoReturn:
    def exit_with_parent() -> None:
        parent.poll(None)
        os._exit(0)

    try:
        for connection in inherited:
            connection.close()
        threading.Thread(target=exit_with_parent, daemon=True).start()
        work(parent.send)
    finally:
        os._exit(0)
