"""Whether a model accepts a sequence of actions, in linear time for the bundled containers.

A model's states are immutable, so each step of a queue copies all its elements.  To verify one order
no earlier state is needed, and a mutable container does the same work in O(1) a step.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from splitbrain.checkers.linearizable.model import Action, Model, State
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.history.history import freeze


def accepts(model: Model, actions: Sequence[Action]) -> bool:
    """Whether the actions are possible in this order, from the model's initial state."""
    if not actions:
        return True
    replay = _REPLAYS.get(model.family or "")
    if replay is not None and model.init() in ((), frozenset()):
        return replay(actions)
    return steps_accept(model, actions)


def steps_accept(model: Model, actions: Sequence[Action]) -> bool:
    """The definition of ``accepts``."""
    state: State | None = model.init()
    for action in actions:
        state = model.step(state, action)
        if state is None:
            return False
    return True


def _sequence_accepts(take: Callable[[deque[Any]], Any], actions: Sequence[Action]) -> bool:
    elements: deque[Any] = deque()
    for _, element, result in actions:
        if element is not None:
            elements.append(element)
            continue
        taken = take(elements) if elements else None
        if result is not ANY and result != taken:
            return False
    return True


def _bag_accepts(actions: Sequence[Action]) -> bool:
    """A known take returns the newest equal element, which leaves the oldest to unknown takes."""
    puts: dict[Any, list[int]] = {}
    reserved: set[int] = set()
    for position, (_, element, result) in enumerate(actions):
        if element is not None:
            puts.setdefault(element, []).append(position)
        elif result is not None and result is not ANY:
            if not puts.get(result):
                return False
            reserved.add(puts[result].pop())
    size = spare = 0
    for position, (_, element, result) in enumerate(actions):
        if element is not None:
            size, spare = size + 1, spare + (position not in reserved)
        elif size and (result is None or (result is ANY and not spare)):
            return False
        elif size:
            size, spare = size - 1, spare - (result is ANY)
    return True


def _set_accepts(actions: Sequence[Action]) -> bool:
    elements: set[Any] = set()
    for f, element, result in actions:
        expected = elements if f == "read" else freeze((element in elements) != (f == "add"))
        if result is not ANY and result != expected:
            return False
        if f == "add":
            elements.add(element)
        elif f == "remove":
            elements.discard(element)
    return True


_REPLAYS: Final[Mapping[str, Callable[[Sequence[Action]], bool]]] = {
    "queue": partial(_sequence_accepts, deque.popleft),
    "stack": partial(_sequence_accepts, deque.pop),
    "unordered-queue": _bag_accepts,
    "set": _set_accepts,
}
"""By family, for a container that is empty at first."""
