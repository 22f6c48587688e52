"""Finds states in which a linearizable register may end, without another search.

``split.keys`` accepts a later read of such a state without a check. Each state must therefore end a
real linearization, whereas omitting one only causes the key to be checked again.
"""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.prepare import OPEN, Calls, Outcome
from splitbrain.checkers.linearizable.zones import zones_order

_CALLS_MAX = 32
"""Earlier calls than these last ones can rarely move to the end."""


def final_states(calls: Calls, model: Model, outcome: Outcome) -> tuple[Any, ...]:
    """Return the final states of some linearizations of valid calls. There may be others.

    A write and the calls up to the next write do not depend on the earlier state, and no later call
    depends on them. They can move to the end unless one ended before a later call began.
    """
    order = outcome.order
    if order is None and outcome.engine == "zones":
        order = zones_order(calls, model)
    if order is None:
        return ()
    states = []
    stop = len(order)
    first_end = OPEN  # among order[start:stop]
    last_begin = -1  # among order[start:]
    later_begin = -1  # the last begin among order[stop:]
    for start in reversed(range(max(0, len(order) - _CALLS_MAX), len(order))):
        call = calls[order[start]]
        first_end = min(first_end, call.end)
        last_begin = max(last_begin, call.begin)
        if call.action[0] == "write":
            if first_end > later_begin:
                states.append(_state_after(calls, order[start:stop], model))
            stop = start
            first_end = OPEN
            later_begin = last_begin
    if not states:
        states.append(_state_after(calls, order, model))
    return tuple(states)


def _state_after(calls: Calls, order: tuple[int, ...], model: Model) -> Any:
    state = model.init()
    for number in order:
        state = model.step(state, calls[number].action)
    return state
