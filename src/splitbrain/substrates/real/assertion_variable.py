"""Finds programs that contain an SDK for assertions, but were started without its variable."""

from __future__ import annotations

import contextlib
import mmap
import os
from collections.abc import Collection

from splitbrain.env.assertions import OUTPUT_VARIABLE
from splitbrain.substrates.tools import procfs


def programs_without_variable(pids: Collection[int]) -> list[str]:
    """Return the names of such programs among these processes and their descendants.

    An executable contains an SDK if it contains the name of the variable.
    """
    children: dict[int, list[int]] = {}
    for process in procfs.processes():
        children.setdefault(process.parent, []).append(process.pid)
    links: dict[str, str] = {}
    pending = list(pids)
    while pending:
        pid = pending.pop()
        pending += children.pop(pid, ())
        if OUTPUT_VARIABLE not in procfs.environment_of(pid):
            link = f"/proc/{pid}/exe"
            with contextlib.suppress(OSError):
                links[os.readlink(link)] = link
    return sorted(os.path.basename(path) for path, link in links.items() if _has_sdk(link))


def _has_sdk(executable: str) -> bool:
    try:
        with (
            open(executable, "rb") as file,
            mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content,
        ):
            return content.find(OUTPUT_VARIABLE.encode()) >= 0
    except OSError:
        return False
