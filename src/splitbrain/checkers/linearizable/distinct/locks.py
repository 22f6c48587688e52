"""Decide mutexes, and locks whose owners alternately acquire and release, in O(n log n).

**A lock with owners.**  An acquire and its owner's next release are adjacent in a linearization,
like a write and its reads in a register.  ``zones`` can therefore decide whether these pairs have
an order.  A lock that was never released is held forever.  An indeterminate call took effect if a
later call by its owner depends on it.  If that leaves a choice, the engine returns no result.

**A mutex** has no owners, so any release may follow any acquire (``alternating``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from itertools import pairwise
from typing import Any, NamedTuple

from splitbrain.checkers.linearizable.distinct.contents import Contradictory, origin
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls, events_of
from splitbrain.checkers.linearizable.reasons import Reason
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.checkers.linearizable.zones import Cluster, cluster_order, conflict
from splitbrain.checkers.result_text import show


def lock_order(calls: Calls) -> list[Call] | None:
    """Return a linearization, or None if indeterminate calls leave a choice.

    Raises:
        Contradictory: there is no linearization.
    """
    by_owner: dict[Any, list[Call]] = {}
    for call in calls:
        by_owner.setdefault(call.action[1], []).append(call)
    if ANY in by_owner:  # an indeterminate call whose owner is unknown
        return None
    if by_owner.keys() <= {None}:
        return _mutex_order(calls)
    clusters: list[Cluster] = []
    for owner_calls in by_owner.values():
        holdings = _holdings(owner_calls)
        if holdings is None:
            return None
        clusters += holdings
    conflicting = conflict(clusters)
    if conflicting:
        raise _held_twice(*conflicting)
    return [
        call
        for c in cluster_order(clusters)
        for call in (c.write, c.last_begun)
        if call is not None
    ]


def _holdings(calls: list[Call]) -> list[Cluster] | None:
    """Pair an owner's acquires and releases.  Return None if indeterminate calls leave a choice."""
    if any(before.end >= call.begin for before, call in pairwise(calls) if not before.crashed):
        return None
    first_crash = next((call.begin for call in calls if call.crashed), OPEN)
    following = [*(call.action[0] for call in calls[1:]), "acquire"]
    calls = [
        call
        for call, next_function in zip(calls, following, strict=True)
        if not call.crashed or call.action[0] == "release" or next_function == "release"
    ]  # if the other calls alternate, they do not need these indeterminate acquires
    if calls and calls[-1].crashed and (len(calls) == 1 or calls[-2].action[0] == "release"):
        calls = calls[:-1]
    if any(before.crashed and call.crashed for before, call in pairwise(calls)):
        return None
    for number, call in enumerate(calls):
        if call.action[0] != ("acquire", "release")[number % 2]:
            # An omitted acquire may have taken effect late, just before this release.
            may_be_late = call.action[0] == "release" and first_crash < call.end
            if may_be_late or any(earlier.crashed for earlier in calls[: number + 1]):
                return None
            raise _not_alternating(call, calls[:number])
    clusters = []
    for number in range(0, len(calls), 2):
        acquire, release = calls[number], calls[number + 1] if number + 1 < len(calls) else None
        first_to_end = acquire if release is None or acquire.end < release.end else release
        start = OPEN if release is None else release.begin
        clusters.append(Cluster(acquire, first_to_end, release, first_to_end.end, start))
    return clusters


def _not_alternating(call: Call, earlier: Sequence[Call]) -> Contradictory:
    text = Reason(f"owner {show(call.action[1])} {call.action[0]}d the lock", call.last)
    if not earlier:
        return Contradictory(Reason(text, ", but had never acquired it"), call)
    previous_text = Reason(f"but had already {call.action[0]}d it", earlier[-1].last)
    return Contradictory(Reason(text, ", ", previous_text), earlier[-1], call)


def _held_twice(first: Cluster, second: Cluster) -> Contradictory:
    """Build the contradiction that two owners held the lock at the same time."""
    acquire, release = first.write, first.last_begun
    assert acquire is not None
    assert second.first_ended is not None
    function, other_owner, _ = second.first_ended.action
    action_text = Reason(
        f"owner {show(other_owner)} {function}d the lock", second.first_ended.last
    )
    until = (
        "never released it"
        if release is None
        else Reason("started to release it only later", release.invoke)
    )
    holding_text = Reason(
        f"owner {show(acquire.action[1])} had acquired it", acquire.last, " and ", until
    )
    calls = (acquire, release, second.write, second.last_begun)
    return Contradictory(
        Reason(action_text, ", although ", holding_text),
        *(call for call in calls if call is not None),
    )


def _mutex_order(calls: Calls) -> list[Call]:
    """Return a linearization in which any release may follow any acquire."""
    order = alternating(calls, lambda call: (True, call.action[0] == "acquire"))
    if not isinstance(order, Stuck):
        return [call for _, call in order]
    call, last_change = order
    if call.action[0] == "release" or last_change is None:
        calls = (call,) if last_change is None else (last_change, call)
        raise Contradictory(
            Reason("the mutex was released ", origin(call), ", although it was not held"),
            *calls,
        )
    raise Contradictory(
        Reason(
            "the mutex was acquired ",
            origin(call),
            ", although it had already been acquired ",
            origin(last_change),
        ).adding(
            "it cannot have been released in between, because every release that had begun by "
            "then is already paired with an earlier acquire"
        ),
        *(last_change, call),
    )


# --- objects with two states ------------------------------------------------------------------


class Stuck(NamedTuple):
    """A call that needs a state change when none is available, and the last change before it."""

    call: Call
    last_change: Call | None


def alternating(
    calls: Calls, effect: Callable[[Call], tuple[bool, bool]]
) -> list[tuple[int, Call]] | Stuck:
    """Linearize an object with two states, such as a mutex or the membership of one element.

    Returns each call together with the event just before its effect, or ``Stuck``.  ``effect``
    returns whether a call changes the state, and the state that the object has afterward.  The
    initial state is False.

    Calls that change the state must alternate, and each other call needs one of the two states.  A
    change takes effect as late as possible: when its call ends, or when another call that ends
    needs it.  If several changes could meet that need, the one that ends first is used.  A call
    that needs a state takes effect as soon as the object has it.  Any linearization can be turned
    into this one by exchanging calls and delaying changes.
    """
    order: list[tuple[int, Call]] = []
    placed: set[int] = set()
    changes: dict[bool, list[tuple[int, int, Call]]] = {False: [], True: []}
    waiting: dict[bool, list[Call]] = {False: [], True: []}
    state, last_change = False, None
    for is_end, call in events_of(calls):
        is_change, new_state = effect(call)
        if not is_end:
            if is_change:
                heappush(changes[new_state], (call.end, call.number, call))
            elif new_state == state:
                order.append((call.begin, call))
                placed.add(call.number)
            else:
                waiting[new_state].append(call)
            continue
        if call.number in placed:
            continue
        for needed_state in (
            (not new_state, new_state) if is_change and state == new_state else (new_state,)
        ):
            if not changes[needed_state]:
                return Stuck(call, last_change)
            *_, last_change = heappop(changes[needed_state])
            state = needed_state
            effective = [last_change, *waiting[state]]
            order += [(call.end - 1, waiter) for waiter in effective]
            placed.update(waiter.number for waiter in effective)
            waiting[state] = []
    return order
