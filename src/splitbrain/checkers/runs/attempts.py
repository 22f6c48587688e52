"""The verdict of one attempt of a sweep, from its history.

Each ``act`` and each ``check`` is an operation. A check ends with ``fail`` if its assertion failed,
and with ``info`` if it raised any other exception. The nemesis records the faults, the schedule that
was planned, and the programs that exited.

An attempt is invalid if a fault has left a program down, or if an assertion failed although the test's
preparation had succeeded and the wait was conclusive. Otherwise, an error in the test or a fault
without an effect makes the verdict unknown, because the attempt has not shown that the application
tolerates the fault.

Older histories mark a program as ``damaged`` instead. That counts only if a check has also raised.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.statement import Statement, summarize
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

ACT, CHECK = "act", "check"
EXITED, UNHEALTHY, MISSED = "program-exit", "program-unhealthy", "missed"
HUNG, UNPREPARED, STALLED = "hung-call", "failed-preparation", "long-stall"
TOO_EARLY: Final = "too-early"
"""The event that explains why time, and no bug, may have caused a failure. It is also the reason."""
DURING_STARTUP: Final = " during startup"
"""Ends the trigger point of a fault that precedes the test."""
BEFORE_ACTION: Final = "before-action"
"""Begins the trigger point of a fault that strikes a server, and no call."""
FAILED_CHECK, PROGRAM_DOWN = "failed-check", "program-down"
NO_EFFECT, TEST_ERROR = "no-effect", "test-error"


def name_of(check: Op) -> str:
    """Return the name of a check. One without a name is a statement of the test itself."""
    return str(check.value.get("name") or "the test")


class AttemptChecker:
    """Checks one attempt of a sweep."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        for op in history:
            if op.f == UNHEALTHY and op.value.get("down"):
                summary = f"{op.value['node']} cannot start"
                explanation = f"{summary}: {op.error}" if op.error else summary
                anomaly = Anomaly(kind=PROGRAM_DOWN, explanation=explanation, ops=(op.index,))
                return Result.of(INVALID, summarize(summary), anomalies=(anomaly,))
        if unprepared := next((op for op in history if op.f == UNPREPARED), None):
            call = unprepared.value["call"]
            return _unknown(
                TEST_ERROR, f"the call {call} failed before the test's first action"
            )
        if doubt := next((op for op in history if op.f == TOO_EARLY), None):
            return _unknown(TOO_EARLY, doubt.value["text"])
        checks = [op for op in history if op.f == CHECK and op.type in ("fail", "info")]
        is_damaged = any(op.f == UNHEALTHY and op.value.get("damaged") for op in history)
        for op in checks:
            has_waited = bool(op.value.get("name"))
            if op.type == "fail" or (is_damaged and has_waited):
                summary = f"{name_of(op)} failed"
                anomaly = Anomaly(
                    kind=FAILED_CHECK, explanation=f"{summary}: {op.error}", ops=(op.index,)
                )
                return Result.of(INVALID, summarize(summary), anomalies=(anomaly,))
        if error := next(_errors(history, checks), None):
            return _unknown(TEST_ERROR, error)
        for op in history:
            if op.f == MISSED:
                return _unknown(NO_EFFECT, op.value["text"])
            if op.process != NEMESIS:
                continue
            proofs = op.value.get("proof", ())
            if not all(proof.get("effective") for proof in proofs):
                return _unknown(NO_EFFECT, f"the fault {op.value['fault']} had no effect")
        return Result(verdict=VALID, summary="the test passed")


def _errors(history: History, raised: Sequence[Op]) -> Iterator[str]:
    """Yield the reasons why the test has neither passed nor failed."""
    points = []
    for op in history:
        if op.f.startswith("start-"):
            points.append(op.value.get("parameters", {}).get("at", ""))
        elif op.f == UNHEALTHY:
            yield f"{op.value['node']} did not become ready again"
        elif op.f == HUNG:
            yield f"the call {op.value['call']} got no reply in {op.value['waited_s']:g} s"
        elif op.f == EXITED and not points:
            yield f"{op.value['node']} exited without a fault"
    for op in raised:
        yield f"{name_of(op)} raised {op.error}"
    outcomes = {op.type for op in history if op.f == ACT} - {"invoke"}
    only_during_startup = all(point.endswith(DURING_STARTUP) for point in points)
    if points and only_during_startup and outcomes == {"info"}:
        yield "no action succeeded, although the fault had ended before the test began"


def _unknown(reason: str, summary: str) -> Result:
    """Return a result whose headline omits the further lines of a quoted exception."""
    statement = Statement(headline=summary.partition("\n")[0], summary=summary)
    return Result.of(UNKNOWN, statement, reason=reason)
