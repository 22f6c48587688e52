"""A series of attempts that may run beside each other. It does no I/O, and is not thread-safe.

Load may make an attempt fail, or change which calls it makes. An attempt of a batch therefore counts
only if it has passed. Any other is a *suspect*, which is repeated alone after the batch.
"""

from __future__ import annotations

from collections import Counter, deque
from typing import Final, NamedTuple

from splitbrain.substrates.proxy.knowledge import RandomNames
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import AttemptSchedule
from splitbrain.sweeps.planning import decisions
from splitbrain.sweeps.planning.ledger import CallEntry
from splitbrain.sweeps.planning.plan import Turn
from splitbrain.sweeps.searching.deciding import retries
from splitbrain.sweeps.searching.trials import SweepTrials

_ERRORS_MAX: Final = 3
"""This many errors end a batch, because the copies may be disturbing each other."""


class SuspectSchedule(NamedTuple):
    """A schedule that must be repeated alone.

    Attributes:
        trace: its latest attempt, or None if a copy broke during that.
        tries: how often it has been tried.
    """

    schedule: AttemptSchedule
    trace: AttemptTrace | None
    tries: int

    @property
    def result(self) -> str:
        if self.trace is None or self.trace.result is None:
            return "error"
        return self.trace.result


class AttemptBatch:
    """Hands out the planned attempts, until one fails or a turn with suspects is complete.

    Attributes:
        suspects: those that have failed come first.
    """

    def __init__(self, trials: SweepTrials) -> None:
        self._trials = trials
        self._plan = trials.plan
        self._last_turn = Turn.GROWTH
        self._again = deque[AttemptSchedule]()
        self._tries = Counter[AttemptSchedule]()
        self._first_names: dict[AttemptSchedule, RandomNames] = {}
        self._misses = Counter[CallEntry]()
        self._errors = 0
        self._has_failure = False
        self.suspects: list[SuspectSchedule] = []

    @property
    def waiting(self) -> int:
        """The number of attempts that could begin now."""
        if self._has_failure or self._errors >= _ERRORS_MAX or not self._trials.has_time:
            return 0
        if self._trials.has_escape:
            return 0
        return len(self._again) + self._plan.count_until(self._last_turn)

    def take(self) -> NextAttempt:
        """Return the next attempt. One must be ``waiting``."""
        schedule = self._again.popleft() if self._again else self._trials.take()
        self._tries[schedule] += 1
        if self._tries[schedule] == 1:
            self._first_names[schedule] = self._trials.habits.random_names
        return NextAttempt(schedule, "sweep")

    def give(self, request: NextAttempt, trace: AttemptTrace | None) -> None:
        """Accept the result of an attempt, or None if its copy has broken."""
        trials, schedule = self._trials, request.schedule
        if trace is None or trace.result in ("failed", "error") or self._has_new_gap(trace):
            self._suspect(schedule, trace)
            return
        trials.collect(trace)
        names = trials.habits.random_names
        if self._first_names.pop(schedule, names) != names:  # see SweepTrials.make
            self._again.append(schedule)
            return
        if trace.result == "passed":
            trials.record_pass(trace, had_error=False)
            trials.finish(schedule, trace)
            return
        if trials.is_excused(trace):
            trials.record_deferral(trace)
            trials.finish(schedule, None)
            return
        targets = self._plan.ledger.targets_of(schedule)
        needs_load = bool(targets) and all(entry.is_parallel for entry in targets)
        tries_max = retries("missed", request, self._plan.ledger)
        if needs_load:  # it gets no last try alone
            tries_max += 1
        for entry in targets:
            if decisions.is_rare(entry):  # its faults share the tries
                self._misses[entry] += 1
                self._tries[schedule] = max(self._tries[schedule], self._misses[entry])
        if self._tries[schedule] < tries_max:
            self._again.append(schedule)
        elif needs_load:  # its call may never occur in an attempt that runs alone
            trials.record_miss(trace.finished)
            trials.finish(schedule, None)
        else:
            self._suspect(schedule, trace)

    def close(self) -> None:
        """Return the attempts to the plan that still had a try left."""
        while self._again:
            self._trials.put_back(self._again.pop())

    def _has_new_gap(self, trace: AttemptTrace) -> bool:
        """Whether the attempt would make the verdict unknown, for a reason that load can cause."""
        return bool(trace.passive_calls) and not self._trials.is_passivity_refuted

    def _suspect(self, schedule: AttemptSchedule, trace: AttemptTrace | None) -> None:
        suspect = SuspectSchedule(schedule, trace, self._tries[schedule])
        self.suspects.append(suspect)
        self.suspects.sort(
            key=lambda other: (other.result != "failed", self._plan.position(other.schedule))
        )
        if schedule not in self._plan.growth.postponed():
            self._last_turn = min(self._last_turn, self._plan.position(schedule).turn)
        if suspect.result == "failed":
            self._has_failure = True
        elif suspect.result == "error":
            self._errors += 1
