"""The ledger, in which every call of every attempt either gets faults or has a reason. It does no I/O.

A call that the plan selects has its own entry. All others are counted by their kind and reason. An
entry that has neither had a fault nor a reason is *open*, and a valid verdict leaves none open. At
the end, ``decisions.missed`` gives each open entry a reason, which may make the verdict unknown.

The plan relies on guesses about calls. Without the ledger, a wrong guess could leave a write
untested, and the verdict would not show it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from splitbrain.nemesis.triggers.call_points import AFTER, BEFORE, CallPoint, Name
from splitbrain.results.sweeps import SweptCall
from splitbrain.sweeps.calls import AttemptSchedule, Observed
from splitbrain.sweeps.planning.depths import FULL
from splitbrain.sweeps.planning.treatments import CallOrigin, Treatment


@dataclass(eq=False)
class CallEntry:
    """A call that may get faults, or a count of calls that get none.

    Attributes:
        is_optional: whether it is absent from some attempts, so that a fault may miss it.
        is_parallel: whether only parallel attempts have made it, so that load may be its cause.
        is_minor: whether it gets no faults at the first depth, like a write in the middle of a series.
        depth: the shallowest depth at which it gets a fault.
        order: the order of a race, if it occurs only in that one.
        has_fault: whether the test has passed with a fault at it.
    """

    call: Observed
    treatment: Treatment = Treatment.SWEPT
    origin: CallOrigin = CallOrigin.TEST
    is_optional: bool = False
    is_parallel: bool = False
    is_minor: bool = False
    depth: int = FULL
    order: str = ""
    count: int = 1
    has_fault: bool = False

    @property
    def points(self) -> dict[str, CallPoint]:
        """The points at which its faults strike, by their side."""
        call, before = self.call, self.call.before
        if call.is_poll and not call.is_idle:  # how many polls precede it is a matter of timing
            before = CallPoint(BEFORE, call.name, "", 1, call.is_startup)
        sides = {BEFORE: before, AFTER: call.after}
        return {side: point for side, point in sides.items() if point is not None}

    @property
    def is_open(self) -> bool:
        return self.treatment.gets_faults and not self.has_fault

    @property
    def row(self) -> SweptCall:
        call = self.call
        point = call.after or call.before
        return SweptCall(
            caller=call.name.caller,
            callee=call.name.callee,
            shape=call.name.signature,
            outcome=call.outcome,
            occurrence=point.occurrence if point and self.count == 1 else 1,
            protocol=call.protocol,
            writes=call.has_effect,
            is_idle=call.is_idle,
            is_recovery=self.origin.follows_fault,
            is_startup=call.is_startup,
            skipped="" if self.treatment.gets_faults else self.treatment.text,
            count=self.count,
            statement=call.details.statement,
        )


class CallLedger:
    """The calls of a sweep.

    Attributes:
        entries: the rows of the table of calls against faults. Their positions never change.
        recorded: the call at each point that gets faults.
    """

    def __init__(self) -> None:
        self.entries: list[CallEntry] = []
        self.recorded: dict[CallPoint, Observed] = {}
        self._rows = defaultdict[CallPoint, list[int]](list)
        self._tallies: dict[tuple[Name, str, Treatment], CallEntry] = {}

    def enter(self, entry: CallEntry) -> None:
        """Add a call that gets faults."""
        for point in entry.points.values():
            self._rows[point].append(len(self.entries))
            self.recorded.setdefault(point, entry.call)
        self.entries.append(entry)

    def tally(self, calls: Iterable[tuple[Observed, Treatment]]) -> None:
        """Count the calls of one attempt that get no faults, each with its reason.

        A count is the maximum over all attempts, because a sum would grow with their number.
        """
        counts = Counter[tuple[Name, str, Treatment]]()
        for entry in self.entries:
            if (
                entry.origin is CallOrigin.LATE_STARTUP
            ):  # other attempts make it in their prelude
                counts[*entry.call.kind, Treatment.PRELUDE] -= 1
        for call, reason in calls:
            key = (*call.kind, reason)
            counts[key] += 1
            if counts[key] <= 0:
                continue
            if key not in self._tallies:
                self._tallies[key] = CallEntry(call, reason)
                self.entries.append(self._tallies[key])
            self._tallies[key].count = max(self._tallies[key].count, counts[key])

    def rows_at(self, point: CallPoint) -> tuple[int, ...]:
        return tuple(self._rows.get(point, ()))

    def entries_at(self, point: CallPoint) -> list[CallEntry]:
        return [self.entries[row] for row in self.rows_at(point)]

    def targets_of(self, schedule: AttemptSchedule) -> list[CallEntry]:
        """Return the calls for which an attempt is made, which its last fault strikes."""
        if not schedule.steps:
            return []
        is_recovery = len(schedule.steps) > 1
        entries = self.entries_at(schedule.steps[-1].point)
        return [entry for entry in entries if entry.origin.follows_fault == is_recovery]

    def record_pass(self, schedule: AttemptSchedule) -> None:
        """Record that the test has passed with the faults of a schedule."""
        for entry in self.targets_of(schedule):
            entry.has_fault = True
            if entry.treatment is Treatment.DEFERRED:
                entry.treatment = Treatment.SWEPT

    @property
    def open_entries(self) -> list[CallEntry]:
        return [entry for entry in self.entries if entry.is_open]
