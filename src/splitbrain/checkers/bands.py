"""Fault intervals ("bands"): the time from the injection of a fault to its heal.

The intervals are derived from nemesis operations alone, so a history file contains everything that
a checker needs.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

MARKED: Final = "marked"
"""The field of an operation's value that identifies a fault reported with ``splitbrain mark``."""

NO_TRIGGER: Final = "no-moment"
"""The mask of a fault whose trigger point was never reached."""

NODE_EXITED: Final = "the node exited"
"""The beginning of the proof that a disk fault made its target exit."""

REJECTED: Final = "disruption-budget"
"""The mask of an eviction that Kubernetes did not permit."""

ALL_REJECTED: Final = "a disruption budget rejected every eviction"
"""The start of the summary of a run that could not evict any pod."""

POD_GONE: Final = "the old pod is gone"
"""What confirms the removal of a pod.  Stored histories contain this exact text."""

IDLENESS: Final = "idleness"
"""The mask of a fault during which there was no activity that it could have affected."""


class Band(msgspec.Struct, frozen=True, kw_only=True):
    """The interval during which one fault was active.

    Attributes:
        id: pairs the start of the fault with its stop.
        start: the index of the start's invocation.
        begin_ns: when the start was invoked, or when its trigger point was reached if it had one.
        end_ns: when the stop completed (the start, for a one-shot fault), or None if the fault was
            never healed.
        value: the value of the start's completion, or of its invocation if it never completed.
        stop_value: the value of the stop's completion.
        error: the error of the start, if it failed.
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
        """Whether the user caused the fault and marked it, so that no proof of effect is needed."""
        return bool(self.value.get(MARKED))

    @property
    def once(self) -> bool:
        """Whether this is a one-shot fault, which ends immediately and has no stop."""
        return not self.marked and (self.fault in ONE_SHOT or bool(self.value.get("over")))

    @property
    def missed(self) -> bool:
        """Whether the fault did nothing because its trigger point was never reached."""
        return any(proof.get("masked") == NO_TRIGGER for proof in proofs_of(self.value))

    @property
    def rejections(self) -> list[Mapping[str, Any]]:
        """The proofs of the targets whose eviction a disruption budget rejected."""
        return [proof for proof in proofs_of(self.value) if proof.get("masked") == REJECTED]

    @property
    def is_rejected(self) -> bool:
        """Whether this is an eviction that did nothing because of a disruption budget."""
        return bool(self.rejections) and effect_of(self) == "masked"


_ONE_SHOT = """
    clock-jump admin transfer shuffle-leaders split merge move-peer pd-transfer compact add-store
    remove-store replace-store gc restart
"""
ONE_SHOT = frozenset(_ONE_SHOT.split())
"""The one-shot faults that are recognized by name. Any other one records ``over``."""

_COUNTED = """
    partition delay loss duplication reordering corruption rate stale-messages
    disk-slow disk-error disk-full client-delay client-loss client-duplication client-pause client-drop
    cpu failpoint
"""
COUNTED = frozenset(_COUNTED.split())
"""Bundled faults whose stop reports counters that cover the time since their start.

These counters prove the effect of a fault whose start observed nothing.
"""


def observations(band: Band) -> Sequence[Mapping[str, Any]]:
    """Return the proofs of effect that were observed while the fault was active.

    These are normally the proofs of its start.  A stop observes the heal, which does not show that
    the fault ever had an effect.  The proofs of a stop therefore count only if they cover the whole
    interval, as they do for probabilistic faults, and only if the start has none.  A fault whose
    start failed has no proofs.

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


def effect_of(band: Band) -> str:
    """Classify a fault as ``effective``, ``denied``, ``masked`` or ``unproven``.

    A fault is effective if one observation confirms it and none disproves it.  It is masked if
    another fault hid it from all observations.  An observation that could not be made
    (``effective`` is null) is ignored.  A fault whose start failed is denied, whatever it had done
    by then.
    """
    proofs = observations(band)
    effects = [proof.get("effective") for proof in proofs if not proof.get("masked")]
    if band.error is not None or False in effects:
        return "denied"
    if True in effects:
        return "effective"
    return "masked" if proofs and not effects else "unproven"


def faults_by_service(
    bands: Iterable[Band], services: Mapping[str, Sequence[str]]
) -> dict[str, list[str]]:
    """Return the faults that were proven to affect each service, or one of its links."""
    faults: dict[str, set[str]] = {name: set() for name in services}
    if not services:
        return {}
    for band in bands:
        if effect_of(band) != "effective":
            continue
        proven = (
            str(proof.get("target")) for proof in observations(band) if proof.get("effective")
        )
        ends = set(re.split("->|[/,]", ",".join(proven)))
        for name, nodes in services.items():
            if ends & {name, *nodes}:
                faults[name].add(band.fault)
    return {name: sorted(fault_names) for name, fault_names in faults.items()}


