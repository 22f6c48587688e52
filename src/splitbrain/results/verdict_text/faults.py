"""The faults and the fault sequence that surround an anomaly."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from splitbrain.checkers.result_text import name_list
from splitbrain.checkers.runs.lost_data import discarded_in
from splitbrain.checkers.runs.plays import PlayRecord
from splitbrain.checkers.verdict import Anomaly
from splitbrain.history.op import Op
from splitbrain.results.anomalies import failing_operation, pick
from splitbrain.results.bands import Application, describe
from splitbrain.results.plays import faults_in, suspect_of
from splitbrain.results.stored_result import Sign, Suspect
from splitbrain.results.suspects import suspect_bands
from splitbrain.results.text import (
    key_text,
    plural,
    span,
)
from splitbrain.results.verdict_text.lines import STEPS_MAX, Line, elided

FAULTS_MAX: Final = 3
"""The maximum number of causes, and of other active faults, that are listed."""
_SIGNS: Final[Mapping[Sign | None, str]] = {
    "stuck": "stopped serving at {time}, and was the only node that did not recover",
    "idle-leader": "had become the leader by {time}, and the cluster then stopped serving",
    "replica": "has different data than most nodes, which first showed at {time}",
    "wrong-results": "returned most or all of the wrong results, starting at {time}",
    "disagreement": "returned a wrong result at {time}, while another node was correct",
    "new-leader": "had become the leader by {time}, and its data may have been out of date",
    "unreachable": "was unreachable while the others continued, and returned a wrong result at {time}",
    "no-quorum": "acknowledged a write at {time}, while or just after it could not reach a majority",
    "uncommitted-write": "was the only node to return a possibly uncommitted write, first at {time}",
    "repeated-write": "received the repeated write; this node or its client may have retried it",
    "failed-write": "received the write that took effect; this node or its client reported a failure",
    "recent-fault": "had a fault before the wrong result at {time}; this is weak evidence",
}
"""What singles out a node. The evidence of a crash already names its node."""


def circumstances(
    anomaly: Anomaly,
    history: Sequence[Op],
    bands: Sequence[Application],
    nodes: Sequence[str] = (),
    *,
    aftermath_ns: int = -1,
) -> str:
    """Describe in one line the faults that caused an anomaly or were active when it occurred.

    If there were none, describe the last fault that ended at most ``aftermath_ns`` earlier.
    """
    lines = _fault_lines(anomaly, history, bands, nodes, aftermath_ns)
    return "; ".join(f"{label}: {text}" for label, text in lines)


def context_lines(
    anomaly: Anomaly,
    history: Sequence[Op],
    bands: Sequence[Application],
    plays: Sequence[PlayRecord],
    nodes: Sequence[str],
    aftermath_ns: int,
    culprit: Suspect | None = None,
) -> list[Line]:
    """Describe the node that went wrong, the faults around an anomaly, and the play that led to it."""
    lines = _node_lines(culprit)
    suspect = suspect_of(anomaly, history, plays, bands, culprit)
    if suspect is None:
        return lines + _fault_lines(anomaly, history, bands, nodes, aftermath_ns, culprit)
    # A node that an earlier play damaged may become the leader only in this one.
    own_bands = [*faults_in(suspect.play, plays, bands), *suspect_bands(culprit, bands)]
    bands = [band for band in bands if band in own_bands or (band.tried and band.tried.clean)]
    lines += _fault_lines(anomaly, history, bands, nodes, aftermath_ns, culprit)
    position = f" (play {suspect.number} of {len(plays)})" if len(plays) > 1 else ""
    lines.append(("sequence", f"{suspect.play.sequence}{position}"))
    steps = [(f"{step.time_ns / 1e9:.3f} s", step.text) for step in suspect.steps]
    lines += elided(steps, STEPS_MAX)
    if names := list(dict.fromkeys(play.sequence for play in suspect.alternatives)):
        later = f"{plural(len(suspect.alternatives), 'later play')} ({name_list(names)})"
        harm = "lost the data" if anomaly.kind.startswith("lost") else "caused the anomaly"
        lines.append(("note", f"{later} could also have {harm}"))
    return lines


def stuck_lines(
    suspect: Suspect | None, bands: Sequence[Application], nodes: Sequence[str]
) -> list[Line]:
    """Describe the node that did not recover, and what last happened to it."""
    texts = (
        describe(band, nodes) + band.leader_clause for band in suspect_bands(suspect, bands)
    )
    return _node_lines(suspect) + [("fault", text) for text in texts]


def _node_lines(suspect: Suspect | None) -> list[Line]:
    if suspect is None or suspect.sign not in _SIGNS:
        return []
    text = _SIGNS[suspect.sign].format(time=f"{suspect.time_ns / 1e9:.3f} s")
    return [("node", f"{suspect.node} {text}")]


def _fault_lines(
    anomaly: Anomaly,
    history: Sequence[Op],
    bands: Sequence[Application],
    nodes: Sequence[str],
    aftermath_ns: int = -1,
    suspect: Suspect | None = None,
) -> list[Line]:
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
    others = [
        band
        for band in bands
        if band.start_ns <= last_ns
        and band.until_ns(last_ns) >= first_ns
        and band not in causes
    ]
    likely = [] if causes else list(suspect_bands(suspect, bands))
    if not causes and not others:
        recent = [b for b in bands if 0 <= first_ns - b.until_ns(last_ns) <= aftermath_ns]
        if not any(band in recent for band in likely):
            others = sorted(recent, key=lambda band: -band.until_ns(last_ns))[:1]
        # Jumps accumulate, so a large one still matters after a later, smaller one.
        jumps = [band for band in recent if band.fault == "clock-jump"]
        others += sorted(jumps, key=_jump_ms)[-1:]
    likely = likely or others
    others = [band for band in others if band not in likely]
    # A service may lose work long after it has acknowledged the client's operation.
    at_calls = [band for band in bands if "-request" in str(band.parameters.get("at"))]
    return [
        (label, text)
        for label, group in (("cause", causes), ("fault", likely), ("nearby", others))
        for text in list(dict.fromkeys(map(fault_text, group)))[:FAULTS_MAX]
    ] + event_lines([*likely, *others] or at_calls)


def _jump_ms(band: Application) -> float:
    delta_ms = band.parameters.get("delta_ms")
    return abs(delta_ms) if isinstance(delta_ms, int | float) else 0


def event_lines(bands: Sequence[Application]) -> list[Line]:
    """Name the events that triggered faults on real nodes."""
    texts = dict.fromkeys(
        f"the {band.fault} fault struck when {band.event}" for band in bands if band.event
    )
    return [("event", text) for text in list(texts)[:FAULTS_MAX]]


def _discarded_data(band: Application) -> list[str]:
    """Describe the unsynced data that each node lost in a power loss."""
    return [
        f"{key_text(proof.get('target'))} {text}"
        for proof in band.proof
        if band.fault == "power" and (text := discarded_in(str(proof.get("observed"))))
    ]
