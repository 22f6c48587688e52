"""Decides whether the reads of one lease have a linearization.

The keys of a lease only grow, except that its revocation removes the attached ones. A read therefore
has at most two *places* in the sequence of states: before the revocation, and after it. The reads on
one side are ordered by inclusion. Each read takes effect after the writes that it returned began, and
before the writes that it missed were acknowledged.

Any contradiction among these constraints involves at most two reads. Most reads have a single place,
so one pass compares them. Choosing a place for the others is an instance of 2-SAT: if the consequences
of a choice do not contradict each other, that choice never has to be undone.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from operator import attrgetter
from typing import Any, Final, NamedTuple

import msgspec

from splitbrain.history.op import Op

BEGIN: Final = attrgetter("invoke.index")
DEADLINE: Final = attrgetter("deadline")


class Call(msgspec.Struct, frozen=True, eq=False):
    """An operation that took effect, or may have.

    Attributes:
        last: the completion, or the invocation if there is none.
        deadline: the index by which it had taken effect. It is infinite if the outcome is unknown.
    """

    invoke: Op
    last: Op
    deadline: float = math.inf


class Window(NamedTuple):
    """An event must follow the invocation of one call, and precede the deadline of another."""

    after: Call
    before: Call

    @classmethod
    def between(cls, earlier: Iterable[Call], later: Iterable[Call]) -> Window:
        return cls(max(earlier, key=BEGIN), min(later, key=DEADLINE))

    def can_precede(self, other: Window) -> bool:
        return self.after.invoke.index < other.before.deadline


class _Place(NamedTuple):
    read: Call
    is_revoked: bool
    numbers: frozenset[Any]
    window: Window

    @property
    def rank(self) -> tuple[bool, int, int]:
        return self.is_revoked, len(self.numbers), self.window.after.invoke.index


class _Choice(NamedTuple):
    """The remaining places of a read, and the calls that rule out the others."""

    places: tuple[_Place, ...]
    reasons: frozenset[Call]

    def given(self, forced: _Choice) -> _Choice:
        """Remove the places that conflict with the only place of another read."""
        places, reasons = [], self.reasons
        for place in self.places:
            if calls := _conflict(place, forced.places[0]):
                reasons = reasons.union(calls, forced.reasons)
            else:
                places.append(place)
        return _Choice(tuple(places), reasons)


def contradiction(
    reads: Iterable[Call], writes: Mapping[Any, Call], revocation: Window | None
) -> frozenset[Call]:
    """Return calls that no order explains. The result is empty if there is a linearization.

    Args:
        writes: the writes that were acknowledged or read, by their key's number.
        revocation: when the lease was revoked, or None if it cannot have been.
    """
    by_deadline = sorted(writes.values(), key=DEADLINE)
    forced: list[_Choice] = []
    free: list[_Choice] = []
    for read in reads:
        choice = _choice(read, writes, by_deadline, revocation)
        if not choice.places:
            return choice.reasons
        (forced if len(choice.places) == 1 else free).append(choice)
    for first, second in _critical_pairs(forced):
        if not (choice := second.given(first)).places:
            return choice.reasons
    for other in forced:
        free = [choice.given(other) for choice in free]
    free, reasons = _propagate(free)
    while free and not reasons:
        first, *others = free
        for place in first.places:
            free, failure = _propagate([_Choice((place,), first.reasons), *others])
            reasons = reasons | failure if failure else failure
            if not failure:
                break
    return reasons


def _choice(
    read: Call,
    writes: Mapping[Any, Call],
    by_deadline: Sequence[Call],
    revocation: Window | None,
) -> _Choice:
    """Return the places that a read can have, regardless of the other reads."""
    numbers = frozenset(read.last.value)
    earlier = [read, *(writes[number] for number in read.last.value)]
    missed = [write for write in by_deadline if write.invoke.value not in numbers]
    later = [read, *missed[:1], *([revocation.before] if revocation else ())]
    places = [_Place(read, False, numbers, Window.between(earlier, later))]
    reasons = {read}
    if revocation and (attached := next((c for c in earlier if c.invoke.f == "put"), None)):
        reasons.add(attached)
    elif revocation:
        later = [read, *(write for write in missed if write.invoke.f == "detach")]
        window = Window.between([*earlier, revocation.after], later)
        places.append(_Place(read, True, numbers, window))
    possible = tuple(place for place in places if place.window.can_precede(place.window))
    reasons.update(call for place in places if place not in possible for call in place.window)
    return _Choice(possible, frozenset(reasons))


def _conflict(one: _Place, other: _Place) -> tuple[Call, ...]:
    """Return the calls that prevent two reads from both having these places, if any."""
    first, second = (one, other) if one.rank < other.rank else (other, one)
    if first.is_revoked == second.is_revoked and not first.numbers <= second.numbers:
        return first.read, second.read
    if first.window.can_precede(second.window):
        return ()
    return first.window.after, second.window.before


def _critical_pairs(forced: Iterable[_Choice]) -> Iterator[tuple[_Choice, _Choice]]:
    """Pair each read with its predecessor, and with the earlier one whose window opens last."""
    latest = None
    for previous, choice in pairwise(sorted(forced, key=lambda each: each.places[0].rank)):
        latest = max(
            latest or previous, previous, key=lambda each: BEGIN(each.places[0].window.after)
        )
        yield previous, choice
        yield latest, choice


def _propagate(choices: list[_Choice]) -> tuple[list[_Choice], frozenset[Call]]:
    """Apply all forced choices. Return the others, and the calls of a contradiction if any."""
    while choices:
        narrowest = min(choices, key=lambda choice: len(choice.places))
        if not narrowest.places:
            return [], narrowest.reasons
        if len(narrowest.places) > 1:
            break
        choices = [choice.given(narrowest) for choice in choices if choice is not narrowest]
    return choices, frozenset()
