"""Chooses the attempts of a sweep, the most promising first. It does no I/O.

1. Lose the reply to each write, and kill its caller. Preempt each race once.
2. Drop each request, and partition each pair of services.
3. Delay each write, and pause its caller. Preempt each race more often.
4. Kill or partition each program at the calls of its startup.
5. Add a further fault at the calls that only a fault causes.
6. Try the remaining faults at reads and startups, then at repetitions, and last at idle calls.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from splitbrain.campaigns.sweep.calls import (
    AFTER,
    BEFORE,
    FAULT_SIDES,
    PROCESS_FAULTS,
    Choice,
    Name,
    Observed,
    Point,
    Schedule,
    Step,
)
from splitbrain.campaigns.sweep.settings import SweepSettings
from splitbrain.results.sweeps import PlannedFault, SweptCall

_WRITES, _DROPS, _DELAYS, _STARTUP, _RECOVERY, _READS, _REPETITIONS, _IDLE = range(8)
_EARLY_OCCURRENCES: Final = 2
_WRITE_RANKS: Final = {"lost-reply": _WRITES, "kill": _WRITES, "partition": _RECOVERY}
_STARTUP_RANKS: Final = {
    "partition": _STARTUP,
    "kill": _STARTUP,
    "lost-reply": _READS,
    "late-request": _READS,
}
"""The faults for a write during a startup. A read gets only the partition."""

PROTECTED: Final = "whose caller is protected"
UNSTABLE: Final = "seen in only one recording"
REPEATED: Final = "repeating an earlier call"
NO_STARTUP: Final = "during startup, which the settings exclude"
VARYING_STARTUP: Final = "repeated during startup, or absent from some startups"


def _urgency(fault: str, call: Observed) -> int:
    """Order the attempts of one rank. They follow the orders of races.

    No transaction can undo a call to another program, and a task queue makes many writes of its own.
    """
    position = 2 if call.protocol == "redis" else 0 if call.protocol == "http" else 1
    return (
        6 * (not call.has_effect) + 2 * position + (fault not in ("lost-reply", "late-request"))
    )


class Plan:
    """The calls that a sweep has seen, and the attempts that it has not made yet.

    Args:
        protected: the callers whose calls get no faults.
        unkillable: the callers that cannot be killed or paused.

    Attributes:
        calls: the rows of the table of calls against faults.
        stages: how many checks had passed before each point.
        has_more_orders: whether a race has orders beyond the limit on preemptions.
    """

    def __init__(
        self, settings: SweepSettings, protected: Collection[str], unkillable: Collection[str]
    ) -> None:
        self._settings, self._protected, self._unkillable = settings, protected, unkillable
        self.calls: list[SweptCall] = []
        self.stages: dict[Point, int] = {}
        self.has_more_orders = False
        self._rows: dict[Point, list[int]] = {}
        self._known: set[Point] = set()
        self._known_names: set[Name] = set()
        self._partitioned: set[tuple[str, str]] = set()
        self._queue: list[tuple[int, int, int, Schedule]] = []
        self._queued: set[Schedule] = set()

    def pop(self) -> Schedule:
        return heapq.heappop(self._queue)[-1]

    @property
    def remaining(self) -> list[Schedule]:
        return [schedule for *_, schedule in sorted(self._queue)]

    def __len__(self) -> int:
        return len(self._queue)

    def describe(self, step: Step) -> PlannedFault:
        rows = tuple(self._rows.get(step.point, ()))
        return PlannedFault(fault=step.fault, at=str(step.point), calls=rows)

    def add_recordings(self, recordings: Sequence[Sequence[Observed]], *, queues: bool) -> None:
        """Plan a fault at each call. A read counts only if it is in more than one recording."""
        seen = Counter(point for calls in recordings for point in {it.point for it in calls})
        by_point = {call.point: call for calls in recordings for call in calls}
        counts = [Counter(it.point[:3] for it in calls) for calls in recordings]
        for point, call in by_point.items():
            is_last = all(each[point[:3]] == point.occurrence for each in counts)
            if call.is_idle and point.occurrence > 1:
                continue
            skipped = ""
            if point.occurrence > self._settings.occurrences and not is_last:
                skipped = REPEATED
            elif seen[point] < min(2, len(recordings)) and (
                not call.has_effect or point.occurrence > 1
            ):
                skipped = UNSTABLE
            for rank, step in self._add_call(call, skipped=skipped):
                if queues:
                    self._push(rank, Schedule((step,)), _urgency(step.fault, call))
        self._known_names |= {call.name for call in by_point.values()}
        self._known |= by_point.keys()

    def add_startups(self, startups: Sequence[Sequence[Observed]], *, queues: bool) -> None:
        """Plan faults at the first of each kind of call that the programs always start with."""
        seen = Counter(call.point for calls in startups for call in calls)
        by_point = {it.point: it for calls in startups[1:] or startups for it in calls}
        for point, call in by_point.items():
            if call.is_idle or not call.after:
                continue
            is_stable = point.occurrence == 1 and seen[point] == len(startups)
            skipped = "" if is_stable else VARYING_STARTUP
            if not (self._settings.startup and any(self._faults_for(call))):
                skipped = NO_STARTUP
            for rank, step in self._add_call(call, skipped=skipped):
                if queues:
                    self._push(rank, Schedule((step,)), int(call.has_effect))

    def add_recovery(self, schedule: Schedule, calls: Sequence[Observed]) -> None:
        """Plan a further fault at the calls that this schedule is the first to cause."""
        if schedule.is_startup or not 0 < len(schedule.steps) < self._settings.max_faults:
            return
        points = {step.point for step in schedule.steps}
        last = max(n for n, call in enumerate(calls) if points & {call.before, call.after})
        for call in calls[last + 1 :]:
            is_new = call.name not in self._known_names and call.point.occurrence == 1
            is_retry = call.has_effect and call.point.occurrence <= _EARLY_OCCURRENCES
            if call.point in self._known or call.is_idle or not (is_new or is_retry):
                continue
            self._known.add(call.point)
            for rank, step in self._add_call(call, is_recovery=True):
                if rank <= _DROPS and step.fault != "partition":
                    rank = _RECOVERY if call.has_effect else _READS
                    self._push(
                        rank, Schedule((*schedule.steps, step)), _urgency(step.fault, call)
                    )

    def add_orders(self, order: str, choices: Sequence[Choice]) -> None:
        """Plan the orders that differ from an attempt's in one choice after its own ``order``."""
        taken, preemptions = "", 0
        for position, choice in enumerate(choices):
            for letter in choice.enabled.replace(choice.chosen, "") * (position >= len(order)):
                cost = preemptions + (choice.previous not in ("", letter))
                if cost > self._settings.preemptions:
                    self.has_more_orders = True
                else:
                    rank = _WRITES if cost <= 1 else min(cost, _IDLE)
                    self._push(rank, Schedule(order=taken + letter), tie=cost - _IDLE)
            taken += choice.chosen
            preemptions += choice.previous not in ("", choice.chosen)

    def _push(self, rank: int, schedule: Schedule, tie: int) -> None:
        if schedule not in self._queued:
            self._queued.add(schedule)
            heapq.heappush(self._queue, (rank, tie, len(self._queued), schedule))

    def _add_call(
        self, call: Observed, *, skipped: str = "", is_recovery: bool = False
    ) -> list[tuple[int, Step]]:
        """Add a row to the table, and return its faults with their ranks."""
        skipped = PROTECTED if call.name.caller in self._protected else skipped
        self.calls.append(
            SweptCall(
                **call.name._asdict(),
                outcome=call.outcome,
                occurrence=call.point.occurrence,
                protocol=call.protocol,
                writes=call.has_effect,
                is_idle=call.is_idle,
                is_recovery=is_recovery,
                is_startup=call.is_startup,
                skipped=skipped,
            )
        )
        points = {BEFORE: call.before, AFTER: call.after}
        if call.is_poll or call.is_startup:  # how many requests precede it depends on timing
            points[BEFORE] = Point(BEFORE, call.name, "", 1, call.is_startup)
        for point in () if skipped else filter(None, points.values()):
            self._rows.setdefault(point, []).append(len(self.calls) - 1)
            self.stages.setdefault(point, call.stage)
        return [] if skipped else list(self._steps(call, points))

    def _steps(
        self, call: Observed, points: dict[str, Point | None]
    ) -> Iterator[tuple[int, Step]]:
        for fault in self._faults_for(call):
            if point := points[FAULT_SIDES[fault]]:
                yield self._rank(fault, call), Step(fault, point)

    def _faults_for(self, call: Observed) -> Iterator[str]:
        for fault in self._settings.faults:
            if call.is_startup:
                if fault == "partition" or (call.has_effect and fault in _STARTUP_RANKS):
                    yield fault
            elif not (fault in PROCESS_FAULTS and call.name.caller in self._unkillable):
                yield fault

    def _rank(self, fault: str, call: Observed) -> int:
        if call.is_startup:
            return _STARTUP_RANKS[fault]
        if call.is_idle:
            return _IDLE
        if call.point.occurrence > _EARLY_OCCURRENCES:
            return _REPETITIONS
        if fault == "partition" and call.name[:2] not in self._partitioned:
            self._partitioned.add(call.name[:2])
            return _DROPS
        if fault == "dropped-request":
            return _DROPS
        return _WRITE_RANKS.get(fault, _DELAYS) if call.has_effect else _READS
