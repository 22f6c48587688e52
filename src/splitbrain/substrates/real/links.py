"""The link faults that are in force between real nodes, by id, and their journal.

Subclasses of ``RealNet`` apply them, by proxies or by packet rules.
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
"""The name of all our clients as an end of a link."""

ECHO_BYTES_MIN = 30
"""An echo has more bytes than this."""

Link = tuple[str, str]

_RECEIVED = tuple(name for name in LinkCount.__struct_fields__ if name != "sent")


class LinkFault(msgspec.Struct, frozen=True, kw_only=True):
    """A fault that is in force: a shape, or a cut if ``shape`` is None.

    Attributes:
        reset: a cut resets connections, instead of holding their bytes.
    """

    links: Cut
    shape: Shape | None = None
    reset: bool = False


def link_name(link: Link) -> str:
    return f"{link[0]}->{link[1]}"


class RealNet(abc.ABC):
    """The part of ``contracts.testbed.Net`` that all substrates with real nodes share.

    Args:
        undo: the journal's name for how link faults end if the run dies.
    """

    counts_at_once = False  # asking each node or its agent takes time

    def __init__(self, run: RunInfo, undo: str) -> None:
        self._run = run
        self._undo = undo
        self._faults: dict[str, LinkFault] = {}
        self._act_numbers: dict[str, int] = {}
        self._lock = asyncio.Lock()

    @property
    def faults(self) -> Sequence[str]:
        """The ids of all faults in force."""
        return tuple(self._faults)

    async def cut(self, id: str, links: Cut) -> None:  # noqa: A002
        await self._add(id, LinkFault(links=tuple(links)), "drop")

    async def shape(self, id: str, links: Cut, shape: Shape) -> None:  # noqa: A002
        """Delay, lose, duplicate ... messages on these directed links.

        Raises:
            UnknownName: an end is neither a node nor ``client``.
            Unsupported: this fault is not possible here.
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
        """Refuse links that are unknown (UnknownName) or cannot have faults (Unsupported)."""

    @abc.abstractmethod
    def _check_shape(self, shape: Shape) -> None:
        """Refuse (Unsupported) what is not possible here."""

    @abc.abstractmethod
    async def _apply(self) -> None:
        """Apply all of ``self._faults`` together, and nothing else."""

    async def reach(self, links: Cut, *, timeout_s: float = 0.5) -> Mapping[Link, bool | None]:
        """One-way probes, all at once."""
        answers = await asyncio.gather(*(self._probe(link, timeout_s) for link in links))
        return dict(zip(links, answers, strict=True))

    @abc.abstractmethod
    async def _probe(self, link: Link, timeout_s: float) -> bool | None:
        """Whether a probe arrives; None if that cannot be tested."""


def link_counts(
    nodes: Iterable[str], readings: Iterable[tuple[str, Mapping[str, Any]]]
) -> Mapping[Link, LinkCount]:
    """The counts of each link, from the counters (node, reading) of both ends."""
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
