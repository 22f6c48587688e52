"""Schedules the tasks that confirm and shrink findings.

They take priority over new runs, except during the first pass of the plan, which may reveal other
bugs. They then get only a small share of the hunt's time. Confirmations use that share at once, and
shrinking gets the rest of it at the end of the hunt, unless the first pass finishes earlier.

At least half of a hunt remains for new runs: half of its workers, or half of its time if it has
only one.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

import msgspec

from splitbrain.campaigns.hunt.outcomes.findings import harm_of
from splitbrain.campaigns.hunt.tracking.cases import FollowUp, OpenCase
from splitbrain.campaigns.hunt.tracking.policies import HuntPolicy
from splitbrain.campaigns.hunt.tracking.state import HuntState
from splitbrain.campaigns.hunt.workers.tasks import Run, Task

_FIRST_PASS_SHARE = 0.15
_PARALLEL_RUNS = 2
"""Beside this many other tasks, one follow-up costs the first pass too little to be counted."""


class _Started(msgspec.Struct, frozen=True):
    """A running task, with the cases that wait for it. Several findings can share a rerun."""

    follow_up: FollowUp
    cases: Sequence[OpenCase]
    began_s: float
    is_counted: bool
    stops_search: bool


class FollowUps:
    """The findings whose follow-up has not finished."""

    def __init__(self, state: HuntState, policy: HuntPolicy) -> None:
        self._state = state
        self._policy = policy
        self.cases: list[OpenCase] = []
        self._started: dict[int, _Started] = {}
        self._spent_s = 0.0
        """The time that finished tasks have taken from the first pass."""
        self._stopped_s = 0.0
        """The time in which they were the hunt's only task."""

    def __contains__(self, number: int) -> bool:
        """Whether the task with this number is a follow-up."""
        return number in self._started

    def _waiting(self) -> list[OpenCase]:
        running = [case for started in self._started.values() for case in started.cases]
        return [case for case in self.cases if case not in running]

    def take_finished(self) -> list[OpenCase]:
        """Remove and return the cases that need no further task, or have no time for one."""
        finished = [case for case in self._waiting() if self._policy.follow_up(case) is None]
        self.cases = [case for case in self.cases if case not in finished]
        return finished

    def start_next(
        self, *, is_searching: bool, is_first_pass: bool, running_tasks: int
    ) -> Task | None:
        """Return the most urgent task that may start now, and record it as running."""
        allowed_s = self._allowed_s(running_tasks) if is_searching else inf
        proposals = []
        for case in self._waiting():
            follow_up = self._policy.follow_up(case, allowed_s)
            if follow_up is not None:
                proposals.append((follow_up, case))
        # Confirmations come first, and within each group, the most harmful finding.
        proposals.sort(
            key=lambda pair: (pair[0].purpose != "confirming", harm_of(pair[1].finding))
        )
        has_spare_worker = running_tasks >= _PARALLEL_RUNS and not self._started
        is_counted = is_searching and is_first_pass and not has_spare_worker
        for follow_up, _ in proposals:
            if is_counted and not self._fits_first_pass(follow_up):
                continue
            task = follow_up.task
            cases = [case for other, case in proposals if _is_same(other.task, task)]
            began_s = self._state.seconds
            self._started[task.number] = _Started(
                follow_up, cases, began_s, is_counted, stops_search=not running_tasks
            )
            return task
        return None

    def _allowed_s(self, running_tasks: int) -> float:
        if not running_tasks:
            return self._state.follow_up_limit_s - self._stopped_s
        searching = running_tasks - len(self._started)
        return inf if len(self._started) < searching else 0.0

    def _fits_first_pass(self, follow_up: FollowUp) -> bool:
        limit_s = self._state.request.seconds
        running_s = sum(started.follow_up.seconds for started in self._started.values())
        allowed_s = max(0.0, _FIRST_PASS_SHARE * limit_s - self._spent_s - running_s)
        if follow_up.purpose == "confirming":
            return follow_up.seconds <= allowed_s
        return follow_up.purpose == "shrinking" and limit_s - self._state.seconds <= allowed_s

    def end(self, number: int) -> Sequence[OpenCase]:
        """Record that a task has ended, and return its cases."""
        started = self._started.pop(number)
        seconds = self._state.seconds - started.began_s
        if started.is_counted:
            self._spent_s += seconds
        if started.stops_search:
            self._stopped_s += seconds
        return started.cases

    def descriptions(self) -> dict[int, str]:
        """Describe the running tasks, by number."""
        descriptions = {}
        for number, started in self._started.items():
            names = " and ".join(case.finding.key for case in started.cases)
            descriptions[number] = f"{started.follow_up.purpose} {names}"
            task = started.follow_up.task
            if isinstance(task, Run) and not task.spec.is_simulated:
                descriptions[number] += f", run {started.cases[0].reruns + 1}"
        return descriptions


def _is_same(task: Task, other: Task) -> bool:
    are_runs = isinstance(task, Run) and isinstance(other, Run)
    return task is other or (are_runs and task.spec == other.spec)
