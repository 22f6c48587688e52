"""Decide sets in which each element is added once, in O(n log n).

An element is first absent, then present, and then possibly absent again.  Calls that found it took
effect between its add and its remove, and calls that missed it took effect before or after.  The
time between add and remove should therefore be as short as the calls that found it allow, so the
element is added as late and removed as early as possible.

Elements are independent of each other unless a call reads the whole set.  In that case this engine
applies only if nothing is removed, so that of any two reads one contains all elements of the other.
Reads and elements then have a single order, in which each takes effect as soon as it has begun and
everything before it has taken effect.

An element that is never removed may be added repeatedly.  One that is both added and removed
repeatedly is treated as an object with two states (``alternating``), provided that its adds and
removes report whether they changed the set.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.linearizable.distinct.contents import Contradictory, origin
from splitbrain.checkers.linearizable.distinct.locks import Stuck, alternating
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls
from splitbrain.checkers.linearizable.reasons import Reason
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.checkers.result_text import show
from splitbrain.history.history import Frozen

Point = tuple[int, int, Call]
"""The event after which a call takes effect, its rank among the calls at that event, and the call."""

RANK_FIRST: Final = -1
"""The rank of calls that miss an element before it is added."""
RANK_LAST: Final = OPEN
"""The rank of calls that find an element."""


class Element(msgspec.Struct):
    """The calls on one element, grouped by what they did or observed."""

    value: Any
    adds: list[Call] = []
    removes: list[Call] = []
    hits: list[Call] = []
    misses: list[Call] = []


class Stage(msgspec.Struct):
    """Reads with equal results, and the elements that are in no smaller result."""

    elements: list[Element] = []
    reads: list[Call] = []


def set_order(calls: Calls) -> list[Call] | None:
    """Return a linearization, or None if this engine does not apply.

    It does not apply if there are both reads and removes, or if a repeated add or remove does not
    report whether it changed the set.

    Raises:
        Contradictory: there is no linearization.
    """
    elements, reads = _elements(calls)
    points: list[Point] = []
    for element in elements.values():
        if not element.removes:
            continue
        if len(element.adds) < 2 and not reads:
            points += _points_of_one_add(element)
        elif reads or any(
            call.action[2] is ANY and not call.crashed
            for call in element.adds + element.removes
        ):
            return None
        else:
            points += _points_of_many_adds(element)
    points += _staged_points(_stages(elements, reads), elements)
    points.sort(key=lambda point: point[:2])
    return [call for *_, call in points]


def _elements(calls: Calls) -> tuple[dict[Any, Element], list[Call]]:
    """Return the calls grouped by element, and the reads of the whole set."""
    elements: dict[Any, Element] = {}
    reads = []
    for call in calls:
        f, value, result = call.action
        if f == "read":
            reads.append(call)
            continue
        element = elements.get(value)
        if element is None:
            element = elements[value] = Element(value)
        if result is Frozen.FALSE:
            (element.hits if f == "add" else element.misses).append(call)
        elif f == "contains":
            element.hits.append(call)
        else:
            (element.adds if f == "add" else element.removes).append(call)
    return elements, reads


def _points_of_one_add(element: Element) -> list[Point]:
    """Place the calls of an element that was added at most once, and possibly removed."""
    sure_removes = [call for call in element.removes if call.action[2] is Frozen.TRUE]
    completed_removes = [call for call in element.removes if not call.crashed]
    if all(add.crashed for add in element.adds) and not element.hits and not sure_removes:
        return [(call.begin, RANK_FIRST, call) for call in element.misses + completed_removes]
    if not element.adds:
        raise _never_added(element, [*element.hits, *sure_removes][0])
    if len(sure_removes) > 1:
        times = Reason(origin(sure_removes[0]), " and ", origin(sure_removes[1]))
        text = Reason(
            f"{show(element.value)} was removed twice, ", times, ", but added only once"
        )
        raise Contradictory(text, *element.adds, *sure_removes)
    (add,) = element.adds
    first_to_end = min([add, *element.hits, *sure_removes], key=lambda call: call.end)
    if first_to_end.end <= add.begin:
        raise _late_add(element, first_to_end, add)
    last_to_begin = max([add, *element.hits], key=lambda call: call.begin)
    remove = next(
        (call for call in sure_removes or element.removes if call.end > last_to_begin.begin),
        None,
    )
    if sure_removes and remove is None:
        raise Contradictory(
            Reason(
                f"{show(element.value)} was found ",
                origin(last_to_begin),
                ", although it had been removed ",
                origin(sure_removes[0]),
            ),
            *(add, last_to_begin, *sure_removes),
        )
    remove_event = OPEN if remove is None else max(remove.begin, last_to_begin.begin)
    add_event = min(remove_event, first_to_end.end - 1)
    misses = element.misses + [call for call in completed_removes if call is not remove]
    later_misses = [call for call in misses if call.begin > add_event]
    for call in later_misses:
        if max(remove_event, call.begin) >= call.end:
            contradiction = _late_add(
                element, first_to_end, call, last_to_begin, *element.removes
            )
            more = "" if remove is None else ", and it was not removed until after that"
            raise Contradictory(Reason(contradiction.reason, more), *contradiction.calls)
    points = [(call.begin, RANK_FIRST, call) for call in misses if call.begin <= add_event]
    points.append((add_event, 0, add))
    points += [(max(add_event, call.begin), 1, call) for call in element.hits]
    if remove is not None and (later_misses or not remove.crashed):
        points.append((remove_event, 2, remove))
    return points + [(max(remove_event, call.begin), 3, call) for call in later_misses]


def _points_of_many_adds(element: Element) -> list[Point]:
    """Place the calls of a repeatedly added and removed element, each of which reported its effect."""
    calls = element.adds + element.removes + element.hits + element.misses
    calls.sort(key=lambda call: call.begin)
    order = alternating(calls, _effect)
    if not isinstance(order, Stuck):
        return [(event, rank, call) for rank, (event, call) in enumerate(order)]
    call, last_change = order
    if last_change is None:
        raise _late_add(element, call, element.adds[0])
    name = show(element.value)
    if last_change.action[0] == "add":
        text = Reason(
            f"the {call.action[0]} ",
            origin(call),
            f" did not find {name}, although it had been added",
        )
    else:
        text = Reason(
            f"{name} was {_participle(call)} ", origin(call), ", although it had been removed"
        )
    missing_function = "remove" if last_change.action[0] == "add" else "add"
    begun_calls = [other for other in calls if other.begin <= call.end]
    few_calls, count = [last_change, call], 1
    while not isinstance(alternating(few_calls, _effect), Stuck):
        count *= 2
        few_calls = [
            c
            for n, c in enumerate(begun_calls, count)
            if n >= len(begun_calls) or c in (last_change, call)
        ]
    raise Contradictory(
        Reason(text, " ", origin(last_change)).adding(
            f"no {missing_function} can explain this, because each one that had begun by then "
            f"must have taken effect before that {last_change.action[0]}"
        ),
        *few_calls,
    )


def _effect(call: Call) -> tuple[bool, bool]:
    """Return whether a call changes the set, and whether the element is present afterward."""
    f, _, result = call.action
    is_present = result is Frozen.TRUE if f == "contains" else f == "add"
    return f != "contains" and result is not Frozen.FALSE, is_present


def _stages(elements: Mapping[Any, Element], reads: Iterable[Call]) -> list[Stage]:
    """Group the reads from the smallest result to the largest, with the elements that each adds."""
    stages: list[Stage] = []
    stage_of: dict[Any, int] = {}
    known_elements: frozenset[Any] = frozenset()
    for read in sorted(reads, key=lambda read: len(read.action[2])):
        content = read.action[2]
        if not stages or content != known_elements:
            if not known_elements <= content:
                raise _incomparable_reads(stages[-1].reads[0], read, elements)
            new_elements = content - known_elements
            if not new_elements <= elements.keys():
                unknown_element = min(new_elements - elements.keys(), key=repr)
                raise _never_added(Element(unknown_element), read)
            stage_of |= dict.fromkeys(new_elements, len(stages))
            stages.append(Stage())
            known_elements = content
        stages[-1].reads.append(read)
    stages.append(Stage())
    for element in elements.values():
        if not element.removes:
            stages[stage_of.get(element.value, -1)].elements.append(element)
    return stages


def _staged_points(stages: Sequence[Stage], elements: Mapping[Any, Element]) -> Iterator[Point]:
    """Place the reads of the whole set, and the calls of elements that were never removed.

    Each call takes effect as soon as it has begun, but after all calls of earlier stages.
    """
    latest_calls: list[Call] = []
    for rank, stage in enumerate(stages):
        begin = max((call.begin for call in latest_calls), default=-1)
        stage_calls = latest_calls.copy()
        for element in stage.elements:
            yield from ((call.begin, RANK_FIRST, call) for call in element.misses)
            if not element.hits and not stage.reads and all(c.crashed for c in element.adds):
                continue
            if not element.adds:
                raise _never_added(element, [*element.hits, *stage.reads][0])
            sure_adds = [call for call in element.adds if call.action[2] is Frozen.TRUE]
            if len(sure_adds) > 1:
                text = Reason(
                    f"{show(element.value)} was reported as newly added twice, ",
                    origin(sure_adds[0]),
                    " and ",
                    origin(sure_adds[1]),
                )
                raise Contradictory(Reason(text, ", but it was never removed"), *sure_adds)
            last_to_begin = max(
                [*(sure_adds or element.adds)[:1], *element.misses], key=lambda c: c.begin
            )
            first_to_end = min(element.adds + element.hits, key=lambda c: c.end)
            if first_to_end.end <= last_to_begin.begin:
                raise _late_add(element, first_to_end, last_to_begin)
            if first_to_end.end <= begin:
                raise _out_of_stage(first_to_end, latest_calls, stages, elements)
            stage_calls.append(last_to_begin)
            point = max(begin, last_to_begin.begin)
            acknowledged = [call for call in element.adds if not call.crashed]
            first_add = next(
                (call for call in sure_adds or acknowledged if call.begin <= point),
                element.adds[0],
            )
            yield point, 2 * rank, first_add
            other_calls = element.hits + [
                call for call in acknowledged if call is not first_add
            ]
            yield from ((max(point, call.begin), RANK_LAST, call) for call in other_calls)
        if not stage.reads:
            continue
        latest_calls = [max(stage_calls, key=lambda call: call.begin)] if stage_calls else []
        begin = max((call.begin for call in latest_calls), default=-1)
        for read in stage.reads:
            if read.end <= begin:
                raise _out_of_stage(read, latest_calls, stages, elements)
            yield max(begin, read.begin), 2 * rank + 1, read
        latest_calls += stage.reads


def _out_of_stage(
    early: Call,
    latest_calls: Iterable[Call],
    stages: Sequence[Stage],
    elements: Mapping[Any, Element],
) -> Contradictory:
    """Build the contradiction that a call ended before a call of an earlier stage began."""
    late = max(latest_calls, key=lambda call: call.begin)
    if late.action[0] != "read" and early.action[0] != "read":
        first, second = (elements[call.action[1]] for call in (late, early))
        read = next(stage for stage in stages if first in stage.elements).reads[0]
        present, absent = show(first.value), show(second.value)
        return Contradictory(
            Reason(
                "the read ",
                origin(read),
                f" returned {present} but not {absent}, although {absent} had been "
                f"{_participle(early)} ",
                origin(early),
                " before ",
                _begin_text(late, first.value),
            ),
            *(read, early, late, *first.adds, *second.adds),
        )
    if late.action[0] != "read":
        element = elements[late.action[1]]
    elif early.action[0] != "read":
        element = elements[early.action[1]]
    else:
        element = elements[min(early.action[2] - late.action[2], key=repr)]
    return _late_add(element, early, late)


def _incomparable_reads(
    small: Call, large: Call, elements: Mapping[Any, Element]
) -> Contradictory:
    """Build the contradiction that neither of two reads contains all elements of the other."""
    only_small = min(small.action[2] - large.action[2], key=repr)
    only_large = min(large.action[2] - small.action[2], key=repr)
    adds = [
        add
        for value in (only_small, only_large)
        if value in elements
        for add in elements[value].adds
    ]
    return Contradictory(
        Reason(
            "the read ",
            origin(small),
            f" returned {show(only_small)} but not {show(only_large)}, and the read ",
            origin(large),
            f" returned {show(only_large)} but not {show(only_small)}, although nothing was "
            "removed",
        ),
        *(small, large, *adds),
    )


def _late_add(element: Element, early: Call, late: Call, *others: Call) -> Contradictory:
    """Build the contradiction that one call found an element before another shows it still absent."""
    late_text = _begin_text(late, element.value)
    text = Reason(
        f"{show(element.value)} had already been {_participle(early)} ",
        origin(early),
        " before ",
        late_text,
    )
    return Contradictory(text, *(early, late, *element.adds, *others))


def _never_added(element: Element, call: Call) -> Contradictory:
    return Contradictory(
        Reason(
            f"{show(element.value)} was {_participle(call)} ",
            origin(call),
            ", but no add of it can have succeeded",
        ),
        call,
    )


def _participle(call: Call) -> str:
    """Return what the call did with a present element: added, removed, read or found."""
    f, _, result = call.action
    if f in ("add", "remove") and result is not Frozen.FALSE:
        return "added" if f == "add" else "removed"
    return "read" if f == "read" else "found"


def _begin_text(call: Call, value: Any) -> Reason:
    """Describe the start of a call that shows that the value was not yet present."""
    f, _, result = call.action
    action_text = f"to add {show(value)}"
    if f != "add" or result is Frozen.TRUE:
        action_text = f"{'an' if f == 'add' else 'a'} {f} that did not find {show(value)}"
    return Reason(f"process {call.invoke.process} began {action_text}", call.invoke)
