"""Decide a counter of integers by assigning its adds to the gaps between its reads.

The problem is NP-hard, because a single read can pose a subset sum problem.  Four steps decide
most histories in linear time:

1. ``bounds`` refutes a read that is too low or too high.
2. ``search`` constructs a linearization.  It is complete, so it also refutes a history by running
   out of choices.  For a long history, that would mean trying every order of the valid part.
3. Whenever the search is stuck, it is therefore repeated on a window around that point, with fewer
   constraints.  If the window has no linearization, neither has the history.
4. If adds have both signs, ``beam`` looks for a linearization first, and again whenever the search
   is stuck.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.prepare import Calls, Limits, Outcome, advance
from splitbrain.checkers.linearizable.reasons import Reason
from splitbrain.checkers.linearizable.sums.beam import Beam
from splitbrain.checkers.linearizable.sums.bounds import out_of_bounds
from splitbrain.checkers.linearizable.sums.problem import ObservedSum, SumProblem, problem_of
from splitbrain.checkers.linearizable.sums.search import SumSearch
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID

STUCK_STEPS = 2_000
"""A window is tried after this many steps without progress, plus one for every four calls."""
WINDOW_MIN = 4
"""The number of observations on each side of the first window.  Each later one has twice as many."""
_STEPS_PER_BUDGET_CHECK: Final = 64
_NEIGHBORS_SHOWN: Final = 6


def check_sums(
    calls: Calls, model: Model, budget: Budget, steps_max: int | None = None
) -> Outcome | None:
    """Decide the calls, or return None unless they are those of a counter of integers."""
    problem = problem_of(calls, model)
    if problem is None:
        return None
    violation = out_of_bounds(problem)
    if violation is not None:
        return _invalid(*violation, explored=len(calls))
    limits = Limits(budget, steps_max)
    return advance(_outcomes(calls, problem, limits), limits, budget, steps_max)


def _outcomes(calls: Calls, problem: SumProblem, limits: Limits) -> Iterator[Outcome]:
    search = SumSearch(problem)
    beam = Beam(problem)
    patience = STUCK_STEPS + len(calls) // 4
    steps = 0
    for steps, refuted in enumerate(_steps(search, beam, patience), start=1):
        if refuted is not None:
            yield _unexplained(calls, refuted, steps)
            return
        if steps % _STEPS_PER_BUDGET_CHECK == 0:
            why = limits.budget.why()
            if why is None and limits.steps_max is not None and steps > limits.steps_max:
                why = "steps"
            if why is not None:
                yield Outcome(verdict=UNKNOWN, engine="sums", explored=steps, why=why)
    order = search.order if beam.order is None else beam.order
    assert order is not None
    yield Outcome(
        verdict=VALID,
        engine="sums",
        order=tuple([call.number for call in order]),
        needed=tuple(sorted(call.number for call in order if call.crashed)),
        explored=steps,
    )


def _steps(search: SumSearch, beam: Beam, first_patience: int) -> Iterator[ObservedSum | None]:
    """Yield None for each step, and then the observation that fits nowhere, if there is one."""
    farthest = 0
    idle_steps = 0
    patience = first_patience
    beam_steps = iter(()) if search.problem.direction() else beam.steps()
    yield from _until_stuck(beam, beam_steps, patience)
    if beam.order is not None:
        return
    for _ in search.steps():
        yield None
        idle_steps += 1
        if search.farthest > farthest:
            farthest = search.farthest
            idle_steps = 0
            patience = first_patience
        elif idle_steps > patience:
            yield from islice(_window_steps(search), patience)
            yield from _until_stuck(beam, beam_steps, patience)
            if beam.order is not None:
                return
            idle_steps = 0
            patience *= 2
    if search.order is None:
        yield search.misfit()


def _until_stuck(beam: Beam, steps: Iterator[None], patience: int) -> Iterator[None]:
    """Continue the beam search until it has made no progress for ``patience`` steps."""
    farthest = beam.farthest
    idle_steps = 0
    for _ in steps:
        yield None
        idle_steps += 1
        if beam.farthest > farthest:
            farthest = beam.farthest
            idle_steps = 0
        elif idle_steps > patience:
            return


def _window_steps(search: SumSearch) -> Iterator[ObservedSum | None]:
    """Search ever larger windows around the point at which the search is stuck."""
    problem = search.problem
    size = WINDOW_MIN
    while size < len(problem.observations):
        window = SumSearch(problem.window(search.misfit(), size), is_relaxed=True)
        yield from window.steps()
        if window.order is None:
            yield window.misfit()
            return
        size *= 2


def _unexplained(calls: Calls, misfit: ObservedSum, steps: int) -> Outcome:
    """Describe a violation that only the search found, with the calls that ended just before it."""
    call = misfit.call
    earlier = sorted(
        (other for other in calls if other.end < call.end), key=lambda other: other.end
    )
    reason = Reason(
        misfit.text(),
        ", but no order of the adds explains both this result and those around it",
    )
    return _invalid(reason, (*earlier[-_NEIGHBORS_SHOWN:], call), explored=steps)


def _invalid(reason: Reason, calls: Calls, explored: int) -> Outcome:
    blamed = tuple(sorted({call.number for call in calls}))
    return Outcome(
        verdict=INVALID,
        engine="sums",
        blamed=blamed,
        reason=reason.sentence(),
        conclusions=reason.conclusions(),
        explored=explored,
    )
