"""cgroups, v1 and v2: the state of a process's cgroup, and our own cgroups for whole nodes.

``/proc/PID/stat`` shows neither that a process is frozen nor how long it was throttled; its cgroup
does.

This file also runs on hosts, so it needs only the standard library of Python 3.9.
"""

from __future__ import annotations

import contextlib
import functools
import os
import time
from collections.abc import Iterator
from pathlib import Path

_V2 = ""
"""Stands for v2 in place of the name of a v1 controller."""
_FREEZER = "freezer"
_POLL_S = 0.001


class Cgroup:
    """A cgroup that a keeper has created, by its directory; methods include the cgroups below it.

    Errors are ignored, such as those of a removed cgroup: only the state of the processes counts.
    """

    def __init__(self, path: str) -> None:
        self.path = path

    def pids(self) -> Iterator[int]:
        for directory, _, _ in os.walk(self.path):
            with contextlib.suppress(OSError):
                text = Path(directory, "cgroup.procs").read_text(encoding="ascii")
                yield from map(int, text.split())

    def freeze(self, timeout_s: float) -> bool:
        """Freeze all processes; False if that is not complete after ``timeout_s``."""
        self._write("cgroup.freeze", "1")
        self._write("freezer.state", "FROZEN")
        deadline = time.monotonic() + timeout_s
        while not _shows_frozen(Path(self.path)):
            if time.monotonic() > deadline or not os.path.isdir(self.path):
                return False
            time.sleep(_POLL_S)
        return True

    def thaw(self) -> None:
        self._write("cgroup.freeze", "0")
        self._write("freezer.state", "THAWED")

    def kill(self) -> None:
        """SIGKILL all processes at once, if the kernel can: v2 since Linux 5.14."""
        self._write("cgroup.kill", "1")

    def remove(self) -> bool:
        """Remove it; False if it still exists."""
        for directory, _, _ in os.walk(self.path, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(directory)
        return not os.path.lexists(self.path)

    def _write(self, name: str, value: str) -> None:
        """Write to a control file, if it exists: their names differ between v1 and v2."""
        with contextlib.suppress(OSError):
            fd = os.open(os.path.join(self.path, name), os.O_WRONLY)
            try:
                os.write(fd, value.encode())
            finally:
                os.close(fd)


def writable_cgroups() -> tuple[str, ...]:
    """The cgroups of this process in which we may create others, v2 before v1.

    Below them, the limits of this process apply to its nodes, too.
    """
    directories = (_cgroup_directory(os.getpid(), controller) for controller in (_V2, _FREEZER))
    return tuple(
        str(directory)
        for directory in directories
        if directory is not None
        and all(os.access(path, os.W_OK) for path in (directory, directory / "cgroup.procs"))
    )


def is_frozen(pid: int) -> bool:
    directories = (_cgroup_directory(pid, controller) for controller in (_V2, _FREEZER))
    return any(directory is not None and _shows_frozen(directory) for directory in directories)


def throttled_ns(pid: int) -> int | None:
    """How long the kernel has throttled the cgroup so far; None if unknown."""
    v1_ns = _cpu_stat(pid, "cpu", "throttled_time")
    return v1_ns if v1_ns is not None else _scaled(_cpu_stat(pid, _V2, "throttled_usec"), 1000)


def used_ns(pid: int) -> int | None:
    """How much CPU time the cgroup has used so far; None if unknown."""
    text = _control_text(pid, "cpuacct", "cpuacct.usage").strip()
    return int(text) if text.isdigit() else _scaled(_cpu_stat(pid, _V2, "usage_usec"), 1000)


def memory_bytes(pid: int) -> int | None:
    """The memory of the cgroup, including its page cache; None if unknown."""
    text = _control_text(pid, "memory", "memory.usage_in_bytes") or _control_text(
        pid, _V2, "memory.current"
    )
    return int(text) if text.strip().isdigit() else None


def _shows_frozen(directory: Path) -> bool:
    return (
        "frozen 1" in _read(directory / "cgroup.events").splitlines()
        or _read(directory / "freezer.state").strip() == "FROZEN"
    )


def _cpu_stat(pid: int, controller: str, name: str) -> int | None:
    for line in _control_text(pid, controller, "cpu.stat").splitlines():
        field, _, value = line.partition(" ")
        if field == name:
            return int(value)
    return None


def _scaled(count: int | None, factor: int) -> int | None:
    return None if count is None else count * factor


def _control_text(pid: int, controller: str, name: str) -> str:
    directory = _cgroup_directory(pid, controller)
    return "" if directory is None else _read(directory / name)


def _read(path: Path) -> str:
    with contextlib.suppress(OSError):
        return path.read_text(encoding="ascii")
    return ""


def _cgroup_directory(pid: int, controller: str) -> Path | None:
    mount = _mounts().get(controller)
    if mount is None:
        return None
    root, mount_point = mount
    with contextlib.suppress(OSError, ValueError):
        for line in Path(f"/proc/{pid}/cgroup").read_text(encoding="utf-8").splitlines():
            _, controllers, path = line.split(":", 2)
            if controller in controllers.split(","):
                relative = path[len(root) :] if root != "/" and path.startswith(root) else path
                return Path(mount_point, relative.lstrip("/"))
    return None


@functools.lru_cache(maxsize=1)
def _mounts() -> dict[str, tuple[str, str]]:
    """For each controller: which part of its hierarchy is mounted, and where; see proc(5)."""
    mounts: dict[str, tuple[str, str]] = {}
    with contextlib.suppress(OSError):
        for line in Path("/proc/self/mountinfo").read_text(encoding="utf-8").splitlines():
            before, _, after = line.partition(" - ")
            root, mount_point = before.split()[3:5]
            kind, _, options = after.split(" ", 2)
            if kind == "cgroup2":
                mounts.setdefault(_V2, (root, mount_point))
            elif kind == "cgroup":
                for controller in options.split(","):
                    mounts.setdefault(controller, (root, mount_point))
    return mounts
