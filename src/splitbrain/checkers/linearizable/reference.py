"""The reference engine, which tries every linear extension of the real-time order.

A linearization is an order of calls that respects real time, contains every completed call, and is
accepted by the model.  The search appends one possible call after another.  It memoizes each pair
(calls placed, state), because two paths with the same calls and the same state have the same
continuations.  Its cost is exponential in the number of concurrent calls.  It is the test oracle
for all other engines, and is available as ``--engine reference``.

Wing & Gong, *Testing and verifying concurrent objects* (1993); memoization by Lowe (2017).
"""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.prepare import (
    OPEN,
    Calls,
    Outcome,
    drain_steps,
    events_of,
)
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID

BYTES_PER_STATE = 400
"""An upper estimate of the memory for one pair."""


def check_reference(
    calls: Calls, model: Model, budget: Budget, steps_max: int | None = None
) -> Outcome:
    """Decide the calls by trying every order.  ``steps_max`` limits the number of pairs."""
    ended_mask, predecessors = 0, []
    for is_end, call in events_of(calls):
        if is_end:
            ended_mask |= 1 << call.number
        else:
            predecessors.append(ended_mask)
    for earlier, later in drain_steps(calls):
        predecessors[later.number] |= 1 << earlier.number
    completed = sum(1 << call.number for call in calls if not call.crashed)
    steps = OPEN if steps_max is None else steps_max
    bounds = (("memory", budget.bytes_max // BYTES_PER_STATE), ("steps", steps))

    def ready_calls(placed: int) -> Iterator[int]:
        for number, predecessor_mask in enumerate(predecessors):
            if not placed >> number & 1 and predecessor_mask & ~placed == 0:
                yield number

    start = (0, model.init())
    visited = {start}
    stack = [(-1, start, ready_calls(0))]
    while stack:
        _, (placed, state), candidates = stack[-1]
        if placed & completed == completed:
            order = tuple(number for number, _, _ in stack[1:])
            needed = tuple(n for n in order if calls[n].crashed)
            return Outcome(
                verdict=VALID,
                engine="reference",
                order=order,
                needed=needed,
                explored=len(visited),
            )
        for number in candidates:
            after = model.step(state, calls[number].action)
            node = (placed | 1 << number, after)
            if after is not None and node not in visited:
                visited.add(node)
                stack.append((number, node, ready_calls(node[0])))
                break
        else:
            stack.pop()
        why = next((name for name, limit in bounds if len(visited) > limit), None)
        why = budget.why() if why is None and len(visited) % 64 == 0 else why
        if why is not None:
            return Outcome(verdict=UNKNOWN, engine="reference", explored=len(visited), why=why)
    return Outcome(verdict=INVALID, engine="reference", explored=len(visited))
