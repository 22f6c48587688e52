"""Base classes for seeded bugs, and building blocks for the fault schedules that reveal them.

A bug lists one of these base classes before the class that it breaks. The base class adds the bug's
metadata and its *probe*, a counter of how often the changed code behaved differently from the
correct code. The probe distinguishes a bug that went undetected from one that had no effect.

Directed schedules reveal bugs that random faults rarely trigger. The schedules for Raft bugs assume
three nodes and the options in the bug's ``Reproduction``. Those options make election timeouts so
long that the schedule alone determines which node campaigns, and when. Some outcomes still depend
on the seed, such as which writes survive a power loss, so a schedule repeats its scene several
times.

Times are in seconds since the start of the test. The election timeout T is 1 s.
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


class ReproductionStep(msgspec.Struct, frozen=True):
    """A scheduled fault. The fields match those of a line in ``faults.jsonl``."""

    time_ns: int
    f: str
    id: str
    targets: tuple[str, ...]
    parameters: Mapping[str, Any]


def scenes(
    scene: Callable[[float], Sequence[ReproductionStep]], *begin_s: float
) -> Sequence[ReproductionStep]:
    """Repeat a scene at each of the given start times."""
    return tuple(step for start_s in begin_s for step in scene(start_s))


def at(
    time_s: float,
    f: str,
    id: str = "",  # noqa: A002
    *targets: str,
    **parameters: Any,
) -> ReproductionStep:
    return ReproductionStep(round(time_s * 1e9), f, id, targets, parameters)


def cut(time_s: float, id: str, *pairs: str) -> ReproductionStep:  # noqa: A002
    """Cut links such as ``n1-n2``. The proof of effect is skipped, because it takes too long."""
    node_pairs = [pair.split("-") for pair in pairs]
    links = [link for i, j in node_pairs for link in ([i, j], [j, i])]
    return at(time_s, "start-partition", id, cut=links, proof=False)


def heal(time_s: float, id: str) -> ReproductionStep:  # noqa: A002
    return at(time_s, "stop-partition", id)


def campaign(time_s: float, node: str) -> ReproductionStep:
    return at(time_s, "start-admin", "", node, action="campaign")


def transfer(time_s: float, to: str) -> ReproductionStep:
    return at(time_s, "start-admin", "", "leader", action="transfer-leader", to=to)


PARTIAL_COMMIT = (
    "half-transaction",
    "fractured-read",
    "lost-write",
    "wrong-total",
    "lost-update",
)
"""The anomalies that checkers report when a transaction is only partially committed."""

UNSTABLE_SNAPSHOT = (
    "commit-below-read",
    "future-read",
    "fractured-read",
    "wrong-total",
    "stale-snapshot",
    "lost-update",
)
"""The anomalies that checkers report when a snapshot changes after it has been read."""


class Reproduction(msgspec.Struct, frozen=True, kw_only=True):
    """The run that reproduces a bug, and the faults that must not reveal it.

    Attributes:
        workload: the workload whose checkers detect the bug.
        nemesis: the faults that reveal the bug.
        harmless: faults that do not reveal the bug.
        schedule: a directed fault schedule, for bugs that random faults rarely reveal. Pass the
            bug's name to ``--faults`` to use it.
        needs_fault: whether the changed code only runs when a fault is injected.
        options: the options of the run.
        spec: other fields of the run's TestSpec, such as ``time_limit_s``.
        share: how many of the seeds 1 to 20 detect the bug, according to benchmarks/bug_shares.py.
    """

    workload: str = "register"
    nemesis: tuple[str, ...] = ()
    harmless: tuple[str, ...] = ()
    schedule: Sequence[ReproductionStep] = ()
    needs_fault: bool = False
    options: Mapping[str, Any] = {}
    spec: Mapping[str, Any] = {}
    share: int


class SeededBug:
    """A seeded bug. The docstring of its module describes it.

    Attributes:
        id: a short identifier, such as ``R10``.
        name: the name to pass to ``--bug``.
        anomalies: the anomalies that a checker may report for the bug.
        finding: the run that reproduces the bug.
    """

    id: ClassVar[str] = ""
    name: ClassVar[str] = ""
    anomalies: ClassVar[tuple[str, ...]] = ()
    finding: ClassVar[Reproduction]


class CountedBug(SeededBug):
    """A bug in a class that keeps one counter per bug in ``probes``."""

    probes: dict[str, int]

    def _count(self, times: int = 1) -> None:
        self.probes[self.name] = self.probes.get(self.name, 0) + times


class RaftBug(SeededBug, Raft):
    """A bug in the Raft core. Raft's assertions may stop a node before any client is affected."""

    probe = 0


class PeerBug(CountedBug, Peer):
    """A bug in a store's peers. The store keeps the probe counters."""

    @property
    def probes(self) -> dict[str, int]:  # type: ignore[override]
        return self.store.probes


class ReadsBug(CountedBug, Reads):
    """A bug in a peer's read path. The store keeps the probe counters."""

    @property
    def probes(self) -> dict[str, int]:  # type: ignore[override]
        return self._store.probes


class MvccBug(SeededBug, Mvcc):
    """A bug in the transaction rules. When several are combined, each has its own counter."""

    def __init__(self) -> None:
        self._probes: dict[str, int] = {}

    def probes(self) -> Mapping[str, int]:
        return dict(self._probes)

    def _count(self, name: str, times: int = 1) -> None:
        if times:
            self._probes[name] = self._probes.get(name, 0) + times
