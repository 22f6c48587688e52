"""Turn events into calls: intervals of event indexes, each with an action.

A call lasts from the index of its invocation to the index of its completion.  Unlike times, indexes
are totally ordered: one call precedes another only if the harness recorded its end before the
other's begin.  A call whose outcome is unknown is called *crashed*.  It ends at OPEN, after all
events, and need not take effect.  Crashed reads, and failures that observed nothing, are irrelevant
and are omitted.

A ``drain`` of a queue need not be atomic, so it becomes several calls with the same interval: one
dequeue for each element, and one that found the queue empty.  They take effect in the order of
their numbers.  A crashed drain becomes one crashed dequeue for each remaining element.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from heapq import heappop, heappush
from itertools import accumulate, pairwise
from operator import gt
from typing import Any, Final, Protocol

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.model import Action, Model, State
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.history.history import freeze
from splitbrain.history.op import Op

OPEN: Final = 1 << 62
"""The end of a call whose outcome is unknown."""


class Call(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One operation on one object.

    Attributes:
        number: the position among the calls of its key, which are ordered by ``begin``.
        begin: the index of the invocation.
        end: the index of the completion, or OPEN.
        action: what the call did, or would do if it took effect.
        completion: the completion, if there is one.
    """

    number: int
    begin: int
    end: int
    action: Action
    invoke: Op
    completion: Op | None = None

    @property
    def crashed(self) -> bool:
        """Whether the outcome of the call is unknown."""
        return self.end == OPEN

    @property
    def last(self) -> Op:
        """The completion, or the invocation if there is no completion."""
        return self.completion or self.invoke


Calls = Sequence[Call]
"""The calls of one key, each at the position of its number."""


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The result of an engine for the calls of one key.

    Attributes:
        order: if valid, the numbers of the calls in a linearization, if the engine has one.
        needed: if valid, the numbers of the crashed calls that must have taken effect.
        blamed: if invalid, the numbers of calls that are not linearizable together, if known.
            For ``sums``, they are only the calls that ``reason`` refers to.
        failed_at: if invalid, the number of the first call without a linearization point, if known.
        states: if invalid, the possible states before ``failed_at``, if known.
        reason: if invalid, a sentence that describes the contradiction, if the engine has one.
        conclusions: the clauses of ``reason`` without times, if it has times or several clauses.
        explored: the number of steps or configurations explored.
        why: if unknown, the limit that ended the search.
        resume: if unknown, continues the search with a new budget and step limit, if possible.
    """

    verdict: str
    engine: str
    order: tuple[int, ...] | None = None
    needed: tuple[int, ...] = ()
    blamed: tuple[int, ...] = ()
    failed_at: int | None = None
    states: tuple[Any, ...] = ()
    reason: str | None = None
    conclusions: tuple[str, ...] = ()
    explored: int = 0
    why: str | None = None
    resume: Callable[[Budget, int | None], Outcome] | None = None


class Limits(msgspec.Struct):
    """What a search may use until it is next suspended."""

    budget: Budget
    steps_max: int | None


def advance(
    search: Iterator[Outcome], limits: Limits, budget: Budget, steps_max: int | None
) -> Outcome:
    """Continue a search, which yields an unknown outcome whenever it reaches its ``limits``."""
    limits.budget, limits.steps_max = budget, steps_max
    outcome = next(search)
    if outcome.why not in ("time", "steps"):
        return outcome
    return msgspec.structs.replace(outcome, resume=partial(advance, search, limits))


class Invocations(Protocol):
    """A history, or a part of one."""

    def invocations(self) -> Iterator[tuple[Op, Op | None]]:
        """Iterate over the client invocations in order, each with its completion if there is one."""


def calls_of(history: Invocations, model: Model) -> Calls:
    """Return the calls of one key's history, ordered by invocation.

    Raises:
        RequestError: the model does not support a function, or a value has the wrong form.
    """
    calls: list[Call] = []
    action_of = model.action
    drained = getattr(model, "drained", None)
    drains: list[tuple[Op, Op | None]] = []
    for invoke, completion in history.invocations():
        if drained is not None and invoke.f == "drain":
            drains.append((invoke, completion))
            continue
        action = action_of(invoke, completion)
        if action is None:
            continue
        end = OPEN
        if completion is not None and completion.type != "info":
            end = completion.index
        calls.append(
            Call(
                number=len(calls),
                begin=invoke.index,
                end=end,
                action=action,
                invoke=invoke,
                completion=completion,
            )
        )
    return _with_drains(calls, drains, model) if drains else tuple(calls)


def _with_drains(
    calls: list[Call], drains: Sequence[tuple[Op, Op | None]], queue: Any
) -> Calls:
    """Expand the drains into calls, and merge them with the other calls."""

    def step(invoke: Op, completion: Op | None, end: int, action: Action) -> Call:
        return Call(
            number=-1,
            begin=invoke.index,
            end=end,
            action=action,
            invoke=invoke,
            completion=completion,
        )

    for invoke, completion in drains:
        if completion is not None:
            actions = queue.drained(invoke, completion)
            calls += [step(invoke, completion, completion.index, action) for action in actions]
    # The first crashed drain can take everything that a later one could.
    unknown = next((d for d in drains if d[1] is None or d[1].type == "info"), None)
    if unknown is not None:
        count = queue.left_over([call.action for call in calls])
        calls += [step(*unknown, OPEN, queue.action(unknown[0], None))] * count
    calls.sort(key=lambda call: call.begin)
    return renumbered(calls)


def renumbered(calls: Iterable[Call]) -> Calls:
    return tuple(
        msgspec.structs.replace(call, number=number) for number, call in enumerate(calls)
    )


def drain_steps(calls: Calls) -> Iterator[tuple[Call, Call]]:
    """Yield the pairs of consecutive completed calls within a drain."""
    return (
        (earlier, later)
        for earlier, later in pairwise(calls)
        if earlier.begin == later.begin and earlier.invoke.f == "drain" and not later.crashed
    )


def events_of(calls: Calls) -> Iterator[tuple[bool, Call]]:
    """Yield the begins (False) and ends (True) of calls in order, begins first at equal indexes.

    This is an iterator because a list would be larger than the calls themselves.
    """
    ends: list[tuple[int, int, Call]] = []
    for call in calls:
        while ends and ends[0][0] < call.begin:
            yield True, heappop(ends)[2]
        yield False, call
        if call.end != OPEN:
            heappush(ends, (call.end, call.number, call))
    while ends:
        yield True, heappop(ends)[2]


def soonest_ends(calls: Iterable[Call]) -> Calls:
    """Return, for each position, the call at or after it that ends first."""
    first_to_end = partial(min, key=lambda call: call.end)
    return list(accumulate(reversed(list(calls)), first_to_end))[::-1]


def is_linearization(calls: Calls, order: Sequence[int], model: Model) -> bool:
    """Return whether ``order`` is complete, respects real time, and is accepted by the model."""
    placed = set(order)
    is_incomplete = any(call.number not in placed and not call.crashed for call in calls)
    if is_incomplete or len(placed) != len(order):
        return False
    ordered_calls = [calls[number] for number in order]
    last_begins = accumulate([call.begin for call in ordered_calls], max)
    if any(map(gt, last_begins, [call.end for call in ordered_calls])):
        return False
    steps = list(drain_steps(calls))
    position = {number: i for i, number in enumerate(order)} if steps else {}
    if any(position[earlier.number] > position[later.number] for earlier, later in steps):
        return False
    return accepts(model, [call.action for call in ordered_calls])


# --- replaying an order -----------------------------------------------------------------------


def accepts(model: Model, actions: Sequence[Action]) -> bool:
    """Return whether the actions are possible in this order, starting from the initial state.

    A model's states are immutable, so each step of a queue copies all of its elements.  Verifying
    one order needs no earlier states, so a mutable container can do the same work in O(1) per step.
    """
    if not actions:
        return True
    replay = _REPLAYS.get(model.family or "")
    if replay is not None and model.init() in ((), frozenset()):
        return replay(actions)
    return steps_accept(model, actions)


def steps_accept(model: Model, actions: Sequence[Action]) -> bool:
    """Implement ``accepts`` directly with the model's ``step``."""
    state: State | None = model.init()
    for action in actions:
        state = model.step(state, action)
        if state is None:
            return False
    return True


