"""The faults and the fault sequence that surround an anomaly."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from splitbrain.checkers.result_text import name_list
from splitbrain.checkers.runs.lost_data import discarded_in
from splitbrain.checkers.runs.plays import PlayRecord
from splitbrain.checkers.verdict import Anomaly
from splitbrain.history.op import Op
from splitbrain.results.anomalies import failing_operation, pick
from splitbrain.results.bands import Application, affected_nodes, describe
from splitbrain.results.plays import SuspectPlay, faults_in, suspect_of
from splitbrain.results.stored_result import Suspect
from splitbrain.results.suspects import end_of_service, suspect_bands
from splitbrain.results.suspects.symptoms import is_divergence, is_lone_write, step_events
from splitbrain.results.text import (
    key_text,
    plural,
    span,
)
from splitbrain.results.verdict_layout import Entry, Label
from splitbrain.results.verdict_text.lines import BRIEF_STEPS_MAX, STEPS_MAX, abridged

FAULTS_MAX: Final = 3
"""The maximum number of causes, and of other active faults, that are listed."""


def context_lines(
    anomaly: Anomaly,
    history: Sequence[Op],
    bands: Sequence[Application],
    plays: Sequence[PlayRecord],
    nodes: Sequence[str],
    aftermath_ns: int,
    culprit: Suspect | None = None,
) -> list[Entry]:
    """Describe the node on which an anomaly was observed, the faults around it, and their play."""
    lines = _node_lines(culprit)
    shown = shown_play(anomaly, history, plays, bands, culprit)
    if shown is not None and not shown.alternatives:
        own_bands = faults_in(shown.play, plays, bands)
        bands = [b for b in bands if b in own_bands or (b.tried and b.tried.clean)]
    lines += _fault_lines(anomaly, history, bands, nodes, aftermath_ns, culprit)
    if shown is None:
        return lines
    text = f"the fault sequence {shown.play.sequence}"
    if len(plays) > 1:
        text += f" (number {shown.number} of {len(plays)}), {shown.relation}"
    lines.append(Entry(Label.FAULT, text))
    steps = [Entry(f"{step.time_ns / 1e9:.3f} s", step.text) for step in shown.steps]
    lines += abridged(steps, BRIEF_STEPS_MAX, STEPS_MAX)
    if names := list(dict.fromkeys(play.sequence for play in shown.alternatives)):
        later = f"{plural(len(shown.alternatives), 'later sequence')} ({name_list(names)})"
        lines.append(Entry(Label.FAULT, f"{later} could also have lost the data"))
    return lines


def shown_play(
    anomaly: Anomaly,
    history: Sequence[Op],
    plays: Sequence[PlayRecord],
    bands: Sequence[Application],
    culprit: Suspect | None,
) -> SuspectPlay | None:
    """Replicas are compared only at the end of a run, so their difference singles out no play."""
    if is_divergence(anomaly) and len(plays) > 1:
        return None
    return suspect_of(anomaly, history, plays, bands, culprit)


def stuck_lines(
    suspect: Suspect | None,
    history: Sequence[Op],
    bands: Sequence[Application],
    nodes: Sequence[str],
) -> list[Entry]:
    """Describe the node that did not recover, and the faults at the time when service ended."""
    served_ns, failed_ns = end_of_service(history, suspect.node if suspect else None)
    active = _during(bands, served_ns, failed_ns) if served_ns else []
    texts = [describe(band, nodes) + band.leader_clause for band in active]
    return _node_lines(suspect) + _listed(Label.FAULT, texts)


def _node_lines(suspect: Suspect | None) -> list[Entry]:
    """The evidence of a crash already names its node."""
    if suspect is None or suspect.sign == "crash":
        return []
    if suspect.sign == "replica":
        return [Entry(Label.DETAIL, str(suspect))]
    return [Entry(Label.DETAIL, f"{suspect} (from {suspect.time_ns / 1e9:.3f} s)")]


def _during(bands: Sequence[Application], begin_ns: int, end_ns: int) -> list[Application]:
    return [
        band
        for band in bands
        if band.has_struck and band.start_ns <= end_ns and band.until_ns(end_ns) >= begin_ns
    ]


def _listed(label: str, texts: Sequence[str]) -> list[Entry]:
    """Keep the first faults after the last correct result, and the last one before the wrong one."""
    lines = [Entry(label, text) for text in dict.fromkeys(texts)]
    if len(lines) <= FAULTS_MAX:
        return lines
    gap = Entry("", f"... {plural(len(lines) - FAULTS_MAX, 'more fault')} ...")
    return [*lines[: FAULTS_MAX - 1], gap, lines[-1]]


def _fault_lines(
    anomaly: Anomaly,
    history: Sequence[Op],
    bands: Sequence[Application],
    nodes: Sequence[str],
    aftermath_ns: int = -1,
    suspect: Suspect | None = None,
) -> list[Entry]:
    operation = failing_operation(anomaly, pick(history, anomaly.ops)) if bands else None
    if operation is None:
        return []
    first_ns, last_ns = (op.time_ns for op in operation)
    step_times_ns = [step.time_ns for step in anomaly.steps if step.op >= 0]
    if operation[-1].f == "phase" and step_times_ns:  # the marker only stores the evidence
        first_ns = last_ns = max(step_times_ns)

    def fault_text(band: Application) -> str:
        # If the injection never completed, its targets are still roles such as ``leader``.
        targets = tuple(
            target for target in band.targets if target in nodes or "/" in target or not nodes
        )
        text = describe(msgspec.structs.replace(band, targets=targets), nodes)
        text += band.leader_clause if targets == band.targets else ""
        gap_ns = first_ns - band.until_ns(last_ns)
        if gap_ns > 0 and band.fault == "clock-jump":  # the clock stays wrong
            text += f" ({span(gap_ns)} before the anomaly)"
        elif gap_ns > 0 and band.fault in ("clock-strobe", "clock-drift"):
            text += f" (its end reset the clock {span(gap_ns)} before the anomaly)"
        elif gap_ns > 0:
            text += f" (the fault ended {span(gap_ns)} before the anomaly)"
        elif band.start_ns > last_ns:  # the evidence is a write that was lost later
            text += f" ({span(band.start_ns - last_ns)} after the write)"
        return "; ".join([text, *_discarded_data(band)])

    bands = [band for band in bands if band.has_struck]
    causes = [band for band in bands if band.caused(last_ns)]
    restarts = [] if causes else list(suspect_bands(suspect, bands))
    # A write can be lost at any time between its last observation and the wrong result.
    correct_ns = [op.time_ns for op in step_events(anomaly, history) if op.type == "ok"]
    since_ns = max((ns for ns in correct_ns if ns < first_ns and not causes), default=first_ns)
    until_ns = history[-1].time_ns if is_lone_write(anomaly, history) else last_ns
    if is_divergence(anomaly):  # the time of the comparison is unrelated to that of the damage
        bands = []
    others = [b for b in _during(bands, since_ns, until_ns) if b not in [*causes, *restarts]]
    recent = [b for b in bands if 0 <= first_ns - b.until_ns(last_ns) <= aftermath_ns]
    if suspect and suspect.sign == "crash" and not (causes or restarts):
        others = [b for b in recent if suspect.node in affected_nodes(b)][-1:] + others
    if not (causes or restarts or _during(bands, first_ns, last_ns)):
        others = others or sorted(recent, key=lambda band: -band.until_ns(last_ns))[:1]
        # Jumps accumulate, so a large one still matters after a later, smaller one.
        jumps = [band for band in recent if band.fault == "clock-jump"]
        others += sorted(jumps, key=_jump_ms)[-1:]
    # A service may lose work long after it has acknowledged the client's operation.
    at_calls = [band for band in bands if "-request" in str(band.parameters.get("at"))]
    prefix = "meanwhile, " if restarts else ""
    return [
        *_listed(Label.CAUSE, [fault_text(band) for band in causes]),
        *_listed(Label.FAULT, [fault_text(band) for band in restarts]),
        *_listed(Label.FAULT, [prefix + fault_text(band) for band in others]),
        *event_lines([*restarts, *others] or at_calls),
    ]


def _jump_ms(band: Application) -> float:
    delta_ms = band.parameters.get("delta_ms")
    return abs(delta_ms) if isinstance(delta_ms, int | float) else 0


def event_lines(bands: Sequence[Application], label: str = Label.FAULT) -> list[Entry]:
    """Name the events that triggered faults on real nodes."""
    texts = dict.fromkeys(
        f"the {band.fault} fault struck when {band.event}" for band in bands if band.event
    )
    return [Entry(label, text) for text in list(texts)[:FAULTS_MAX]]


def _discarded_data(band: Application) -> list[str]:
    """Describe the unsynced data that each node lost in a power loss."""
    return [
        f"{key_text(proof.get('target'))} {text}"
        for proof in band.proof
        if band.fault == "power" and (text := discarded_in(str(proof.get("observed"))))
    ]
