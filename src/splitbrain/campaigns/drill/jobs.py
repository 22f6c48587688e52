"""How many processes this machine can keep busy at once: by its cores, and by its memory."""

from __future__ import annotations

import os
from pathlib import Path

_RUN_BYTES = 400 << 20
"""The memory of a process: a run of some 10,000 operations takes 80 MB, long histories take more."""
_CGROUP = Path("/sys/fs/cgroup")


def jobs_here(job_bytes: int = _RUN_BYTES) -> int:
    """The number of cores of this process; fewer if memory or the container's CPU quota is small.

    Args:
        job_bytes: memory of each; by default that of a simulated run.
    """
    cores = len(os.sched_getaffinity(0))
    return max(
        1,
        min(
            cores,
            _cgroup_cores(_read_text(_CGROUP / "cpu.max"), cores),
            _jobs_in_memory(job_bytes),
        ),
    )


def _cgroup_cores(limit: str, cores: int) -> int:
    """How many cores a container may use, by its cgroup's ``cpu.max``.

    >>> _cgroup_cores("250000 100000", 64), _cgroup_cores("max 100000", 64), _cgroup_cores("", 64)
    (2, 64, 64)
    """
    quota, _, period = limit.partition(" ")
    return int(quota) // int(period) if quota.isdecimal() else cores


def _jobs_in_memory(job_bytes: int) -> int:
    """How many such processes fit into the free memory."""
    fields = dict(line.split(":") for line in _read_text(Path("/proc/meminfo")).splitlines())
    free_bytes = int(fields.get("MemAvailable", "1000000000 kB").split()[0]) << 10
    limit, used = _read_text(_CGROUP / "memory.max"), _read_text(_CGROUP / "memory.current")
    if limit.isdecimal() and used.isdecimal():
        free_bytes = min(free_bytes, int(limit) - int(used))
    return free_bytes // job_bytes


def _read_text(path: Path) -> str:
    """The text of a file; empty if there is none, as outside of a container."""
    try:
        return path.read_text().strip()
    except OSError:
        return ""
