"""Base classes of seeded bugs, and the steps of the directed schedules that reveal them.

A base class is listed before the broken class, and gives the bug a description and a probe.
The *probe* counts how often the changed code did what the correct code would not have done.  It tells a
bug that was not detected from one that had no effect.

Directed schedules reveal bugs that random faults seldom do.  The schedules for Raft assume three nodes
and the options of their bug's command: its election timeouts are so long that only the schedule decides
which node campaigns, and when.  Some outcomes still depend on the seed, such as what a disk keeps at a
power loss, so a schedule repeats its scene a few times.

Times are in seconds of the test; T, the election timeout, is 1 s.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar

import msgspec

from splitbrain.cluster.mvcc.service import Mvcc
from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.store.peer import Peer
from splitbrain.cluster.store.reads import Reads

# -- steps of directed schedules ---------------------------------------------------------------


class Step(msgspec.Struct, frozen=True):
    """A fault and its time; the fields are those of a line of ``faults.jsonl``."""

    time_ns: int
    f: str
    id: str
    targets: tuple[str, ...]
    parameters: Mapping[str, Any]


def scenes(scene: Callable[[float], Sequence[Step]], *begin_s: float) -> Sequence[Step]:
    """The same scene at each of these times."""
    return tuple(step for start_s in begin_s for step in scene(start_s))


def at(
    time_s: float,
    f: str,
    id: str = "",  # noqa: A002
    *targets: str,
    **parameters: Any,
) -> Step:
    return Step(round(time_s * 1e9), f, id, targets, parameters)


def cut(time_s: float, id: str, *pairs: str) -> Step:  # noqa: A002
    """Cut links such as ``n1-n2``, without a proof, whose probes would take too long."""
    node_pairs = [pair.split("-") for pair in pairs]
    links = [link for i, j in node_pairs for link in ([i, j], [j, i])]
    return at(time_s, "start-partition", id, cut=links, proof=False)


def heal(time_s: float, id: str) -> Step:  # noqa: A002
    return at(time_s, "stop-partition", id)


def campaign(time_s: float, node: str) -> Step:
    return at(time_s, "start-admin", "", node, action="campaign")


def transfer(time_s: float, to: str) -> Step:
    return at(time_s, "start-admin", "", "leader", action="transfer-leader", to=to)


PARTIAL_COMMIT = (
    "half-transaction",
    "fractured-read",
    "lost-write",
    "wrong-total",
    "lost-update",
)
"""Anomalies that checkers report when only a part of a transaction is committed."""

UNSTABLE_SNAPSHOT = (
    "commit-below-read",
    "future-read",
    "fractured-read",
    "wrong-total",
    "stale-snapshot",
    "lost-update",
)
"""Anomalies that they report when a snapshot changes after it was read."""


class Reproduction(msgspec.Struct, frozen=True, kw_only=True):
    """The run that finds a bug, and the faults that must not reveal it.

    Attributes:
        workload: its checkers find the bug.
        nemesis: the faults that reveal it.
        harmless: faults that do not reveal it.
        schedule: directed faults, if random ones seldom reveal it; ``--faults`` accepts the bug's name.
        needs_fault: the changed code does not run without a fault.
        options: options of the run.
        spec: other fields of its TestSpec, such as ``time_limit_s``.
        share: how many of the seeds 1 to 20 find it, as measured by ``make deep``.
    """

    workload: str = "register"
    nemesis: tuple[str, ...] = ()
    harmless: tuple[str, ...] = ()
    schedule: Sequence[Step] = ()
    needs_fault: bool = False
    options: Mapping[str, Any] = {}
    spec: Mapping[str, Any] = {}
    share: int


class SeededBug:
    """A bug; its module's docstring describes it.

    Attributes:
        id: the short id.
        name: the name for ``--bug``.
        anomalies: the anomalies that a checker may report.
        finding: the run that finds it.
    """

    id: ClassVar[str] = ""
    name: ClassVar[str] = ""
    anomalies: ClassVar[tuple[str, ...]] = ()
    finding: ClassVar[Reproduction]


class CountedBug(SeededBug):
    """A bug in a class whose ``probes`` has a count for each bug."""

    probes: dict[str, int]

    def _count(self, times: int = 1) -> None:
        self.probes[self.name] = self.probes.get(self.name, 0) + times


class RaftBug(SeededBug, Raft):
    """A bug of the Raft core, whose assertions may stop a node before a client notices anything."""

    probe = 0


class PeerBug(CountedBug, Peer):
    """A bug of a store's peers; the store keeps the counts."""

    @property
    def probes(self) -> dict[str, int]:  # type: ignore[override]
        return self.store.probes


class ReadsBug(CountedBug, Reads):
    """A bug of a peer's reads; the store keeps the counts."""

    @property
    def probes(self) -> dict[str, int]:  # type: ignore[override]
        return self._store.probes


class MvccBug(SeededBug, Mvcc):
    """A bug of the rules of transactions; if several are combined, each has its own count."""

    def __init__(self) -> None:
        self._probes: dict[str, int] = {}

    def probes(self) -> Mapping[str, int]:
        return dict(self._probes)

    def _count(self, name: str, times: int = 1) -> None:
        if times:
            self._probes[name] = self._probes.get(name, 0) + times
