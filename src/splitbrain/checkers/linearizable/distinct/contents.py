"""The elements of a queue or stack, each with the call that inserted it and the one that removed it.

An element is *certainly inside* from the end of its put until the begin of its take.  A call that
found the container empty needs an *empty point*, at which no element is certainly inside.  Such a
point splits the history.  An element whose two calls can both take effect before the point belongs
to the earlier part, and any other element to the later part.  No call of the later part ends before
the point, and no call of the earlier part begins after it.  Concatenating linearizations of the two
parts therefore gives a linearization of the whole, and calls that found nothing never contradict
the order of the elements.

An indeterminate put whose element was never returned is omitted, because the other calls have the
same linearizations without it.  An indeterminate take may have removed any element that no other
take returned.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls
from splitbrain.checkers.linearizable.reasons import Reason
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.checkers.result_text import show


class Contradictory(Exception):
    """Raised with calls that are not linearizable together, and the reason why."""

    def __init__(self, reason: Reason, *calls: Call) -> None:
        super().__init__()
        self.reason = reason
        self.calls = calls


def origin(call: Call) -> Reason:
    """Describe the process and the completion time of a call."""
    return Reason(f"by process {call.invoke.process}", call.last)


NAMED_MAX: Final = 3


class Element(msgspec.Struct, gc=False):
    """An element, with the calls that inserted and removed it.

    Attributes:
        inside_from: the end of ``put``, from which the element is certainly inside.
        inside_until: the begin of ``take``, or OPEN.
        gone_from: the end of ``take``, or OPEN.
    """

    put: Call
    take: Call | None
    inside_from: int
    inside_until: int
    gone_from: int

    @property
    def name(self) -> str:
        return show(self.put.action[1])

    @property
    def calls(self) -> tuple[Call, ...]:
        return (self.put,) if self.take is None else (self.put, self.take)


def make_element(put: Call, take: Call | None) -> Element:
    inside_until, gone_from = (OPEN, OPEN) if take is None else (take.begin, take.end)
    return Element(put, take, put.end, inside_until, gone_from)


class Contents(msgspec.Struct, frozen=True):
    """The calls on a container, grouped by what they show.

    Attributes:
        elements: the elements that completed takes returned.
        other_puts: the completed puts of all other elements, sorted by end.
        unknown_takes: the indeterminate takes, sorted by begin.
        empty_takes: the takes that found nothing, sorted by begin.
    """

    elements: list[Element]
    other_puts: list[Call]
    unknown_takes: list[Call]
    empty_takes: list[Call]


def contents_of(calls: Calls, put: str) -> Contents | None:
    """Return the contents of a container whose insert function is named ``put``.

    Returns None if an element was inserted twice.

    Raises:
        Contradictory: an element was removed twice, or before it was inserted.
    """
    puts: dict[Any, Call] = {}
    takes: dict[Any, Call] = {}
    unknown_takes, empty_takes, repeated_takes = [], [], []
    for call in calls:
        f, value, result = call.action
        if f == put:
            if value in puts:
                return None
            puts[value] = call
        elif result is ANY:
            unknown_takes.append(call)
        elif result is None:
            empty_takes.append(call)
        elif result in takes:
            repeated_takes.append(call)
        else:
            takes[result] = call
    if any(not call.crashed for call in unknown_takes):
        return None
    for call in repeated_takes:
        value, first = call.action[2], takes[call.action[2]]
        known_puts = [puts[value]] if value in puts else []
        text = Reason(
            f"{show(value)} was removed twice, ", origin(first), " and ", origin(call)
        )
        raise Contradictory(text, *known_puts, first, call)
    elements = []
    for value, take in takes.items():
        put_call = puts.pop(value, None)
        if put_call is None:
            text = Reason(
                f"{show(value)} was removed ",
                origin(take),
                f", but no {put} of it can have succeeded",
            )
            raise Contradictory(text, take)
        if take.end < put_call.begin:
            text = Reason(
                f"{show(value)} was removed ",
                origin(take),
                " before it was inserted ",
                origin(put_call),
            )
            raise Contradictory(text, put_call, take)
        elements.append(make_element(put_call, take))
    other_puts = sorted(
        (call for call in puts.values() if not call.crashed), key=lambda c: c.end
    )
    return Contents(elements, other_puts, unknown_takes, empty_takes)


def empty_points(
    elements: Iterable[Element], empty_takes: Sequence[Call]
) -> list[tuple[int, Call]]:
    """Return an empty point for each call that found nothing, sorted by event.

    An empty point is an event just after which no element is certainly inside.

    Raises:
        Contradictory: some call has no empty point.
    """
    if not empty_takes:
        return []
    begins: list[int] = []
    ends: list[int] = []
    for inside_from, inside_until in sorted((e.inside_from, e.inside_until) for e in elements):
        if inside_from >= inside_until:
            continue
        if not ends or inside_from >= ends[-1]:
            begins.append(inside_from)
            ends.append(inside_until)
        elif inside_until > ends[-1]:
            ends[-1] = inside_until
    points = []
    for call in empty_takes:
        i = bisect_left(begins, call.begin) - 1
        point = call.begin if i < 0 else max(call.begin, ends[i])
        if point >= call.end:
            raise _never_empty(elements, call)
        points.append((point, call))
    return sorted(points, key=lambda pair: pair[0])


def split_elements(
    elements: Sequence[Element], points: Sequence[tuple[int, Call]]
) -> list[list[Element]]:
    """Split the elements into the parts of the history that the empty points separate."""
    events = [point for point, _ in points]
    parts: list[list[Element]] = [[] for _ in range(len(points) + 1)]
    for item in elements:
        parts[bisect_left(events, max(item.put.begin, item.inside_until))].append(item)
    return parts


def _never_empty(elements: Iterable[Element], call: Call) -> Contradictory:
    """Build the contradiction from the fewest elements that cover the whole call."""
    chain: list[Element] = []
    longest, covered_until = None, call.begin
    for item in sorted(elements, key=lambda e: e.inside_from):
        if longest is not None and item.inside_from >= covered_until:
            chain.append(longest)
            covered_until = longest.inside_until
            if covered_until > call.end:
                break
        if longest is None or item.inside_until > longest.inside_until:
            longest = item
    else:
        chain += [] if longest is None else [longest]
    names = " or ".join(e.name for e in chain[:NAMED_MAX])
    others = f" or one of {len(chain) - NAMED_MAX} others" if len(chain) > NAMED_MAX else ""
    calls = [observed for item in chain for observed in item.calls]
    return Contradictory(
        Reason(
            f"the {call.invoke.f} ",
            origin(call),
            f" found nothing, although {names}{others} was present throughout that operation",
        ),
        *(*calls, call),
    )


def explain_unknown_takes(contradiction: Contradictory, contents: Contents) -> Contradictory:
    """Add the reason why indeterminate takes cannot account for a missing element."""
    blamed = {call.number for call in contradiction.calls}
    earlier_puts = max(
        (n for n, put in enumerate(contents.other_puts) if put.number in blamed), default=0
    )
    begun_count = len(contents.unknown_takes[:earlier_puts])
    if not begun_count:
        return contradiction
    takes_text = f"{begun_count} {contents.unknown_takes[0].invoke.f}"
    if begun_count > 1:
        takes_text += "s"
    text = contradiction.reason.adding(
        f"{takes_text} with an unknown outcome had begun, but that "
        "only accounts for other missing elements"
    )
    return Contradictory(text, *contradiction.calls)
