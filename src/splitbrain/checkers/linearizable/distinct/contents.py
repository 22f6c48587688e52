"""The elements of a queue or stack, each with the call that put it in and the one that took it out.

An element is *certainly inside* from the end of the first call until the begin of the second.  A call
that found the container empty needs an *empty point*: one at which no element is certainly inside.
Such a point splits the history: an element whose two calls can both take effect before it belongs to
the part before, any other to the part after.  No call of the later part ends before the point, and none
of the earlier part begins after it.  So linearizations of both parts, one after the other, are one of
the whole, and calls that found nothing never contradict the order of the elements.

A put of unknown outcome whose element was never returned is left out: without it the other calls have
the same linearizations.  A take of unknown outcome may have taken any element that no other returned.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.checkers.result_text import show
from splitbrain.checkers.time_text import when


class Contradictory(Exception):
    """Some calls that are not linearizable together, and a sentence that says why."""

    def __init__(self, reason: str, *calls: Call) -> None:
        super().__init__(reason)
        self.reason = reason
        self.calls = calls


def origin(call: Call) -> str:
    """The process of a call and the time of its end, as text."""
    return f"by process {call.invoke.process} at {when(call.last)}"


NAMED_MAX: Final = 3


class Element(msgspec.Struct, gc=False):
    """An element, and the calls that put it in and took it out.

    Attributes:
        inside_from: when it certainly is inside: the end of ``put``.
        inside_until: until when: the begin of ``take``, or OPEN.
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
    """What the calls say.

    Attributes:
        elements: those that known takes returned.
        other_puts: completed puts of the others, by end.
        unknown_takes: takes of unknown outcome, by begin.
        empty_takes: takes that found nothing, by begin.
    """

    elements: list[Element]
    other_puts: list[Call]
    unknown_takes: list[Call]
    empty_takes: list[Call]


def contents_of(calls: Calls, put: str) -> Contents | None:
    """The contents of a container whose function to put something in is ``put``.

    None if an element was put in twice.

    Raises:
        Contradictory: an element was taken twice, or before it was put in.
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
        text = f"{show(value)} was taken out twice, {origin(first)} and {origin(call)}"
        raise Contradictory(text, *known_puts, first, call)
    elements = []
    for value, take in takes.items():
        put_call = puts.pop(value, None)
        if put_call is None:
            text = (
                f"{show(value)} was taken {origin(take)}, but no {put} of it can have succeeded"
            )
            raise Contradictory(text, take)
        if take.end < put_call.begin:
            text = f"{show(value)} was taken {origin(take)}, before it was put in {origin(put_call)}"
            raise Contradictory(text, put_call, take)
        elements.append(make_element(put_call, take))
    other_puts = sorted(
        (call for call in puts.values() if not call.crashed), key=lambda c: c.end
    )
    return Contents(elements, other_puts, unknown_takes, empty_takes)


def empty_points(
    elements: Iterable[Element], empty_takes: Sequence[Call]
) -> list[tuple[int, Call]]:
    """For each call that found nothing, an event just after which no element is certainly inside.

    In the order of these events.

    Raises:
        Contradictory: there is none.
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
    """The elements of each part of the history, which the empty points separate."""
    events = [point for point, _ in points]
    parts: list[list[Element]] = [[] for _ in range(len(points) + 1)]
    for item in elements:
        parts[bisect_left(events, max(item.put.begin, item.inside_until))].append(item)
    return parts


def _never_empty(elements: Iterable[Element], call: Call) -> Contradictory:
    """The contradiction, with the fewest elements, one of which was inside at each moment."""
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
    others = f" or {len(chain) - NAMED_MAX} others" if len(chain) > NAMED_MAX else ""
    calls = [observed for item in chain for observed in item.calls]
    return Contradictory(
        f"{call.invoke.f} {origin(call)} found nothing, although {names}{others} was there at each "
        "moment",
        *(*calls, call),
    )


def explain_unknown_takes(contradiction: Contradictory, contents: Contents) -> Contradictory:
    """Say why takes of unknown outcome do not explain that an element is missing."""
    blamed = {call.number for call in contradiction.calls}
    earlier_puts = max(
        (n for n, put in enumerate(contents.other_puts) if put.number in blamed), default=0
    )
    begun_count = len(contents.unknown_takes[:earlier_puts])
    if not begun_count:
        return contradiction
    takes_text = f"{begun_count} {contents.unknown_takes[0].invoke.f}" + "s" * (begun_count > 1)
    text = (
        f"{contradiction.reason}; {takes_text} of unknown outcome had begun, but other elements are "
        "missing, too"
    )
    return Contradictory(text, *contradiction.calls)
