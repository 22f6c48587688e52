"""Recognizes the calls that a timer makes at about the time when the test begins. It does no I/O.

A *late* write follows a program's readiness, and gets the faults of its startup. A *deferred* call
precedes the first action in some attempts, and follows it in others. The action cannot be its cause.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence

from splitbrain.campaigns.sweep.calls import CLIENT, AttemptSchedule, Observed
from splitbrain.campaigns.sweep.observing.idle import IdleCalls
from splitbrain.nemesis.triggers.call_points import BEFORE, CallPoint, Name

_Exchanges = Counter[tuple[tuple[Name, str], str]]
"""The number of calls with each fingerprint and outcome."""


def late_writes(
    calls: Sequence[Observed], usual: Collection[CallPoint], idle: IdleCalls
) -> list[Observed]:
    """Return the writes among the calls before a test that are at no ``usual`` point of a startup.

    A single write is learned as idle if it falls into the watch, so a heartbeat must also recur.
    """
    counts = Counter(call.fingerprint for call in calls)
    writes = []
    for call in calls:
        has_ended = bool(call.outcome) or not call.has_reply
        if call.is_observer or call.is_excluded or not (call.needs_fault and has_ended):
            continue
        is_heartbeat = idle.includes(call) and counts[call.fingerprint] > 1
        if not is_heartbeat and (call.after or call.before) not in usual:
            writes.append(call)
    return writes


class DeferredCalls:
    """Explains a missed fault by a call that has moved before the first action.

    Calls are numbered from that action, so the others with its name then get lower numbers. The
    missed number may have been that of a real write, which needs the fault at its new number.

    The methods take the ``early`` calls of an attempt, and those of its ``test``.
    """

    def __init__(self) -> None:
        self._most = defaultdict[Name, _Exchanges](Counter)
        self._shifts = Counter[AttemptSchedule]()
        """For each schedule, the most early calls of its name in an attempt that has passed."""

    def observe(self, early: Sequence[Observed], test: Sequence[Observed]) -> None:
        for name, exchanges in _by_name([*early, *test]).items():
            self._most[name] |= exchanges

    def record_pass(self, schedule: AttemptSchedule, early: Sequence[Observed]) -> None:
        if schedule.steps:
            self._shifts[schedule] = max(self._shifts[schedule], _shift(schedule, early))

    def substitutes(
        self, schedule: AttemptSchedule, early: Sequence[Observed], test: Sequence[Observed]
    ) -> list[AttemptSchedule] | None:
        """Return a missed fault at each remaining call of its name, or None if none was deferred."""
        if len(schedule.steps) != 1 or schedule.is_startup or not _shift(schedule, early):
            return None
        (step,) = schedule.steps
        name = step.point.name
        points = [
            call.before if step.point.side == BEFORE else call.after
            for call in test
            if call.name == name
        ]
        has_all_calls = self._most[name] <= _by_name([*early, *test])[name]
        if name.caller == CLIENT or step.point in points or not has_all_calls:
            return None
        return [
            schedule._replace(steps=(step._replace(point=point),)) for point in points if point
        ]

    def has_passed(self, schedule: AttemptSchedule, early: Sequence[Observed]) -> bool:
        """Whether a schedule has passed in an attempt with at least as many early calls."""
        return self._shifts[schedule] >= _shift(schedule, early)


def _shift(schedule: AttemptSchedule, early: Sequence[Observed]) -> int:
    return sum(call.name == schedule.steps[0].point.name for call in early)


def _by_name(calls: Sequence[Observed]) -> defaultdict[Name, _Exchanges]:
    exchanges = defaultdict[Name, _Exchanges](Counter)
    for call in calls:
        if call.outcome or not call.has_reply:
            exchanges[call.name][call.fingerprint, call.outcome] += 1
    return exchanges
