"""The processes of this machine, as Linux's ``/proc`` shows them, and its installed programs.

A pid alone does not identify a process, because it is used again after its end.  The pid *and* the
start time (field 22 of ``/proc/PID/stat``, in clock ticks since boot) do, until the next boot.  So
before a signal is sent, both are compared, and the signal goes through a pidfd that was opened
*before* the comparison.

Example::

    me = read_process(os.getpid())
    assert me is not None and me.state == "R"
    assert is_running(me.pid, me.start)

The fields are those of proc(5).  This file also runs on hosts, so it needs only the standard
library of Python 3.9.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from collections.abc import Iterator
from glob import glob
from pathlib import Path
from typing import NamedTuple

LABEL = "SPLITBRAIN_RUN"
"""The environment variable with the run's label, set for every process of a run."""


_SYSTEM_DIRECTORIES = "/usr/local/sbin:/usr/sbin:/sbin"
"""Many servers are there, but these directories are seldom in a user's PATH."""


class Process(NamedTuple):
    """The state of a process at one moment.

    Attributes:
        start: its start time in clock ticks since boot; together with the pid its identity.
        state: the kernel's letter: R running, S sleeping, D in I/O, T stopped, Z zombie.
        session: its session, which is the pid of the session's leader.
        parent: its parent's pid.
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
    # The command's name, in parentheses, may hold spaces and parentheses itself.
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
    """Whether the process with this pid and start time still runs."""
    process = read_process(pid)
    return process is not None and process.alive and process.start == start


def processes() -> Iterator[Process]:
    """All living processes that are visible in this pid namespace."""
    for name in os.listdir("/proc"):
        if name.isdigit():
            process = read_process(int(name))
            if process is not None and process.alive:
                yield process


def environment_of(pid: int) -> dict[str, str]:
    """The environment with which a process was started; empty without permission."""
    try:
        data = Path(f"/proc/{pid}/environ").read_bytes()
    except OSError:
        return {}
    pairs = (entry.partition(b"=") for entry in data.split(b"\0") if b"=" in entry)
    return {os.fsdecode(name): os.fsdecode(value) for name, _, value in pairs}


def boot_id() -> str:
    """The id of the machine's current boot; empty if unknown."""
    with contextlib.suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    return ""


def namespace() -> str:
    """The id of our pid namespace; empty if unknown."""
    with contextlib.suppress(OSError):
        return os.readlink("/proc/self/ns/pid")
    return ""


def send_signal(pid: int, start: int, signum: signal.Signals) -> bool:
    """Signal exactly the process with this pid and start time; False if it is gone.

    Raises:
        PermissionError: it belongs to another user.
    """
    try:
        pidfd = os.pidfd_open(pid)
    except ProcessLookupError:
        return False
    try:
        if not is_running(pid, start):
            return False
        signal.pidfd_send_signal(pidfd, signum)
    except ProcessLookupError:
        return False
    finally:
        os.close(pidfd)
    return True


def search_path() -> str:
    """The PATH, followed by the system's own directories."""
    return f"{os.environ.get('PATH', os.defpath)}:{_SYSTEM_DIRECTORIES}"


def find_program(name: str) -> str | None:
    """The path of a program; Debian keeps several versions of a server in other directories, too."""
    versions = os.pathsep.join(sorted(glob("/usr/lib/*/*/bin"), reverse=True))
    return shutil.which(name, path=f"{search_path()}{os.pathsep}{versions}")
