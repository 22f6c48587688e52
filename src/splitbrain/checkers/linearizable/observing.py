"""Determine whether any call could have contradicted the model.

Calls that succeed in every state, such as plain writes, are linearizable whatever the system did with
them. A history of only such calls is therefore no evidence for a valid verdict.
"""

from __future__ import annotations

from typing import Final

from splitbrain.checkers.linearizable.model import (
    Action,
    Model,
    observing_kinds,
)
from splitbrain.checkers.linearizable.prepare import Calls
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.errors import RequestError

PROBED_MAX: Final = 1_000


def observes_state(calls: Calls, model: Model) -> bool:
    """Return whether the result of any completed call could have contradicted the model."""
    actions = (call.action for call in calls if not call.crashed)
    observes = getattr(model, "observes", None)
    if observes is not None:
        return any(map(observes, actions))
    try:
        return _custom_model_observes(list(actions), model)
    # The model rejects an action in some state, so the action depends on the state
    except RequestError:
        return True


def _custom_model_observes(actions: list[Action], model: Model) -> bool:
    """Try each action in the initial state, after the earlier actions, and after itself."""
    kinds = observing_kinds(model)
    if any(action[0] in kinds for action in actions):
        return True
    state = first = model.init()
    for action in actions[:PROBED_MAX]:
        after = model.step(state, action)
        after_first = model.step(first, action)
        if after is None or after_first is None or model.step(after, action) is None:
            return True
        if (after, after_first) == (state, first) and _has_result(action, nil_counts=True):
            return True  # a read that is not declared as observing
        state = after
    return any(_has_result(action, nil_counts=False) for action in actions[PROBED_MAX:])


def _has_result(action: Action, *, nil_counts: bool) -> bool:
    if len(action) != 3:  # not (function, argument, result), so it may hold a result anywhere
        return True
    _, value, result = action
    if value is None and result is None:
        return nil_counts
    return result is not ANY and result is not None and result != value
