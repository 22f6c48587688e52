"""Finds the attempts that have left no legitimate state, and groups them into leads. It does no I/O.

An acknowledged action must have taken effect once. One that has failed may also have left nothing.
A race must end as one of its serial orders does, and a double submission as two in a row do.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from splitbrain.results.sweeps import HARMS
from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.states.changes import StateChange
from splitbrain.sweeps.states.differences import StateDifference, differences
from splitbrain.sweeps.states.naming import (
    random_names,
    with_masked_names,
    without_temporary_files,
)
from splitbrain.sweeps.states.tables import Command, TableName, all_tables
from splitbrain.sweeps.states.variation import (
    NOTHING,
    Dismissals,
    Expectation,
    Variation,
)


@dataclass(kw_only=True)
class AttemptOutcome:
    """What an attempt has reported, and what it has done.

    Attributes:
        acknowledged: whether each action has returned, in the order in which they ended.
        idle: the change while the application was watched before the test, if it was.
        drift: for the long recording, what has changed in the wait after the test.
        is_late: whether the state was read after a long wait.
        has_restart: whether a program or a server has been started again.
        is_serial: whether no racing action was interrupted.
        outputs: the exit status and the output of each command that has examined its final state.
    """

    finished: Finished
    acknowledged: tuple[bool, ...]
    change: StateChange
    idle: StateChange | None = None
    drift: StateChange | None = None
    is_late: bool = False
    has_restart: bool = False
    is_serial: bool = True
    outputs: Mapping[Command, tuple[int, str]] = field(default_factory=dict)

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
        references: the schedules without faults with which it was compared.
        applied: after a failed action, how it has changed the test's tables nevertheless.
    """

    outcome: AttemptOutcome
    differences: Sequence[StateDifference]
    references: Sequence[AttemptSchedule] = ()
    applied: Sequence[StateDifference] = ()

    def resembles(self, other: Deviation) -> bool:
        """Whether another attempt also has its worst difference."""
        worst = self.differences[0]
        return any(each.subject == worst.subject for each in other.differences)


class _Reference(NamedTuple):
    """Attempts that should be equal."""

    schedule: AttemptSchedule
    acknowledged: tuple[bool, ...]