def _sequence_accepts(take: Callable[[deque[Any]], Any], actions: Sequence[Action]) -> bool:
    elements: deque[Any] = deque()
    for _, element, result in actions:
        if element is not None:
            elements.append(element)
            continue
        taken = take(elements) if elements else None
        if result is not ANY and result != taken:
            return False
    return True


def _bag_accepts(actions: Sequence[Action]) -> bool:
    """Replay an unordered queue.

    A known take removes the newest equal element, which leaves the oldest for takes with unknown
    results.
    """
    puts: dict[Any, list[int]] = {}
    reserved: set[int] = set()
    for position, (_, element, result) in enumerate(actions):
        if element is not None:
            puts.setdefault(element, []).append(position)
        elif result is not None and result is not ANY:
            if not puts.get(result):
                return False
            reserved.add(puts[result].pop())
    size = spare = 0
    for position, (_, element, result) in enumerate(actions):
        if element is not None:
            size, spare = size + 1, spare + (position not in reserved)
        elif size and (result is None or (result is ANY and not spare)):
            return False
        elif size:
            size, spare = size - 1, spare - (result is ANY)
    return True


def _set_accepts(actions: Sequence[Action]) -> bool:
    elements: set[Any] = set()
    for f, element, result in actions:
        expected = elements if f == "read" else freeze((element in elements) != (f == "add"))
        if result is not ANY and result != expected:
            return False
        if f == "add":
            elements.add(element)
        elif f == "remove":
            elements.discard(element)
    return True


_REPLAYS: Final[Mapping[str, Callable[[Sequence[Action]], bool]]] = {
    "queue": partial(_sequence_accepts, deque.popleft),
    "stack": partial(_sequence_accepts, deque.pop),
    "unordered-queue": _bag_accepts,
    "set": _set_accepts,
}
"""Fast replay functions by model family, for containers that start empty."""
