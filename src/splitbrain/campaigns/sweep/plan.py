"""Chooses the attempts of a sweep, the most promising first. It does no I/O.

1. Lose the reply to each write, and kill its caller. Preempt each race once.
2. Drop each request.
3. Add a further fault at the new kinds of writes that a fault causes, which are in recovery code.
4. Delay or partition the calls that the application retries or polls with. Preempt races more often.
5. Kill or partition each program at the calls of its startup.
6. Try the remaining faults at writes, then at reads, then at repetitions, and last at idle calls.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

from splitbrain.campaigns.sweep.calls import (
    AFTER,
    BEFORE,
    CLIENT,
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

_WRITES, _DROPS, _RECOVERY, _RETRIED, _STARTUP, _OTHER_WRITES, _READS, _REPETITIONS, _IDLE = (
    range(9)
)
_EARLY_OCCURRENCES: Final = 2
_URGENCIES: Final = 12
"""Exceeds every result of ``_urgency``."""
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
VARYING_STARTUP: Final = "absent from some startups"


def _urgency(fault: str, call: Observed) -> int:
    """Order the attempts of one rank. They follow the orders of races.

    No transaction can undo a call to another program, and a task queue makes many writes of its own.
    """
    position = 2 if call.protocol == "redis" else 0 if call.protocol == "http" else 1
    return (
        6 * (not call.has_effect) + 2 * position + (fault not in ("lost-reply", "late-request"))
    )


def _points(call: Observed) -> dict[str, Point | None]:
    if call.is_poll:  # how many polls precede this one is a matter of timing
        return {BEFORE: Point(BEFORE, call.name, "", 1, call.is_startup), AFTER: call.after}
    return {BEFORE: call.before, AFTER: call.after}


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
        self._recorded: set[Point | None] = set()
        self._recorded_names: set[Name] = set()
        self._recorded_kinds: set[tuple[Name, str]] = set()
        self._startup_kinds: set[tuple[Name, str]] = set()
        self._recoveries: dict[Point, set[frozenset[str]]] = {}
        """For each call that only a fault causes, the sets of services written to before it."""
        self._partitioned: set[tuple[str, str]] = set()
        self._queue: dict[Schedule, tuple[int, int]] = {}
        self._queued: set[Schedule] = set()

    def pop(self) -> Schedule:
        del self._queue[schedule := min(self._queue, key=self._queue.__getitem__)]
        return schedule

    @property
    def remaining(self) -> list[Schedule]:
        return sorted(self._queue, key=self._queue.__getitem__)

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
        self._recorded_names |= {call.name for call in by_point.values()}
        self._recorded_kinds |= {(call.name, call.outcome) for call in by_point.values()}
        self._recorded |= {it for call in by_point.values() for it in (call.before, call.after)}

    def add_startups(self, startups: Sequence[Sequence[Observed]], *, queues: bool) -> None:
        """Plan faults at the calls and connections that the programs always start with."""
        seen = Counter(p for calls in startups for it in calls for p in (it.before, it.after))
        by_point = {it.point: it for calls in startups[1:] or startups for it in calls}
        for point, call in by_point.items():
            self._startup_kinds.add((call.name, call.outcome))
            is_stable = seen[point] == len(startups)
            if call.is_idle and (point.occurrence > 1 or not is_stable):
                continue
            if seen[call.before] < len(startups):  # a varying number of tries has preceded it
                call = replace(call, before=point._replace(side=BEFORE, outcome=""))
            skipped = "" if is_stable else VARYING_STARTUP
            skipped = REPEATED if point.occurrence > self._settings.occurrences else skipped
            if not (self._settings.startup and any(self._faults_for(call))):
                skipped = NO_STARTUP
            for rank, step in self._add_call(call, skipped=skipped):
                if queues:
                    self._push(rank, Schedule((step,)), int(call.has_effect))

    def add_recovery(self, schedule: Schedule, calls: Sequence[Observed]) -> None:
        """Plan the attempts that the application's reaction to a schedule suggests."""
        if not schedule.steps:
            return
        points = {step.point for step in schedule.steps}
        struck = (n for n, call in enumerate(calls) if points & {call.before, call.after})
        last = max(struck, default=len(calls))  # a late request may outlast the startup
        written = frozenset[str]()
        for position, call in enumerate(calls):
            if position > last and not call.is_idle:
                is_retry = call.name == calls[last].name and call.before not in self._recorded
                if is_retry and not (call.is_poll or call.is_startup):
                    self._prefer_stalls(calls[last])
                if len(schedule.steps) < self._settings.max_faults:
                    self._add_further_faults(schedule, call, written)
            if call.has_effect and call.name.caller != CLIENT:
                written |= {call.name.callee}

    def _prefer_stalls(self, call: Observed) -> None:
        """A retry can overtake a late request, and a partition can exhaust the retries."""
        faults = ["late-request"] * call.writes
        faults += ["partition"] * (call.name[:2] not in self._partitioned)
        self._partitioned.add(call.name[:2])
        for fault in faults:
            if (
                call.before
                and (schedule := Schedule((Step(fault, call.before),))) in self._queue
            ):
                self._queue[schedule] = _RETRIED, self._queue[schedule][1]

    def _add_further_faults(
        self, schedule: Schedule, call: Observed, written: frozenset[str]
    ) -> None:
        """Plan faults at a call that only a fault causes, once for each stage of the work.

        A recovery that loses a job does no harm if the job has already had its effect. The services
        that have been written to distinguish such cases.
        """
        point, is_new = call.point, call.name not in self._recorded_names
        limit = _EARLY_OCCURRENCES if call.has_effect else int(is_new)
        if point in self._recorded or point.occurrence > limit:
            return
        is_routine = (call.name, call.outcome) in self._startup_kinds
        is_usual = is_routine or (call.name, call.outcome) in self._recorded_kinds
        is_recovery_code = not is_usual and point.occurrence == 1
        if call.is_startup and (is_routine or not call.after):
            return
        stages = self._recoveries.setdefault(point, set())
        if not stages:
            self._add_call(call, is_recovery=True)
        elif written in stages or not is_recovery_code:
            return
        stages.add(written)
        rank = _OTHER_WRITES if call.has_effect and not is_routine else _READS
        for _, step in () if call.name.caller in self._protected else self._steps(call):
            is_drop = step.fault == ("partition" if call.is_startup else "dropped-request")
            if is_drop or (call.has_effect and step.point.side == AFTER):
                further = Schedule((*schedule.steps, step))
                if is_recovery_code and step.fault == "lost-reply":
                    self._push(_RECOVERY, further, len(written))
                else:
                    self._push(rank, further, _urgency(step.fault, call) + _URGENCIES)

    def add_orders(self, order: str, choices: Sequence[Choice]) -> None:
        """Plan the orders that differ from an attempt's in one choice after its own ``order``."""
        taken, preemptions = "", 0
        for position, choice in enumerate(choices):
            for letter in choice.enabled.replace(choice.chosen, "") * (position >= len(order)):
                cost = preemptions + (choice.previous not in ("", letter))
                if cost > self._settings.preemptions:
                    self.has_more_orders = True
                else:
                    rank = _WRITES if cost <= 1 else min(_RETRIED + cost - 2, _IDLE)
                    self._push(rank, Schedule(order=taken + letter), tie=cost - _IDLE)
            taken += choice.chosen
            preemptions += choice.previous not in ("", choice.chosen)

    def _push(self, rank: int, schedule: Schedule, tie: int) -> None:
        if schedule not in self._queued:
            self._queued.add(schedule)
            self._queue[schedule] = rank, tie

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
        for point in () if skipped else filter(None, _points(call).values()):
            self._rows.setdefault(point, []).append(len(self.calls) - 1)
            self.stages.setdefault(point, call.stage)
        return [] if skipped else list(self._steps(call))

    def _steps(self, call: Observed) -> Iterator[tuple[int, Step]]:
        for fault in self._faults_for(call):
            if point := _points(call)[FAULT_SIDES[fault]]:
                yield self._rank(fault, call), Step(fault, point)

    def _faults_for(self, call: Observed) -> Iterator[str]:
        for fault in self._settings.faults:
            if call.is_startup:
                may_write = (
                    call.writes and not call.is_idle
                )  # a script may write and return nil
                if fault == "partition" or (may_write and fault in _STARTUP_RANKS):
                    yield fault
            elif not (fault in PROCESS_FAULTS and call.name.caller in self._unkillable):
                yield fault

    def _rank(self, fault: str, call: Observed) -> int:
        if call.is_startup:
            if call.point.occurrence > 1:
                return _REPETITIONS
            return _STARTUP_RANKS[fault] if call.after and not call.is_idle else _READS
        if call.is_idle:
            return _IDLE
        if call.point.occurrence > _EARLY_OCCURRENCES:
            return _REPETITIONS
        is_first, is_after = call.point.occurrence == 1, FAULT_SIDES[fault] == AFTER
        if call.name.caller == CLIENT and call.protocol == "http" and not is_after:
            return _READS  # the application sees no request, or an ordinary one
        if fault == "dropped-request":
            return _DROPS if is_first else _OTHER_WRITES
        if fault == "partition" and call.is_poll:  # the caller must reconnect by itself
            return _RETRIED
        if not call.has_effect:
            return _READS
        return _WRITES if is_first and is_after else _OTHER_WRITES
