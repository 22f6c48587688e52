"""Find a witness: one order of a key's operations that explains all results.

    {"key": "x",
     "order": [[0, "write 1"], [2, "write 4"], [5, "read 4"]],
     "uncertain": [{"op": 2, "process": 3, "what": "write 4", "begin": 2, "end": 4,
                    "begin_ns": 31, "end_ns": 34, "outcome": "info", "error": "timeout",
                    "needed": true}]}

``order`` identifies each operation by the index of its invocation.  It includes an indeterminate
operation only if a later result depends on it, and ``uncertain`` lists those operations.  If one is
``needed``, every order requires it, so the history is valid only if it took effect.

Some engines reach a verdict without constructing an order, in which case this module constructs
one.  Every order is verified before it is shown.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.chains import check_chains
from splitbrain.checkers.linearizable.classify import contradiction
from splitbrain.checkers.linearizable.explain import call_picture
from splitbrain.checkers.linearizable.longest_order import order_of
from splitbrain.checkers.linearizable.model import Model, State
from splitbrain.checkers.linearizable.prepare import Call, Calls, renumbered
from splitbrain.checkers.linearizable.wgl import check_wgl
from splitbrain.checkers.linearizable.zones import check_zones, zones_apply
from splitbrain.checkers.verdict import INVALID

UNCERTAIN_TRIED_MAX: Final = 20
"""The maximum number of indeterminate operations that are tested for being needed in every order."""
TRIED_STEPS: Final = 2_000
CONTAINER_CALLS_MAX: Final = 500
"""A container's order is not minimized if it has more calls than this.

Testing one indeterminate call copies the container at every later call.  The order is shown as the
engine built it, with the few indeterminate calls that the engine used.
"""


def witness(
    calls: Calls, model: Model, order: Sequence[int] | None, budget: Budget
) -> dict[str, Any] | None:
    """Return the witness of a linearizable key, or None if none is found within the budget.

    ``order`` is the order that the engine found, if any.
    """
    key = calls[0].invoke.key if calls else None
    order = order_of(calls, model, order, budget)
    if order is None:
        return None
    minimal_order = _minimal_order([calls[number] for number in order], model, budget)
    uncertain = {call.begin: call for call in minimal_order if call.crashed}.values()
    observed = _observed_crashed(calls, model) if uncertain else ()
    return {
        "key": key,
        "order": [[call.invoke.index, model.describe(call.action)] for call in minimal_order],
        "uncertain": [
            {
                **call_picture(call, model),
                "error": call.last.error,
                "needed": call.begin in observed
                or (i < UNCERTAIN_TRIED_MAX and _is_needed(call, calls, model, budget)),
            }
            for i, call in enumerate(uncertain)
        ],
    }


def _observed_crashed(calls: Calls, model: Model) -> set[int]:
    """Return the begins of the indeterminate updates that are the only origin of an observed value."""
    if model.family != "register":
        return set()
    fewer = renumbered(call for call in calls if call.action[0] != "not")
    outcome = (
        check_zones(fewer, model) if zones_apply(fewer, model) else check_chains(fewer, model)
    )
    return set() if outcome is None else {fewer[number].begin for number in outcome.needed}


def _minimal_order(order: list[Call], model: Model, budget: Budget) -> list[Call]:
    """Remove the indeterminate calls on which no later result depends.

    Only the current state is kept, because a state can be as large as the history.  Dropping a call
    can make an earlier one unnecessary, so the pass is repeated.  If the budget runs out, some
    unnecessary calls remain.
    """
    if model.family not in (None, "register", "lock") and len(order) > CONTAINER_CALLS_MAX:
        return order
    while any(call.crashed for call in order):
        state: State | None = model.init()
        kept: list[Call] = []
        for i, call in enumerate(order):
            if call.crashed and budget.exceeded():
                return kept + order[i:]
            after = model.step(state, call.action)
            assert after is not None, "the order was verified"
            following = (order[j] for j in range(i + 1, len(order)))
            if not call.crashed or not _accepts_without(state, after, following, model):
                kept.append(call)
                state = after
        if len(kept) == len(order):
            break
        order = kept
    return order


def _accepts_without(
    state: State | None, other: State | None, following: Iterable[Call], model: Model
) -> bool:
    """Return whether calls that are possible after ``other`` are also possible after ``state``."""
    for call in following:
        if state == other or state is None:
            break
        assert other is not None, "the order was verified"
        state, other = model.step(state, call.action), model.step(other, call.action)
    return state is not None


def _is_needed(call: Call, calls: Calls, model: Model, budget: Budget) -> bool:
    """Return whether the calls are known to have no linearization without this one."""
    if budget.exceeded():
        return False
    fewer = renumbered(
        other for other in calls if other.begin != call.begin or not other.crashed
    )
    if contradiction(fewer, model) is not None:
        return True
    return check_wgl(fewer, model, budget, TRIED_STEPS).verdict == INVALID
