"""Problems other than anomalies, in the system under test and in the test itself.

A reader who sees a hundred timeouts needs to know whether the system or the test is at fault, so
there are two lists. Problems of the **system under test** are failed and indeterminate operations,
and crashed nodes. Problems of the **harness** are exceptions that a client did not classify or a
background task raised, faults that could not be injected, checkers that crashed, reasons why the
test was incomplete, files that were only partly read, and parts of the page that could not be
rendered.

Clients report expected errors with a lowercase code (``timeout``, ``no-leader``). An error that
starts with a class name is an exception that the client did not expect, unless the history marks it
as a declared code, such as ``SlowDown``. Timeouts and broken connections are ordinary under faults, so
they count as errors of the system even as exceptions.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

import msgspec
import numpy as np

from splitbrain.checkers.runs.unhandled import MISTAKE, exception_class, is_mistake
from splitbrain.checkers.verdict import Result
from splitbrain.history.op import Op
from splitbrain.results.anomalies import ReportedAnomaly, background_exceptions, leaves
from splitbrain.results.bands import Application, failed_node
from splitbrain.results.report.frame import OK, OUTCOMES, Frame
from splitbrain.results.report.page import Page
from splitbrain.results.report.size_limits import cut
from splitbrain.results.text import clock, count
from splitbrain.results.verdict_text import REASONS

_CLASS = re.compile(r"^(?:no-client: )?([A-Za-z_][\w.]*\.)?[A-Z]\w*(?::|$)")
_NETWORK_CLASS = re.compile(
    r"Timeout|TimedOut|DeadlineExceeded|Connect|Disconnect|Reconnect|BrokenPipe|IncompleteRead|EOFError"
)
_NETWORK_TEXT = re.compile(
    r"timed out|connection (refused|reset)|closed the connection|unreachable|no route",
    re.IGNORECASE,
)
_ROWS_MAX = 100
_EXCEPTIONS_MAX = 10
_TEXT_MAX = 300
_DETAIL_MAX = 2_000
_MORE_MAX = 20_000
_WORDS_MAX = 2_000


class Problem(NamedTuple):
    """A problem listed in the report.

    Attributes:
        what: a short description.
        detail: a longer description or an example.
        number: how often it occurred.
        op: the index of the first affected operation, if any.
        more: additional lines, such as a traceback.
    """

    what: str
    detail: str = ""
    number: int = 1
    op: int | None = None
    more: str = ""


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """Operations that ended with the same error code and the same outcome."""

    word: str
    outcome: str
    number: int
    functions: str
    nodes: str
    first: int
    first_time: str
    example: str
    unforeseen: bool


def failures_of(frame: Frame) -> list[Failure]:
    """Group the unsuccessful operations by error code, most common first."""
    rows: dict[tuple[str, int], list[int]] = {}
    for row in np.flatnonzero(frame.outcome != OK).tolist():
        kind = (_error_code(frame.events_of(row)[1]), int(frame.outcome[row]))
        if len(rows) >= _WORDS_MAX and kind not in rows:
            kind = ("other errors", kind[1])
        rows.setdefault(kind, []).append(row)
    failures = [
        _failure(frame, code, outcome, code_rows) for (code, outcome), code_rows in rows.items()
    ]
    return sorted(failures, key=lambda failure: (-failure.number, failure.word))


def _error_code(end: Op | None) -> str:
    if end is None:
        return "never completed"
    error = end.error or "no error message"
    part_count = 2 if _CLASS.match(error) and error.startswith("no-client:") else 1
    return cut(":".join(error.split(":")[:part_count]), 80)


def _failure(frame: Frame, code: str, outcome: int, rows: list[int]) -> Failure:
    begin, end = frame.events_of(rows[0])
    error = (end.error or "") if end is not None else ""
    weights = np.where(
        frame.is_sampled[rows], frame.overview.weight if frame.overview else 1, 1
    ).tolist()

    def counts_text(column: list[int], names: Sequence[str]) -> str:
        totals: Counter[int] = Counter()
        for index, weight in zip(column, weights, strict=True):
            totals[index] += weight
        listed = totals.most_common()
        parts = [f"{names[index]} {count(n)}" for index, n in listed[:6] if index >= 0]
        return cut(", ".join(parts) + (" \u2026" if len(listed) > 6 else ""), _TEXT_MAX)

    return Failure(
        word=code,
        outcome=OUTCOMES[outcome],
        number=sum(weights),
        functions=counts_text(frame.f[rows].tolist(), frame.functions),
        nodes=counts_text(frame.node[rows].tolist(), frame.nodes),
        first=begin.index,
        first_time="" if frame.timeless else clock(begin.time_ns),
        example=cut(str(((end and end.ext) or {}).get(MISTAKE) or error), _TEXT_MAX),
        unforeseen=end is not None and _is_unforeseen(end),
    )


def _is_unforeseen(end: Op) -> bool:
    """Whether an operation ended with an exception other than a timeout or a network error."""
    error = end.error or ""
    if not _CLASS.match(error):
        return False
    name = exception_class(end) or ""
    if MISTAKE in (end.ext or {}) or is_mistake(name):
        return True
    return bool(name) and not (_NETWORK_CLASS.search(name) or _NETWORK_TEXT.search(error))


def system_problems(findings: Sequence[ReportedAnomaly]) -> list[Problem]:
    """List the crashed nodes. Failed operations have their own table."""
    crashes = [anomaly for _, anomaly in findings if anomaly.kind == "node-crash"]
    return [
        Problem(
            "a node crashed",
            cut(crash.explanation, _TEXT_MAX),
            op=crash.ops[0] if crash.ops else None,
        )
        for crash in crashes[:_ROWS_MAX]
    ]


def harness_problems(page: Page, failures: Sequence[Failure]) -> list[Problem]:
    """List the problems of the harness, of plugins, and of the report itself."""
    unforeseen = "the client raised an unexpected exception"
    problems = [
        *(Problem(unforeseen, f.example, f.number, f.first) for f in failures if f.unforeseen),
        *_background_problems(page),
        *_run_problems(page.nemesis),
        *_fault_problems(page.bands),
        *_checker_problems(page.result),
        *(Problem("a file was only partly read", note) for note in page.data.notes),
        *(Problem("part of this report is missing", line) for line in page.problems),
    ]
    return [
        problem._replace(
            what=cut(problem.what, _TEXT_MAX),
            detail=cut(problem.detail, _DETAIL_MAX),
            more=cut(problem.more, _MORE_MAX),
        )
        for problem in problems[:_ROWS_MAX]
    ]


def _background_problems(page: Page) -> list[Problem]:
    counts = Counter(text for _, text in background_exceptions(page.data.events))
    return [
        Problem("a background task raised an exception", text, number)
        for text, number in counts.most_common(_EXCEPTIONS_MAX)
    ]


def _run_problems(nemesis: Sequence[Op]) -> list[Problem]:
    """Find out from the nemesis events why the run ended early."""
    crashed = {op.node for op in nemesis if op.f == "node-crash" and op.node}
    problems = []
    for op in nemesis:
        value = op.value if isinstance(op.value, dict) else {}
        if op.f == "phase" and value.get("error"):
            problems.append(Problem("the run failed", str(value["error"]), op=op.index))
        elif op.f == "phase" and value.get("interrupted"):
            problems.append(Problem("the run was interrupted", clock(op.time_ns)))
        elif failed_node(op.error) in crashed:
            continue  # the crash is listed as a problem of the system
        elif op.error and not op.f.startswith("start-"):
            problems.append(Problem(f"{op.f} failed", op.error, op=op.index))
    return problems


def _fault_problems(bands: Sequence[Application]) -> list[Problem]:
    problems = [
        Problem(f"{band.fault} could not be injected", band.error, op=band.ops[0])
        for band in bands
        if band.error and band.ops
    ]
    for effect, effect_text in (
        ("no-effect", "had no effect"),
        ("unproven", "had no confirmed effect"),
    ):
        counts = Counter(
            band.fault for band in bands if band.effect == effect and not band.error
        )
        problems += [Problem(f"{fault} {effect_text}", number=n) for fault, n in counts.items()]
    return problems


def _checker_problems(result: Result) -> list[Problem]:
    """List the checkers that crashed or were undecided, and why the test was incomplete."""
    problems = []
    for name, inner in leaves(result):
        if inner.reason == "checker-crashed":
            trace = str(inner.stats.get("traceback", ""))
            problems.append(Problem(f"the checker {name} crashed", inner.summary, more=trace))
        elif inner.reason in REASONS and inner.reason != "budget":
            listed = inner.stats.get("problems")
            lines = listed if isinstance(listed, list | tuple) else [inner.summary]
            problems += [Problem("the test was incomplete", str(line)) for line in lines]
        elif inner.verdict == "unknown":
            problems.append(
                Problem(f"{name or 'the checker'} could not reach a verdict", inner.summary)
            )
    return problems
