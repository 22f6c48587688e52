"""Bookkeeping and journaling of the active link faults between real nodes.

Subclasses of ``RealNet`` apply the faults, using either proxies or firewall rules.
"""

from __future__ import annotations

import abc
import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.contracts.fault import Cut, Shape
from splitbrain.contracts.testbed import LinkCount, RunInfo

CLIENT = "client"
"""The name that stands for all clients at one end of a link."""

ECHO_BYTES_MIN = 30
"""A lower bound on the size of an echo."""

Link = tuple[str, str]

_RECEIVED = tuple(name for name in LinkCount.__struct_fields__ if name != "sent")


class LinkFault(msgspec.Struct, frozen=True, kw_only=True):
    """An active link fault: a shape, or a cut if ``shape`` is None.

    Attributes:
        reset: whether a cut resets connections instead of holding their bytes.
    """

    links: Cut
    shape: Shape | None = None
    reset: bool = False


def link_name(link: Link) -> str:
    return f"{link[0]}->{link[1]}"


class RealNet(abc.ABC):
    """The part of ``contracts.testbed.Net`` that is common to all substrates with real nodes.

    Args:
        undo: the journal's ``undo`` value, which names how the faults end if the run dies.
    """

    counts_at_once = False  # querying each node or agent takes time

    def __init__(self, run: RunInfo, undo: str) -> None:
        self._run = run
        self._undo = undo
        self._faults: dict[str, LinkFault] = {}
        self._act_numbers: dict[str, int] = {}
        self._lock = asyncio.Lock()

    @property
    def faults(self) -> Sequence[str]:
        """The IDs of all active faults."""
        return tuple(self._faults)

    @property
    def cut_links(self) -> set[Link]:
        cuts = (fault for fault in self._faults.values() if fault.shape is None)
        return {link for fault in cuts for link in fault.links}

    async def cut(self, id: str, links: Cut) -> None:  # noqa: A002
        await self._add(id, LinkFault(links=tuple(links)), "drop")

    async def shape(self, id: str, links: Cut, shape: Shape) -> None:  # noqa: A002
        """Apply a shape, such as delay, loss or duplication, to these directed links.

        Raises:
            UnknownName: an end of a link is neither a node nor ``client``.
            Unsupported: the substrate cannot inject this fault.
        """
        self._check_shape(shape)
        await self._add(id, LinkFault(links=tuple(links), shape=shape), "shape")

    async def heal(self, id: str | None = None) -> None:  # noqa: A002
        async with self._lock:
            healed_ids = (
                list(self._faults) if id is None else [id] if id in self._faults else []
            )
            for fault_id in healed_ids:
                del self._faults[fault_id]
            await self._apply()
            for fault_id in healed_ids:
                self._run.journal.undone(self._act_numbers.pop(fault_id))

    async def _add(self, id: str, fault: LinkFault, how: str) -> None:  # noqa: A002
        self._check(fault.links)
        async with self._lock:
            names = [link_name(link) for link in fault.links]
            act = self._run.intend("fault-links", names, id=id, how=how, undo=self._undo)
            replaced_act = self._act_numbers.get(id)
            self._faults[id], self._act_numbers[id] = fault, act
            await self._apply()
            self._run.journal.done(act)
            if replaced_act is not None:
                self._run.journal.undone(replaced_act)

    @abc.abstractmethod
    def _check(self, links: Cut) -> None:
        """Raise UnknownName for an unknown link, or Unsupported if it cannot have faults."""

    @abc.abstractmethod
    def _check_shape(self, shape: Shape) -> None:
        """Raise Unsupported if the substrate cannot apply the shape."""

    @abc.abstractmethod
    async def _apply(self) -> None:
        """Make the network reflect exactly the faults in ``self._faults``."""

    async def reach(self, links: Cut, *, timeout_s: float = 0.5) -> Mapping[Link, bool | None]:
        """Send a one-way probe over each link, concurrently."""
        results = await asyncio.gather(*(self._probe(link, timeout_s) for link in links))
        return dict(zip(links, results, strict=True))

    @abc.abstractmethod
    async def _probe(self, link: Link, timeout_s: float) -> bool | None:
        """Return whether a probe arrives, or None if that cannot be tested."""


def link_counts(
    nodes: Iterable[str], readings: Iterable[tuple[str, Mapping[str, Any]]]
) -> Mapping[Link, LinkCount]:
    """Combine the (node, reading) counters from both ends into the counts for each link."""
    sent: dict[Link, int] = {}
    received: dict[Link, dict[str, int]] = {}
    for name, reading in readings:
        for peer, count in reading.get("sent", {}).items():
            sent[name, peer] = sent.get((name, peer), 0) + int(count)
        for peer, counts in reading.get("received", {}).items():
            total = received.setdefault((peer, name), dict.fromkeys(_RECEIVED, 0))
            for field in _RECEIVED:
                total[field] += int(counts.get(field, 0))
    names = tuple(nodes)
    return {
        (i, j): LinkCount(sent=sent.get((i, j), 0), **received.get((i, j), {}))
        for i in names
        for j in names
        if i != j
    }
