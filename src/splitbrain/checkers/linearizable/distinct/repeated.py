"""Decide queues and stacks in which a few elements were inserted repeatedly, as retries do.

A *matching* assigns each take of a repeated element to the put whose copy it returned, and marks
the puts that no completed take returned.  It makes all elements distinct, and the history is
linearizable if and only if it is linearizable under some matching.

A SAT solver proposes matchings.  If one fails, the engine for distinct elements finds the few pairs
that are responsible, and the solver never proposes them together again.  This is sound because a
linearization stays valid when an element's put and take are removed, so pairs that fail alone also
fail together with any others.  Independent retries therefore add to the work instead of multiplying
it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import combinations, zip_longest
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.distinct.contents import Contradictory, origin
from splitbrain.checkers.linearizable.prepare import Call, Calls
from splitbrain.checkers.linearizable.reasons import Reason
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.checkers.result_text import show

PAIRS_MAX: Final = 400
"""An element with more (put, take) pairs than this is left to the general search."""
CONFLICTS_MAX: Final = 20_000
"""The limit for one call of the solver, which cannot be interrupted."""
SPARSE_SHARE: Final = 3 / 4
DENSE_SHARE: Final = 1 / 32
"""The fractions of the CPU time to use if few, or most, calls involve repeated elements.

