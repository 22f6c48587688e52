"""Finds the attempts that have left no legitimate state, and groups them into leads. It does no I/O.

An acknowledged action must have taken effect once. One that has failed may also have left nothing.
A race must end as one of its serial orders does, and a double submission as two in a row do.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from splitbrain.campaigns.sweep.calls import NO_FAULTS, AttemptSchedule
from splitbrain.campaigns.sweep.planning.verdict import Finished
from splitbrain.campaigns.sweep.states.changes import StateChange
from splitbrain.campaigns.sweep.states.differences import StateDifference, differences
from splitbrain.campaigns.sweep.states.variation import Dismissals, Variation
from splitbrain.results.sweeps import HARMS


@dataclass(kw_only=True)
class AttemptOutcome:
    """What an attempt has reported, and what it has done.

    Attributes:
        acknowledged: whether each action has returned, in the order in which they ended.
        idle: the change while the application was watched before the test, if it was.
        has_restart: whether a program has been started again.
        is_serial: whether no racing action was interrupted.
    """

    finished: Finished
    acknowledged: tuple[bool, ...]
    change: StateChange
    idle: StateChange | None = None
    has_restart: bool = False
    is_serial: bool = True

    @property
    def schedule(self) -> AttemptSchedule:
        return self.finished.schedule

    @property
    def doubled(self) -> int:
        """The number of the action that has raced with itself, or 0."""
        control = self.schedule.control
        return control.action if control and control.kind == "double" else 0


class Deviation(NamedTuple):
    """An attempt that has left no legitimate state.

    Attributes:
        differences: the most harmful one first.
        applied: after a failed action, the tables that it has changed nevertheless.
    """

    outcome: AttemptOutcome
    differences: Sequence[StateDifference]
    applied: Sequence[str] = ()


class StateComparison:
    """Compares the outcomes of a sweep's attempts, among which there is at least one recording.

    Attributes:
        once: the change that the test makes without faults.
        undecided: how many attempts had no legitimate state to be compared with.
    """

    def __init__(self, outcomes: Sequence[AttemptOutcome], dismissals: Dismissals) -> None:
        self._outcomes = outcomes
        self._recordings = [each for each in outcomes if each.schedule == NO_FAULTS]
        self._in_a_row: dict[int, list[AttemptOutcome]] = {}
        skipped = []
        for outcome in outcomes:
            control = outcome.schedule.control
            if outcome.doubled and not outcome.schedule.order:
                self._in_a_row.setdefault(outcome.doubled, []).append(outcome)
            elif control and control.kind == "skip" and len(outcome.acknowledged) == 1:
                skipped.append(outcome.change)
        groups = [self._recordings, *self._in_a_row.values()]
        self.variation = Variation(
            [[outcome.change for outcome in group] for group in groups],
            [outcome.idle for outcome in self._recordings if outcome.idle],
            dismissals,
        )
        self.once = self._recordings[-1].change
        self._nothing = [StateChange(), *skipped]  # a check may write by itself
        self.undecided = 0

    def traces(self, outcome: AttemptOutcome) -> list[StateDifference]:
        """Return how an attempt differs from a recording."""
        return self._differences(outcome, self.once)

    def leads(self) -> list[list[Deviation]]:
        """Group the deviations by their worst difference. The simplest of each group comes first."""
        self.undecided = 0
        groups: dict[tuple[str, str], list[Deviation]] = {}
        for deviation in self._deviations():
            worst = deviation.differences[0]
            groups.setdefault((worst.harm, str(worst.table)), []).append(deviation)
        for group in groups.values():
            group.sort(key=_complexity)
        return sorted(groups.values(), key=lambda group: _urgency(group[0]))

    def _deviations(self) -> Iterator[Deviation]:
        for outcome in self._outcomes:
            schedule = outcome.schedule
            is_race = bool(schedule.order) and not outcome.is_serial
            if not (schedule.steps or is_race) or (schedule.control and not outcome.doubled):
                continue
            complete, may_be_undone = self._legitimate(outcome)
            if not complete:
                self.undecided += 1
            elif deviation := self._deviation(outcome, complete, may_be_undone=may_be_undone):
                yield deviation

    def _legitimate(self, outcome: AttemptOutcome) -> tuple[list[StateChange], bool]:
        """Return the legitimate changes, and whether no change at all is also legitimate."""
        acknowledged = outcome.acknowledged
        failures = acknowledged.count(False)
        if outcome.doubled:
            twice = self._in_a_row.get(outcome.doubled, [])[-1:]
            if not twice or len(twice[0].acknowledged) != len(acknowledged):
                return [], False
            changes = [self.once, twice[0].change] if failures else [twice[0].change]
            return changes, not any(acknowledged)
        if acknowledged == (False,):
            return [self.once], True
        serial = [
            other
            for other in self._outcomes
            if other.is_serial and not (other.schedule.steps or other.schedule.control)
        ]
        equals = [
            other for other in serial if sorted(other.acknowledged) == sorted(acknowledged)
        ]
        latest = {other.schedule: other.change for other in equals}
        return list(latest.values()), False

    def _deviation(
        self, outcome: AttemptOutcome, complete: Sequence[StateChange], *, may_be_undone: bool
    ) -> Deviation | None:
        found = min((self._differences(outcome, change) for change in complete), key=len)
        if not found:
            return None
        if not may_be_undone:
            return Deviation(outcome, found)
        left = min((self._differences(outcome, change) for change in self._nothing), key=len)
        if not left:
            return None
        applied = [each.table for each in left if self.variation.rows(self.once, each.table)]
        if not applied:
            return Deviation(outcome, left)
        destroyed = {
            each.table
            for each in left
            if each.harm == "lost"
            and sum(self.variation.rows(self.once, each.table).values()) >= 0
        }
        partial = [
            each._replace(harm="partial")
            if each.harm == "lost" and each.table not in destroyed
            else each
            for each in found
        ]
        partial.sort(key=lambda difference: difference.rank)
        return Deviation(outcome, partial, list(dict.fromkeys(table.name for table in applied)))

    def _differences(
        self, outcome: AttemptOutcome, expected: StateChange
    ) -> list[StateDifference]:
        """After a restart, only losses count in the tables that the test does not change.

        A crash leaves temporary files behind, and a start writes by itself.
        """
        return [
            difference
            for difference in differences(self.variation, outcome.change, expected)
            if not outcome.has_restart
            or self.variation.rows(self.once, difference.table)
            or difference.harm == "lost"
        ]


def _urgency(deviation: Deviation) -> tuple[int, int, object]:
    """Among partial effects, one that is almost complete is the likeliest to be visible to users."""
    worst = deviation.differences[0]
    missing = len(deviation.differences) if worst.harm == "partial" else 0
    return HARMS.index(worst.harm), missing, worst.rank


def _complexity(deviation: Deviation) -> tuple[int, bool, int]:
    schedule = deviation.outcome.schedule
    return len(schedule.steps), schedule.is_startup, len(deviation.differences)
