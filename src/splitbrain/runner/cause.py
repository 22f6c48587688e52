"""The system's own explanation of an anomaly, and which nodes led at that time."""

from __future__ import annotations

from splitbrain.checkers.verdict import Result
from splitbrain.contracts.system import explanation_of
from splitbrain.results.anomalies import findings, pick
from splitbrain.results.bands import bands_of
from splitbrain.results.report.roles import leader_terms
from splitbrain.results.runs import StoredRun
from splitbrain.results.text import clock
from splitbrain.runner.catalog import Parts


def cause_of(run: StoredRun, result: Result, parts: Parts) -> str:
    """The explanation of the first anomaly; empty if there is none."""
    anomalies = findings(result)
    if not anomalies:
        return ""
    settings_events = (event for event in run.events if event.get("kind") == "settings")
    settings = next((event["values"] for event in settings_events), None)
    explanation = explanation_of(parts.system, run.spec, anomalies[0].anomaly.kind, settings)
    if not explanation:
        return ""
    times = [op.time_ns for op in pick(run.history, anomalies[0].anomaly.ops).values()]
    bands = bands_of(run.history, run.faults)
    terms_by_node = {
        term.node: term
        for term in reversed(leader_terms(run.events, bands, run.history[-1].time_ns))
        if times and term.end_ns >= min(times) and term.start_ns <= max(times)
    }
    terms = sorted(terms_by_node.values(), key=lambda term: term.term)
    if not terms:
        return explanation
    later_leaders = "".join(
        f", then {term.node} from {clock(term.start_ns)}" for term in terms[1:]
    )
    return f"{explanation}; {terms[0].node} led{later_leaders}"
