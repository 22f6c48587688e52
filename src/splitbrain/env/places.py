"""Rare states of a protocol, called *places*: simulations count them, and can time faults by them.

A core declares each place, and reports it in the branch where the state occurs:

    TIE = Place("raft-election-tie", "the votes of an election are split, and nobody wins")
    ...
    TIE.reached()

Outside simulation the call returns at once.  In simulation a :class:`Visits` counts the calls of one
run.  All simulated nodes share one process, so the simulator sets ``Visits.node`` before it runs a
node's callback.

A place that is marked as a *moment* can trigger a fault.  The function that waits for it is called at
once, in the middle of the node's callback, and so must not touch the node until that has returned.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from types import ModuleType
from typing import Any, NamedTuple, TypeVar

T = TypeVar("T")


class Violation(NamedTuple):
    """An invariant does not hold; see :mod:`splitbrain.env.invariants`."""

    invariant: str
    text: str
    nodes: tuple[str, ...]


class Visits:
    """The places that the cores reach in one run, and what they state about invariants.

    Attributes:
        node: the node whose callback runs, or ran last.
        counts: how often each place was reached, by name, in the order of the first visits.
        waiting: name of a moment -> functions to call with that name and the node that reached it.
        struck_ns: when such a function last caused a fault.
        statements: the first statement for each invariant and key, and the node that made it.
        violations: the first violation of each invariant, by the invariant's name.
        damaged: nodes whose files were changed by a fault, so that they may have lost any data.
    """

    __slots__ = (
        "_shared",
        "counts",
        "damaged",
        "node",
        "statements",
        "struck_ns",
        "violations",
        "waiting",
    )

    def __init__(self) -> None:
        self.node = ""
        self.counts: dict[str, int] = {}
        self.waiting: dict[str, list[Callable[[str, str], None]]] = {}
        self.struck_ns = -1
        self.statements: dict[tuple[Hashable, ...], tuple[Any, str]] = {}
        self.violations: dict[str, Violation] = {}
        self.damaged: set[str] = set()
        self._shared: dict[Hashable, Any] = {}

    def shared(self, key: Hashable, make: Callable[[], T]) -> T:
        """An object that all nodes of the run share for an invariant; the first call makes it."""
        shared: T | None = self._shared.get(key)
        if shared is None:
            shared = self._shared[key] = make()
        return shared

    def violate(self, violation: Violation) -> None:
        """Keep the first violation of each invariant, as later ones are mostly its consequences."""
        self.violations.setdefault(violation.invariant, violation)


class _ThreadState(threading.local):
    visits: Visits | None = None


_watched = _ThreadState()


class Place:
    """A rare state that a core may reach.

    Attributes:
        name: in lower case with hyphens, starting with the part of the system.
        description: the state, in a clause.
        moment: a fault may wait for it.
        halfway: a moment at which a change of the cluster, such as of its members, is half done.
        prevented: why the system's own nodes and clients never reach it: the code is a second guard, or
            for other clients.  Hunts do not expect to reach it.
    """

    __slots__ = ("description", "halfway", "moment", "name", "prevented")

    def __init__(
        self,
        name: str,
        description: str,
        *,
        moment: bool = False,
        halfway: bool = False,
        prevented: str = "",
    ) -> None:
        self.name, self.description, self.moment = name, description, moment or halfway
        self.halfway, self.prevented = halfway, prevented

    def reached(self) -> None:
        """Report that the state has occurred on the node whose callback runs."""
        visits = _watched.visits
        if visits is None:
            return
        name = self.name
        visits.counts[name] = visits.counts.get(name, 0) + 1
        if name in visits.waiting:
            for strike in tuple(visits.waiting[name]):
                strike(name, visits.node)


def gathered(*modules: ModuleType) -> Mapping[str, Place]:
    """The places that these modules declare, by name."""
    places = [
        place
        for module in modules
        for place in vars(module).values()
        if isinstance(place, Place)
    ]
    by_name = {place.name: place for place in places}
    assert len(by_name) == len(places), "two places have the same name"
    return by_name


def unreached(places: Mapping[str, Place], reached: Collection[str]) -> Sequence[Place]:
    """The places that are not among ``reached``, without those that are prevented."""
    return [
        place for name, place in places.items() if name not in reached and not place.prevented
    ]


def watched() -> Visits | None:
    """The current simulation's visits, if this thread runs one; None outside simulation."""
    return _watched.visits


def watch(visits: Visits | None) -> None:
    """Count the places that this thread reaches from now on; None stops it."""
    _watched.visits = visits
