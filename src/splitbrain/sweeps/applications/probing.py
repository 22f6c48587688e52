"""Watches a container start, to find out whether it is the server that it appears to be."""

from __future__ import annotations

import asyncio
import threading
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from splitbrain.substrates.docker.compose import sockets
from splitbrain.substrates.tools import procfs
from splitbrain.sweeps.applications.application import are_busy
from splitbrain.sweeps.applications.servers import Running, ServerKind, identify
from splitbrain.sweeps.settings import LONG_START

if TYPE_CHECKING:
    from splitbrain.substrates.docker.compose.container import Container

_POLL_S: Final = 0.05
_SETTLED_S: Final = 3.0
"""How long a container that listens must be idle before its ports count as final."""
_SILENT_S: Final = 10.0
"""How long a container without a port may be idle before it counts as a program."""


class ContainerProbe(NamedTuple):
    """The server that a container runs, if any, and the ports at which it listens."""

    kind: ServerKind | None
    ports: set[int]


async def probe(
    container: Container, image: str, expected: ServerKind, ready_s: float
) -> ContainerProbe:
    """Wait until a running container has shown what it is. One that exits is not a server."""
    active_s = time.monotonic()
    ports = set[int]()
    while container.state().status == "running":
        previous, ports = ports, sockets.listening_ports(container.pid)
        process = _running(container.pid, _children())
        kind = identify(image, process)
        if kind and kind.port in ports:
            return ContainerProbe(kind, ports)
        now_s = time.monotonic()
        if ports != previous or await are_busy(with_descendants([container.pid])):
            active_s = now_s
        may_be_initializing = kind is not None or process.includes(expected)
        silent_s = ready_s if may_be_initializing else _SILENT_S
        is_settled = now_s > active_s + (_SETTLED_S if ports else silent_s)
        limit_s = LONG_START * ready_s if may_be_initializing else ready_s
        is_late = now_s > container.started_s + limit_s
        if is_settled or is_late:
            return ContainerProbe(kind if ports else None, ports)
        await asyncio.sleep(_POLL_S)
    return ContainerProbe(None, set())


def with_descendants(pids: Iterable[int]) -> set[int]:
    family = list(pids)
    children = _children()
    for pid in family:  # the loop also visits those that it appends
        family += children.pop(pid, ())
    return set(family)


def children_of(thread: threading.Thread) -> set[int]:
    """Return the processes that a thread of this process has started."""
    try:
        text = Path(f"/proc/self/task/{thread.native_id}/children").read_text()
    except OSError:  # the thread has ended
        return set()
    return set(map(int, text.split()))


def _children() -> dict[int, list[int]]:
    children = defaultdict(list)
    for process in procfs.processes():
        if process.alive:
            children[process.parent].append(process.pid)
    return children


def _running(pid: int, children: Mapping[int, Sequence[int]]) -> Running:
    try:
        command = Path(f"/proc/{pid}/cmdline").read_text("utf-8", "replace").replace("\0", " ")
    except OSError:
        command = ""
    return Running(command, [_running(child, children) for child in children.get(pid, ())])
