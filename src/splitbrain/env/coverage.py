"""Coverage points and invariants, which let a simulation observe the inside of its nodes.

A *coverage point* marks a rare state. A core declares the point once, and reports it from the
branch where the state occurs:

    TIE = CoveragePoint("election-tie", "an election ends in a split vote")
    ...
    TIE.reached()

In a simulation, a :class:`Visits` object counts these calls for one run. All simulated nodes share
one process, so the simulator sets ``Visits.node`` before it runs a node's callback. This module
calls that node the *current node*.

A coverage point declared with ``trigger=True`` is a *trigger point*: a fault can wait for a node to
reach it. The waiting function is called synchronously, in the middle of the node's callback, so it
must not touch the node until that callback has returned.

An *invariant* is a property of the whole cluster. A core reports what it is doing, and this module
immediately checks the report against those from other nodes, and from the same node before a
restart:

    ONE_LEADER = Agreement("two-leaders", "group {} has two leaders in term {}")
    ...
    ONE_LEADER.state((group, term), node)

A violation is recorded as an event in the history and reported by the ``node-invariants`` checker.
This exposes a protocol bug as soon as it occurs, even if no client observes it.

Outside a simulation, all of these calls do nothing.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable, Mapping
from types import ModuleType
from typing import Any, NamedTuple, TypeAlias, TypeVar

T = TypeVar("T")


class Violation(NamedTuple):
    """A violation of an invariant, and the nodes involved."""

    invariant: str
    text: str
    nodes: tuple[str, ...]


class Visits:
    """The coverage counts and the invariant state of one run.

    Attributes:
        node: the node whose callback is running, or ran most recently.
        counts: how often each coverage point was reached, by name, in order of first visit.
        declared: the description of each coverage point in the nodes' programs, reached or not.
        waiting: the functions waiting for each trigger point, by name. Each is called with that
            name and the node that reached the point.
        struck_ns: the last time that a waiting function injected a fault.
        statements: the first value reported for each invariant and key, and the node that reported
            it.
        violations: the first violation of each invariant, by name.
        damaged: the nodes whose files a fault has modified. They may have lost any of their data.
        is_thorough: whether costly invariants are checked at every step, instead of occasionally.
    """

    __slots__ = (
        "_shared",
        "counts",
        "damaged",
        "declared",
        "is_thorough",
        "node",
        "statements",
        "struck_ns",
        "violations",
        "waiting",
    )

    def __init__(self) -> None:
        self.node = ""
        self.counts: dict[str, int] = {}
        self.declared: dict[str, str] = {}
        self.waiting: dict[str, list[Callable[[str, str], None]]] = {}
        self.struck_ns = -1
        self.statements: dict[tuple[Hashable, ...], tuple[Any, str]] = {}
        self.violations: dict[str, Violation] = {}
        self.damaged: set[str] = set()
        self.is_thorough = False
        self._shared: dict[Hashable, Any] = {}

    def shared(self, key: Hashable, make: Callable[[], T]) -> T:
        """Return the invariant state that all nodes share for ``key``, creating it on first use."""
        shared: T | None = self._shared.get(key)
        if shared is None:
            shared = self._shared[key] = make()
        return shared

    def violate(self, violation: Violation) -> None:
        """Record the first violation of each invariant. Later ones are usually its consequences."""
        self.violations.setdefault(violation.invariant, violation)


class _ThreadState(threading.local):
    visits: Visits | None = None


_watched = _ThreadState()


class CoveragePoint:
    """A marker for a rare state in a system's code. Simulations count how often it is reached.

    Create each ``CoveragePoint`` at module level, and call its :meth:`reached` method at the line
    of code where the rare state occurs.

    Args:
        name: a lowercase, hyphenated name that starts with the component, such as ``raft-elected``.
        description: a clause that describes the state, such as "a candidate becomes leader".
        trigger: whether this is a trigger point. Faults can be timed to occur when a node reaches a
            trigger point.
        halfway: whether the point lies in the middle of a cluster change, such as a membership
            change. This implies ``trigger``.
        prevented: the reason why the system's own nodes and clients never reach the point, for
            example because the code is a redundant check or serves only other clients. ``hunt``
            does not expect to reach such a point.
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
    ) -> None:
        self.name, self.description = name, description
        self.trigger = trigger or halfway
        self.halfway, self.prevented = halfway, prevented

    def reached(self) -> None:
        """Record that the current node has reached this point.

        This does nothing outside a simulation.
        """
        visits = _watched.visits
        if visits is None:
            return
        name = self.name
        visits.counts[name] = visits.counts.get(name, 0) + 1
        if name in visits.waiting:
            for callback in tuple(visits.waiting[name]):
                callback(name, visits.node)


def collect_coverage_points(*modules: ModuleType) -> Mapping[str, CoveragePoint]:
    """Return the coverage points that the modules declare, by name."""
    points = [
        point
        for module in modules
        for point in vars(module).values()
        if isinstance(point, CoveragePoint)
    ]
    by_name = {point.name: point for point in points}
    assert len(by_name) == len(points), "two coverage points have the same name"
    return by_name


def watched() -> Visits | None:
    """Return the ``Visits`` of the simulation running in this thread, or None."""
    return _watched.visits


def is_thorough() -> bool:
    """Return whether this thread's simulation checks costly invariants at every step."""
    visits = _watched.visits
    return visits is not None and visits.is_thorough


def watch(visits: Visits | None) -> None:
    """Record this thread's coverage in ``visits`` from now on. Pass None to stop recording."""
    _watched.visits = visits


# --- invariants -------------------------------------------------------------------------------


Mark: TypeAlias = tuple[Any, str]
"""A value, and the node that reached it."""


