"""What a simulation observes inside its nodes: rare states, called *places*, and invariants.

Simulations count places, and can time faults by them.

A core declares each place, and reports it in the branch where the state occurs:

    TIE = Place("election-tie", "the votes of an election are split, and nobody wins")
    ...
    TIE.reached()

Outside simulation the call returns at once.  In simulation a :class:`Visits` counts the calls of one
run.  All simulated nodes share one process, so the simulator sets ``Visits.node`` before it runs a
node's callback.

A place that is marked as a *moment* can trigger a fault.  The function that waits for it is called at
once, in the middle of the node's callback, and so must not touch the node until that has returned.

Invariants concern the whole cluster.  A core states what it does, and this module checks at once
whether that contradicts the statements of other nodes, or of the same node before a restart:

    ONE_LEADER = Agreement("two-leaders", "group {} has two leaders in term {}")
    ...
    ONE_LEADER.state((group, term), node)

Outside simulation these calls return at once.  A violation becomes an event of the history, which the
checker ``node-invariants`` reports.  It shows a mistake in the protocol at once, even if no client
has noticed anything.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable, Mapping
from types import ModuleType
from typing import Any, NamedTuple, TypeAlias, TypeVar

T = TypeVar("T")


class Violation(NamedTuple):
    """An invariant does not hold."""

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


class CoveragePoint:
    """A rare state that a core may reach.

    Attributes:
        name: in lower case with hyphens, starting with the part of the system.
        description: the state, in a clause.
        moment: a fault may wait for it.
        halfway: a moment at which a change of the cluster, such as of its members, is half done.
        prevented: why the system's own nodes and clients never reach it: the code is a second guard, or
            for other clients.  Hunts do not expect to reach it.
    """

    __slots__ = ("description", "halfway", "name", "prevented", "trigger")

    def __init__(
        self,
        name: str,
        description: str,
        *,
        trigger: bool = False,
        halfway: bool = False,
        prevented: str = "",
        moment: bool = False,
    ) -> None:
        self.name, self.description = name, description
        self.trigger = trigger or moment or halfway
        self.halfway, self.prevented = halfway, prevented

    @property
    def moment(self) -> bool:
        """An older name for ``trigger``."""
        return self.trigger

    @moment.setter
    def moment(self, value: bool) -> None:
        self.trigger = value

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


def gathered(*modules: ModuleType) -> Mapping[str, CoveragePoint]:
    """The places that these modules declare, by name."""
    places = [
        place
        for module in modules
        for place in vars(module).values()
        if isinstance(place, CoveragePoint)
    ]
    by_name = {place.name: place for place in places}
    assert len(by_name) == len(places), "two places have the same name"
    return by_name


def watched() -> Visits | None:
    """The current simulation's visits, if this thread runs one; None outside simulation."""
    return _watched.visits


def watch(visits: Visits | None) -> None:
    """Count the places that this thread reaches from now on; None stops it."""
    _watched.visits = visits


# --- invariants -------------------------------------------------------------------------------


Mark: TypeAlias = tuple[Any, str]
"""A value, and the node that reached it."""


class _Invariant:
    """The common part of all invariants.

    Attributes:
        name: the anomaly's name, in lower case with hyphens.
        violation: a sentence with a ``{}`` for each part of the key.
    """

    __slots__ = ("name", "violation")

    def __init__(self, name: str, violation: str) -> None:
        self.name, self.violation = name, violation

    def _violated(self, visits: Visits, key: tuple[Hashable, ...], other: str) -> None:
        nodes = tuple(dict.fromkeys((other, visits.node)))
        visits.violate(Violation(self.name, self.violation.format(*key), nodes))


