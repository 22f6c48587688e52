"""Reads the *plays* of a history: the executions of fault sequences.

A play consists of nemesis events named ``sequence-step``. Each value has the field ``sequence``.
The first event also has ``variant`` and ``omitted``. Each step has ``text`` and possibly
``crash_point`` or ``is_lead``. The last event has ``problem`` and ``faults``, which lists the ids
of the faults that met each need of the sequence.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from splitbrain.checkers.bands import (
    IDLENESS,
    Band,
    effect_of,
    fault_bands,
    observations,
    value_of,
)
from splitbrain.checkers.runs.pod_events import POD_EVENT
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

SEQUENCE_STEP: Final = "sequence-step"
CUT_SHORT: Final = "the run ended before the sequence did"
NOT_STARTED: Final = "the run ended before the sequence began"
NO_NEW_CALL: Final = "none"
"""Takes the place of a crash point if a node made no disk call that was still untried."""


class PlayStep(msgspec.Struct, frozen=True):
    """An action of a sequence, or a state that it observed."""

    time_ns: int
    text: str


class PlayRecord(msgspec.Struct, frozen=True, kw_only=True):
    """One execution of a fault sequence.

    Attributes:
        crash_points: the result of each search for an untried disk call, in order. It is either a
            trigger point or ``NO_NEW_CALL``.
        omitted: the optional faults and mechanisms that the test does not support.
        leads: the steps that report something suspicious.
        problem: why the play does not count, or "" if it reached all its states and its faults
            took effect.
    """

    sequence: str
    variant: int
    begin_ns: int
    end_ns: int
    steps: tuple[PlayStep, ...] = ()
    crash_points: tuple[str, ...] = ()
    omitted: tuple[str, ...] = ()
    leads: tuple[str, ...] = ()
    problem: str = ""


def with_particulars(problem: str, particulars: object) -> str:
    """Append what differs between plays with one problem. Histories store it, so its form is frozen."""
    return f"{problem} ({particulars})"


def without_particulars(problem: str) -> str:
    """The inverse of ``with_particulars``."""
    return problem.partition(" (")[0]


def plays(history: History, bands: Sequence[Band] | None = None) -> tuple[PlayRecord, ...]:
    """Return the plays of a history in order. ``bands`` defaults to its fault intervals."""
    groups: list[list[Op]] = []
    early_restarts_ns = []
    for op in history:
        if op.f == SEQUENCE_STEP and op.process == NEMESIS:
            if "variant" in value_of(op):
                groups.append([op])
            elif groups:
                groups[-1].append(op)
        elif op.f == POD_EVENT and value_of(op).get("kind") == "early-restart":
            early_restarts_ns.append(op.time_ns)
    if not groups:
        return ()
    if bands is None:
        bands = fault_bands(history)
    by_id = {band.id: band for band in bands}
    return tuple(_record(events, by_id, early_restarts_ns) for events in groups)


def _record(
    events: Sequence[Op], bands: Mapping[str, Band], early_restarts_ns: Sequence[int]
) -> PlayRecord:
    values = [value_of(op) for op in events]
    omitted = [name for value in values for name in value.get("omitted", ())]
    if any(events[0].time_ns <= time_ns <= events[-1].time_ns for time_ns in early_restarts_ns):
        omitted.append("a killed pod to stay down")
    unmet_needs = (
        _unconfirmed(need, [bands[id_] for id_ in ids if id_ in bands])
        for need, ids in values[-1].get("faults", {}).items()
    )
    return PlayRecord(
        sequence=str(values[0].get("sequence")),
        variant=values[0]["variant"],
        omitted=tuple(omitted),
        begin_ns=events[0].time_ns,
        end_ns=events[-1].time_ns,
        steps=tuple(
            PlayStep(op.time_ns, str(op.value["text"]))
            for op in events
            if "text" in value_of(op)
        ),
        crash_points=tuple(value["crash_point"] for value in values if "crash_point" in value),
        leads=tuple(str(value["text"]) for value in values if value.get("is_lead")),
        problem=values[-1].get("problem", CUT_SHORT) or next(filter(None, unmet_needs), ""),
    )


def _unconfirmed(need: str, faults: Sequence[Band]) -> str:
    """Return why these injections do not meet a need, or "".

    A routine operation may find nothing to do, so it is enough that one of several has an effect.
    """
    faults = [band for band in faults if not band.missed]
    if not faults:
        return f"it injected no {need} fault"
    denied = [band for band in faults if effect_of(band) == "denied" and not band.once]
    if not denied and any(map(_has_struck, faults)):
        return ""
    band = denied[0] if denied else faults[0]
    details = (
        proof.get("observed") for proof in observations(band) if not proof.get("effective")
    )
    why = band.error or next(filter(None, details), "")
    problem = f"its {band.fault} fault had no confirmed effect"
    return with_particulars(problem, why) if why else problem


def _has_struck(band: Band) -> bool:
    """Whether a fault was confirmed, or was hidden by another fault of the sequence."""
    is_idle = all(proof.get("masked") == IDLENESS for proof in observations(band))
    return effect_of(band) in ("effective", "masked") and not is_idle


def incomplete_sequences(names: Iterable[str], records: Sequence[PlayRecord]) -> dict[str, str]:
    """Return the sequences of which no play counts, each with the reason."""
    reasons = {}
    for name in names:
        problems = [play.problem for play in records if play.sequence == name]
        if not problems:
            reasons[name] = NOT_STARTED
        elif all(problems):
            reasons[name] = problems[0]
    return reasons
