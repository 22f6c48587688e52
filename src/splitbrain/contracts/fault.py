"""The kinds of faults, and the fault model: how far a system promises to withstand each."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import Any

import msgspec

Cut = tuple[tuple[str, str], ...]
"""Directed pairs (from, to) of node names: no payload passes from the first to the second."""


class Fault(StrEnum):
    """One kind of fault; what each means is the same on every substrate."""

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
    """Some messages, or copies of them, arrive seconds late, after others that were sent later."""
    CLOCK_JUMP = "clock-jump"
    CLOCK_STROBE = "clock-strobe"
    CLOCK_DRIFT = "clock-drift"
    DISK_SLOW = "disk-slow"
    DISK_ERROR = "disk-error"
    """Writes and syncs of a node fail (EIO)."""
    DISK_FULL = "disk-full"
    """Writes and syncs of a node fail because its disk is full (ENOSPC)."""
    BIT_FLIP = "bit-flip"
    """A bit differs in a file that holds a node's data."""
    TRUNCATE = "truncate"
    """The end of a file that holds a node's data is cut off."""
    CPU = "cpu"
    """A node gets little processor time."""
    OOM = "oom"
    """The kernel kills a node because it is out of memory."""
    CLIENT_LINKS = "client-links"
    """Not a fault of its own: links between our clients and the nodes can be cut or shaped, too."""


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
"""Faults of the links between nodes."""


DISK_FAULTS = frozenset({Fault.DISK_SLOW, Fault.DISK_ERROR, Fault.DISK_FULL})
"""Faults of a node's disk.  A loss of power is a fault of the whole node."""

DATA_FAULTS = frozenset({Fault.BIT_FLIP, Fault.TRUNCATE})
"""Faults that damage the files with a node's data."""


class Shape(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What is done to the messages or bytes of one directed link.

    Attributes:
        delay_ms: added to each message.
        jitter_ms: plus a uniform draw from [0, jitter_ms].
        loss: probability in [0, 1] that a message is lost.
        duplicate: probability that a message comes twice.
        reorder: probability that a message is held back behind later ones.
        corrupt: probability that a message is damaged (the receiver's checksum then rejects it).
        rate_kbps: kilobits a second; 0 for no limit.
        stale: probability that a message, or a copy of it, is delayed while later ones overtake it.
        stale_ms: the longest such delay.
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
    """The joint effect of several shapes of one link.

    Delays and jitters add up, probabilities combine as those of independent events, and the lowest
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
    """Up to what extent of one fault a system keeps its promises: an entry of its fault model.

    Attributes:
        nodes: on how many nodes at once: ``any`` or ``minority``.
        size: the largest size of the fault (for drift: a rate such as 0.1), or None for any.
    """

    nodes: str = "any"
    size: float | None = None


class Injection(msgspec.Struct):
    """One application of a fault, from its draw to its stop.

    ``FaultInjector.start`` updates it with the nodes that were hit and the values that were chosen.
    The history records the result, so that a replay repeats the fault, and ``stop`` receives it.

    Attributes:
        fault: the name of the fault; its operations are start-NAME and stop-NAME.
        targets: node names, or roles such as ``leader`` until they are resolved.
        parameters: sizes and other choices, as JSON values.
        aimed: the targets are part of the fault, so the schedule does not replace them.
        id: joins a start and its stop; the schedule assigns it.
    """

    fault: str
    targets: tuple[str, ...] = ()
    parameters: dict[str, Any] = {}
    aimed: bool = False
    id: str = ""


class Proof(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An observation of one fault on one target, made by something other than its injector.

    Attributes:
        target: a node, or ``n1->n2`` for a link.
        effective: True if the observation shows the fault, False if it shows its absence, None
            if nothing could be observed.
        masked: why no proof can be expected: the other fault that kept the target dead or paused;
            ``idleness``, if the target did nothing that the fault could have hindered; or
            ``no-moment``, if the fault waited for a state of the system that never came.
        observed: the observation in a few words, such as ``no byte in 0.4 s`` or ``state T``.
        throughout: for the proof of a stop: True if it covers the whole time since the start, as a
            counter does; False if it shows only that the fault was healed.
    """

    target: str
    effective: bool | None = None
    masked: str | None = None
    observed: str = ""
    throughout: bool = False
