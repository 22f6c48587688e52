"""Watches real nodes for the events that one fault waits for.

Logs are polled, so the node keeps running until the fault takes effect. At a disk call, the node's
file system holds the node (see ``substrates.lossy_disk.calls``). ``call_events`` holds requests.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, cast

from splitbrain.contracts.test import RunContext
from splitbrain.nemesis.base import gather_in_order
from splitbrain.nemesis.triggers.event_watch import (
    POLL_S,
    EventWatch,
    Occurrence,
    Sightings,
    Wait,
    call_text,
    log_text,
    point_of,
)
from splitbrain.nemesis.triggers.events import LOG, Event
from splitbrain.substrates.lossy_disk.calls import Hit, Trap
from splitbrain.substrates.real.disk import NodeDisk
from splitbrain.substrates.real.testbed import RealTestbed

if TYPE_CHECKING:
    from splitbrain.nemesis.triggers.call_events import CallWait

_DISK_POLL_S = 0.02
_READ_BYTES = 1 << 18
_LINE_BYTES_MAX = 1 << 16


def _disks(run: RunContext) -> Mapping[str, NodeDisk]:
    nodes = cast("RealTestbed[Any]", run.testbed).nodes
    return {name: node.host.disk for name, node in nodes.items() if node.host.disk}


async def count_disk_calls(run: RunContext) -> None:
    """Make the nodes' disks count their calls from now on, to find out which calls are rare."""
    await gather_in_order([disk.client.set_traps("", ()) for disk in _disks(run).values()])


class RealEventWatch(EventWatch):
    """A wait for events on real nodes.

    Attributes:
        calls: the wait for those events that are requests. Its creator must close it.
    """

    calls: CallWait | None = None
    _held_node: str | None = None

    @cached_property
    def _trapped(self) -> dict[str, tuple[NodeDisk, int]]:
        """The disks that have traps, each with its action in the journal."""
        return {}

    @property
    def _testbed(self) -> RealTestbed[Any]:
        return cast("RealTestbed[Any]", self._run.testbed)

    def _waits(self) -> list[Wait]:
        waits = [
            self._nth(point, event)
            for point, event in self._events.items()
            if not event.is_held
        ]
        waits += [self.calls.first()] if self.calls else []
        return [*waits, self._disk_call()] if self._disk_points else waits

    async def first(self) -> Occurrence:
        occurrence = await super().first()
        others = [node for node in self._trapped if node != self._held_node]
        await gather_in_order([self._remove_traps(node) for node in others])
        return occurrence

    async def close(self) -> bool:
        hits = await gather_in_order([self._remove_traps(node) for node in list(self._trapped)])
        return self._held_node is None or any(hit and hit.killed for hit in hits)

    def _sightings(self, event: Event) -> Sightings:
        if event.name == LOG:
            return self._log_lines(re.compile(event.pattern))
        return super()._sightings(event)

    async def _log_lines(self, pattern: re.Pattern[str]) -> Sightings:
        logs = {node: _Log(self._testbed.node(node).host.paths.log) for node in self._nodes}
        while True:
            await asyncio.sleep(POLL_S)
            for node, log in logs.items():
                for line in log.new_lines():
                    if match := pattern.search(line):
                        yield node, log_text(node, match)

    async def _disk_call(self) -> Occurrence:
        points, traps = self._disk_points, self._traps()
        while True:
            disks = _disks(self._run)  # a spare node has no disk until it is started
            for node in filter(disks.__contains__, self._nodes):
                if node not in self._trapped:
                    await self._set_traps(node, disks[node], traps)
                elif hit := await disks[node].client.hit(self._name):
                    if self._testbed.node(node).state().status == "running" and not hit.killed:
                        self._held_node = node
                        is_exact = traps[hit.trap].count > 0 and self._skipped is None
                        point = points[hit.trap] if is_exact else point_of(hit)
                        return Occurrence(point, node, call_text(node, hit))
                    # Another fault has taken the node down, or is changing its files.
                    await disks[node].client.set_traps(self._name, traps)
            await asyncio.sleep(_DISK_POLL_S)

    async def _set_traps(self, node: str, disk: NodeDisk, traps: Sequence[Trap]) -> None:
        # There is nothing to undo, because a disk removes its traps when splitbrain disconnects.
        act = self._testbed.run.intend("hold-disk-call", node, undo="", at=list(self._events))
        self._trapped[node] = disk, act
        await disk.client.set_traps(self._name, traps)
        self._testbed.run.journal.done(act)

    async def _remove_traps(self, node: str) -> Hit | None:
        disk, act = self._trapped.pop(node)
        hit = await disk.client.remove_traps(self._name, used=node == self._held_node)
        self._testbed.run.journal.undone(act)
        return hit


class _Log:
    """Reads the lines that are appended to a node's log after this object is created."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._offset = os.path.getsize(path) if os.path.exists(path) else 0
        self._partial_line = b""

    def new_lines(self) -> list[str]:
        try:
            with open(self._path, "rb") as file:
                data = os.pread(file.fileno(), _READ_BYTES, self._offset)
        except FileNotFoundError:  # the node has not printed anything yet
            return []
        self._offset += len(data)
        *lines, partial_line = (self._partial_line + data).split(b"\n")
        self._partial_line = partial_line[:_LINE_BYTES_MAX]
        return [line.decode(errors="replace").rstrip("\r") for line in lines]