def reaches_no_majority(node: str, cut: Iterable[Sequence[str]], nodes: Sequence[str]) -> bool:
    """Return whether the cut links separate a node from every majority.

    The node itself counts toward a majority.  A link counts only if it works in both directions.

    >>> reaches_no_majority("n1", [("n1", "n2"), ("n3", "n1")], ("n1", "n2", "n3"))
    True
    """
    cut_pairs = {frozenset(pair) for pair in cut}
    others = [other for other in nodes if other != node]
    reached = [other for other in others if frozenset((node, other)) not in cut_pairs]
    return (len(reached) + 1) * 2 <= len(nodes)


def removes_pod(fault: str, proofs: Iterable[Mapping[str, Any]]) -> bool:
    """Whether a pod was deleted or evicted.  A plugin's own fault may have the same name."""
    return fault in ("delete", "evict") and any(
        proof.get("observed") == POD_GONE for proof in proofs
    )


def proofs_of(value: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    proofs = value.get("proof")
    listed = proofs if isinstance(proofs, list | tuple) else ()
    return [proof for proof in listed if isinstance(proof, Mapping)]


def value_of(op: Op) -> Mapping[str, Any]:
    """Return the value of a nemesis event, or an empty mapping if the value is not a mapping."""
    return op.value if isinstance(op.value, Mapping) else {}


def fault_bands(history: History) -> tuple[Band, ...]:
    """Return all fault intervals of a history, in the order of their starts."""
    return tuple(band for band in attempted_bands(history) if not band.is_rejected)


def attempted_bands(history: History) -> tuple[Band, ...]:
    """Return the fault intervals together with the rejected evictions, which are not faults.

    ``heal-all`` ends every open interval except those of faults that the user marked.  An id may be
    reused, and a stop ends all open intervals with that id.
    """
    bands: list[Band] = []
    open_bands: dict[str, list[int]] = {}
    for op in history.nemesis_ops():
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
            if band.rejections:
                band = _without_rejected_targets(band)
            if band.missed or struck_ns is not None:
                begin_ns = op.time_ns if struck_ns is None else int(struck_ns)
                band = msgspec.structs.replace(band, begin_ns=begin_ns)
            bands[position] = _closed(band, op, {}) if band.once or band.missed else band
        elif verb == "stop" and invocation is not None:
            for position in open_bands.pop(id_, ()):
                bands[position] = _closed(bands[position], op, value)
    return tuple(bands)


def _without_rejected_targets(band: Band) -> Band:
    spared = [proof.get("target") for proof in band.rejections]
    targets = [target for target in band.value.get("targets", ()) if target not in spared]
    return msgspec.structs.replace(band, value={**band.value, "targets": targets})


def _closed(band: Band, op: Op, value: Mapping[str, Any]) -> Band:
    if band.end_ns is not None:
        return band
    return msgspec.structs.replace(band, end_ns=op.time_ns, stop_value=value)


def merge(bands: Iterable[Band], *, recovery_ns: int, end_ns: int) -> Sequence[tuple[int, int]]:
    """Return the sorted, disjoint intervals in which a fault was active or recovery was allowed.

    >>> band = Band(id="a", fault="kill", start=0, begin_ns=5, end_ns=9)
    >>> merge([band], recovery_ns=3, end_ns=100)
    [(5, 12)]
    """
    return union(
        (band.begin_ns, end_ns if band.end_ns is None else band.end_ns + recovery_ns)
        for band in bands
    )


def union(spans: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return sorted, disjoint intervals that cover the same times."""
    merged: list[tuple[int, int]] = []
    for begin, end in sorted(spans):
        if merged and begin <= merged[-1][1]:
            merged[-1] = (merged[-1][0], max(merged[-1][1], end))
        else:
            merged.append((begin, end))
    return merged


def overlap(bands: Iterable[Band], begin_ns: int, end_ns: int) -> float:
    """Return the fraction of the given time during which at least two faults were active.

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
    """Return whether [begin_ns, end_ns] intersects one of the sorted, disjoint spans."""
    i = bisect_right(spans, (end_ns, 1 << 62))
    return i > 0 and spans[i - 1][1] >= begin_ns


def end_marker(history: History) -> Mapping[str, Any]:
    """Return the value of the last ``phase`` event, in which a run records its final observations."""
    return next((value_of(op) for op in reversed(history) if op.f == "phase"), {})


def phase_marks(history: History) -> Mapping[str, int]:
    """Return the time in nanoseconds at which each phase first began.

    The driver marks the start of each phase with a nemesis event: ``main`` (clients and faults),
    ``heal`` (faults only, no client operations), ``final`` (clients only) and ``end``.  History
    files from other tools have no phases.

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
