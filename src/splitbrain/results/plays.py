"""Relates an anomaly to the plays of fault sequences, by time alone.

The first play to examine is normally the last one that injected a fault before the anomaly. Lost data
may go unnoticed for several plays, so for a loss, it is the first play with an active fault after the
data was last observed. This shows no cause. It only selects the play to print, and to repeat first.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from splitbrain.checkers.first_write import is_write
from splitbrain.checkers.runs.plays import SEQUENCE_STEP, PlayRecord, PlayStep, plays
from splitbrain.checkers.verdict import Anomaly
from splitbrain.history.history import History, Mispaired
from splitbrain.history.op import Op
from splitbrain.results import stored_result
from splitbrain.results.anomalies import failing_operation, pick
from splitbrain.results.bands import Application, affected_nodes
from splitbrain.results.suspects import suspect_bands
from splitbrain.results.suspects.symptoms import is_divergence

_LOSSES: Final = frozenset({"lost", "lost-write", "lost-element", "lost-event"})
"""The kinds of anomalies that a client may observe long after their cause."""


class SuspectPlay(msgspec.Struct, frozen=True, kw_only=True):
    """The first play to examine for an anomaly.

    Attributes:
        number: its position in the run, from 1.
        steps: its steps up to the anomaly.
        alternatives: the later plays that had a fault before the damage was observed.
        relation: the fact for which the play was chosen.
    """

    play: PlayRecord
    number: int
    steps: tuple[PlayStep, ...]
    alternatives: tuple[PlayRecord, ...]
    relation: str


def plays_of(history: Sequence[Op]) -> tuple[PlayRecord, ...]:
    """Return the plays of a history. One with mismatched events has none."""
    if not any(op.f == SEQUENCE_STEP for op in history):
        return ()
    try:
        return plays(history if isinstance(history, History) else History(history))
    except Mispaired:
        return ()


def faults_in(
    play: PlayRecord, plays: Sequence[PlayRecord], bands: Sequence[Application]
) -> list[Application]:
    """Return the faults of a play. If the play was cut short, one may follow its last step."""
    end_ns = float("inf") if play is plays[-1] else play.end_ns
    return [band for band in bands if play.begin_ns <= band.start_ns <= end_ns]


def suspect_of(
    anomaly: Anomaly,
    history: Sequence[Op],
    plays: Sequence[PlayRecord],
    bands: Sequence[Application],
    culprit: stored_result.Suspect | None = None,
) -> SuspectPlay | None:
    """Return the last play that injected a fault before an anomaly, or None if none did.

    For lost data, return the first play with an active fault after the data was last observed. For
    a failed restart, return the play that stopped the node. For a replica that differs, return the
    first play with a fault on it.
    """
    if not plays:
        return None
    operation = failing_operation(anomaly, pick(history, anomaly.ops))
    if operation is None:
        return None
    invocation, completion = operation
    failed_ns = completion.time_ns
    if anomaly.kind in _LOSSES and len(anomaly.ops) == 1 and is_write(invocation):
        failed_ns = history[-1].time_ns  # the evidence is the lost write itself
    earlier = [band for band in bands if band.start_ns <= failed_ns and not band.missed]
    candidates = [play for play in plays if faults_in(play, plays, earlier)][-1:]
    relation = "the last one with a fault before the anomaly"
    if anomaly.kind in _LOSSES:
        times_ns = (step.time_ns for step in anomaly.steps if 0 <= step.op < invocation.index)
        observed_ns = max(times_ns, default=invocation.time_ns)
        active = [band for band in earlier if band.until_ns(failed_ns) >= observed_ns]
        fact = "the first one with a fault after the data was last observed"
    elif culprit and is_divergence(anomaly):
        active = [band for band in earlier if culprit.node in affected_nodes(band)]
        fact = f"the first one with a fault on {culprit.node}"
    else:
        active = list(suspect_bands(culprit, bands))
        fact = "the last one that restarted the node"
    if active_plays := [play for play in plays if faults_in(play, plays, active)]:
        candidates, relation = active_plays, fact
    if not candidates:
        return None
    play, *alternatives = candidates
    return SuspectPlay(
        play=play,
        number=plays.index(play) + 1,
        steps=tuple(step for step in play.steps if step.time_ns <= failed_ns),
        alternatives=tuple(alternatives),
        relation=relation,
    )
