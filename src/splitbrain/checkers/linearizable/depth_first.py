"""A short depth-first search, which finds a linearization of most ordinary register histories.

``jit`` keeps several configurations at each step, although the first guess is usually right. This
search follows one guess, and backtracks only a little. It ignores crashed calls, and can only prove
calls valid. If it gives up, ``jit`` decides. That depends only on its steps: when the budget ends,
the search is suspended.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Generator, Iterator
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.classify import contradiction
from splitbrain.checkers.linearizable.jit import jit_outcomes
from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.prepare import (
    OPEN,
    Calls,
    Limits,
    Outcome,
    advance,
    is_linearization,
)
from splitbrain.checkers.verdict import UNKNOWN, VALID

_STEPS_FIRST, _STEPS_PER_CALL = 100, 6
"""The search may take this many steps, and this many more for each call that it has reached."""
_STUCK_MAX: Final = 20_000
"""It also ends after this many steps that reach no further call."""
_LONG: Final = 2_000
"""With more calls than this, a violation is first sought among two or three calls."""

_Open = tuple[int, int, str, Any, Any]
"""A call that has begun but has no place yet: its end, number, kind, operand and new value."""


def check_depth_first(
    calls: Calls, model: Model, budget: Budget, steps_max: int | None = None
) -> Outcome:
    """Decide the calls by this search, or else by ``jit``, to which ``steps_max`` applies."""
    limits = Limits(budget, steps_max)
    return advance(_outcomes(calls, model, limits), limits, budget, steps_max)


def _outcomes(calls: Calls, model: Model, limits: Limits) -> Iterator[Outcome]:
    order = yield from _find_order(calls, model, limits)
    if order is not None and is_linearization(calls, order, model):
        yield Outcome(verdict=VALID, engine="jit", order=order, explored=len(order))
        return
    violation = contradiction(calls, model) if len(calls) > _LONG else None
    if violation is None:
        yield from jit_outcomes(calls, model, limits)
    else:
        yield violation


def _find_order(
    calls: Calls, model: Model, limits: Limits
) -> Generator[Outcome, None, tuple[int, ...] | None]:
    """Return the numbers of the completed calls in a linearization, or None if none was found."""
    completed = [call for call in calls if call.end != OPEN]
    if any(call.action[0] == "append" for call in completed):
        return None  # a wrong order of appends shows too late
    begins = [call.begin for call in completed] + [OPEN]
    rows = [
        (call.end, call.number, call.action[0], call.action[1], call.action[-1])
        for call in completed
    ]
    order: list[int] = []
    # Each choice has the length of ``order``, ``begun``, ``waiting`` and the untried updates.
    choices: list[tuple[int, int, list[_Open], list[_Open]]] = []
    failed: set[tuple[Any, ...]] = set()
    state = model.init()
    begun = 0  # the number of calls that are placed or waiting
    reached = 0  # the largest value of ``begun`` so far
    steps = 0
    steps_max = _STEPS_FIRST
    waiting: list[_Open] = []
    while steps < steps_max:
        steps += 1
        if steps % 1024 == 0 and (why := limits.budget.why()):
            yield Outcome(verdict=UNKNOWN, engine="jit", why=why)
        candidates, waiting = waiting, []
        # A call can come next if it began before the first waiting call ends.
        while candidates or begins[begun] < (waiting[0][0] if waiting else OPEN):
            if candidates:
                row = candidates.pop()
            else:
                row = rows[begun]
                begun += 1
            _, number, kind, operand, _ = row
            fitting_kind = "read" if operand == state else "not"
            if kind == fitting_kind:
                order.append(number)  # an observation that fits now never has to wait
            else:
                insort(waiting, row)
        if not waiting:
            return tuple(order)
        if begun > reached:
            reached = begun
            steps_max = min(_STEPS_FIRST + _STEPS_PER_CALL * reached, steps + _STUCK_MAX)
        situation = (begun, state, *waiting)
        updates = [] if situation in failed else _updates(waiting, state)
        if updates:
            failed.add(situation)  # it recurs only after all of its updates have been tried
            choices.append((len(order), begun, waiting, updates))
        if not choices:
            break
        length, begun, waiting, updates = choices[-1]
        update = updates.pop()
        if not updates:
            choices.pop()
        waiting = waiting.copy()
        waiting.remove(update)
        _, number, _, _, state = update
        order[length:] = [number]
    return None


def _updates(waiting: list[_Open], state: Any) -> list[_Open]:
    """Return the updates that can come next, with the most promising one last.

    The call that ends first needs its operand. If it is a write, a cas should use the state before.
    Of equal updates, the one that ends first is always the best.
    """
    urgent = waiting[0]
    _, _, urgent_kind, urgent_operand, _ = urgent
    helpful: dict[Any, _Open] = {}
    others: dict[Any, _Open] = {}
    for row in waiting:
        _, _, kind, operand, value = row
        if kind == "write" or (kind == "cas" and operand == state):
            if urgent_kind == "write":
                helps = kind == "cas"
            else:
                helps = row is urgent or value == urgent_operand
            group = helpful if helps else others
            group.setdefault((kind, value), row)
    return [*helpful.values(), *others.values()][::-1]
