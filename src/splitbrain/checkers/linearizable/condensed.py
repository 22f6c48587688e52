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
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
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


def check_condensed(
    calls: Calls, chains: Sequence[Chain], lineage: Lineage, model: Model, search: Search
) -> Outcome:
    """Decide the calls other than mismatches, given their chains, starting with the initial one."""
    shared = set(lineage.shared.values())
    parts = list(_condense(chains, lineage, shared, model.init()))
    return search_parts(calls, parts + shared_parts(calls, shared), search)


def shared_parts(calls: Calls, shared: set[Any]) -> list[Condensed]:
    """Return the writes and reads of the shared values."""
    return [
        Condensed(call.begin, call.end, call.action, [call])
        for call in calls
        if call.action[0] in ("read", "write") and call.action[1] in shared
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
    for cluster, chain in chains:
        if cluster.write is None:
            if chain:
                yield Condensed(cluster.start, cluster.start, ("read", initial), chain)
            continue
        if cluster.write.action[0] == "write" and cluster.write.action[1] in shared:
            continue
        value = object() if cluster.forward else _UNOBSERVED
        version = lineage.versions.get(cluster.write.number)
        action: Action = ("write", value)
        if version is not None and version.predecessor is not None:
            action = ("cas", lineage.shared[version.predecessor], value)
        yield Condensed(min(cluster.start, cluster.finish), cluster.finish, action, chain)
        if cluster.forward:
            yield Condensed(cluster.start, cluster.start, ("read", value), ())


def _expanded(outcome: Outcome, parts: Sequence[Condensed]) -> Outcome:
    """Translate an outcome of the condensed calls into one of the original calls."""
    if outcome.verdict == VALID:
        assert outcome.order is not None
        order = [call for number in outcome.order for call in parts[number].originals]
        return replace(
            outcome,
            order=tuple([call.number for call in order]),
            needed=tuple(sorted(call.number for call in order if call.crashed)),
        )
    if outcome.verdict == INVALID:
        # The violation is certain once every chain that had begun has been revealed completely.
        failed = outcome.blamed if outcome.failed_at is None else (outcome.failed_at,)
        end = max((parts[n].end for n in failed if parts[n].end != OPEN), default=OPEN)
        involved = [call for part in parts if part.begin <= end for call in part.originals]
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
