"""Combine several checkers into one that reports the worst verdict and all of their evidence.

>>> from splitbrain.checkers.runs.stats import StatsChecker
>>> from splitbrain.history.history import History
>>> compose({"stats": StatsChecker()}).check(History(), {}, Budget()).verdict
'valid'

An exception in one of the checkers is a bug in that checker, not in the system under test.  Its
verdict is unknown with the reason ``checker-crashed``, its ``stats`` contain the traceback, and it
never hides anomalies that other checkers found.

A RequestError is the caller's mistake, such as a model that does not support the history's
functions.  A malformed result causes a HarnessError that lists every such result with its checker.
Both are raised unless another checker found the history invalid.
"""

from __future__ import annotations

import traceback
from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.budget import Budget, BudgetExhausted
from splitbrain.checkers.observations import (
    observed_too_little,
    require_observed,
)
from splitbrain.checkers.restating import statement_of
from splitbrain.checkers.result_text import unknown
from splitbrain.checkers.scope import computed_scope, scope_of_inner
from splitbrain.checkers.statement import Note, Statement, ran_out_of
from splitbrain.checkers.verdict import (
    INVALID,
    UNKNOWN,
    VALID,
    WRITE_OUTCOMES,
    Anomaly,
    Checker,
    Observation,
    Result,
    Step,
    sort_anomalies,
    worst,
)
from splitbrain.errors import HarnessError, RequestError, describe_origin, mistake_in
from splitbrain.history.excerpt import HistoryExcerpt
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op, unwritable

TRACEBACK_MAX = 4000


class Composed:
    """Runs several checkers within one budget.

    Checkers whose ``greedy`` attribute is true can use up any budget, so they run after the others
    and share what is left. Only those named in ``last``, such as statistics, come later.
    """

    def __init__(self, checkers: Mapping[str, Checker], *, last: Sequence[str] = ()) -> None:
        self.checkers, self._last = dict(checkers), last

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        results: dict[str, Result] = {}
        greedy = [
            name for name, checker in self.checkers.items() if getattr(checker, "greedy", False)
        ]
        others = [name for name in self.checkers if name not in (*greedy, *self._last)]
        request_errors: list[RequestError] = []
        contract_errors: list[str] = []
        for number, name in enumerate([*others, *greedy, *self._last], start=-len(others)):
            checker = self.checkers[name]
            part_budget = budget
            if name in greedy:
                part_budget = budget.part(budget.remaining_s() / (len(greedy) - number))
            try:
                results[name] = _check_safely(name, checker, history, options, part_budget)
            except RequestError as error:
                request_errors.append(error)
                results[name] = unknown("refused-request", str(error))
            problems: tuple[str, ...] = ()
            # Returning the verdict in time matters more than validating its form.
            with suppress(BudgetExhausted):
                problems = result_problems(results[name], history)
            if problems:
                prefix = (
                    f"checker {name}, {describe_origin(checker)}, returned a malformed result: "
                )
                contract_errors.append(prefix + "; ".join(problems))
                results[name] = unknown("broken-contract", contract_errors[-1])
            results[name] = require_observed(results[name])
        merged = merge({name: results[name] for name in self.checkers})
        if request_errors and merged.verdict != INVALID:
            raise request_errors[0]
        if contract_errors and merged.verdict != INVALID:
            raise HarnessError("; ".join(contract_errors))
        return merged


compose = Composed


def merge(results: Mapping[str, Result]) -> Result:
    """Merge named results into one with the worst verdict.

    The summary of an invalid result comes from the checker with the highest-ranked anomaly.  That
    of an unknown result comes from the first undecided checker.  The anomalies of all checkers are
    kept and sorted by rank.
    """
    verdict = worst(result.verdict for result in results.values())
    worst_parts = [result for result in results.values() if result.verdict == verdict]
    if not worst_parts:
        return Result(verdict=VALID, summary="nothing to check")
    worst_parts.sort(key=observed_too_little)  # another checker may report why
    anomalies = sort_anomalies(
        (anomaly for result in results.values() for anomaly in result.anomalies), results
    )
    leading_anomaly = anomalies[0] if anomalies else None
    decider = next(
        (
            part
            for part in worst_parts
            if any(anomaly is leading_anomaly for anomaly in part.anomalies)
        ),
        worst_parts[0],
    )
    summary = decider.summary
    if verdict == VALID and len(results) > 1:
        summary = "; ".join(result.summary for result in results.values())
    return Result(
        verdict=verdict,
        summary=summary,
        reason=decider.reason,
        statement=replace(statement_of(decider), notes=(), undecided=())
        if verdict == UNKNOWN
        else None,
        anomalies=anomalies,
        kernel="+".join(dict.fromkeys(r.kernel for r in results.values() if r.kernel)) or None,
        assumed=tuple(dict.fromkeys(a for r in results.values() for a in r.assumed)),
        undecided=tuple(f"{n}: {u}" for n, r in results.items() for u in r.undecided),
        checkers=dict(results),
    )


