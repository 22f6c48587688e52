"""Support for cgroups v1 and v2: inspecting a process's cgroup, and managing one per node.

``/proc/PID/stat`` does not show whether a process is frozen or how long it has been throttled, but
its cgroup does.

This file also runs on SSH hosts, so it must work with only the Python 3.9 standard library.
"""

from __future__ import annotations

import contextlib
import functools
import os
import time
from collections.abc import Iterator
from pathlib import Path

_V2 = ""
"""The controller name that stands for cgroup v2."""
_FREEZER = "freezer"
_POLL_S = 0.001


class Cgroup:
    """A cgroup created by a keeper, identified by its directory. Methods include nested cgroups.

    Errors are ignored, for example if the cgroup has been removed. Callers check the state of the
    processes instead.
    """

    def __init__(self, path: str) -> None:
        self.path = path

    def pids(self) -> Iterator[int]:
        for directory, _, _ in os.walk(self.path):
            with contextlib.suppress(OSError):
                text = Path(directory, "cgroup.procs").read_text(encoding="ascii")
                yield from map(int, text.split())

    def freeze(self, timeout_s: float) -> bool:
        """Freeze all processes. Return False if they are not frozen within ``timeout_s``."""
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
        """Kill all processes atomically, if supported (cgroup v2 on Linux 5.14 or newer)."""
        self._write("cgroup.kill", "1")

    def remove(self) -> bool:
        """Remove the cgroup. Return False if it still exists."""
        for directory, _, _ in os.walk(self.path, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(directory)
        return not os.path.lexists(self.path)

    def _write(self, name: str, value: str) -> None:
        """Write to a control file if it exists. The file names differ between v1 and v2."""
        with contextlib.suppress(OSError):
            fd = os.open(os.path.join(self.path, name), os.O_WRONLY)
            try:
                os.write(fd, value.encode())
            finally:
                os.close(fd)


def writable_cgroups() -> tuple[str, ...]:
    """Return this process's cgroups in which child cgroups can be created, v2 first.

    Nesting the nodes' cgroups there makes this process's resource limits apply to the nodes too.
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
    """Return how long the kernel has throttled the process's cgroup, or None if unknown."""
    v1_ns = _cpu_stat(pid, "cpu", "throttled_time")
    return v1_ns if v1_ns is not None else _scaled(_cpu_stat(pid, _V2, "throttled_usec"), 1000)


def used_ns(pid: int) -> int | None:
    """Return the CPU time used by the process's cgroup, or None if unknown."""
    text = _control_text(pid, "cpuacct", "cpuacct.usage").strip()
    return int(text) if text.isdigit() else _scaled(_cpu_stat(pid, _V2, "usage_usec"), 1000)


def memory_bytes(pid: int) -> int | None:
    """Return the cgroup's memory usage, including its page cache, or None if unknown."""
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
    """Return the (hierarchy root, mount point) of each controller. See proc(5)."""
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
