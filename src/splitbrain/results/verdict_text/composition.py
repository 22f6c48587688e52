"""Assemble the headline, the evidence and the totals of a verdict."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.checkers.observations import unchecked
from splitbrain.checkers.restating import statement_of
from splitbrain.checkers.runs.plays import PlayRecord
from splitbrain.checkers.runs.saturation import saturation_lines
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.history.excerpt import operation_count
from splitbrain.history.op import Op
from splitbrain.results.anomalies import findings, pick
from splitbrain.results.anomaly_kinds import (
    AnomalyKind,
    kinds_of,
    unclassified_count,
)
from splitbrain.results.bands import Application, bands_of
from splitbrain.results.leaders import with_leaders
from splitbrain.results.plays import plays_of
from splitbrain.results.pod_lines import failover_text
from splitbrain.results.races import race_lines, unused_site_lines
from splitbrain.results.stored_result import Suspect, tried_faults_of
from splitbrain.results.suspects import AFTERMATH_NS, Suspects, is_stuck
from splitbrain.results.text import (
    plural,
)
from splitbrain.results.verdict_text.advice import advice_for
from splitbrain.results.verdict_text.evidence import (
    anomaly_headline,
    anomaly_lines,
    crash_lines,
    hidden_server_lines,
    level_lines,
    shared_endpoint_lines,
    traceback_lines,
)
from splitbrain.results.verdict_text.faults import context_lines, shown_play, stuck_lines
from splitbrain.results.verdict_text.injected import (
    fallback_lines,
    injected_lines,
    leader_lines,
    skipped_lines,
)
from splitbrain.results.verdict_text.kinds import (
    keys_of,
    kinds_lines,
    lists_all,
    other_keys_lines,
    write_lines,
)
from splitbrain.results.verdict_text.lines import (
    Line,
    VerdictText,
    labeled,
    opening,
    printable,
    wrapped,
)
from splitbrain.results.verdict_text.notes import (
    note_lines,
    summary_lines,
    undecided_lines,
)
from splitbrain.results.verdict_text.unknown import unknown_opening
from splitbrain.results.verdict_text.valid import valid_opening


def verdict_text(
    result: Result,
    history: Sequence[Op] = (),
    spec: TestSpec | None = None,
    faults: Sequence[ScheduledFault] = (),
    events: Sequence[Mapping[str, Any]] = (),
    *,
    lead: AnomalyKind | None = None,
) -> VerdictText:
    """Return the verdict as a headline, evidence and totals.

    Args:
        result: the result of the checkers.
        history: used to count operations and to find the active faults.  It may be empty.
        spec: the spec of a run, or None for a history file.
        faults: the fault schedule, used if the history has no nemesis operations.
        events: the events of a run, which show the leaders.
        lead: the kind of anomaly to describe, instead of the most harmful one.
    """
    kinds = kinds_of(result) if result.verdict == INVALID else ()
    lead = lead or next(iter(kinds), None)
    anomalies = _anomalies_of(result, lead)
    title, lines = _opening(result, anomalies, history)
    # Some callers do not read the events.
    restarts_nodes = spec is not None and spec.traits.restarts_nodes
    failover_lines = [("leader", failover_text(events))] if restarts_nodes and events else []
    nodes = spec.nodes if spec else ()
    suspect, play = None, None
    if lead is not None:
        bands = with_leaders(bands_of(history, faults, tried_faults_of(result)), events, nodes)
        lines += anomaly_lines(anomalies[0], history)
        if len(lead.writes) > 1:  # otherwise the list of kinds states the outcome
            lines += write_lines(anomalies[0])
        lines += level_lines(anomalies[0])
        plays = plays_of(history) if spec and spec.sequences else ()
        suspect = Suspects(result, history, spec, bands).of_anomaly(anomalies[0])
        play = shown_play(anomalies[0], history, plays, bands, suspect)
        lines += context_lines(
            anomalies[0], history, bands, plays, nodes, AFTERMATH_NS, suspect
        )
        if spec is not None and spec.is_simulated:
            times_ns = [op.time_ns for op in pick(history, anomalies[0].ops).values()]
            lines += race_lines(spec, events, max(times_ns, default=0))
        lines += failover_lines
        lines += note_lines(result)
        lines += shared_endpoint_lines(spec, anomalies[0], history)
        lines += crash_lines(anomalies)
        lines += traceback_lines(anomalies[:2], history)
        lines += kinds_lines(kinds, unclassified_count(result))
        if spec is None:  # a run has a report that lists every key
            lines += other_keys_lines(result, anomalies)
        lines += [("hint", hint) for hint in anomalies[0].hint_lines]
        lines += hidden_server_lines(spec, anomalies[0], history)
        lines += undecided_lines(result)
        lines += summary_lines(result)
    elif result.verdict == VALID:
        injected = bands_of(history, faults)
        lines += injected_lines(injected)
        if failover_lines:
            lines += failover_lines
        elif injected and spec is not None and not spec.is_simulated and len(spec.nodes) > 1:
            lines += leader_lines(events)
        lines += note_lines(result)
        lines += labeled("assumed", result.assumed)
        lines += [("skipped", text) for text in unchecked(result)]
        lines += unused_site_lines(spec, events) if spec else ()
    elif result.verdict == UNKNOWN:
        if is_stuck(result):
            bands = with_leaders(bands_of(history), events, nodes)
            suspect = Suspects(result, history, spec, bands).of_stuck_cluster()
            lines += stuck_lines(suspect, history, bands, nodes)
        lines += failover_lines
        lines += note_lines(result)
        lines += [("advice", advice_for(result, spec))]
    # The cause of an anomaly in a simulation was found by experiment, and names its nodes.
    if not (anomalies and spec and spec.is_simulated):
        lines += fallback_lines(events)
    lines += skipped_lines(spec, history)
    lines += note_lines(result, footnotes=True)
    lines += saturation_lines(history)
    return VerdictText(
        verdict=result.verdict,
        headline=title,
        evidence=printable(lines),
        totals=_totals(result, kinds, history, spec),
        suspect=suspect,
        sequence=play.play.sequence if play else "",
    )


def anomaly_text(
    anomaly: Anomaly,
    history: Sequence[Op] = (),
    bands: Sequence[Application] = (),
    nodes: Sequence[str] = (),
    *,
    aftermath_ns: int = -1,
    plays: Sequence[PlayRecord] = (),
    suspect: Suspect | None = None,
) -> VerdictText:
    """Return one anomaly as a headline and evidence, including the faults around it."""
    title, lines = anomaly_headline(anomaly, history)
    lines += anomaly_lines(anomaly, history)
    lines += write_lines(anomaly)
    lines += context_lines(anomaly, history, bands, plays, nodes, aftermath_ns, suspect)
    lines += traceback_lines([anomaly], history)
    return VerdictText(verdict=INVALID, headline=title, evidence=printable(lines))


def verdict_sentence(
    result: Result,
    history: Sequence[Op] = (),
    spec: TestSpec | None = None,
    faults: Sequence[ScheduledFault] = (),
) -> str:
    """Return the first line of ``verdict_text``, such as ``INVALID: lost write on key 5``."""
    return f"{result.verdict.upper()}: {headline(result, history, spec, faults)}"


def headline(
    result: Result,
    history: Sequence[Op] = (),
    spec: TestSpec | None = None,
    faults: Sequence[ScheduledFault] = (),
) -> str:
    """Return the first line of ``verdict_text`` without the verdict in front of it."""
    return _opening(result, _anomalies_of(result), history)[0]


def _anomalies_of(result: Result, lead: AnomalyKind | None = None) -> list[Anomaly]:
    """Return the anomalies of an invalid result, starting with the example of ``lead``."""
    anomalies = [found.anomaly for found in findings(result) if result.verdict == INVALID]
    if lead is None or anomalies[:1] == [lead.example]:
        return anomalies
    return [lead.example, *(anomaly for anomaly in anomalies if anomaly != lead.example)]


def _opening(
    result: Result, anomalies: Sequence[Anomaly], history: Sequence[Op]
) -> tuple[str, list[Line]]:
    """Return the headline, and the lines for whatever does not fit into it."""
    if anomalies:
        return anomaly_headline(anomalies[0], history)
    if result.verdict == VALID:
        return valid_opening(result)
    if result.verdict == UNKNOWN:
        return unknown_opening(result)
    title, rest = opening(statement_of(result), "a checker rejected the history")
    return title, wrapped("details", rest)


def _totals(
    result: Result, kinds: Sequence[AnomalyKind], history: Sequence[Op], spec: TestSpec | None
) -> str:
    counts = []
    if kinds:
        found = sum(kind.count for kind in kinds) + unclassified_count(result)
        text = plural(found, "anomaly", "anomalies")
        anomalies = [anomaly for kind in kinds for _, anomaly in kind.examples]
        keys = keys_of(anomalies)
        if 1 < len(keys) <= found:
            is_complete = lists_all(result, anomalies) and all(
                anomaly.key is not None for anomaly in anomalies
            )
            text += f" on {'' if is_complete else 'at least '}{plural(len(keys), 'key')}"
        counts.append(text)
    if len(history):
        counts.append(plural(operation_count(history), "operation"))
    totals = " in ".join(counts)
    if spec is None:
        return totals
    run = f"seed {spec.seed}"
    if len(history) and history[-1].time_ns >= 0:
        run = f"{history[-1].time_ns / 1e9:,.1f} s run, {run}"
    return f"{totals} ({run})" if totals else run
