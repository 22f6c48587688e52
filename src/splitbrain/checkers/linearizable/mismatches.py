"""Order the chains of a register so that every failed cas finds a value other than its own.

A *mismatch*, the action ``("not", v)``, takes effect as soon as real time and the state allow it.
The chains take effect as late as possible, which keeps the most writes in reserve.  If a mismatch
would end before the next chain replaces v, another chain or a crashed update replaces v instead.

This is a greedy guess without backtracking.  It can only prove calls valid, and every call is
checked against the model and real time as it is added.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from itertools import islice
from typing import Final

from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls, soonest_ends
from splitbrain.checkers.linearizable.zones import Cluster

_CANDIDATES_MAX: Final = 500
"""The number of chains that are considered as replacements for the next one."""

Chain = tuple[Cluster, Calls]


def order_with_mismatches(
    chains: Sequence[Chain], mismatches: Calls, spares: Calls, model: Model
) -> list[Call] | None:
    """Return a linearization, or None if none was found.

    Args:
        chains: chains whose zones do not conflict, starting with that of the initial value.
        spares: the crashed updates that are in no chain.
    """
    order = _Order(chains[1:], mismatches, spares, model)
    calls: Calls | None = chains[0][1]
    while calls is not None:
        if not order.extend(calls):
            return None
        calls = order.next_calls()
    return None if order.waiting or order.chains else order.calls


class _Order:
    """The beginning of a linearization.

    Attributes:
        chains: the remaining chains, of which the last finishes first.
        waiting: the mismatches that have begun, and whose value is the current state.
        deadline: the first end among those.
    """

    def __init__(
        self, chains: Sequence[Chain], mismatches: Calls, spares: Calls, model: Model
    ) -> None:
        self.model = model
        self.state = model.init()
        self.chains = sorted(chains, key=lambda chain: -chain[0].finish)
        self.mismatches = deque(mismatches)
        self.spares = list(spares)
        self.calls: list[Call] = []
        self.waiting: list[Call] = []
        self.deadline = OPEN
        self.last_begin = -OPEN

    def extend(self, calls: Calls) -> bool:
        """Add the calls and all mismatches that fit around them.  Return whether that is possible."""
        finish = self.chains[-1][0].finish if self.chains else OPEN
        for call, first_to_end in zip(calls, soonest_ends(calls), strict=True):
            if not (self._add_mismatches(min(finish, first_to_end.end)) and self._add(call)):
                return False
        return self._add_mismatches(finish)

    def _add(self, call: Call) -> bool:
        self.calls.append(call)
        self.state = self.model.step(self.state, call.action)
        self.last_begin = max(self.last_begin, call.begin)
        return self.state is not None and self.last_begin <= call.end

    def _add_mismatches(self, first_end: int) -> bool:
        """Add the mismatches that fit now, given the first end among the other remaining calls."""
        if self.waiting and self.waiting[0].action[1] != self.state:
            self.mismatches.extendleft(reversed(self.waiting))
            self.waiting = []
            self.deadline = OPEN
        while self.mismatches and self.mismatches[0].begin <= min(first_end, self.deadline):
            call = self.mismatches.popleft()
            if call.action[1] == self.state:
                self.waiting.append(call)
                self.deadline = min(self.deadline, call.end)
            elif not self._add(call):
                return False
        return True

    def next_calls(self) -> Calls | None:
        """Remove and return the next chain, or a crashed update.  Return None if none can follow."""
        candidates = islice(reversed(self.chains), _CANDIDATES_MAX)
        for back, (cluster, calls) in enumerate(candidates, 1):
            if len(self.chains) == 1:
                can_be_next = True
            else:
                # Of the other chains, this one finishes first.
                rival, _ = self.chains[-2 if back == 1 else -1]
                can_be_next = cluster.start <= rival.finish
            if can_be_next and calls[0].begin <= self.deadline:
                del self.chains[-back]
                return calls
        if not self.waiting:
            return None
        for position, spare in enumerate(self.spares):
            if spare.begin > self.deadline:
                break
            if self.model.step(self.state, spare.action) not in (None, self.state):
                return [self.spares.pop(position)]
        return None
