"""Fault bands: from a fault's invocation to its heal, plus the time the system may take to recover.

Read from nemesis operations alone, so that a history file tells all that a checker needs.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

MARKED: Final = "marked"
"""In the value of an operation: the user's own fault, reported by ``splitbrain mark``."""

NO_TRIGGER: Final = "no-moment"
"""Masks a fault that waited for a rare state of the system, which never came."""

IDLENESS: Final = "idleness"
"""Masks a fault during which there was nothing that it could have hindered."""


class Band(msgspec.Struct, frozen=True, kw_only=True):
    """One fault from its beginning to its end.

    Attributes:
        id: joins its start and stop.
        start: index of the start's invocation.
        begin_ns: when the start was invoked; or, if it waited for a moment, when that came.
        end_ns: when the stop (of a one-shot fault: the start) was completed; None: never healed.
        value: what the start's completion said, or its invocation if there is none.
        stop_value: what the stop's completion said.
        error: what the start ended in, if it failed.
    """

    id: str
    fault: str
    start: int
    begin_ns: int
    end_ns: int | None = None
    value: Mapping[str, Any] = {}
    stop_value: Mapping[str, Any] = {}
    error: str | None = None

    @property
    def marked(self) -> bool:
        """The user caused it and marked its time, so no injector has to prove an effect."""
        return bool(self.value.get(MARKED))

    @property
    def once(self) -> bool:
        """It was over as soon as it had happened, and had no stop."""
        return not self.marked and (self.fault in ONE_SHOT or bool(self.value.get("over")))

    @property
    def missed(self) -> bool:
        """It waited for a moment that never came, and did nothing."""
        return any(proof.get("masked") == NO_TRIGGER for proof in proofs_of(self.value))


_ONE_SHOT = """
    clock-jump admin transfer shuffle-leaders split merge move-peer pd-transfer compact add-store
    remove-store replace-store gc restart
"""
ONE_SHOT = frozenset(_ONE_SHOT.split())
"""One-shot faults of older runs, which did not record ``over`` for them."""

_COUNTED = """
    partition delay loss duplication reordering corruption rate stale-messages
    disk-slow disk-error disk-full client-delay client-loss client-duplication client-pause client-drop
    cpu failpoint
"""
COUNTED = frozenset(_COUNTED.split())
"""Bundled faults whose stop reports what was counted since their start.

That proves a fault whose start observed nothing.
"""


def observations(band: Band) -> Sequence[Mapping[str, Any]]:
    """The proofs that were observed while the fault was active: those of its start.

    A stop observes the heal, which does not show that the fault ever had an effect.  So its proofs
    count only if they cover the whole band, as for random faults, and only if the start has none.  A
    fault whose start failed has no proofs.

    >>> healed = [{"target": "n1", "effective": True, "observed": "process running"}]
    >>> kill = Band(id="a", fault="kill", start=0, begin_ns=5, stop_value={"proof": healed})
    >>> observations(kill), observations(msgspec.structs.replace(kill, fault="loss")) == healed
    ([], True)
    """
    if band.error is not None:
        return []
    counted = band.fault in COUNTED
    return proofs_of(band.value) or [
        proof for proof in proofs_of(band.stop_value) if counted or proof.get("throughout")
    ]


def reaches_no_majority(node: str, cut: Iterable[Sequence[str]], nodes: Sequence[str]) -> bool:
    """Whether links that were cut keep a node from a majority, itself included, in both directions.

    >>> reaches_no_majority("n1", [("n1", "n2"), ("n3", "n1")], ("n1", "n2", "n3"))
    True
    """
    cut_pairs = {frozenset(pair) for pair in cut}
    others = [other for other in nodes if other != node]
    reached = [other for other in others if frozenset((node, other)) not in cut_pairs]
    return (len(reached) + 1) * 2 <= len(nodes)