The general search gets the rest.
"""
NAMED_MAX: Final = 3

OrderOf = Callable[[Calls], list[Call] | None]


class Undecided(Exception):
    """Raised when the time or the steps are used up.  The argument names the limit."""


class _CannotDecide(Exception):
    """Raised when the engine for distinct elements cannot decide."""


class _Copy(msgspec.Struct, frozen=True):
    """One of several equal elements, identified by the number of its put."""

    value: Any
    put: int

    def __str__(self) -> str:
        return show(self.value)


class _Pair(NamedTuple):
    """A put, and the completed take that returned its element if there is one."""

    value: Any
    calls: Sequence[Call]


class _Repeated(NamedTuple):
    puts: list[Call]
    takes: list[Call]


def repeated_order(
    calls: Calls, order_of: OrderOf, budget: Budget, steps_max: int | None
) -> list[Call] | None:
    """Return a linearization, or None if no element is repeated or another engine is needed.

    Raises:
        Contradictory: there is no linearization.
        Undecided: the budget or the steps were used up.
    """
    repeated = _repeated_elements(calls)
    if not repeated:
        return None
    for value, element in repeated.items():
        _check_count(value, element)
    numbers = {
        call.number for element in repeated.values() for side in element for call in side
    }
    share = SPARSE_SHARE if 2 * len(numbers) <= len(calls) else DENSE_SHARE
    search = _Search(
        [call for call in calls if call.number not in numbers],
        order_of,
        budget.effort(budget.remaining_cpu_s() * (share if steps_max is None else 1 / 2)),
        steps_max,
    )
    try:
        if any(len(puts) * (len(takes) + 1) > PAIRS_MAX for puts, takes in repeated.values()):
            order_of(search.others)  # a contradiction among the other calls still counts
            return None
        return search.run(repeated)
    except _CannotDecide:
        return None


def _repeated_elements(calls: Calls) -> dict[Any, _Repeated]:
    elements: dict[Any, _Repeated] = {}
    for call in calls:
        if call.action[1] is not None:
            elements.setdefault(call.action[1], _Repeated([], [])).puts.append(call)
    elements = {value: element for value, element in elements.items() if len(element.puts) > 1}
    for call in calls:
        if call.action[1] is None and call.action[2] in elements:
            elements[call.action[2]].takes.append(call)
    return elements


def _check_count(value: Any, element: _Repeated) -> None:
    """Check that the takes of an element never outnumber the puts that had begun."""
    takes = sorted(element.takes, key=lambda call: call.end)
    for count, take in enumerate(takes):
        if count == len(element.puts) or take.end < element.puts[count].begin:
            text = Reason(
                f"{show(value)} was removed ", origin(take), " before it was inserted"
            )
            if count:
                text = Reason(
                    f"{show(value)} was removed {count + 1} times, most recently ",
                    origin(take),
                    ", but by then it had been inserted at most "
                    f"{'once' if count == 1 else f'{count} times'}",
                )
            raise Contradictory(text, *element.puts[: count + 1], *takes[: count + 1])


class _Search:
    """Tries matchings in combination with ``others``, the calls that involve no repeated element."""

    def __init__(
        self, others: list[Call], order_of: OrderOf, budget: Budget, steps_max: int | None
    ) -> None:
        self.others, self.order_of = others, order_of
        self.other_by_number = {call.number: call for call in others}
        self.unknown_takes = [call for call in others if call.action[1:] == (None, ANY)]
        self.budget, self.steps_max, self.steps = budget, steps_max, 0
        self.pairs: dict[int, _Pair] = {}
        """The candidate pairs, by solver variable."""

    def run(self, repeated: dict[Any, _Repeated]) -> list[Call]:
        from pysat.solvers import Solver

        failures: list[tuple[list[int], Contradictory]] = []
        with Solver(name="glucose4") as solver:
            likely: set[int] = set()
            for value, element in repeated.items():
                solver.append_formula(list(self._clauses(value, element, likely)))
            solver.set_phases([n if n in likely else -n for n in self.pairs])
            while True:
                solver.conf_budget(CONFLICTS_MAX)
                is_solved = solver.solve_limited()
                if is_solved is None:
                    raise _CannotDecide
                if not is_solved:
                    raise self._summary(failures, repeated)
                matching = [literal for literal in solver.get_model() if literal > 0]
                result = self._attempt(matching, self.others)
                if not isinstance(result, Contradictory):
                    return result
                at_fault, contradiction = self._at_fault(matching, result)
                if not at_fault:
                    raise contradiction
                failures.append((at_fault, contradiction))
                solver.add_clause([-variable for variable in at_fault])

    def _clauses(self, value: Any, element: _Repeated, likely: set[int]) -> Iterator[list[int]]:
        """Yield clauses that put each call in exactly one pair.  Add the best guesses to ``likely``."""
        puts, takes = element
        certain_first = sorted(puts, key=lambda put: put.crashed)
        returned = sorted(certain_first[: len(takes)], key=lambda put: put.number)
        guess = {put.number: take for put, take in zip_longest(returned, takes)}
        variables: dict[int, list[int]] = {call.number: [] for call in puts + takes}
        for put in puts:
            for take in [*(take for take in takes if put.begin < take.end), None]:
                variable, copy = len(self.pairs) + 1, _Copy(value, put.number)
                calls = [replace(put, action=(put.action[0], copy, ANY))]
                if take is not None:
                    calls.append(replace(take, action=(take.action[0], None, copy)))
                self.pairs[variable] = _Pair(value, calls)
                for call in calls:
                    variables[call.number].append(variable)
                if guess.get(put.number) is take:
                    likely.add(variable)
        for choices in variables.values():
            yield choices
            yield from ([-one, -other] for one, other in combinations(choices, 2))

    def _attempt(
        self, matching: Iterable[int], others: Iterable[Call]
    ) -> list[Call] | Contradictory:
        calls = [*others, *(call for n in matching for call in self.pairs[n].calls)]
        why = self.budget.why()
        if why is not None or (self.steps_max is not None and self.steps > self.steps_max):
            raise Undecided(why or "steps")
        self.steps += len(calls)
        try:
            order = self.order_of(sorted(calls, key=lambda call: call.number))
        except Contradictory as contradiction:
            return contradiction
        if order is None:
            raise _CannotDecide
        return order

    def _at_fault(
        self, matching: list[int], contradiction: Contradictory
    ) -> tuple[list[int], Contradictory]:
        """Return a few pairs of a failed matching that also fail alone, and their contradiction."""
        blamed = {call.number for call in contradiction.calls}
        suspects = [n for n in matching if self.pairs[n].calls[0].number in blamed]
        few = (
            blamed.union(call.number for call in self.unknown_takes)
            & self.other_by_number.keys()
        )
        if isinstance(
            self._attempt(suspects, map(self.other_by_number.__getitem__, few)), Contradictory
        ):
            return suspects, contradiction
        # Elements that the contradiction does not name have used up the indeterminate takes.
        candidates = suspects + [n for n in matching if n not in suspects]
        at_fault: list[int] = []
        while not isinstance(result := self._attempt(at_fault, self.others), Contradictory):
            low, high = 0, len(candidates)
            while high - low > 1:
                middle = (low + high) // 2
                shorter = self._attempt(at_fault + candidates[:middle], self.others)
                low, high = (
                    (low, middle) if isinstance(shorter, Contradictory) else (middle, high)
                )
            at_fault.append(candidates[low])
            candidates = candidates[:low]
        return at_fault, result

    def _summary(
        self,
        failures: Sequence[tuple[list[int], Contradictory]],
        repeated: dict[Any, _Repeated],
    ) -> Contradictory:
        """Build the contradiction for the case that every matching fails.

        Earlier failures may concern elements for which a matching has since been found.  The
        relevant failures are those connected to the last one through shared elements.
        """
        values_of = [{self.pairs[n].value for n in at_fault} for at_fault, _ in failures]
        values, size = set(values_of[-1]), 0
        while size < len(values):
            size = len(values)
            values.update(*(other for other in values_of if other & values))
        causes = [
            cause
            for (_, cause), other in zip(failures, values_of, strict=True)
            if other & values
        ]
        names = [show(value) for value in repeated if value in values]
        listed = ", ".join(names[:NAMED_MAX])
        if len(names) > NAMED_MAX:
            listed += ", ..."
        return Contradictory(
            causes[0].reason.adding(
                f"{listed} {'was' if len(names) == 1 else 'were'} inserted "
                "more than once, but no other choice among the copies works either"
            ),
            *(call for cause in causes for call in cause.calls),
            *(call for value in values for side in repeated[value] for call in side),
        )
