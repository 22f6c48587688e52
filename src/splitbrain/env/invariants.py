"""Invariants of the whole cluster, which are checked at every moment of a simulation.

In simulation all nodes share one process.  So a core can state what it does, and this module checks
whether that contradicts the statements of other nodes, or of the same node before a restart:

    ONE_LEADER = Agreement("two-leaders", "region {} has two leaders in term {}")
    ...
    ONE_LEADER.state((region, term), node)

Outside simulation these calls return at once.  A violation becomes an event of the history, which the
checker ``node-invariants`` reports.  It shows a mistake in the protocol at once, even if no client
has noticed anything.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any, TypeAlias

from splitbrain.env.places import Violation, Visits, watched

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

    It is named after its violation: ``UNSAFE_COMMIT.unless(majority_has_it, (region, term))``.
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
