"""Assemble the headline and the lines of a verdict."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.checkers.observations import unchecked
from splitbrain.checkers.restating import statement_of
from splitbrain.checkers.runs.plays import PlayRecord
from splitbrain.checkers.runs.saturation import saturation_of
from splitbrain.checkers.verdict import ACKNOWLEDGED, INVALID, UNKNOWN, VALID, Anomaly, Result
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.history.op import Op
from splitbrain.results.anomalies import findings, pick
from splitbrain.results.anomaly_kinds import AnomalyKind, kinds_of
from splitbrain.results.bands import Application, bands_of
from splitbrain.results.leaders import with_leaders
from splitbrain.results.plays import plays_of
from splitbrain.results.pod_lines import failover_text
from splitbrain.results.races import race_lines, unused_site_lines
from splitbrain.results.stored_result import Suspect, tried_faults_of
from splitbrain.results.suspects import AFTERMATH_NS, Suspects, is_stuck
from splitbrain.results.upgrades import server_of
from splitbrain.results.verdict_layout import Entry, Form, Label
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
from splitbrain.results.verdict_text.kinds import found_lines, other_keys_lines, write_lines
from splitbrain.results.verdict_text.lines import (
    VerdictText,
    labeled,
    only_in,
    opening,
    printable,
    wrapped,
)
from splitbrain.results.verdict_text.notes import (
    logged_failure_lines,
    note_lines,
    summary_lines,
    undecided_lines,
)
from splitbrain.results.verdict_text.tested import (
    fallback_lines,
    leader_lines,
    ordinary_fault_lines,
    schedule_lines,
    tested_lines,
    unproven_lines,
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
    """Return the verdict as a headline and its lines.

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
    nodes = spec.nodes if spec else ()
    bands: Sequence[Application] = bands_of(history, faults, tried_faults_of(result))
    suspect, play = None, None
    if lead is not None:
        bands = with_leaders(bands, events, nodes)
        lines += anomaly_lines(anomalies[0], history)
        if len(lead.writes) > 1:
            lines += write_lines(anomalies[0])
        elif lead.writes != (ACKNOWLEDGED,):  # the full form has it in the list of kinds
            lines += only_in(Form.BRIEF, write_lines(anomalies[0]))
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
        lines += shared_endpoint_lines(spec, anomalies[0], history)
        lines += crash_lines(anomalies)
        lines += traceback_lines(anomalies[:2], history)
        lines += summary_lines(result)
        lines += found_lines(result, kinds)
        if spec is None:  # a run has a report that lists every key
            lines += other_keys_lines(result, anomalies)
        lines += [Entry(Label.NEXT, hint) for hint in anomalies[0].hint_lines]
        lines += hidden_server_lines(spec, anomalies[0], history)
        lines += undecided_lines(result)
    elif result.verdict == UNKNOWN:
        if is_stuck(result):
            recorded = with_leaders(bands_of(history), events, nodes)
            suspect = Suspects(result, history, spec, recorded).of_stuck_cluster()
            lines += stuck_lines(suspect, history, recorded, nodes)
        lines.append(Entry(Label.NEXT, advice_for(result, spec)))
    lines += tested_lines(history, spec, server_of(events, faults), bands)
    if spec is not None:
        lines += _run_lines(result, history, spec, bands, events)
    lines += note_lines(result)
    if result.verdict == VALID or spec is None:
        lines += labeled(Label.ASSUMED, result.assumed)
    if result.verdict == VALID:
        lines += [Entry(Label.UNCHECKED, text) for text in unchecked(result)]
    lines += note_lines(result, footnotes=True)
    lines += logged_failure_lines(result)
    lines += _saturation_lines(result, history)
    return VerdictText(
        verdict=result.verdict,
        headline=title,
        entries=printable(lines),
        suspect=suspect,
        sequence=play.play.sequence if play else "",
    )


def _run_lines(
    result: Result,
    history: Sequence[Op],
    spec: TestSpec,
    bands: Sequence[Application],
    events: Sequence[Mapping[str, Any]],
) -> list[Entry]:
    """Describe the failovers of a run, and the faults that it did not test."""
    lines = []
    is_valid = result.verdict == VALID
    if is_valid and len(history):
        lines += ordinary_fault_lines(spec, bands)
    if spec.traits.restarts_nodes and events:  # some callers do not read the events
        lines.append(Entry(Label.TESTED, failover_text(events)))
    elif is_valid and bands and not spec.is_simulated and len(spec.nodes) > 1:
        lines += leader_lines(events)
    # The cause of an anomaly in a simulation was found by experiment, and names its nodes.
    if not (result.verdict == INVALID and spec.is_simulated):
        lines += fallback_lines(events)
    lines += unproven_lines(result)
    lines += schedule_lines(spec, history)
    if is_valid:
        lines += unused_site_lines(spec, events)
    return lines


def _saturation_lines(result: Result, history: Sequence[Op]) -> list[Entry]:
    """Warn about a delay that may have hidden an anomaly, unless the run failed regardless."""
    saturation = saturation_of(history)
    if saturation is None or result.verdict == INVALID or is_stuck(result):
        return []
    return [Entry(Label.WARNING, saturation.warning_text())]


def with_explanation(entries: Sequence[Entry], cause: str, similar: str) -> list[Entry]:
    """Add the system's own explanation of a failure, and the published bugs that resemble it."""
    explanation = []
    if cause:
        explanation.append(Entry(Label.CAUSE, f"likely, but not certain: {cause}"))
    if similar:
        explanation.append(Entry(Label.DETAIL, f"a similar published bug: {similar}"))
    labels = [entry.label for entry in entries]
    position = labels.index(Label.FOUND) if Label.FOUND in labels else len(labels)
    return [*entries[:position], *explanation, *entries[position:]]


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
    return VerdictText(verdict=INVALID, headline=title, entries=printable(lines))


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
) -> tuple[str, list[Entry]]:
    """Return the headline, and the lines for whatever does not fit into it."""
    if anomalies:
        return anomaly_headline(anomalies[0], history)
    if result.verdict == VALID:
        return valid_opening(result)
    if result.verdict == UNKNOWN:
        return unknown_opening(result)
    title, rest = opening(statement_of(result), "a checker rejected the history")
    return title, wrapped(Label.DETAIL, rest)
