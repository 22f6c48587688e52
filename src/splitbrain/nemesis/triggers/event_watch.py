"""The wait of one fault for an event. ``real_events`` and ``simulated_events`` complete it.

Restarts and leaders are polled on every substrate, so the node keeps running until the fault takes
effect.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import AsyncGenerator, Coroutine, Sequence
from typing import Any, NamedTuple

from splitbrain.contracts.test import RunContext
from splitbrain.nemesis.triggers.events import LEADER_CHANGE, LEADER_POLL_S, Event
from splitbrain.substrates.lossy_disk.calls import Hit, Trap

POLL_S = 0.005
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


Sightings = AsyncGenerator[tuple[str, str], None]
"""The node and the description of each occurrence of an event."""
Wait = Coroutine[Any, Any, Occurrence]


class EventWatch(ABC):
    """One fault's wait for the first of several events. ``close`` must be called afterward.

    Args:
        name: identifies the fault among those that are waiting.
        nodes: the nodes on which the events count.
        within_s: how long the fault waits at most.
        kills: whether the fault kills its targets, so that a disk call must not return before that.
        skipped: unless None, the first disk call that is not one of these triggers the fault.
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
        skipped: Sequence[str] | None = None,
    ) -> None:
        self._skipped = skipped
        self._run = run
        self._name = name
        self._events = {point: Event.parse(point) for point in points}
        self._stream = run.random.stream("events", name)
        # Frequent events occur on all nodes between two polls, and the first node is then chosen.
        self._nodes = self._stream.shuffled(nodes)
        self._within_s = within_s
        self._kills = kills
        self._disk_points = [
            point for point, event in self._events.items() if event.is_disk_call
        ]

    @abstractmethod
    def _waits(self) -> list[Wait]:
        """Return the waits for all events. A wait that holds its node must be the last one."""

    @abstractmethod
    async def close(self) -> bool:
        """Release the nodes. Return False if a held disk call has returned to the program."""

    async def first(self) -> Occurrence:
        """Wait for an event. After a disk call, the node is held so that the fault can strike."""
        tasks = [asyncio.create_task(wait) for wait in self._waits()]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
        return next(task for task in reversed(tasks) if task.done()).result()

    async def _nth(self, point: str, event: Event) -> Occurrence:
        sightings = self._sightings(event)
        counts: Counter[str] = Counter()
        async with contextlib.aclosing(sightings):
            while True:
                node, text = await anext(sightings)
                counts[node] += 1
                if node in self._nodes and counts[node] >= event.count:
                    return Occurrence(point, node, text)

    def _sightings(self, event: Event) -> Sightings:
        return self._leaders() if event.name == LEADER_CHANGE else self._restarts()

    async def _leaders(self) -> Sightings:
        previous = None
        while True:
            leader = next(iter(await self._run.running.primaries()), previous)
            if leader is not None and previous not in (None, leader):
                yield leader, f"{leader} replaced {previous} as the leader"
            previous = leader
            await asyncio.sleep(LEADER_POLL_S)

    async def _restarts(self) -> Sightings:
        nodes = {name: self._run.testbed.node(name) for name in self._nodes}
        known = {name: max(1, node.state().incarnation) for name, node in nodes.items()}
        while True:
            await asyncio.sleep(POLL_S)
            for name, node in nodes.items():
                if (incarnation := node.state().incarnation) > known[name]:
                    known[name] = incarnation
                    yield name, f"{name} was restarted"

    def _traps(self) -> list[Trap]:
        """Return a trap for each of ``_disk_points``."""
        return [self._trap(self._events[point]) for point in self._disk_points]

    def _trap(self, event: Event) -> Trap:
        names_one_call = bool(event.side and event.call and event.pattern)
        return Trap(
            kind=event.call,
            side=event.side,
            pattern=event.pattern,
            skipped=tuple(self._skipped or ()),
            count=event.count or int(names_one_call or self._skipped is not None),
            patience_s=_PATIENCE * self._within_s,
            seed=self._stream.randrange(1 << 32),
            hold_s=_CRASH_HOLD_S if self._kills else _BRIEF_HOLD_S,
        )


def point_of(hit: Hit) -> str:
    return hit.call.point(hit.side)


def call_text(node: str, hit: Hit) -> str:
    infinitive, participle = _CALL_TEXTS[hit.call.kind]
    action = f"was about to {infinitive}" if hit.side == "before" else f"had just {participle}"
    path = "its data directory" if hit.call.path == "." else hit.call.path
    return f"{node} {action} {hit.call.source and f'{hit.call.source} to '}{path}"


def log_text(node: str, match: re.Match[str]) -> str:
    """Describe a log line. A long one is shortened so that it contains the end of the match."""
    line, start = match.string, max(0, match.end() - _QUOTE_MAX)
    end = start + _QUOTE_MAX
    excerpt = f"{'...' if start else ''}{line[start:end].strip()}{'...' if line[end:] else ''}"
    return f"{node} logged: {excerpt}"
