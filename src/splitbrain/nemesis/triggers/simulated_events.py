"""Watches simulated Python programs for the events that faults wait for.

The testbed passes each disk call and log line to its observers. If an observer holds the node, it
stays at that point until the current instant has passed. A fault that takes no virtual time
therefore strikes exactly there.

Several calls can occur at one instant, so a time does not identify a call. The recorded trigger
point includes the call's number instead, as in ``before-fsync(log)#17``.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Sequence
from typing import cast

from splitbrain.contracts.substrate_capabilities import ObservesPrograms
from splitbrain.contracts.test import RunContext
from splitbrain.nemesis.triggers.event_watch import (
    EventWatch,
    Occurrence,
    Wait,
    call_text,
    log_text,
    point_of,
)
from splitbrain.nemesis.triggers.events import LOG
from splitbrain.substrates.lossy_disk.calls import Call, Side, Traps


class SimulatedEvents:
    """Passes the disk calls and log lines of all nodes to the faults that are waiting.

    Attributes:
        traps: the traps of each node.
    """

    def __init__(self, run: RunContext) -> None:
        self.run = run
        self.traps = {
            node: Traps(lambda: run.testbed.time_ns() / 1e9) for node in run.testbed.nodes
        }
        self._watches: dict[str, SimulatedEventWatch] = {}
        self._is_counting = False

    def count_disk_calls(self) -> None:
        """Count the nodes' disk calls from now on, to find out which calls are rare."""
        self._is_counting = True
        self._subscribe()

    def add(self, name: str, watch: SimulatedEventWatch) -> None:
        self._watches[name] = watch
        self._subscribe()

    def discard(self, name: str) -> None:
        self._watches.pop(name, None)
        self._subscribe()

    def _subscribe(self) -> None:
        """Observe the nodes only while that is necessary, and revoke all exemptions."""
        observers = cast("ObservesPrograms", self.run.testbed).observers
        observers.update(self._observe, is_active=self._is_counting or bool(self._watches))

    def _observe(
        self, node: str, what: Call | str, side: Side, can_hold: bool
    ) -> tuple[bool, bool]:
        """Return whether to hold the node, and whether to exempt the call or all log lines."""
        if isinstance(what, str):
            watches = [watch for watch in self._watches.values() if watch.waits_for_lines]
            taken = [watch.take_line(node, what) for watch in watches]
            return any(taken), not watches

        def check_hold() -> bool:
            if not can_hold:  # the process must wait at the next repetition of this call
                self._subscribe()
            return can_hold

        traps = self.traps[node]
        if side == "before":
            traps.count(what)
        name = traps.select(what, side, check_hold)
        if name is not None:
            self._watches[name].take_call(node)
        return name is not None, can_hold and traps.can_skip(what, side)


class SimulatedEventWatch(EventWatch):
    """A wait for events on simulated nodes. It begins when the object is created."""

    def __init__(
        self,
        source: SimulatedEvents,
        name: str,
        points: Sequence[str],
        nodes: Sequence[str],
        *,
        within_s: float,
        skipped: Sequence[str] | None = None,
    ) -> None:
        super().__init__(
            source.run, name, points, nodes, within_s=within_s, kills=False, skipped=skipped
        )
        self._source = source
        self._patterns = {
            point: re.compile(event.pattern)
            for point, event in self._events.items()
            if event.name == LOG
        }
        self._line_counts: Counter[tuple[str, str]] = Counter()
        self._observed: asyncio.Future[Occurrence] = asyncio.get_running_loop().create_future()
        self._held_ns: int | None = None
        traps = self._traps()
        for node in self._nodes:
            source.traps[node].set_traps(name, traps)
        source.add(name, self)

    @property
    def waits_for_lines(self) -> bool:
        return bool(self._patterns)

    def _waits(self) -> list[Wait]:
        async def observed() -> Occurrence:
            return await self._observed

        polled = [
            self._nth(point, event)
            for point, event in self._events.items()
            if event.name != LOG and not event.is_disk_call
        ]
        return [*polled, observed()]

    async def first(self) -> Occurrence:
        try:
            return await super().first()
        finally:
            self._stop_observing()

    async def close(self) -> bool:
        self._stop_observing()
        return self._held_ns in (None, self._run.testbed.time_ns())

    def take_line(self, node: str, line: str) -> bool:
        """Count a log line, and return whether it triggers the fault."""
        if node not in self._nodes:
            return False
        for point, pattern in self._patterns.items():
            if match := pattern.search(line):
                self._line_counts[point, node] += 1
                if self._line_counts[point, node] >= self._events[point].count:
                    self._trigger(Occurrence(point, node, log_text(node, match)))
                    return True
        return False

    def take_call(self, node: str) -> None:
        """Trigger the fault at the call that one of its traps has just selected."""
        hit = self._source.traps[node].remove_traps(self._name, used=True)
        assert hit is not None
        point = self._disk_points[hit.trap]
        if not self._events[point].count:
            point = point_of(hit) + (f"#{hit.number}" if hit.number > 1 else "")
        self._held_ns = self._run.testbed.time_ns()
        self._trigger(Occurrence(point, node, call_text(node, hit)))

    def _trigger(self, occurrence: Occurrence) -> None:
        self._stop_observing()
        if not self._observed.done():  # the wait may have just been canceled
            self._observed.set_result(occurrence)

    def _stop_observing(self) -> None:
        for traps in self._source.traps.values():
            traps.remove_traps(self._name)
        self._source.discard(self._name)
