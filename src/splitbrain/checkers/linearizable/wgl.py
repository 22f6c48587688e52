"""The Wing, Gong and Lowe search for any model, with cache entries as small as the concurrency.

This is a depth-first search for a linearization.  It places one call after another, caches every
pair (set of placed calls, state), and backtracks when it reaches a pair that it has already
visited.  Three changes make it practical:

- **Window.**  All completed calls before the first unplaced one are placed.  A set is therefore
  stored
  as the position of that call plus a few bits after it, instead of one bit for every call in the
  history.  An entry needs O(concurrency) memory.
- **Counted crashes.**  Crashed calls with equal actions are interchangeable, so the set only counts
  how many of each action are placed.  An entry is skipped if an earlier one with the same set and
  state used no more calls of any action.
- **Step table.**  Each step of the model is computed only once.

A call that changes nothing, such as a read, is placed as soon as it is possible and without
branching, because placing it later is never easier.  A model can postpone crashed calls with
``is_needed_now``.

The calls of one client can overlap if its clock was too coarse (``coarse_clocks``), or if they are
the steps of a drain.  They are still placed in their original order.

Within the budget, the search is sound and complete for every model.  Its worst case is exponential
in the concurrency.  See Wing & Gong 1993, and Lowe, *Testing for linearizability*, Concurrency and
Computation 29(4), 2017.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cache
from itertools import accumulate
from types import MappingProxyType
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.dominance import Antichains, Counts
from splitbrain.checkers.linearizable.model import Action, Model, State, observing_kinds
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls, Limits, Outcome, advance
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID

BYTES_PER_ENTRY = 300
"""An upper estimate of the memory for one entry."""

STEPS_PER_BUDGET_CHECK = 64
"""The number of steps between budget checks."""

Node = tuple[int, int, State, int]
"""The first unplaced completed call, the placed bits after it, the state, and the crash counts."""


class _Search:
    def __init__(self, calls: Calls, model: Model, versions: Mapping[int, Any]) -> None:
        self.completed = [call for call in calls if not call.crashed]
        self.crashed: dict[Action, list[Call]] = {}
        for call in calls:
            if call.crashed:
                self.crashed.setdefault(call.action, []).append(call)
        self.counts = Counts(len(self.crashed))
        self.step = cache(model.step)
        self.observing_kinds = observing_kinds(model)
        self.is_needed_now = getattr(model, "is_needed_now", None)
        self.latest_horizon = -1
        """The latest event before which all calls that had ended were placed."""
        self.previous_of_client = _overlapping_predecessors(self.completed)
        self.versions = [versions.get(call.number) for call in self.completed]
        self.sorted_versions = sorted(versions.values())
        versioned = (version is not None for version in self.versions)
        self.versions_before = list(accumulate(versioned, initial=0)) if versions else []

    def window(self, node: Node) -> tuple[list[int], int]:
        """Return the completed calls that may come next, and the earliest end of any unplaced call."""
        base, bits, _, _ = node
        horizon = OPEN
        unplaced: list[int] = []
        for position in range(base, len(self.completed)):
            call = self.completed[position]
            if call.begin > horizon:
                break
            if position == base or not bits >> (position - base - 1) & 1:
                unplaced.append(position)
                horizon = min(horizon, call.end)
        self.latest_horizon = max(self.latest_horizon, horizon)
        ready = [position for position in unplaced if self.completed[position].begin < horizon]
        if self.previous_of_client:
            waiting = set(unplaced)
            ready = [
                position
                for position in ready
                if self.previous_of_client.get(position) not in waiting
            ]
        if self.sorted_versions:
            following = self.next_version(base, bits)
            ready = [
                position for position in ready if self.versions[position] in (None, following)
            ]
        return ready, horizon

    def next_version(self, base: int, bits: int) -> Any:
        """Return the lowest version of the unplaced calls, or None if none of them has a version."""
        placed = self.versions_before[base]
        for position in range(base + 1, base + 1 + bits.bit_length()):
            if bits >> (position - base - 1) & 1 and self.versions[position] is not None:
                placed += 1
        return self.sorted_versions[placed] if placed < len(self.sorted_versions) else None

    def place(self, node: Node, position: int, state: State) -> Node:
        base, bits, _, used = node
        if position != base:
            return base, bits | 1 << (position - base - 1), state, used
        base += 1
        while bits & 1:
            base, bits = base + 1, bits >> 1
        return base, bits >> 1, state, used

    def successors(self, node: Node) -> Iterator[tuple[Node, int]]:
        """Yield the next nodes, best first, each with the number of the call that leads to it."""
        _, _, state, used = node
        ready, horizon = self.window(node)
        for position in ready:
            action = self.completed[position].action
            if action[0] in self.observing_kinds and self.step(state, action) == state:
                yield self.place(node, position, state), self.completed[position].number
                return
        ready.sort(key=lambda position: self.completed[position].end)
        for position in ready:
            new_state = self.step(state, self.completed[position].action)
            if new_state is not None:
                yield self.place(node, position, new_state), self.completed[position].number
        for action_number, (action, same_calls) in enumerate(self.crashed.items()):
            used_count = self.counts.get(used, action_number)
            can_begin = used_count < len(same_calls) and same_calls[used_count].begin <= horizon
            if can_begin and self.is_needed_now is not None:
                next_actions = (self.completed[position].action for position in ready)
                can_begin = self.is_needed_now(state, action, next_actions)
            new_state = self.step(state, action) if can_begin else None
            if new_state is not None and new_state != state:
                new_node = (*node[:2], new_state, self.counts.add(used, action_number))
                yield new_node, same_calls[used_count].number


def _overlapping_predecessors(completed: list[Call]) -> dict[int, int]:
    """Map each call that overlaps with its client's previous call to the position of that call."""
    predecessors: dict[int, int] = {}
    last_of_client: dict[int, int] = {}
    for position, call in enumerate(completed):
        previous = last_of_client.get(call.invoke.process)
        if previous is not None and completed[previous].end > call.begin:
            predecessors[position] = previous
        last_of_client[call.invoke.process] = position
    return predecessors


