"""Decide queues, stacks, sets and locks in O(n log n) if no element is inserted twice.

With distinct elements, each result identifies the call on which it depends, and a few relations
between the intervals of calls decide the history.  Each module describes its relations and why they
are sufficient.  An engine either constructs a linearization or finds a few calls that have none.

Queues and stacks with a few repeated elements are reduced to the distinct case (``repeated``).  If
indeterminate calls leave a choice that only a search can make, the engine returns no result.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.distinct.contents import Contradictory
from splitbrain.checkers.linearizable.distinct.locks import lock_order
from splitbrain.checkers.linearizable.distinct.priority import priority_order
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
    "priority-queue": priority_order,
    "set": set_order,
    "lock": lock_order,
}
"""The engine for each model family.

It returns a linearization, returns None if it cannot decide, or raises Contradictory.
"""
_CONTAINERS: Final = ("queue", "stack", "unordered-queue")


def check_distinct(
    calls: Calls, model: Model, budget: Budget | None = None, steps_max: int | None = None
) -> Outcome | None:
    """Decide the calls on an initially empty object.  Return None if another engine is needed.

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
            reason=contradiction.reason.sentence(),
            conclusions=contradiction.reason.conclusions(),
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
