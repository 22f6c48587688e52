"""Check histories whose clock is too coarse to order all events.

If a client ends one operation and begins the next within one clock tick, both overlap with whatever
other clients did in that tick, but not with each other.  No single order of events expresses this:

    clock   5 ms            6 ms
    p0      write 1 -||- write 2 --            write 1 may come after read 2, and read 1 after write
        2,
    p1      ---- read 2 -||- read 1 --         but not both

The history given to this module therefore lets operations overlap wherever the clock allows it.
``wgl`` looks for a linearization of each key that preserves the order of each client's operations.
If every key has one, it remains to find a single order of events that is consistent with all of
them, because clients use several keys.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Any

import numpy as np

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.components import Ints, strong_components
from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.prepare import Call, calls_of
from splitbrain.checkers.linearizable.wgl import check_wgl
from splitbrain.checkers.verdict import UNKNOWN, VALID
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS


def decide_instants(history: History, model: Model, budget: Budget) -> tuple[str, Any]:
    """Decide whether some order of events explains a history.

    Returns the verdict, and the key that has no linearization if there is one.

    Args:
        history: a history in which operations overlap wherever they may have overlapped.
    """
    orders = []
    for key, part in sorted(model.split(history).items(), key=lambda item: len(item[1])):
        calls = calls_of(part, model)
        outcome = check_wgl(calls, model, budget)
        if outcome.verdict != VALID:
            return outcome.verdict, key
        orders.append([calls[number] for number in outcome.order or ()])
    return (VALID if _fit_together(history, orders) else UNKNOWN), None


def _fit_together(history: History, orders: Iterable[Sequence[Call]]) -> bool:
    """Return whether some order of events is consistent with the linearizations of all keys.

    The vertices of the graph are the events, the linearization points, and separators between
    ticks.
    """
    edges, times = _edges_of_time(history)
    for calls in orders:
        latest = 0
        for call in calls:
            point, latest = len(times), max(latest, call.begin)
            times.append(latest)
            edges.append((call.begin, point))
            if not call.crashed:
                edges.append((point, call.end))
        edges += pairwise(range(len(times) - len(calls), len(times)))
    source, target = np.array(edges, np.int64).reshape(-1, 2).T
    components: Ints = strong_components(len(times), source, target, np.array(times))
    return int(components.max(initial=-1)) < 0


def _edges_of_time(history: History) -> tuple[list[tuple[int, int]], list[int]]:
    """Return the edges between each client's events and between ticks, and each vertex's time.

    An invocation follows a completion only where a new tick begins.
    """
    edges: list[tuple[int, int]] = []
    times = list(range(len(history)))
    last_event: dict[int, int] = {}
    for invoke, completion in history.invocations():
        if invoke.process in last_event:
            edges.append((last_event[invoke.process], invoke.index))
        last_event[invoke.process] = invoke.index
        if completion is not None:
            edges.append((invoke.index, completion.index))
            last_event[invoke.process] = completion.index
    separator, after_completion, tick = -1, False, list[int]()
    for op in history:
        if op.process == NEMESIS:
            continue
        if op.type == "invoke" and after_completion:
            separator = len(times)
            times.append(op.index)
            edges += [(index, separator) for index in tick]
            tick = []
        after_completion = op.type != "invoke"
        tick.append(op.index)
        if separator >= 0:
            edges.append((separator, op.index))
    return edges, times
