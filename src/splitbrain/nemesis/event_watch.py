"""Watches real nodes for the events that one fault waits for.

Log lines, restarts and leaders are polled, so the node keeps running until the fault takes effect.
At a disk call, the node's file system holds the node (see ``substrates.lossy_disk.calls``).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
from collections import Counter
from collections.abc import AsyncGenerator, Coroutine, Mapping, Sequence
from typing import Any, NamedTuple, cast

from splitbrain.contracts.test import RunContext
from splitbrain.nemesis.base import gather_in_order
from splitbrain.nemesis.events import LEADER_CHANGE, LOG, Event
from splitbrain.substrates.lossy_disk.calls import Hit, Trap
from splitbrain.substrates.real.disk import NodeDisk
from splitbrain.substrates.real.testbed import RealTestbed

_POLL_S = 0.005
_DISK_POLL_S = 0.02
_LEADER_POLL_S = 0.05
_READ_BYTES = 1 << 18
_LINE_BYTES_MAX = 1 << 16
_QUOTE_MAX = 300
_CRASH_HOLD_S = 15.0
"""How long a disk call is held for a kill. The hold normally ends much sooner, with the kill."""
_BRIEF_HOLD_S = 0.25
"""How long a call is held for other faults, which may need a running node to prove their effect."""
_PATIENCE = 1 / 4
"""The fraction of a fault's wait for which it prefers rare disk calls."""

_CALL_TEXTS = {
    "write": ("write to", "written to"),
    "fsync": ("sync", "synced"),
    "rename": ("rename", "renamed"),
    "truncate": ("truncate", "truncated"),
    "create": ("create", "created"),
    "unlink": ("remove", "removed"),
}


class Occurrence(NamedTuple):
    """An event that has occurred.

    Attributes:
        point: a trigger point with which a replay can wait for the same event.
        text: a sentence that describes the event. It may quote a node's log.
    """

    point: str
    node: str
    text: str


_Sightings = AsyncGenerator[tuple[str, str], None]
"""The node and the description of each occurrence of an event."""


def _disks(run: RunContext) -> Mapping[str, NodeDisk]:
    nodes = cast("RealTestbed[Any]", run.testbed).nodes
    return {name: node.host.disk for name, node in nodes.items() if node.host.disk}


async def count_disk_calls(run: RunContext) -> None:
    """Make the nodes' disks count their calls from now on, to find out which calls are rare."""
    await gather_in_order([disk.client.set_traps("", ()) for disk in _disks(run).values()])


