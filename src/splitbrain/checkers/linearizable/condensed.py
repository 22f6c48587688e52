"""Replace each chain of a register by one or two calls, and search only those.

This applies if a few values are shared (see ``lineage``), for example because of deletes.  A search
must then match their writes with their observers.  The calls of a chain are adjacent and their order
is known, so only its zone and the value that it starts from matter to the other calls:

- A backward zone becomes one update that lasts for the zone.
- A forward zone becomes an update of a new value at its beginning, and a read of that value at its
  end.  Nothing can come between the two.

The update is a cas if the chain starts from a shared value, and otherwise a write.  The writes and
reads of shared values are kept.  The result is linearizable if and only if the original calls are,
but it has no appends, and far fewer of its calls are concurrent.

With a ``PartialLineage``, the other updates that may have produced a shared value are also kept.  If
one of them can continue a chain, or the chain ends in a shared value, it leaves its real last value.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import product
from operator import itemgetter
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.lineage import Lineage
from splitbrain.checkers.linearizable.mismatches import Chain
from splitbrain.checkers.linearizable.model import Action, Model
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls, Outcome
from splitbrain.checkers.verdict import INVALID, VALID

Search = Callable[..., Outcome]
"""Decides the given calls.  The keywords ``budget`` and ``steps_max`` replace its limits."""

_UNOBSERVED: Final = object()


class Condensed(NamedTuple):
    """A new call, whose ``begin`` and ``end`` are indexes of the original events."""

    begin: int
    end: int
    action: Action
    originals: Calls
    observer: Call | None = None
    """A call that reveals the originals, if the last of them is an append."""


def check_condensed(
    calls: Calls, chains: Sequence[Chain], lineage: Lineage, model: Model, search: Search
) -> Outcome:
    """Decide the calls other than mismatches, given their chains, starting with the initial one."""
    shared = set(lineage.shared.values())
    parts = list(_condense(chains, lineage, shared, model.init()))
    return search_parts(calls, parts + shared_parts(calls, lineage), search)


def shared_parts(calls: Calls, lineage: Lineage) -> list[Condensed]:
    """Return the reads of the shared values, and their updates that are in no chain."""
    actions = lineage.searched.union(product(("read", "write"), lineage.shared.values()))
    return [
        Condensed(call.begin, call.end, call.action, [call])
        for call in calls
        if call.action in actions and call.number not in lineage.versions
    ]


def search_parts(calls: Calls, unsorted: Iterable[Condensed], search: Search) -> Outcome:
    """Search the new calls, and return the outcome in terms of the original ones."""
    parts = sorted(unsorted, key=lambda part: part.begin)
    # Begins are even and ends are odd, so that calls which share an event overlap.
    condensed = [
        Call(
            number=number,
            begin=2 * part.begin,
            end=OPEN if part.end == OPEN else 2 * part.end + 1,
            action=part.action,
            invoke=calls[0].invoke,
        )
        for number, part in enumerate(parts)
    ]
    return _expanded(search(condensed), parts)


def _condense(
    chains: Sequence[Chain], lineage: Lineage, shared: set[Any], initial: Any
) -> Iterator[Condensed]:
    needed = shared | lineage.inputs
    for cluster, chain in chains:
        start, finish, update = cluster.start, cluster.finish, cluster.write
        observer = None
        if chain and chain[-1].action[0] == "append" and chain[-1].number in lineage.versions:
            observer = lineage.versions[chain[-1].number].observer
        if update is None:
            if chain:
                last = _value_after(chain[-1], lineage)
                yield Condensed(start, start, _closing(initial, last, needed), chain, observer)
            continue
        version = lineage.versions.get(update.number)
        if version is None:
            is_shared = update.action[0] == "write" and update.action[1] in shared
            if not is_shared and update.action not in lineage.searched:
                yield Condensed(start, finish, ("write", _UNOBSERVED), chain)
            continue
        origin = version.predecessor
        is_converted = origin in lineage.converted and update.action[0] == "append"
        opening: Action = ("write",) if origin is None else ("cas", lineage.shared[origin])
        first = _value_after(update, lineage)
        last = _value_after(chain[-1], lineage)
        if cluster.forward:
            action = update.action if is_converted else (*opening, first)
            yield Condensed(finish, finish, action, chain, observer)
            yield Condensed(start, start, _closing(first, last, needed), ())
        elif is_converted:  # a cas cannot expect both nil and ""
            yield Condensed(start, finish, update.action, [update], version.observer)
            yield Condensed(start, finish, ("cas", first, last), chain[1:], observer)
        else:
            action = (*opening, last if last in needed else _UNOBSERVED)
            yield Condensed(start, finish, action, chain, observer)


def _value_after(call: Call, lineage: Lineage) -> Any:
    if call.action[0] != "append":
        return call.action[-1]
    version = lineage.versions[call.number]
    return version.text[: version.length]


def _closing(first: Any, last: Any, needed: set[Any]) -> Action:
    """Return the action that ends the zone of a chain with this first and last value."""
    return ("cas", first, last) if first in needed or last in needed else ("read", first)


def _in_time(parts: Iterable[Condensed]) -> list[Call]:
    """Return the original calls of ordered parts, with each empty append inside its chain."""
    points: list[tuple[int, Call]] = []
    now = -OPEN
    for part in parts:
        point = now = max(now, part.begin)
        for call in part.originals:
            point = max(point, call.begin)
            points.append((point, call))
    return [call for _, call in sorted(points, key=itemgetter(0))]


def _expanded(outcome: Outcome, parts: Sequence[Condensed]) -> Outcome:
    """Translate an outcome of the condensed calls into one of the original calls."""
    if outcome.verdict == VALID:
        assert outcome.order is not None
        order = [call for number in outcome.order for call in parts[number].originals]
        if any(part.action == ("append", "") for part in parts):
            order = _in_time(parts[number] for number in outcome.order)
        return replace(
            outcome,
            order=tuple([call.number for call in order]),
            needed=tuple(sorted(call.number for call in order if call.crashed)),
        )
    if outcome.verdict == INVALID:
        # The violation is certain once every chain that had begun has been revealed completely.
        failed = outcome.blamed if outcome.failed_at is None else (outcome.failed_at,)
        end = max((parts[n].end for n in failed if parts[n].end != OPEN), default=OPEN)
        begun = [part for part in parts if any(call.begin <= end for call in part.originals)]
        involved = [call for part in begun for call in part.originals]
        involved += [part.observer for part in begun if part.observer is not None]
        last = max((call for call in involved if not call.crashed), key=lambda call: call.end)
        return replace(outcome, failed_at=last.number, blamed=(), states=())
    if outcome.resume is None:
        return outcome
    return replace(outcome, resume=partial(_resume, outcome.resume, parts))


def _resume(
    resume: Callable[[Budget, int | None], Outcome],
    parts: Sequence[Condensed],
    budget: Budget,
    steps_max: int | None,
) -> Outcome:
    return _expanded(resume(budget, steps_max), parts)
