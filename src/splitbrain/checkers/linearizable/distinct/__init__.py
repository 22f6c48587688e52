"""Decides queues, stacks, sets and locks in O(n log n) if no element is put in twice.

Then each result identifies the call on which it depends, and a few relations between the intervals of
calls decide.  Each module says which, and why they suffice.  An engine constructs a linearization, or
finds a few calls that have none.

Queues and stacks with a few repeated elements are reduced to that case (``repeated``).  Where calls of
unknown outcome leave a choice that only a search can make, the engine gives no answer.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.distinct.contents import Contradictory
from splitbrain.checkers.linearizable.distinct.locks import lock_order
from splitbrain.checkers.linearizable.distinct.queue import queue_order, unordered_order
from splitbrain.checkers.linearizable.distinct.repeated import Undecided, repeated_order
from splitbrain.checkers.linearizable.distinct.sets import set_order
from splitbrain.checkers.linearizable.distinct.stack import stack_order
from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.prepare import Call, Calls, Outcome
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID

ORDERS: Final[Mapping[str, Callable[[Calls], list[Call] | None]]] = {
    "queue": queue_order,
    "stack": stack_order,
    "unordered-queue": unordered_order,
    "set": set_order,
    "lock": lock_order,
}
"""By family of models: a linearization, or None for no answer; raises Contradictory."""
_CONTAINERS: Final = ("queue", "stack", "unordered-queue")


def check_distinct(
    calls: Calls, model: Model, budget: Budget | None = None, steps_max: int | None = None
) -> Outcome | None:
    """Decide the calls of an object that is empty at first; None if another engine must.

    Only repeated elements can use up ``budget`` or ``steps_max``.
    """
    order_of = ORDERS.get(model.family or "")
    if order_of is None or model.init() not in ((), frozenset()):
        return None
    try:
        order = order_of(calls)
        if order is None and model.family in _CONTAINERS:
            order = repeated_order(calls, order_of, budget or Budget(), steps_max)
    except Undecided as limit:
        return Outcome(verdict=UNKNOWN, engine="distinct", why=str(limit))
    except Contradictory as contradiction:
        blamed = tuple(sorted({call.number for call in contradiction.calls}))
        return Outcome(
            verdict=INVALID,
            engine="distinct",
            blamed=blamed,
            reason=contradiction.reason,
            explored=len(calls),
        )
    if order is None:
        return None
    return Outcome(
        verdict=VALID,
        engine="distinct",
        order=tuple([call.number for call in order]),
        needed=tuple(sorted(call.number for call in order if call.crashed)),
        explored=len(calls),
    )
