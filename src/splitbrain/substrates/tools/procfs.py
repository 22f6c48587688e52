"""Inspecting and signaling local processes through Linux's ``/proc``, and finding programs.

A PID alone does not identify a process, because PIDs are reused. The PID together with the start
time (field 22 of ``/proc/PID/stat``, in clock ticks since boot) is unique until the next boot. Both
are checked before a signal is sent, and the signal goes through a pidfd that was opened *before*
the check.

Example::

    me = read_process(os.getpid())
    assert me is not None and me.state == "R"
    assert is_running(me.pid, me.start)

The fields are documented in proc(5). This file also runs on SSH hosts, so it must work with only
the Python 3.9 standard library.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from collections.abc import Iterable, Iterator
from glob import glob
from pathlib import Path
from typing import NamedTuple

from splitbrain.substrates.tools.syscalls import pidfd_open, pidfd_send_signal

LABEL = "SPLITBRAIN_RUN"
"""The environment variable that holds the run's label. It is set for every process in a run."""

LAUNCHER = "SPLITBRAIN_LAUNCHER"
"""Marks a script of splitbrain's that launches a node's real program, and removes this variable."""

_SYSTEM_DIRECTORIES = "/usr/local/sbin:/usr/sbin:/sbin"
"""Many servers are installed in these directories, which are often missing from a user's PATH."""


class Process(NamedTuple):
    """A snapshot of a process's state.

    Attributes:
        start: the start time in clock ticks since boot. Together with the PID, it identifies the
            process.
        state: the kernel's state letter: R (running), S (sleeping), D (in I/O), T (stopped) or Z
            (zombie).
        session: the session ID, which is the PID of the session leader.
        parent: the parent's PID.
    """

    pid: int
    start: int
    state: str
    group: int
    session: int
    parent: int

    @property
    def alive(self) -> bool:
        """False for a zombie."""
        return self.state not in ("Z", "X")


def read_process(pid: int) -> Process | None:
    try:
        text = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return None
    # The command name is in parentheses, and can itself contain spaces and parentheses.
    fields = text[text.rindex(")") + 2 :].split()
    return Process(
        pid=pid,
        state=fields[0],
        parent=int(fields[1]),
        group=int(fields[2]),
        session=int(fields[3]),
        start=int(fields[19]),
    )


def is_running(pid: int, start: int) -> bool:
    """Return whether the process with this PID and start time is still alive."""
    process = read_process(pid)
    return process is not None and process.alive and process.start == start


def processes() -> Iterator[Process]:
    """Yield all live processes that are visible in this PID namespace."""
    for name in os.listdir("/proc"):
        if name.isdigit():
            process = read_process(int(name))
            if process is not None and process.alive:
                yield process


def environment_of(pid: int) -> dict[str, str]:
    """Return a process's initial environment, or an empty one if it is not readable."""
    try:
        data = Path(f"/proc/{pid}/environ").read_bytes()
    except OSError:
        return {}
    pairs = (entry.partition(b"=") for entry in data.split(b"\0") if b"=" in entry)
    return {os.fsdecode(name): os.fsdecode(value) for name, _, value in pairs}


def boot_id() -> str:
    """Return the ID of the current boot, or "" if it is unknown."""
    with contextlib.suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    return ""


def namespace() -> str:
    """Return the ID of the current PID namespace, or "" if it is unknown."""
    with contextlib.suppress(OSError):
        return os.readlink("/proc/self/ns/pid")
    return ""


def send_signal(pid: int, start: int, signum: signal.Signals) -> bool:
    """Signal the process with this PID and start time. Return False if it no longer exists.

    Raises:
        PermissionError: the process belongs to another user.
    """
    try:
        pidfd = pidfd_open(pid)
    except ProcessLookupError:
        return False
    try:
        if not is_running(pid, start):
            return False
        pidfd_send_signal(pidfd, signum)
    except ProcessLookupError:
        return False
    finally:
        os.close(pidfd)
    return True


def search_path() -> str:
    """Return PATH with the system directories appended."""
    return f"{os.environ.get('PATH', os.defpath)}:{_SYSTEM_DIRECTORIES}"


def find_program(name: str) -> str | None:
    """Find a program, also searching Debian's versioned directories (``/usr/lib/*/*/bin``)."""
    if path := shutil.which(name, path=search_path()):
        return path
    versions = os.pathsep.join(sorted(glob("/usr/lib/*/*/bin"), reverse=True))
    return shutil.which(name, path=versions)


def resource_counts(pids: Iterable[int]) -> dict[str, int]:
    """Count what the processes hold together. The result is empty if one of them is not readable."""
    counts = {"sockets": 0, "file descriptors": 0, "threads": 0}
    for pid in pids:
        try:
            counts["threads"] += len(os.listdir(f"/proc/{pid}/task"))
            for entry in os.scandir(f"/proc/{pid}/fd"):
                with contextlib.suppress(FileNotFoundError):  # it has been closed
                    is_socket = os.readlink(entry.path).startswith("socket:")
                    counts["sockets" if is_socket else "file descriptors"] += 1
        except (FileNotFoundError, ProcessLookupError):
            continue
        except PermissionError:
            process = read_process(pid)
            if process is not None and process.alive:
                return {}
    return counts


def socket_inodes(pid: int) -> set[int]:
    inodes = set()
    with contextlib.suppress(OSError):
        for entry in os.scandir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):  # the descriptor may have been closed
                kind, _, inode = os.readlink(entry.path).partition(":")
                if kind == "socket":
                    inodes.add(int(inode[1:-1]))
    return inodes
