"""The kinds of faults, and the fault model that states which of them a system tolerates."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Any

import msgspec

Cut = tuple[tuple[str, str], ...]
"""Directed (source, destination) pairs of node names, for links that deliver no payload."""


class Fault(StrEnum):
    """A kind of fault. Each kind has the same meaning on every substrate."""

    PARTITION = "partition"
    ONE_WAY = "one-way"
    KILL = "kill"
    POWER = "power"
    PAUSE = "pause"
    DELAY = "delay"
    RATE = "rate"
    LOSS = "loss"
    DUPLICATION = "duplication"
    REORDERING = "reordering"
    CORRUPTION = "corruption"
    STALE = "stale-messages"
    """Some messages, or copies of them, arrive seconds late, after newer messages."""
    CLOCK_JUMP = "clock-jump"
    CLOCK_STROBE = "clock-strobe"
    CLOCK_DRIFT = "clock-drift"
    DISK_SLOW = "disk-slow"
    DISK_ERROR = "disk-error"
    """A node's writes and syncs fail with EIO."""
    DISK_FULL = "disk-full"
    """A node's writes and syncs fail with ENOSPC, because its disk is full."""
    BIT_FLIP = "bit-flip"
    """One bit is flipped in one of a node's data files."""
    TRUNCATE = "truncate"
    """One of a node's data files is truncated."""
    STALE_BLOCK = "stale-block"
    """One block of one of a node's data files reverts to an earlier version."""
    CPU = "cpu"
    """A node's CPU time is throttled."""
    OOM = "oom"
    """The kernel kills a node because it is out of memory."""
    CLIENT_LINKS = "client-links"
    """A capability rather than a fault: links between clients and nodes can be cut or degraded."""


BETWEEN_NODES = frozenset(
    {
        Fault.PARTITION,
        Fault.ONE_WAY,
        Fault.DELAY,
        Fault.RATE,
        Fault.LOSS,
        Fault.DUPLICATION,
        Fault.REORDERING,
        Fault.CORRUPTION,
        Fault.STALE,
    }
)
"""Faults that affect the links between nodes."""


STOPPING_FAULTS = frozenset({Fault.KILL, Fault.POWER, Fault.PAUSE, Fault.OOM})
"""Faults that take a node down."""

DISK_FAULTS = frozenset({Fault.DISK_SLOW, Fault.DISK_ERROR, Fault.DISK_FULL})
"""Faults that affect a node's disk. Power loss is excluded: it affects the whole node."""

CLOCK_FAULTS = frozenset({Fault.CLOCK_JUMP, Fault.CLOCK_STROBE, Fault.CLOCK_DRIFT})

DATA_FAULTS = frozenset({Fault.BIT_FLIP, Fault.TRUNCATE, Fault.STALE_BLOCK})
"""Faults that corrupt a node's data files."""

_RESERVED_NAMES = """
    partition one-way kill power pause oom cpu delay rate loss duplication reordering corruption
    stale-messages client-links client-delay client-loss client-duplication clock-jump clock-strobe
    clock-drift disk-slow disk-error disk-full bit-flip truncate admin restart transfer
    shuffle-leaders split merge move-peer pd-transfer compact add-store remove-store replace-store gc
"""
RESERVED_NAMES = frozenset(_RESERVED_NAMES.split())
"""The names that a plugin's fault cannot have.

Never add a name. An existing plugin may already use the name of a newer built-in fault, and the
plugin's fault then takes precedence.
"""


