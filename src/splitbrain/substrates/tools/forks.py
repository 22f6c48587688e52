"""Finds out whether a child of a process has ended, even if it was too brief to be observed.

The kernel adds a child's page faults to its parent's counters when the parent waits for it. Until
then, the child is a zombie. This module also runs on SSH hosts, with only Python 3.9.

Children go undetected with ``SA_NOCLDWAIT``, or if SIGCHLD is ignored and the executable is static or
forks only through a library.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import signal
from collections.abc import Collection
from typing import NamedTuple

_FORKED_WITHOUT_EXEC = 0x40
"""``PF_FORKNOEXEC`` among the flags of a process."""


class _Status(NamedTuple):
    """Some fields of ``/proc/PID/stat``."""

    parent: int
    is_dead_fork: bool
    child_faults: int
    ignores_children: bool


class Forks:
    """The children that a process, or a fork of it, has from now on."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        status = _status(pid)
        self._earlier_faults = status.child_faults if status else 0  # exec preserves them
        self._can_fork: bool | None = None

    def may_have_ended(self, forks: Collection[int]) -> bool:
        """Whether a child of the process, or of one of these running forks, may have ended."""
        parents = {self._pid, *forks}
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            if not (status := _status(pid)):
                continue
            if status.is_dead_fork and status.parent in parents:
                return True
            if pid in parents and self._has_waited(pid, status):
                return True
        return False

    def _has_waited(self, pid: int, status: _Status) -> bool:
        if status.ignores_children:  # the kernel then keeps no trace of them
            if self._can_fork is None:
                self._can_fork = _imports_fork(pid)
            if self._can_fork:
                return True
        return status.child_faults > (self._earlier_faults if pid == self._pid else 0)


def _status(pid: int) -> _Status | None:
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            fields = file.read().rpartition(b")")[2].split()
        return _Status(
            parent=int(fields[1]),
            is_dead_fork=fields[0] == b"Z" and bool(int(fields[6]) & _FORKED_WITHOUT_EXEC),
            child_faults=int(fields[8]),
            ignores_children=bool(int(fields[30]) >> (signal.SIGCHLD - 1) & 1),
        )
    except (OSError, IndexError):
        return None


def _imports_fork(pid: int) -> bool:
    with (
        contextlib.suppress(OSError, ValueError),
        open(f"/proc/{pid}/exe", "rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content,
    ):
        return content.find(b"\0fork\0") >= 0
    return False
