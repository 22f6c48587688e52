"""Recognizes the calls that a program's timer makes near the start of a test. It does no I/O.

Such a call can fall on either side of a boundary, depending on the timing of the attempt:

- A *late* write belongs to a program's startup, but comes after the program is ready. For example,
  a job writes a row 50 ms after the port opens. It gets the same faults as the rest of the startup.
- A *deferred* call comes after the test's first action in some attempts, and before it in others.
  It therefore cannot be an effect of that action.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence

from splitbrain.nemesis.triggers.call_points import BEFORE, CallPoint, Name
from splitbrain.sweeps.calls import CLIENT, AttemptSchedule, Observed
from splitbrain.sweeps.observing.idle import IdleCalls

_Exchanges = Counter[tuple[tuple[Name, str], str]]
"""The number of calls with each fingerprint and outcome."""


def late_writes(
    calls: Sequence[Observed], usual: Collection[CallPoint], idle: IdleCalls
) -> list[Observed]:
    """Return the writes before a test that are not among the ``usual`` calls of a startup.

    Heartbeats are omitted. A write that happened only once may also have been recorded as ``idle``,
    so a write counts as a heartbeat only if it also occurs more than once in ``calls``.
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
    """Finds where a fault must strike when a timer's call has changed the numbers of the calls.

    Calls of one name are numbered from the test's first action. Suppose that in the recording, a
    timer's INSERT is #1 and the order's INSERT is #2. In a later attempt, the timer's INSERT precedes
    the action, so the order's INSERT is #1, and a fault at #2 misses. It must be tried at #1 instead.

    In the methods, ``early`` has an attempt's calls before the first action, and ``test`` the rest.
    """

    def __init__(self) -> None:
        self._most = defaultdict[Name, _Exchanges](Counter)
        """For each name, the most calls with each fingerprint and outcome in any one attempt."""
        self._shifts = Counter[AttemptSchedule]()
        """For each schedule, the largest ``_shift`` with which it has passed."""

    def observe(self, early: Sequence[Observed], test: Sequence[Observed]) -> None:
        for name, exchanges in _by_name([*early, *test]).items():
            self._most[name] |= exchanges

    def record_pass(self, schedule: AttemptSchedule, early: Sequence[Observed]) -> None:
        if schedule.steps:
            self._shifts[schedule] = max(self._shifts[schedule], _shift(schedule, early))

    def explains_miss(
        self, schedule: AttemptSchedule, early: Sequence[Observed], test: Sequence[Observed]
    ) -> bool:
        """Whether a fault has missed only because a call came early. No call may be absent."""
        if len(schedule.steps) != 1 or schedule.is_startup or not _shift(schedule, early):
            return False
        name = schedule.steps[0].point.name
        if name.caller == CLIENT or schedule in namesakes(schedule, test):
            return False
        return self._most[name] <= _by_name([*early, *test])[name]

    def has_passed(self, schedule: AttemptSchedule, early: Sequence[Observed]) -> bool:
        """Whether a schedule has already passed with its calls shifted at least as far."""
        return self._shifts[schedule] >= _shift(schedule, early)


def namesakes(schedule: AttemptSchedule, test: Sequence[Observed]) -> list[AttemptSchedule]:
    """Return the schedules that move a single fault to each call with the same name."""
    (step,) = schedule.steps
    points = [
        call.before if step.point.side == BEFORE else call.after
        for call in test
        if call.name == step.point.name
    ]
    return [schedule._replace(steps=(step._replace(point=point),)) for point in points if point]


def _shift(schedule: AttemptSchedule, early: Sequence[Observed]) -> int:
    """Count the early calls that have the same name as the call of the first fault."""
    return sum(call.name == schedule.steps[0].point.name for call in early)


def _by_name(calls: Sequence[Observed]) -> defaultdict[Name, _Exchanges]:
    exchanges = defaultdict[Name, _Exchanges](Counter)
    for call in calls:
        if call.outcome or not call.has_reply:
            exchanges[call.name][call.fingerprint, call.outcome] += 1
    return exchanges
