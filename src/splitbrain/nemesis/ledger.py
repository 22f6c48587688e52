"""The ledger: all faults of a run, past and active, and how to undo them.

A proof is *masked* if another fault explains the same observation: no message comes from a killed node,
with or without a partition.  The ledger finds that fault.  It also knows which other faults keep a node
dead or paused, so that the stop of one fault does not end another.

Faults start and end one at a time, so the ledger counts these events instead of reading a clock.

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
    """How a fault hides the effects of others."""

    NONE = 0
    DEAD = auto()
    """Nodes are dead until the fault ends."""
    PAUSED = auto()
    FAILING = auto()
    """Nodes may exit because of it, and are not restarted before it ends."""
    ENDING = auto()
    """Nodes may exit at any time, and may be restarted."""
    LINKS = auto()
    """Messages are lost, late or changed."""
    WALL_CLOCK = auto()
    SPEED = auto()


HOLDS = Harm.DEAD | Harm.PAUSED | Harm.FAILING | Harm.ENDING
"""All harms that may keep a whole node dead or paused."""

Undo = Callable[[], Awaitable[Any]]


class Entry(msgspec.Struct, kw_only=True, eq=False):
    """One fault: what it affects, and when it started and ended, counted in events of the ledger.

    Attributes:
        links: affected links; if there are any, ``nodes`` is ignored.
        end_event: None while it is active.
        undo: heals it; None: there is nothing to heal.
        start_data: what its injector stores at the start for the stop.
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
    """All faults of one run, recorded by their injectors.

    Attributes:
        event_count: how many starts and ends of faults there have been.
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
        """The active faults, the oldest first; only those with that name or id, if given."""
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
        """Record that the fault hides nothing any more; it may still have to be undone."""
        if entry.end_event is None:
            self.event_count += 1
            entry.end_event = self.event_count

    async def _undo(self, entry: Entry) -> None:
        """Undo one fault; if that fails, ``heal`` retries it."""
        self.mark_ended(entry)
        if entry.undo is not None:
            await entry.undo()
            entry.undo = None

    async def heal(self) -> Sequence[Exception]:
        """Undo everything, the last fault first; returns the exceptions."""
        failures: list[Exception] = []
        for entry in reversed(self._entries):
            try:
                await self._undo(entry)
            except Exception as exc:  # noqa: BLE001 - the others must still heal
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
        """The newest fault with such a harm, other than ``except_id``, that affects a node or link.

        Only faults count that are active now, or were at any time after ``since_event``.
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

    def heal_later(self, node: str, undo: Undo) -> None:
        """Defer the healing of a paused node until it resumes."""
        self._deferred_heals.setdefault(node, []).append(undo)

    async def heal_resumed(self, node: str) -> None:
        """Carry out the deferred healing of a node that runs again."""
        for undo in self._deferred_heals.pop(node, []):
            await undo()
