"""Finds the processes of pods in the machine's /proc."""

import contextlib
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Process:
    pid: int
    """The ID in the machine's PID namespace."""
    state: str
    """The letter that ps prints. A stopped process has T."""
    command: str


def processes_in_cgroup(identifier: str) -> list[Process]:
    """Return the processes whose cgroup has a container's ID or a pod's UID, oldest first."""
    found = {}
    for directory in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if identifier in (directory / "cgroup").read_text():
                fields = (directory / "stat").read_text().rpartition(")")[2].split()
                pid, state, start_time = int(directory.name), fields[0], int(fields[19])
                command = (directory / "cmdline").read_text().replace("\0", " ").strip()
                found[start_time, pid] = Process(pid, state, command)
    return [found[key] for key in sorted(found)]