class Shape(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The delay, loss and other impairments that are applied to one direction of a link.

    Attributes:
        delay_ms: the delay that is added to every message.
        jitter_ms: the upper bound of an additional, uniformly distributed delay.
        loss: the probability, from 0 to 1, that a message is lost.
        duplicate: the probability that a message is delivered twice.
        reorder: the probability that a message is delivered after later ones.
        corrupt: the probability that a message is corrupted. The receiver's checksum rejects it.
        rate_kbps: the bandwidth limit in kilobits per second (0: no limit).
        stale: the probability that a message, or a copy of it, is held back while later messages
            overtake it.
        stale_ms: the maximum time for which a stale message is held back.
    """

    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    corrupt: float = 0.0
    rate_kbps: float = 0.0
    stale: float = 0.0
    stale_ms: float = 0.0


def combined(shapes: Iterable[Shape]) -> Shape:
    """Combine several impairments of the same link into one.

    Delays and jitters are added, probabilities are combined as independent events, and the lowest
    rate applies.

    >>> combined([Shape(loss=0.5), Shape(loss=0.5, delay_ms=1)]) == Shape(delay_ms=1, loss=0.75)
    True
    """
    all_shapes = list(shapes)

    def any_probability(name: str) -> float:
        none_probability = 1.0
        for shape in all_shapes:
            none_probability *= 1.0 - getattr(shape, name)
        return 1.0 - none_probability

    return Shape(
        delay_ms=sum((shape.delay_ms for shape in all_shapes), 0.0),
        jitter_ms=sum((shape.jitter_ms for shape in all_shapes), 0.0),
        rate_kbps=min(
            (shape.rate_kbps for shape in all_shapes if shape.rate_kbps > 0), default=0.0
        ),
        stale_ms=max((shape.stale_ms for shape in all_shapes), default=0.0),
        **{
            name: any_probability(name)
            for name in ("loss", "duplicate", "reorder", "corrupt", "stale")
        },
    )


class Limit(msgspec.Struct, frozen=True, kw_only=True):
    """The limits within which a system tolerates a fault, as declared in its ``FaultModel``.

    Attributes:
        nodes: how many nodes the fault may affect at the same time: ``any`` or ``minority``. A
            minority is at least one node, even in a cluster of one or two.
        size: the largest tolerated magnitude, such as a rate of 0.1 for clock drift. None means no
            limit. Only random clock drift adapts to it. Sequences omit any fault that has a size.
    """

    nodes: str = "any"
    size: float | None = None


def minority_kinds(fault_model: Mapping[Fault, Limit]) -> frozenset[Fault]:
    """Return the faults that a schedule must confine to a minority of the nodes.

    Faults that corrupt data files are omitted, because they confine themselves.
    """
    kinds = {kind for kind, limit in fault_model.items() if limit.nodes == "minority"}
    if Fault.ONE_WAY in kinds:  # a one-way cut is a shape of the partition fault
        kinds.add(Fault.PARTITION)
    return frozenset(kinds - DATA_FAULTS)


class Injection(msgspec.Struct):
    """One occurrence of a fault, such as a single partition, with its targets and parameters.

    ``FaultInjector.start`` updates the ``Injection`` with the affected nodes and any parameters
    that it chose. The updated injection is passed to ``stop``, and is recorded in the history so
    that a replay can repeat the fault.

    Attributes:
        fault: the name of the fault. Its operations are called ``start-NAME`` and ``stop-NAME``.
        targets: node names, or roles such as ``leader`` that have not been resolved yet.
        parameters: magnitudes and other choices, as JSON values.
        aimed: whether the targets are essential to the fault, so that the schedule must not replace
            them.
        id: links a start to its stop. The schedule assigns it.
    """

    fault: str
    targets: tuple[str, ...] = ()
    parameters: dict[str, Any] = {}
    aimed: bool = False
    id: str = ""


class Proof(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A proof of effect: an independent observation of whether a fault affected one target.

    Attributes:
        target: a node name, or a link in the form ``n1->n2``.
        effective: True if the fault was observed, False if it was observed to have no effect, and
            None if no observation was possible.
        masked: the reason why the effect could not be observed, if there is one. This is the name
            of another fault that had killed or paused the target, ``idleness`` if the target did
            nothing that the fault could affect, or ``no-moment`` if the fault waited for a trigger
            point that was never reached.
        observed: a short description of the observation, such as ``state T`` for a stopped process.
        throughout: used only in proofs that ``FaultInjector.stop`` returns. True if the observation
            covers the whole time for which the fault was active, as a count of dropped packets
            does. False if it only shows that the fault was healed.
    """

    target: str
    effective: bool | None = None
    masked: str | None = None
    observed: str = ""
    throughout: bool = False