class StateComparison:
    """Compares the outcomes of a sweep's attempts, among which there is at least one recording.

    Attributes:
        undecided: how many attempts had no legitimate state to be compared with.
        after_restarts: the tables whose differences were ignored, because a program had restarted.
        after_waits: those that were ignored after a long wait, because time alone changes them.
    """

    def __init__(self, outcomes: Sequence[AttemptOutcome], dismissals: Dismissals) -> None:
        recordings = [each for each in outcomes if each.schedule == NO_FAULTS]
        self._masks = random_names([each.change for each in recordings])
        names = Counter(name for each in recordings for name in each.change.tables)
        self._stable_names = {name for name, number in names.items() if number > 1}
        self._outcomes = outcomes
        self._dismissals = dismissals
        self._once = _Reference(NO_FAULTS, recordings[-1].acknowledged)
        groups: dict[_Reference, list[StateChange]] = {self._once: []}
        for outcome in outcomes:
            if _is_reference(outcome):
                reference = _Reference(outcome.schedule, outcome.acknowledged)
                groups.setdefault(reference, []).append(self._masked(outcome.change))
        idle = [self._masked(each.idle) for each in recordings if each.idle]
        self.variation = Variation(list(groups.values()), idle, dismissals)
        self._expectations = dict(zip(groups, self.variation.expectations, strict=True))
        skipped = [
            expectation
            for (schedule, _), expectation in self._expectations.items()
            if schedule.control and schedule.control.kind == "skip"
        ]
        self._nothing = [NOTHING, *skipped]  # a check may write by itself
        self.undecided = 0
        self.after_restarts = set[TableName]()
        self.after_waits = set[TableName]()
        drifts = (self._masked(each.drift) for each in recordings if each.drift)
        self._drifting = {name for drift in drifts for name in drift.tables}

    def _masked(self, change: StateChange) -> StateChange:
        return with_masked_names(change, self._masks, self._stable_names)

    def effects(self) -> list[TableName]:
        """Return the tables in which the absence of the test's changes would be noticed."""
        absences = differences(self.variation, NOTHING.sample, self.variation.once)
        return sorted({difference.table for difference in absences})

    def uncompared(self) -> dict[TableName, str]:
        """Describe the data that may hide a lead, unless it is dismissed."""
        texts: dict[TableName, str] = {}
        for outcome in self._outcomes:
            if _is_reference(outcome) or _is_compared(outcome):
                texts |= outcome.change.uncompared
                for service, reason in outcome.change.unread.items():
                    texts[all_tables(service)] = f"the data of {service} ({reason})"
        return {
            name: texts[name] for name in sorted(texts) if not self._dismissals.includes(name)
        }

    def traces(self, outcome: AttemptOutcome) -> list[StateDifference]:
        """Return how an attempt differs from a recording."""
        return self._differences(outcome, self.variation.once)

    def leads(self) -> list[list[Deviation]]:
        """Group the deviations by their worst difference. The simplest of each group comes first."""
        groups: dict[tuple[str, str], list[Deviation]] = {}
        faulty = [outcome for outcome in self._outcomes if _is_compared(outcome)]
        self.undecided = sum(not (each.doubled or self._references(each)) for each in faulty)
        for deviation in filter(None, map(self.deviation, faulty)):
            worst = deviation.differences[0]
            groups.setdefault((worst.harm, str(worst.table)), []).append(deviation)
        for group in groups.values():
            group.sort(key=_complexity)
        return sorted(groups.values(), key=lambda group: _urgency(group[0]))

    def _references(self, outcome: AttemptOutcome) -> list[_Reference]:
        """Return the attempts whose changes are legitimate for this one, besides no change at all."""
        acknowledged = outcome.acknowledged
        if outcome.doubled:
            in_a_row = AttemptSchedule(control=outcome.schedule.control)
            twice = [
                each
                for each in self._expectations
                if each.schedule == in_a_row and len(each.acknowledged) == len(acknowledged)
            ]
            return [*twice, self._once] if twice and not all(acknowledged) else twice
        if acknowledged == (False,):
            return [self._once]
        return [
            each
            for each in self._expectations
            if not each.schedule.control and sorted(each.acknowledged) == sorted(acknowledged)
        ]

    def deviation(self, outcome: AttemptOutcome) -> Deviation | None:
        """Compare an attempt that has had a fault or a race."""
        references = self._references(outcome)
        candidates = (
            self._differences(outcome, self._expectations[each]) for each in references
        )
        found = min(candidates, key=len, default=[])
        if not found:
            return None
        deviation = Deviation(outcome, found, [each.schedule for each in references])
        is_one_action = bool(outcome.doubled) or len(outcome.acknowledged) == 1
        if any(outcome.acknowledged) or not is_one_action:
            return deviation
        left = min((self._differences(outcome, each) for each in self._nothing), key=len)
        if not left:
            return None
        variation = self.variation
        applied = [each for each in left if variation.changes(each.table)]
        if not applied:
            return deviation._replace(differences=left)
        destroyed = {
            each.table
            for each in left
            if each.harm == "lost"
            and sum(pattern.row.sign for pattern in variation.once.rows.get(each.table, ()))
            >= 0
        }
        partial = [
            each._replace(harm="partial")
            if each.harm == "lost" and each.table not in destroyed
            else each
            for each in found
        ]
        partial.sort(key=lambda difference: difference.rank)
        return deviation._replace(differences=partial, applied=applied)

    def _differences(
        self, outcome: AttemptOutcome, expected: Expectation
    ) -> list[StateDifference]:
        """After a restart, only losses count in the tables that the test does not change.

        A crash leaves temporary files behind, and a start writes by itself.
        """
        change, is_startup = self._masked(outcome.change), outcome.schedule.is_startup
        if outcome.has_restart:
            change, names = without_temporary_files(change, self.variation.once.rows)
            self.after_restarts |= names
        kept = []
        for each in differences(self.variation, change, expected, has_other_start=is_startup):
            if outcome.is_late and each.table in self._drifting:
                self.after_waits.add(each.table)
            elif (
                not outcome.has_restart
                or each.harm == "lost"
                or self.variation.changes(each.table)
            ):
                kept.append(each)
            else:
                self.after_restarts.add(each.table)
        return kept


def _is_reference(outcome: AttemptOutcome) -> bool:
    """Whether an attempt shows a legitimate change."""
    steps, order, control = outcome.schedule
    if control is None:
        return not steps and outcome.is_serial
    if control.kind == "skip":
        return len(outcome.acknowledged) == 1
    return control.kind == "double" and not order


def _is_compared(outcome: AttemptOutcome) -> bool:
    steps, order, control = outcome.schedule
    is_race = bool(order) and not outcome.is_serial
    return (bool(steps) or is_race) and (control is None or control.kind == "double")


def _urgency(deviation: Deviation) -> tuple[int, int, object]:
    """Among partial effects, one that is almost complete is the likeliest to be visible to users."""
    worst = deviation.differences[0]
    missing = len(deviation.differences) if worst.harm == "partial" else 0
    return HARMS.index(worst.harm), missing, worst.rank


def _complexity(deviation: Deviation) -> tuple[int, bool, int]:
    schedule = deviation.outcome.schedule
    return len(schedule.steps), schedule.is_startup, len(deviation.differences)