def _check_safely(
    name: str, checker: Checker, history: History, options: Mapping[str, Any], budget: Budget
) -> Result:
    try:
        return checker.check(history, options, budget)
    except RequestError:
        raise
    except BudgetExhausted as spent:
        text = f"checker {name} was stopped because it ran out of {spent}"
        return unknown("budget", ran_out_of(str(spent), text))
    except Exception as error:  # noqa: BLE001 (any bug in a checker or plugin)
        mistake = mistake_in(error) or f"{type(error).__name__}: {error}"
        trace = traceback.format_exc()[-TRACEBACK_MAX:]
        return unknown(
            "checker-crashed", f"checker {name} crashed: {mistake}", stats={"traceback": trace}
        )


# --- hiding operations from a checker ---------------------------------------------------------


@computed_scope(scope_of_inner)
class Only:
    """Restricts a checker to the client events of the given functions, plus all nemesis events.

    >>> from splitbrain.checkers.workloads.unique_ids import UniqueIdsChecker
    >>> ops = [Op(process=0, type=kind, f=f, value=7) for f in ("generate", "dump")
    ...        for kind in ("invoke", "ok")]
    >>> Only(UniqueIdsChecker(), "generate").check(History(ops), {}, Budget()).verdict
    'valid'
    """

    def __init__(self, checker: Checker, *functions: str) -> None:
        self.inner = checker
        self.greedy = getattr(checker, "greedy", False)
        self.functions = frozenset(functions)

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        return self.inner.check(history.filter(self.includes), options, budget)

    def includes(self, op: Op) -> bool:
        return op.process == NEMESIS or op.f in self.functions


@computed_scope(scope_of_inner)
class Except(Only):
    """Hides the client events of the given functions from a checker."""

    def includes(self, op: Op) -> bool:
        return op.process == NEMESIS or op.f not in self.functions


def is_visible(op: Op, checker: Checker) -> bool:
    """Return whether an event reaches the checker inside any ``Only`` and ``Except``."""
    while isinstance(checker, Only):
        if not checker.includes(op):
            return False
        checker = checker.inner
    return True


# --- validating results -----------------------------------------------------------------------


_SHOWN_MAX = 200
_ANOMALY_TEXTS = (
    "key_noun",
    "kind_title",
    "kind_description",
    "cycle_name",
    "forbidden_by",
    "crash_signature",
)
_ANOMALY_LINES = ("detail_lines", "hint_lines")


def result_problems(result: Any, history: History) -> tuple[str, ...]:
    """Return the ways in which ``result`` violates the contract of ``Checker.check``.

    All problems are reported at once, so that the author of a plugin can fix them together.

    >>> result_problems(Result(verdict="invalid", summary="bad"), History())
    ('an invalid verdict needs at least one anomaly',)
    >>> result_problems(None, History())
    ('it returned None, not a Result',)
    """
    if not isinstance(result, Result):
        return (f"it returned {repr(result)[:_SHOWN_MAX]}, not a Result",)
    return tuple(_problems(result, history))


def _problems(result: Result, history: History) -> Iterator[str]:
    if result.verdict not in (VALID, INVALID, UNKNOWN):
        yield f"the verdict must be valid, invalid or unknown, not {result.verdict!r}"
    if not isinstance(result.summary, str):
        yield f"the summary must be a string, not {type(result.summary).__name__}"
    if result.verdict == INVALID and not result.anomalies:
        yield "an invalid verdict needs at least one anomaly"
    if result.verdict == UNKNOWN and not result.reason:
        yield "an unknown verdict needs a reason, such as budget"
    indexes: Container[int] | None = None
    for number, anomaly in enumerate(result.anomalies):
        if not isinstance(anomaly, Anomaly):
            yield f"anomaly {number} is a {type(anomaly).__name__}, not an Anomaly"
            continue
        if indexes is None:
            is_whole = history.whole is history and not isinstance(history, HistoryExcerpt)
            indexes = range(len(history)) if is_whole else {op.index for op in history}
        yield from _anomaly_problems(number, anomaly, indexes)
    if not isinstance(result.observations, tuple | list) or not all(
        map(_is_observation, result.observations)
    ):
        yield "observations must be a tuple of Observation objects with integer counts"
    else:
        yield from _statement_problems(result)
    problem = unwritable("stats", result.stats)
    if problem is not None:
        yield problem
    for name, part in result.checkers.items():
        yield from (f"part {name}: {problem}" for problem in result_problems(part, history))


