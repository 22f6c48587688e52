"""Counts the calls of an attempt, and recognizes when only idle ones remain."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from splitbrain.campaigns.sweep.application import Application, Clock
from splitbrain.campaigns.sweep.calls import (
    AFTER,
    BEFORE,
    CLIENT,
    FAULT_SIDES,
    Name,
    Observed,
    Point,
)
from splitbrain.substrates.proxy import CONNECT, HeldCall

_CLEANUP_S: Final = 0.1
"""How long after answering a check a service may still make calls on its behalf."""
_POLLS_MIN: Final = 4


@dataclass
class Habits:
    """What the application does by itself, as the attempts without faults have shown.

    Attributes:
        idle: the name and outcome of each poll and heartbeat. A call that blocks has no outcome.
        startup: the calls that each program makes before it is ready.
        prelude: the calls that each program makes before the test, including those of its setup.
        failed_preparations: the test's calls that fail before its first action.
        writes: the calls of the test that have, or may have, an effect.
    """

    idle: set[tuple[Name, str]] = field(default_factory=set)
    startup: dict[str, set[Name]] = field(default_factory=dict)
    prelude: dict[str, set[Name]] = field(default_factory=dict)
    failed_preparations: set[Name] = field(default_factory=set)
    writes: list[Observed] = field(default_factory=list)

    def is_idle_request(self, name: Name) -> bool:
        return any((name, outcome) in self.idle for outcome in ("", "empty", "data", "error"))


class Traffic:
    """The calls of one attempt.

    Attributes:
        calls: the calls since the first action, except those that checks and fixtures caused.
        starting: the nodes that are in their startup.
        startup_calls: the calls that they have caused.
        failed_preparations: the test's calls that have failed before its first action.
        pending: the calls that have no reply yet, by their number.
        first_requests: for each node, when it first made each request since it was started.
        is_armed: whether the first action has begun.
        actions: the number of actions in progress.
        is_inspected: whether the test has made a call since its latest action.
        stage: the number of ``eventually`` checks that have passed.
        active_s: the monotonic time of the latest call that was not idle.
        novel_s: the time of the latest such call that was the first of its kind.
    """

    def __init__(self, application: Application, habits: Habits, clock: Clock) -> None:
        self._links, self._habits, self._clock = application.links, habits, clock
        self.service_of: Mapping[str, str] = {CLIENT: CLIENT} | {
            node: name for name, nodes in application.services.items() for node in nodes
        }
        self.calls: list[Observed] = []
        self.starting: set[str] = set()
        self.startup_calls: list[Observed] = []
        self.failed_preparations: set[Name] = set()
        self.pending: dict[int, Observed] = {}
        self.first_requests: defaultdict[str, dict[Name, float]] = defaultdict(dict)
        self.is_armed = self.is_inspected = self.learns_idle = False
        self.actions = self.stage = 0
        self.active_s = self.novel_s = 0.0
        self._counts = Counter[tuple[str, Name, str]]()
        self._observed_until: dict[str, float] = {}

    def observe(self, held: HeldCall) -> tuple[Observed, Point | None]:
        """Record a side of a call. Return the call, and its point if faults may strike there."""
        call = self.pending.pop(held.number, None) or self._new_call(held)
        if held.shape == CONNECT:
            call.is_startup, call.status = True, "connected"
            call.before = self._count(BEFORE, call)
            return call, call.before
        if held.side == "request":
            self.pending[held.number] = call
            self.first_requests[call.node].setdefault(call.name, time.monotonic())
            call.is_idle = call.is_poll = self._habits.is_idle_request(call.name)
            call.is_observer = self._is_observer(call)
            self.is_inspected |= call.is_observer
            call.is_startup = self._is_startup(call)
            if call.is_startup or (self.is_armed and not call.is_observer):
                call.before = self._count(BEFORE, call)
            return call, call.before
        if call.is_observer:
            self._observed_until[call.target] = time.monotonic() + _CLEANUP_S
        if call.node == CLIENT and not self.is_armed and held.outcome in ("", "error"):
            self.failed_preparations.add(call.name)
        if held.side == "abandoned" or call.is_observer:
            return call, None
        call.outcome, call.status, call.writes = held.outcome, held.status, held.writes
        call.replied_ns = self._clock()
        if self.learns_idle:
            self._habits.idle.add((call.name, call.outcome))
        # A blocking pop that times out is as idle as one that is still waiting.
        kinds = (call.outcome, "") if call.outcome == "empty" else (call.outcome,)
        call.is_idle = any((call.name, kind) in self._habits.idle for kind in kinds)
        if self.is_armed or call.is_startup:
            call.after = self._count(AFTER, call)
        return call, call.after

    def _new_call(self, held: HeldCall) -> Observed:
        node, target = self._links[held.link]
        return Observed(
            name=Name(self.service_of[node], self.service_of[target], held.shape),
            node=node,
            target=target,
            protocol=held.protocol,
            writes=held.writes,
            sent_ns=self._clock(),
        )

    def _is_observer(self, call: Observed) -> bool:
        if call.node == CLIENT:
            return not self.actions
        if call.is_idle or self.actions:
            return False
        return time.monotonic() < self._observed_until.get(call.node, 0) or any(
            each.is_observer and each.target == call.node for each in self.pending.values()
        )

    def _is_startup(self, call: Observed) -> bool:
        if call.node in self.starting:
            return True
        return bool(self.starting and not call.is_idle) and any(
            each.is_startup and each.target == call.node and not each.is_idle
            for each in self.pending.values()
        )

    def _count(self, side: str, call: Observed) -> Point:
        key = side, call.name, call.outcome
        self._counts[key] += 1
        if call.before is None:
            (self.startup_calls if call.is_startup else self.calls).append(call)
        call.stage = self.stage
        if not call.is_idle:
            self.active_s = time.monotonic()
            self.novel_s = self.active_s if self._counts[key] == 1 else self.novel_s
        return Point(*key, self._counts[key], call.is_startup)

    def end_startup(self) -> None:
        """The reply to a call that is still waiting, such as a blocking pop, belongs to the test."""
        for call in self.pending.values():
            call.is_startup, call.before = False, None
        self.startup_calls = [call for call in self.startup_calls if call.is_startup]
        self._counts.clear()

    def begin_action(self) -> None:
        self.is_armed = True
        self.actions += 1
        self._observed_until.clear()

    def end_action(self) -> None:
        self.actions -= 1
        self.is_inspected = False
        self.active_s = self.novel_s = time.monotonic()

    def is_waiting(self) -> bool:
        """Whether a call that is not idle has no reply yet."""
        return any(call.before and not call.is_idle for call in self.pending.values())

    def has_unfinished_work(self) -> bool:
        """Whether a write of the recordings has not been confirmed, so that a timer may retry it."""
        confirmed = Counter(
            call.name
            for call in self.calls
            if call.after and not call.is_idle and FAULT_SIDES.get(call.fault) != AFTER
            if call.outcome != "error"
        )
        expected = Counter(
            call.name for call in self._habits.writes if call.stage <= self.stage
        )
        return not expected <= confirmed

    def learn_blocking_calls(self, since_ns: int) -> None:
        """Treat the calls as idle that have been waiting for their reply since a time."""
        for call in self.pending.values():
            if call.sent_ns <= since_ns and call.node != CLIENT:
                self._habits.idle.add((call.name, ""))
                call.is_idle = True

    def learn_polls(self, since_ns: int) -> None:
        """Treat the calls as idle that have kept recurring since a time."""
        recent = Counter((c.name, c.outcome) for c in self.calls if c.sent_ns > since_ns)
        self._habits.idle.update(key for key, count in recent.items() if count >= _POLLS_MIN)
        self.learn_blocking_calls(since_ns)