class Agreement(_Invariant):
    """For each key, all nodes always state the same value."""

    def state(self, key: tuple[Hashable, ...], value: Any) -> bool:
        """The node whose callback runs states the value; returns whether it is the first to do so."""
        visits = watched()
        if visits is None:
            return False
        statement = value, visits.node
        first_statement = visits.statements.setdefault((self.name, *key), statement)
        if first_statement[0] != value:
            self._violated(visits, key, first_statement[1])
        return first_statement is statement

    def stated(self, key: tuple[Hashable, ...]) -> Any:
        """The stated value; None if there is none, and outside simulation."""
        visits = watched()
        return None if visits is None else visits.statements.get((self.name, *key), (None,))[0]

    def remember(self, key: tuple[Hashable, ...], value: Any) -> None:
        """After a restart, check that the node remembers the stated value, if there is one."""
        visits = watched()
        if visits is None:
            return
        statement = visits.statements.get((self.name, *key))
        if statement is not None and statement[0] != value:
            self._violated(visits, key, statement[1])


class Condition(_Invariant):
    """A node must have ensured a condition before it acts.

    It is named after its violation: ``UNSAFE_COMMIT.unless(majority_has_it, (group, term))``.
    """

    def unless(self, holds: bool, key: tuple[Hashable, ...], other: str = "") -> None:
        """The node whose callback runs violates this invariant unless the condition holds.

        ``other`` is the node that could contradict it.
        """
        if holds:
            return
        visits = watched()
        if visits is not None:
            self._violated(visits, key, other or visits.node)


class Frontier(_Invariant):
    """For each key, once a node has reached a value, no node relies on a lower one.

    Values are numbers, or tuples of them.
    """

    def reach(self, key: tuple[Hashable, ...], value: Any) -> None:
        """From now on no node may rely on a lower value."""
        visits = watched()
        if visits is None:
            return
        statement_key = (self.name, *key)
        highest = visits.statements.get(statement_key)
        if highest is None or highest[0] < value:
            visits.statements[statement_key] = (value, visits.node)

    def rely(self, key: tuple[Hashable, ...], value: Any) -> None:
        """The node whose callback runs assumes that this is the highest value."""
        self.rely_since(self.reached(key), key, value)

    def reached(self, key: tuple[Hashable, ...]) -> Mark | None:
        """The highest value so far; None if there is none, and outside simulation."""
        visits = watched()
        return None if visits is None else visits.statements.get((self.name, *key))

    def rely_since(self, mark: Mark | None, key: tuple[Hashable, ...], value: Any) -> None:
        """Like ``rely``, but compares with ``mark``, the result of an earlier ``reached``."""
        if mark is not None and value < mark[0]:
            visits = watched()
            if visits is not None:
                self._violated(visits, key, mark[1])


class Privilege(_Invariant):
    """For each key, when a node takes over in a term, no node of an earlier term has the privilege.

    The last ``{}`` of ``violation`` is the term.
    """

    def take_over(self, key: tuple[Hashable, ...], term: int, held: Callable[[], bool]) -> None:
        """The node whose callback runs has the privilege from now on, whenever ``held()`` is true."""
        visits = watched()
        if visits is None:
            return
        holders = visits.statements.setdefault((self.name, *key), ({}, ""))[0]
        for earlier_term, (node, still_held) in tuple(holders.items()):
            if earlier_term < term and still_held():
                self._violated(visits, (*key, term), node)
        holders[term] = visits.node, held


class Succession(_Invariant):
    """For each key, a node that takes over in a term has everything that earlier terms have reached.

    The last ``{}`` of ``violation`` is the term.
    """

    def reach(self, key: tuple[Hashable, ...], term: int, value: int) -> None:
        """In this term, everything up to the value is guaranteed."""
        visits = watched()
        if visits is None:
            return
        highest_by_term = visits.statements.setdefault((self.name, *key), ({}, visits.node))[0]
        if highest_by_term.get(term, (0, ""))[0] < value:
            highest_by_term[term] = value, visits.node

    def take_over(self, key: tuple[Hashable, ...], term: int, value: int) -> None:
        """The node whose callback runs leads in this term, and has everything up to the value."""
        visits = watched()
        if visits is None:
            return
        highest_by_term, _ = visits.statements.get((self.name, *key), ({}, ""))
        for earlier_term, (highest, node) in highest_by_term.items():
            if earlier_term < term and value < highest:
                self._violated(visits, (*key, term), node)
                return
