"""The ledger, which records the past and active faults of a run and how to undo them.

A proof is *masked* if another fault could explain the same observation. For example, a killed node
sends no messages whether or not it is partitioned. The ledger identifies that other fault. It also
tracks which faults are keeping a node dead or paused, so that stopping one fault does not end
another.

Faults start and end one at a time, so the ledger orders them by an event counter instead of a
clock.

    >>> ledger = Ledger()
    >>> kill = ledger.record_start("kill-1", "kill", Harm.DEAD, nodes=["n1"])
    >>> ledger.mark_ended(kill)
    >>> ledger.disturbance(("n1", "n2"), HOLDS) is None
    True
    >>> ledger.disturbance(("n1",), HOLDS, since_event=kill.start_event)
    'kill'
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from enum import Flag, auto
from typing import Any

import msgspec


class Harm(Flag):
    """Flags for the side effects of a fault, such as dead nodes, that can hide other faults."""

    NONE = 0
    DEAD = auto()
    """Nodes are dead until the fault ends."""
    PAUSED = auto()
    FAILING = auto()
    """Nodes may exit because of the fault, and are not restarted until it ends."""
    ENDING = auto()
    """Nodes may exit at any time, and may be restarted."""
    LINKS = auto()
    """Messages are lost, delayed or altered."""
    WALL_CLOCK = auto()
    SPEED = auto()
    REPLACED = auto()
    """Nodes are leaving or joining the cluster. They count as down even while they run."""


HOLDS = Harm.DEAD | Harm.PAUSED | Harm.FAILING | Harm.ENDING
"""Every kind of harm that can keep a whole node dead or paused."""

Undo = Callable[[], Awaitable[Any]]


class Entry(msgspec.Struct, kw_only=True, eq=False):
    """The record of one injection: what it affects, and when it started and ended.

    Attributes:
        links: the affected links. If there are any, ``nodes`` is ignored.
        end_event: the ledger's event count at the end, or None while the fault is active.
        undo: heals the fault. None means that there is nothing to heal.
        start_data: data that the injector saves at the start for use at the stop.
    """

    id: str
    fault: str
    harm: Harm
    nodes: tuple[str, ...] = ()
    links: frozenset[tuple[str, str]] = frozenset()
    start_event: int
    end_event: int | None = None
    undo: Undo | None = None
    start_data: Any = None

    def affects(self, ends: Collection[str]) -> bool:
        if self.links:
            return tuple(ends) in self.links
        return any(end in self.nodes for end in ends)


class Ledger:
    """All faults of one run, as recorded by their injectors.

    Attributes:
        event_count: the number of fault starts and ends so far.
    """

    def __init__(self) -> None:
        self.event_count = 0
        self._entries: list[Entry] = []
        self._deferred_heals: dict[str, list[Undo]] = {}

    def record_start(
        self,
        id: str,  # noqa: A002
        fault: str,
        harm: Harm = Harm.NONE,
        *,
        nodes: Iterable[str] = (),
        links: Iterable[tuple[str, str]] = (),
        undo: Undo | None = None,
        start_data: Any = None,
    ) -> Entry:
        """Record a fault that is about to be injected."""
        self.event_count += 1
        entry = Entry(
            id=id,
            fault=fault,
            harm=harm,
            nodes=tuple(nodes),
            links=frozenset(links),
            start_event=self.event_count,
            undo=undo,
            start_data=start_data,
        )
        self._entries.append(entry)
        return entry

    def active_entries(self, fault: str = "", *, id: str = "") -> Sequence[Entry]:  # noqa: A002
        """Return the active faults, oldest first, optionally filtered by name or id."""
        return [
            entry
            for entry in self._entries
            if entry.end_event is None and fault in ("", entry.fault) and id in ("", entry.id)
        ]

    async def end(self, fault: str, id: str) -> None:  # noqa: A002
        """Undo the fault with this id."""
        for entry in self.active_entries(fault, id=id):
            await self._undo(entry)

    def mark_ended(self, entry: Entry) -> None:
        """Record that the fault no longer masks others. It may still need to be undone."""
        if entry.end_event is None:
            self.event_count += 1
            entry.end_event = self.event_count

    async def _undo(self, entry: Entry) -> None:
        """Undo one fault. If this fails, ``heal`` retries it."""
        self.mark_ended(entry)
        if entry.undo is not None:
            await entry.undo()
            entry.undo = None

    async def heal(self) -> Sequence[Exception]:
        """Undo all faults, newest first, and return any exceptions."""
        failures: list[Exception] = []
        for entry in reversed(self._entries):
            try:
                await self._undo(entry)
            except Exception as exc:  # noqa: BLE001  # the other faults must still be healed
                failures.append(exc)
        return failures

    def disturbance(
        self,
        ends: Collection[str],
        harm: Harm,
        *,
        since_event: int | None = None,
        except_id: str = "",
    ) -> str | None:
        """Return the name of the newest fault with this harm that affects a node or link.

        A fault counts if it is active now or was active at any time after ``since_event``. The
        fault with the id ``except_id`` is ignored.
        """
        for entry in reversed(self._entries):
            is_over = entry.end_event is not None and (
                since_event is None or entry.end_event <= since_event
            )
            if (
                entry.harm & harm
                and entry.id != except_id
                and not is_over
                and entry.affects(ends)
            ):
                return entry.fault
        return None

    def any_disturbance(
        self, nodes: Sequence[str], *, since_event: int | None = None, except_id: str = ""
    ) -> str | None:
        """Return the name of a fault that holds any node down or affects any link between them."""
        links = [(i, j) for i in nodes for j in nodes if i != j]
        reasons = (
            self.disturbance(ends, harm, since_event=since_event, except_id=except_id)
            for ends, harm in ((nodes, HOLDS), *((link, Harm.LINKS) for link in links))
        )
        return next(filter(None, reasons), None)

    def heal_later(self, node: str, undo: Undo) -> None:
        """Defer healing a paused node until it resumes."""
        self._deferred_heals.setdefault(node, []).append(undo)

    async def heal_resumed(self, node: str) -> None:
        """Perform the deferred healing of a node that has resumed."""
        for undo in self._deferred_heals.pop(node, []):
            await undo()
