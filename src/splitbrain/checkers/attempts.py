"""The verdict of one attempt of a sweep, from its history.

Each ``act`` and each ``check`` is an operation. A check ends with ``fail`` if its assertion failed,
and with ``info`` if it raised any other exception. The nemesis records the faults, the schedule that
was planned, and the programs that exited.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

ACT, CHECK = "act", "check"
EXITED, UNHEALTHY, MISSED = "program-exit", "program-unhealthy", "missed"
HUNG: Final = "hung-call"
FAILED_CHECK: Final = "failed-check"
NO_EFFECT, TEST_ERROR = "no-effect", "test-error"


def name_of(check: Op) -> str:
    """Return the name of a check. One without a name is a statement of the test itself."""
    return str(check.value.get("name") or "the test")


class AttemptChecker:
    """Checks one attempt of a sweep."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        checks = [op for op in history if op.f == CHECK and op.type in ("fail", "info")]
        for op in checks:
            if op.type == "fail":
                summary = f"{name_of(op)} failed"
                anomaly = Anomaly(
                    kind=FAILED_CHECK, explanation=f"{summary}: {op.error}", ops=(op.index,)
                )
                return Result(verdict=INVALID, summary=summary, anomalies=(anomaly,))
        has_fault = False
        for op in history:
            has_fault |= op.f.startswith("start-")
            if op.f == UNHEALTHY:
                return _unknown(TEST_ERROR, f"{op.value['node']} did not become ready again")
            if op.f == HUNG:
                call, waited_s = op.value["call"], op.value["waited_s"]
                return _unknown(TEST_ERROR, f"the call {call} got no reply in {waited_s:g} s")
            if op.f == EXITED and not has_fault:
                return _unknown(TEST_ERROR, f"{op.value['node']} exited without a fault")
        for op in checks:
            return _unknown(TEST_ERROR, f"{name_of(op)} raised {op.error}")
        for op in history:
            if op.f == MISSED:
                return _unknown(NO_EFFECT, op.value["text"])
            proofs = op.value.get("proof", ()) if op.process == NEMESIS else ()
            if not all(proof.get("effective") for proof in proofs):
                return _unknown(NO_EFFECT, f"the fault {op.value['fault']} had no effect")
        return Result(verdict=VALID, summary="the test passed")


def _unknown(reason: str, summary: str) -> Result:
    return Result(verdict=UNKNOWN, reason=reason, summary=summary)