class EventWatch:
    """One fault's wait for the first of several events. ``close`` must be called afterward.

    Args:
        name: identifies the fault among those that are waiting.
        nodes: the nodes on which the events count.
        within_s: how long the fault waits at most.
        kills: whether the fault kills its targets, so that a disk call must not return before that.
    """

    def __init__(
        self,
        run: RunContext,
        name: str,
        points: Sequence[str],
        nodes: Sequence[str],
        *,
        within_s: float,
        kills: bool,
    ) -> None:
        self._run = run
        self._testbed = cast("RealTestbed[Any]", run.testbed)
        self._name = name
        self._events = {point: Event.parse(point) for point in points}
        self._stream = run.random.stream("events", name)
        # Frequent events occur on all nodes between two polls, and the first node is then chosen.
        self._nodes = self._stream.shuffled(nodes)
        self._within_s = within_s
        self._kills = kills
        self._trapped: dict[str, tuple[NodeDisk, int]] = {}
        """The disks that have traps, each with its action in the journal."""
        self._held_node: str | None = None

    async def first(self) -> Occurrence:
        """Wait for an event. After a disk call, the node is held until ``close`` is called."""
        waits: list[Coroutine[Any, Any, Occurrence]] = [
            self._nth(point, event)
            for point, event in self._events.items()
            if not event.is_disk_call
        ]
        if len(waits) < len(self._events):
            waits.append(self._disk_call())
        tasks = [asyncio.create_task(wait) for wait in waits]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
        # A disk call comes last, and takes priority because its node is held.
        occurrence = next(task for task in reversed(tasks) if task.done()).result()
        others = [node for node in self._trapped if node != self._held_node]
        await gather_in_order([self._remove_traps(node) for node in others])
        return occurrence

    async def close(self) -> bool:
        """Release the nodes. Return False if a held disk call has returned to the program."""
        hits = await gather_in_order([self._remove_traps(node) for node in list(self._trapped)])
        return self._held_node is None or any(hit and hit.killed for hit in hits)

    # --- polled events ----------------------------------------------------------------------------

    async def _nth(self, point: str, event: Event) -> Occurrence:
        if event.name == LOG:
            sightings = self._log_lines(re.compile(event.pattern))
        else:
            sightings = self._leaders() if event.name == LEADER_CHANGE else self._restarts()
        counts: Counter[str] = Counter()
        async with contextlib.aclosing(sightings):
            while True:
                node, text = await anext(sightings)
                counts[node] += 1
                if node in self._nodes and counts[node] >= event.count:
                    return Occurrence(point, node, text)

    async def _log_lines(self, pattern: re.Pattern[str]) -> _Sightings:
        logs = {node: _Log(self._testbed.node(node).host.paths.log) for node in self._nodes}
        while True:
            await asyncio.sleep(_POLL_S)
            for node, log in logs.items():
                for line in log.new_lines():
                    if match := pattern.search(line):
                        yield node, f"{node} logged: {_excerpt(line, match.end())}"

    async def _leaders(self) -> _Sightings:
        previous = None
        while True:
            leader = next(iter(await self._run.running.primaries()), previous)
            if leader is not None and previous not in (None, leader):
                yield leader, f"{leader} replaced {previous} as the leader"
            previous = leader
            await asyncio.sleep(_LEADER_POLL_S)

    async def _restarts(self) -> _Sightings:
        nodes = {name: self._testbed.node(name) for name in self._nodes}
        known = {name: max(1, node.state().incarnation) for name, node in nodes.items()}
        while True:
            await asyncio.sleep(_POLL_S)
            for name, node in nodes.items():
                if (incarnation := node.state().incarnation) > known[name]:
                    known[name] = incarnation
                    yield name, f"{name} was restarted"

    # --- disk calls -------------------------------------------------------------------------------

    async def _disk_call(self) -> Occurrence:
        points = [point for point, event in self._events.items() if event.is_disk_call]
        traps = [self._trap(self._events[point]) for point in points]
        while True:
            disks = _disks(self._run)  # a spare node has no disk until it is started
            for node in filter(disks.__contains__, self._nodes):
                if node not in self._trapped:
                    await self._set_traps(node, disks[node], traps)
                elif hit := await disks[node].client.hit(self._name):
                    if self._testbed.node(node).state().status == "running" and not hit.killed:
                        self._held_node = node
                        is_exact = traps[hit.trap].count > 0
                        point = points[hit.trap] if is_exact else _point_of(hit)
                        return Occurrence(point, node, _call_text(node, hit))
                    # Another fault has taken the node down, or is changing its files.
                    await disks[node].client.set_traps(self._name, traps)
            await asyncio.sleep(_DISK_POLL_S)

    def _trap(self, event: Event) -> Trap:
        names_one_call = bool(event.side and event.call and event.pattern)
        return Trap(
            kind=event.call,
            side=event.side,
            pattern=event.pattern,
            count=event.count or int(names_one_call),
            patience_s=_PATIENCE * self._within_s,
            seed=self._stream.randrange(1 << 32),
            hold_s=_CRASH_HOLD_S if self._kills else _BRIEF_HOLD_S,
        )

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


def _point_of(hit: Hit) -> str:
    return f"{hit.side}-{hit.call.kind}({hit.call.pattern})"


def _call_text(node: str, hit: Hit) -> str:
    infinitive, participle = _CALL_TEXTS[hit.call.kind]
    action = f"was about to {infinitive}" if hit.side == "before" else f"had just {participle}"
    path = "its data directory" if hit.call.path == "." else hit.call.path
    return f"{node} {action} {hit.call.source and f'{hit.call.source} to '}{path}"


def _excerpt(line: str, match_end: int) -> str:
    """Shorten a log line so that it still contains the end of the match."""
    start = max(0, match_end - _QUOTE_MAX)
    end = start + _QUOTE_MAX
    return f"{'...' if start else ''}{line[start:end].strip()}{'...' if line[end:] else ''}"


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
