"""Reads the *plays* of a history: the executions of fault sequences.

A play consists of nemesis events named ``sequence-step``. Each value has the field ``sequence``.
The first event also has ``variant`` and ``omitted``. Each step has ``text`` and possibly
``crash_point``. The last event has ``problem`` and the ids of the ``faults`` that the play relies on.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from splitbrain.checkers.bands import Band, effect_of, fault_bands, observations, value_of
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

SEQUENCE_STEP: Final = "sequence-step"
CUT_SHORT: Final = "the run ended before the sequence did"
NOT_STARTED: Final = "the run ended before the sequence began"
NO_NEW_CALL: Final = "none"
"""Takes the place of a crash point if a node made no disk call that was still untried."""


class Step(msgspec.Struct, frozen=True):
    """An action of a sequence, or a state that it observed."""

    time_ns: int
    text: str


class PlayRecord(msgspec.Struct, frozen=True, kw_only=True):
    """One execution of a fault sequence.

    Attributes:
        crash_points: the result of each search for an untried disk call, in order. It is either a
            trigger point or ``NO_NEW_CALL``.
        omitted: the optional faults and mechanisms that the test does not support.
        problem: why the play does not count, or "" if it reached all its states and its faults
            took effect.
    """

    sequence: str
    variant: int
    begin_ns: int
    end_ns: int
    steps: tuple[Step, ...] = ()
    crash_points: tuple[str, ...] = ()
    omitted: tuple[str, ...] = ()
    problem: str = ""


def plays(history: History, bands: Sequence[Band] | None = None) -> tuple[PlayRecord, ...]:
    """Return the plays of a history in order. ``bands`` defaults to its fault intervals."""
    groups: list[list[Op]] = []
    for op in history:
        if op.f == SEQUENCE_STEP and op.process == NEMESIS:
            if "variant" in value_of(op):
                groups.append([op])
            elif groups:
                groups[-1].append(op)
    if not groups:
        return ()
    by_id = {band.id: band for band in (fault_bands(history) if bands is None else bands)}
    return tuple(_record(events, by_id) for events in groups)


def _record(events: Sequence[Op], bands: Mapping[str, Band]) -> PlayRecord:
    values = [value_of(op) for op in events]
    faults = (bands[id_] for id_ in values[-1].get("faults", ()) if id_ in bands)
    return PlayRecord(
        sequence=str(values[0].get("sequence")),
        variant=values[0]["variant"],
        omitted=tuple(values[0].get("omitted", ())),
        begin_ns=events[0].time_ns,
        end_ns=events[-1].time_ns,
        steps=tuple(
            Step(op.time_ns, str(op.value["text"])) for op in events if "text" in value_of(op)
        ),
        crash_points=tuple(value["crash_point"] for value in values if "crash_point" in value),
        problem=values[-1].get("problem", CUT_SHORT) or _unconfirmed(faults),
    )


def _unconfirmed(faults: Iterable[Band]) -> str:
    for band in faults:
        if effect_of(band) in ("denied", "unproven"):
            seen = (it.get("observed") for it in observations(band) if not it.get("effective"))
            why = band.error or next(filter(None, seen), "")
            return f"its {band.fault} fault had no confirmed effect{why and f' ({why})'}"
    return ""


def incomplete_sequences(names: Iterable[str], records: Sequence[PlayRecord]) -> dict[str, str]:
    """Return the sequences of which no play counts, each with the reason."""
    problems = {
        name: [play.problem for play in records if play.sequence == name] or [NOT_STARTED]
        for name in names
    }
    return {name: texts[0] for name, texts in problems.items() if all(texts)}