def proofs_of(value: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    proofs = value.get("proof")
    listed = proofs if isinstance(proofs, list | tuple) else ()
    return [proof for proof in listed if isinstance(proof, Mapping)]


def value_of(op: Op) -> Mapping[str, Any]:
    """The value of an event of the nemesis; empty if it is no mapping."""
    return op.value if isinstance(op.value, Mapping) else {}


def fault_bands(history: History) -> tuple[Band, ...]:
    """All faults of a history, by beginning.

    ``heal-all`` ends every open band except those of the user's own faults.  An id may be used again;
    a stop ends all open bands with that id.
    """
    bands: list[Band] = []
    open_bands: dict[str, list[int]] = {}
    for op in history:
        if op.process != NEMESIS:
            continue
        invocation = history.invocation(op.index)
        if op.f == "heal-all" and invocation is not None:
            bands = [band if band.marked else _closed(band, op, {}) for band in bands]
            open_bands = {
                id_: positions
                for id_, positions in open_bands.items()
                if bands[positions[-1]].end_ns is None
            }
            continue
        verb, _, fault = op.f.partition("-")
        if verb not in ("start", "stop") or not fault:
            continue
        value = value_of(op)
        id_ = str(value.get("id", fault))
        if verb == "start" and invocation is None:
            open_bands.setdefault(id_, []).append(len(bands))
            bands.append(
                Band(id=id_, fault=fault, start=op.index, begin_ns=op.time_ns, value=value)
            )
        elif verb == "start" and id_ in open_bands:
            position = open_bands[id_][-1]
            error = op.error and str((op.ext or {}).get("mistake") or op.error)
            struck_ns = (value.get("parameters") or {}).get("struck_ns")
            band = msgspec.structs.replace(bands[position], value=value, error=error)
            if band.missed or struck_ns is not None:
                begin_ns = op.time_ns if struck_ns is None else int(struck_ns)
                band = msgspec.structs.replace(band, begin_ns=begin_ns)
            bands[position] = _closed(band, op, {}) if band.once or band.missed else band
        elif verb == "stop" and invocation is not None:
            for position in open_bands.pop(id_, ()):
                bands[position] = _closed(bands[position], op, value)
    return tuple(bands)


def _closed(band: Band, op: Op, value: Mapping[str, Any]) -> Band:
    if band.end_ns is not None:
        return band
    return msgspec.structs.replace(band, end_ns=op.time_ns, stop_value=value)


def merge(bands: Iterable[Band], *, recovery_ns: int, end_ns: int) -> Sequence[tuple[int, int]]:
    """Disjoint intervals of time under some fault or recovering from one, ascending.

    >>> band = Band(id="a", fault="kill", start=0, begin_ns=5, end_ns=9)
    >>> merge([band], recovery_ns=3, end_ns=100)
    [(5, 12)]
    """
    spans = sorted(
        (band.begin_ns, end_ns if band.end_ns is None else band.end_ns + recovery_ns)
        for band in bands
    )
    merged: list[tuple[int, int]] = []
    for begin, end in spans:
        if merged and begin <= merged[-1][1]:
            merged[-1] = (merged[-1][0], max(merged[-1][1], end))
        else:
            merged.append((begin, end))
    return merged


def overlap(bands: Iterable[Band], begin_ns: int, end_ns: int) -> float:
    """The share of that time in which two faults or more were active at once.

    >>> spans = [(0, 4), (2, 6), (3, 5), (9, 12)]
    >>> bands = [Band(id="", fault="kill", start=0, begin_ns=i, end_ns=j) for i, j in spans]
    >>> overlap(bands, 0, 10)
    0.3
    """
    edges = []
    for band in bands:
        last_ns = end_ns if band.end_ns is None else min(band.end_ns, end_ns)
        first_ns = max(band.begin_ns, begin_ns)
        if first_ns < last_ns:
            edges += [(first_ns, 1), (last_ns, -1)]
    open_count = overlapping_ns = since_ns = 0
    for at_ns, change in sorted(edges):
        if open_count > 1:
            overlapping_ns += at_ns - since_ns
        open_count += change
        since_ns = at_ns
    return overlapping_ns / (end_ns - begin_ns) if end_ns > begin_ns else 0.0


def inside(spans: Sequence[tuple[int, int]], begin_ns: int, end_ns: int) -> bool:
    """True if [begin_ns, end_ns] touches one of the disjoint, ascending spans."""
    i = bisect_right(spans, (end_ns, 1 << 62))
    return i > 0 and spans[i - 1][1] >= begin_ns


def phase_marks(history: History) -> Mapping[str, int]:
    """When each phase first began, in ns; history files of other tools have no phases.

    The driver marks the start of each phase with an event of the nemesis's process: ``main`` (clients
    and faults), ``heal`` (faults only, no client operations), ``final`` (clients only) and ``end``.

    >>> from splitbrain.history.op import Op
    >>> mark = Op(process=NEMESIS, type="info", f="phase", value={"phase": "main"}, time_ns=7)
    >>> phase_marks(History([mark]))
    {'main': 7}
    """
    marks: dict[str, int] = {}
    for op in history:
        if op.process == NEMESIS and op.f == "phase":
            name = value_of(op).get("phase")
            if isinstance(name, str):
                marks.setdefault(name, op.time_ns)
    return marks
