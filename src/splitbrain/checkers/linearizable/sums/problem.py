"""The calls on a counter, divided into those that reveal the sum and the adds that do not."""

from __future__ import annotations

from operator import attrgetter

import msgspec

from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.objects.counter import Counter
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls
from splitbrain.checkers.linearizable.reasons import Reason
from splitbrain.checkers.linearizable.sequential_object import ANY


class Add(msgspec.Struct, frozen=True, gc=False):
    """An add that did not return the sum."""

    begin: int
    end: int
    amount: int
    call: Call


class ObservedSum(msgspec.Struct, frozen=True, gc=False):
    """A read, or an add that returned the sum, with the sums just before and after it."""

    begin: int
    end: int
    before: int
    after: int
    call: Call

    def text(self) -> Reason:
        """Describe the call as a clause that ends with its time."""
        f, amount, _ = self.call.action
        what = f"read {self.after}" if f == "read" else f"added {amount} and got {self.after}"
        return Reason(f"process {self.call.invoke.process} {what}", self.call.last)

    def as_add(self) -> Add:
        """Return the call without its result."""
        return Add(self.begin, self.end, self.after - self.before, self.call)


class SumProblem(msgspec.Struct, frozen=True):
    """The initial sum and the calls.  Both lists are ordered by ``begin``."""

    initial: int
    observations: list[ObservedSum]
    adds: list[Add]

    def changes(self) -> list[Add]:
        """Return all adds, including those that returned the sum."""
        return self.adds + [
            observation.as_add()
            for observation in self.observations
            if observation.before != observation.after
        ]

    def direction(self) -> int:
        """Return 1 if the sum never falls, -1 if it only falls, and otherwise 0."""
        amounts = [add.amount for add in self.changes()]
        if min(amounts, default=0) >= 0:
            return 1
        return -1 if max(amounts) <= 0 else 0

    def window(self, center: ObservedSum, size: int) -> SumProblem:
        """Keep only the results of ``size`` observations on each side of ``center``.

        Every linearization of the whole is one of the window.  Adds that precede all remaining
        observations become part of the initial sum, and those that follow all of them are omitted.
        """
        position = self.observations.index(center)
        start, stop = max(0, position - size), position + size + 1
        kept = self.observations[start:stop]
        others = (*self.observations[:start], *self.observations[stop:])
        adds = self.adds + [
            observation.as_add()
            for observation in others
            if observation.before != observation.after
        ]
        begin, end = kept[0].begin, max(observation.end for observation in kept)
        initial = self.initial + sum(add.amount for add in adds if add.end < begin)
        overlapping = [add for add in adds if add.end > begin and add.begin < end]
        return SumProblem(initial, kept, sorted(overlapping, key=attrgetter("begin")))


def problem_of(calls: Calls, model: Model) -> SumProblem | None:
    """Return the problem, or None if this is another model or a number is not an integer.

    The sum of floating-point numbers depends on their order.
    """
    if type(model) is not Counter:
        return None
    initial = model.init()
    if type(initial) is not int:
        return None
    problem = SumProblem(initial, [], [])
    for call in calls:
        f, amount, result = call.action
        if f == "read":
            amount = 0
            result = 0 if result is None else result
        if type(amount) is not int:
            return None
        if type(result) is int:
            problem.observations.append(
                ObservedSum(call.begin, call.end, result - amount, result, call)
            )
        elif result is not ANY:
            return None
        elif amount or call.end != OPEN:
            problem.adds.append(Add(call.begin, call.end, amount, call))
    return problem
