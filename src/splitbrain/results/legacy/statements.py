"""Recover the statement of an old result from its summary and its statistics."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from splitbrain.checkers.kind_descriptions import UNKNOWN_REASONS
from splitbrain.checkers.runs.earned_notes import blaming_sequences, earned_notes
from splitbrain.checkers.runs.pod_notes import pod_notes
from splitbrain.checkers.statement import Condition, Note, Resource, Statement, hint
from splitbrain.checkers.verdict import UNKNOWN, VALID, Result
from splitbrain.results.legacy.clauses import clauses_of
from splitbrain.results.verdict_text.lines import fits_headline
from splitbrain.results.verdict_text.unknown import deciding_result

_ROUTINE_CHECKERS: Final = frozenset(
    {"availability", "earned", "final-reads", "node-crash", "stats", "undecodable", "unhandled"}
)
_BROAD_REASONS: Final = frozenset({"vacuous", "no-effect", "unfinished"})
_LINEARIZABLE: Final = re.compile(r"^linearizable: \d+ operations on \d+ keys?")
"""The earliest valid summary, whose count differs from the one in the totals."""
_NO_ANOMALY: Final = re.compile(r"no anomal\w+ .*\d operations?$")
"""A clause that the runner appended to a summary.  Its count is already in the totals."""
_BUDGET_SPENT: Final = re.compile(
    r"undecided within the budget(: (allow more \w+$)?|$)|^the checker ran out of (time|memory)$"
)
"""The part of a summary that only repeats the headline."""
_UNDECIDED_OBJECT: Final = re.compile(r'(key ".*?"|[^":]+): ')
_INDEPENDENT_HINT: Final = re.compile(r"; ([^;]*--independent\b.*)$")
_HINT_MAX: Final = 300
_MISSED_DATA: Final = "the power loss did not affect data outside the data directory"
_ADVICE_BY_START: Final = {
    "no witness key was written before the nodes crashed": (
        "if the server opens its port before it is ready, define is_ready in its plugin; or "
        "wait longer for it with --option recovery-seconds"
    ),
    "a disruption budget rejected every eviction": (
        "let the PodDisruptionBudget allow a disruption, or use the fault delete instead"
    ),
}


def recover_statement(result: Result, name: str) -> Statement:
    """Return the statement of the checker ``name``, which is empty for the combined result."""
    statement = replace(
        _unknown_statement(result)
        if result.verdict == UNKNOWN
        else _definite_statement(result),
        summary=result.summary,
        conditions=tuple(_conditions(result)),
        notes=_notes(result, name),
        undecided=tuple(
            match[1] if (match := _UNDECIDED_OBJECT.match(entry)) else entry
            for entry in result.undecided
        ),
        is_routine=name in _ROUTINE_CHECKERS or "pod_events" in result.stats,
    )
    if result.reason == "no-effect" and (
        incomplete := result.stats.get("incomplete_sequences")
    ):
        total = len(incomplete) + len(result.stats.get("sequences", ()))
        return blaming_sequences(statement, incomplete, total)
    return statement


def _definite_statement(result: Result) -> Statement:
    summary = result.summary
    if result.verdict == VALID:
        summary = _LINEARIZABLE.sub("the history is linearizable", summary)
    if any(anomaly.explanation in summary for anomaly in result.anomalies):
        return Statement()
    headline, *details = clauses_of(summary) or [""]
    return Statement(headline=headline, details=tuple(details))


def _unknown_statement(result: Result) -> Statement:
    decider = deciding_result(result)
    clauses = [
        "no anomaly was found" if _NO_ANOMALY.match(clause) else _BUDGET_SPENT.sub("", clause)
        for clause in clauses_of(result.summary or decider.summary)
    ]
    clauses = list(filter(None, clauses))
    headline = ""
    exhausted: Resource | None = None
    if decider.reason == "budget" and decider.kernel == "counter":
        headline = "the checker ran out of time or memory"
    elif decider.reason == "budget":
        exhausted = "memory" if re.search(r"\b(of|more) memory\b", decider.summary) else "time"
        headline = f"the checker ran out of {exhausted}"
    elif decider.reason in _BROAD_REASONS and clauses:
        head, _, detail = clauses[0].partition(": ")
        if fits_headline(head) and not re.fullmatch(r"key \S+|key \".*", head):
            headline, clauses = head, [*filter(None, [detail]), *clauses[1:]]
    elif decider.reason not in UNKNOWN_REASONS and clauses:
        headline, *clauses = clauses
    return Statement(
        headline=headline, details=tuple(clauses), exhausted=exhausted, advice=_advice(decider)
    )


def _advice(result: Result) -> str:
    if result.reason == "budget" and result.kernel == "counter":
        return "record a history in which the adds use smaller amounts, or in which fewer adds time out"
    if result.summary == result.stats.get("never_served"):
        return (
            "check these clients' addresses and their nodes' logs; if a node serves requests only "
            "as the leader, make the client find the leader"
        )
    starts = filter(result.summary.startswith, _ADVICE_BY_START)
    return next((_ADVICE_BY_START[start] for start in starts), "")


def _conditions(result: Result) -> Iterator[Condition]:
    if result.stats.get("faults") == {}:
        yield "no-fault"
    if result.verdict != UNKNOWN:
        return
    if result.summary.startswith("no read"):
        yield "no-read"
    if result.summary.startswith("no write was acknowledged"):
        yield "no-write"
    if _MISSED_DATA in result.summary or "the disk had no data" in result.summary:
        yield "misplaced-data"
    reasons = {reason for reason, _ in _problems(result)}
    if "unfinished" not in reasons and reasons & {"vacuous", "refused", "no-progress"}:
        yield "failing-clients"


def _problems(result: Result) -> list[tuple[str, str]]:
    """Return the reason and the text of each problem that ``earned`` or ``pods`` listed."""
    listed = result.stats.get("problems")
    if not isinstance(listed, list):
        return []
    parts = (str(problem).partition(": ") for problem in listed)
    return [(reason, text) for reason, _, text in parts]


def _notes(result: Result, name: str) -> tuple[Note, ...]:
    if name == "earned":
        sequence = re.match(r"the (\S+) sequence ", result.summary)
        return earned_notes(
            result.stats,
            stated_sequence=sequence[1] if sequence else "",
            states_files=_MISSED_DATA in result.summary,
        )
    if name == "pods" and "pod_events" in result.stats:
        return pod_notes(result.stats, [text for _, text in _problems(result)])
    return tuple(map(hint, _hints(result))) if result.anomalies and not name else ()


def _hints(result: Result) -> list[str]:
    """Return what the runner appended to the summary of the checker that decided the verdict."""
    if match := _INDEPENDENT_HINT.search(result.summary[-_HINT_MAX:]):
        return [match[1]]
    for part in result.checkers.values():
        if part.verdict == result.verdict and result.summary.startswith(part.summary):
            addition = result.summary.removeprefix(part.summary)
            if addition.startswith(("; ", ". ")):
                return clauses_of(addition[2:])
    return []