class _Invariant:
    """The base class of invariants.

    Attributes:
        name: the name of the anomaly, lowercase and hyphenated.
        violation: a sentence that describes a violation, with one ``{}`` per part of the key.
    """

    __slots__ = ("name", "violation")

    def __init__(self, name: str, violation: str) -> None:
        self.name, self.violation = name, violation

    def _violated(self, visits: Visits, key: tuple[Hashable, ...], other: str) -> None:
        nodes = tuple(dict.fromkeys((other, visits.node)))
        visits.violate(Violation(self.name, self.violation.format(*key), nodes))


class Agreement(_Invariant):
    """An invariant that requires all nodes to report the same value for each key.

    For example, all nodes must agree on the leader of each term::

        ONE_LEADER = Agreement("two-leaders", "group {} has two leaders in term {}")
        ONE_LEADER.state((group, term), leader)

    The first argument of ``Agreement`` is the name of the anomaly that is reported if two nodes
    disagree. The second is the message for that anomaly. The key that you pass to ``state`` is a
    tuple, and its items replace the ``{}`` placeholders in the message. The invariant is checked
    only in simulations.
    """

    def state(self, key: tuple[Hashable, ...], value: Any) -> bool:
        """Report the current node's value for ``key``, and return whether this is the first report.

        A value that differs from the first one reported is a violation.
        """
        visits = watched()
        if visits is None:
            return False
        statement = value, visits.node
        first_statement = visits.statements.setdefault((self.name, *key), statement)
        if first_statement[0] != value:
            self._violated(visits, key, first_statement[1])
        return first_statement is statement

    def stated(self, key: tuple[Hashable, ...]) -> Any:
        """Return the first value reported for ``key``, or None if there is none.

        The result is always None outside a simulation.
        """
        visits = watched()
        return None if visits is None else visits.statements.get((self.name, *key), (None,))[0]

    def remember(self, key: tuple[Hashable, ...], value: Any) -> None:
        """Check that a value recovered after a restart matches the reported value, if any."""
        visits = watched()
        if visits is None:
            return
        statement = visits.statements.get((self.name, *key))
        if statement is not None and statement[0] != value:
            self._violated(visits, key, statement[1])


class Condition(_Invariant):
    """An invariant that requires a condition to hold before a node acts.

    Name the instance after the violation: ``UNSAFE_COMMIT.unless(majority_has_it, (group, term))``.
    """

    def unless(self, holds: bool, key: tuple[Hashable, ...], other: str = "") -> None:
        """Record a violation by the current node unless ``holds`` is true.

        ``other`` names a second node that is involved in the violation.
        """
        if holds:
            return
        visits = watched()
        if visits is not None:
            self._violated(visits, key, other or visits.node)


class Frontier(_Invariant):
    """An invariant that forbids relying on a value below the highest one reached for its key.

    Values are numbers or tuples of numbers.
    """

    def reach(self, key: tuple[Hashable, ...], value: Any) -> None:
        """Record that the value was reached. From now on, relying on a lower one is a violation."""
        visits = watched()
        if visits is None:
            return
        statement_key = (self.name, *key)
        highest = visits.statements.get(statement_key)
        if highest is None or highest[0] < value:
            visits.statements[statement_key] = (value, visits.node)

    def rely(self, key: tuple[Hashable, ...], value: Any) -> None:
        """Check the current node's assumption that no higher value has been reached."""
        self.rely_since(self.reached(key), key, value)

    def reached(self, key: tuple[Hashable, ...]) -> Mark | None:
        """Return the highest value so far, or None if there is none or outside a simulation."""
        visits = watched()
        return None if visits is None else visits.statements.get((self.name, *key))

    def rely_since(self, mark: Mark | None, key: tuple[Hashable, ...], value: Any) -> None:
        """Check ``value`` as ``rely`` does, but against ``mark``, an earlier result of ``reached``."""
        if mark is not None and value < mark[0]:
            visits = watched()
            if visits is not None:
                self._violated(visits, key, mark[1])


class Privilege(_Invariant):
    """An invariant that allows only one node at a time to hold a privilege, such as a lease.

    For each key, when a node takes over in a term, no node may still hold the privilege from an
    earlier term. The last ``{}`` in ``violation`` stands for the term.
    """

    def take_over(self, key: tuple[Hashable, ...], term: int, held: Callable[[], bool]) -> None:
        """Record that from now on the current node holds the privilege while ``held()`` is true."""
        visits = watched()
        if visits is None:
            return
        holders = visits.statements.setdefault((self.name, *key), ({}, ""))[0]
        for earlier_term, (node, still_held) in tuple(holders.items()):
            if earlier_term < term and still_held():
                self._violated(visits, (*key, term), node)
        holders[term] = visits.node, held


class Succession(_Invariant):
    """An invariant that requires a new leader to have all data guaranteed in earlier terms.

    It is checked separately for each key. The last ``{}`` in ``violation`` stands for the term.
    """

    def reach(self, key: tuple[Hashable, ...], term: int, value: int) -> None:
        """Record that everything up to ``value`` was guaranteed in ``term``."""
        visits = watched()
        if visits is None:
            return
        highest_by_term = visits.statements.setdefault((self.name, *key), ({}, visits.node))[0]
        if highest_by_term.get(term, (0, ""))[0] < value:
            highest_by_term[term] = value, visits.node

    def take_over(self, key: tuple[Hashable, ...], term: int, value: int) -> None:
        """Check the current node, which becomes leader in ``term`` with data up to ``value``."""
        visits = watched()
        if visits is None:
            return
        highest_by_term, _ = visits.statements.get((self.name, *key), ({}, ""))
        for earlier_term, (highest, node) in highest_by_term.items():
            if earlier_term < term and value < highest:
                self._violated(visits, (*key, term), node)
                return