def _statement_problems(result: Result) -> Iterator[str]:
    if result.statement is not None and (problem := _type_problem(result.statement, Statement)):
        yield f"the statement is malformed: {problem}"
    for entry in result.observations:
        has_parts = entry.statement or entry.predicate or entry.extent
        if has_parts and (problem := _type_problem(entry, Observation)):
            yield f"an observation is malformed: {problem}"


def _type_problem(value: Any, kind: type) -> str | None:
    """Describe the first field that does not have its declared type."""
    if not isinstance(value, kind):
        return f"expected {kind.__name__}, not {type(value).__name__}"
    try:
        msgspec.convert(msgspec.to_builtins(value), kind)
    except (msgspec.ValidationError, TypeError) as error:
        return str(error)
    if isinstance(value, Statement) and not all(isinstance(note, Note) for note in value.notes):
        return "notes must be a tuple of Note objects"
    return None


def _is_observation(entry: Any) -> bool:
    return (
        isinstance(entry, Observation) and type(entry.expected) is type(entry.observed) is int
    )


def _is_step(line: Any) -> bool:
    if not isinstance(line, Step):
        return False
    return (
        isinstance(line.op, int)
        and isinstance(line.time_ns, int)
        and isinstance(line.text, str)
    )


def _has_valid_keywords(line: Step) -> bool:
    return (
        isinstance(line.process_phrase, str)
        and isinstance(line.has_via, bool)
        and line.stated_outcome in (None, *WRITE_OUTCOMES)
    )


def _anomaly_text_problems(name: str, anomaly: Anomaly) -> Iterator[str]:
    for field in _ANOMALY_TEXTS:
        text = getattr(anomaly, field)
        if not isinstance(text, str):
            yield f"the {field} of {name} must be a string, not {type(text).__name__}"
    for field in _ANOMALY_LINES:
        lines = getattr(anomaly, field)
        if not isinstance(lines, tuple | list) or not all(
            isinstance(line, str) for line in lines
        ):
            yield f"the {field} of {name} must be a tuple of strings"


def _anomaly_problems(number: int, anomaly: Anomaly, indexes: Container[int]) -> Iterator[str]:
    name = f"anomaly {number}"
    if not isinstance(anomaly.kind, str) or not anomaly.kind:
        yield f"{name} needs a kind, such as lost-write"
    if not isinstance(anomaly.explanation, str) or not anomaly.explanation:
        yield f"{name} has no explanation"
    unknown_indexes = [index for index in anomaly.ops if index not in indexes]
    if unknown_indexes:
        listed = ", ".join(repr(index) for index in unknown_indexes[:5])
        yield f"{name} refers to operations that are not in the history: {listed}"
    if not all(_is_step(line) for line in anomaly.steps):
        yield f"the steps of {name} must be Step objects with two integers and a string"
    elif not all(map(_has_valid_keywords, anomaly.steps)):
        yield (
            f"in the steps of {name}, process_phrase must be a string, has_via must be a Boolean, "
            "and stated_outcome must be acknowledged, failed or unknown"
        )
    yield from _anomaly_text_problems(name, anomaly)
    if anomaly.write_outcome not in (None, *WRITE_OUTCOMES):
        yield (
            f"the write_outcome of {name} must be acknowledged, failed or unknown, not "
            f"{anomaly.write_outcome!r}"
        )
    if type(anomaly.omitted) is not int or anomaly.omitted < 0:
        yield f"omitted must be a count in {name}, not {anomaly.omitted!r}"
    for field, value in (("key", anomaly.key), ("picture", anomaly.picture)):
        problem = unwritable(f"the {field} of {name}", value)
        if problem is not None:
            yield problem