def check_wgl(
    calls: Calls,
    model: Model,
    budget: Budget,
    steps_max: int | None = None,
    *,
    versions: Mapping[int, Any] = MappingProxyType({}),
) -> Outcome:
    """Decide the calls by depth-first search.

    ``steps_max`` limits the number of steps.  If ``versions`` maps the numbers of completed calls
    to versions, only linearizations in version order count.  ``blamed`` is then the first call that
    none of them includes.
    """
    limits = Limits(budget, steps_max)
    return advance(_outcomes(calls, model, versions, limits), limits, budget, steps_max)


def _outcomes(
    calls: Calls, model: Model, versions: Mapping[int, Any], limits: Limits
) -> Iterator[Outcome]:
    search = _Search(calls, model, versions)
    goal = len(search.completed)
    visited: Antichains[tuple[int, int, State]] = Antichains(search.counts)
    entries_max = limits.budget.bytes_max // BYTES_PER_ENTRY
    root: Node = (0, 0, model.init(), 0)
    stack = [(-1, root, search.successors(root))]
    explored = next_check = farthest = 0
    while stack:
        _, node, successors = stack[-1]
        if node[0] == goal:
            order = tuple(number for number, _, _ in stack[1:])
            needed = tuple(sorted(number for number in order if calls[number].crashed))
            yield Outcome(
                verdict=VALID, engine="wgl", order=order, needed=needed, explored=explored
            )
            return
        for successor, number in successors:
            explored += 1
            if visited.insert(successor[:3], successor[3]):
                farthest = max(farthest, successor[0])
                stack.append((number, successor, search.successors(successor)))
                break
            if explored >= next_check + STEPS_PER_BUDGET_CHECK:
                break
        else:
            stack.pop()
        why = None
        if explored >= next_check:
            next_check, why = explored + STEPS_PER_BUDGET_CHECK, limits.budget.why()
        if why is None and limits.steps_max is not None and explored > limits.steps_max:
            why = "steps"
        if why is None and visited.size > entries_max:
            why = "memory"
        if why is not None:
            yield Outcome(verdict=UNKNOWN, engine="wgl", explored=explored, why=why)
    blamed = (search.completed[farthest].number,) if versions else ()
    failed = next(call.number for call in search.completed if call.end == search.latest_horizon)
    yield Outcome(
        verdict=INVALID, engine="wgl", blamed=blamed, failed_at=failed, explored=explored
    )
