"""What to change so that an unknown verdict becomes a definite one."""

from __future__ import annotations

import math
from typing import Final

from splitbrain.checkers.kind_descriptions import UNKNOWN_REASONS
from splitbrain.checkers.restating import declared_statement
from splitbrain.checkers.runs import outside_files
from splitbrain.checkers.statement import Statement
from splitbrain.checkers.verdict import UNKNOWN, Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.results.verdict_text.unknown import deciding_result


def advice_for(result: Result, spec: TestSpec | None = None) -> str:
    """Return what to change in order to get a verdict instead of unknown, as plain text.

    ``spec`` is None for a history file, which is checked with other flags than a run.  The advice is
    empty unless the verdict is unknown, and the checker or ``UNKNOWN_REASONS`` has advice for it.

    >>> from splitbrain.checkers.statement import ran_out_of
    >>> advice_for(Result.of("unknown", ran_out_of("time"), reason="budget")).partition(",")[0]
    'raise --budget-seconds'
    """
    if result.verdict != UNKNOWN:
        return ""
    decider = deciding_result(result)
    statement = declared_statement(decider)
    reason = UNKNOWN_REASONS.get(decider.reason or "")
    if statement.advice or reason is None:
        return statement.advice
    if decider.reason == "budget" and statement.exhausted == "memory":
        if spec is None:
            return "raise --budget-mb, or split the history by key"
        return "recheck this run with splitbrain check and a larger --budget-mb"
    if decider.reason == "budget" and statement.exhausted is None:
        action = (
            "raise" if spec is None else "recheck this run with splitbrain check, and raise"
        )
        return f"{action} the limit that was reached: --budget-mb or --budget-seconds"
    if "misplaced-data" in statement.conditions:
        return outside_files.ADVICE
    if spec is not None and spec.sequences and (advice := _sequence_advice(statement, spec)):
        return advice
    if "no-write" in statement.conditions:
        return (
            "schedule the fault later, or run longer; if the server opens its port before it is "
            "ready, define is_ready in its plugin"
        )
    if spec is not None and (advice := _read_share_advice(decider, spec)):
        return advice
    advice = reason.advice if spec is not None else reason.file_advice or reason.advice
    if spec is not None and 0 < spec.time_limit_s < math.inf:
        seconds = _longer_time_limit_s(spec, needs_faults=decider.reason == "no-effect")
        advice = reason.advice_with(f"(try --time-limit {seconds})")
    return advice.replace("`", "")


def _read_share_advice(decider: Result, spec: TestSpec) -> str:
    """Return the advice for a run whose options rule out all reads or all writes, or ""."""
    if decider.reason != "vacuous":
        return ""
    from splitbrain.workloads.keys import ReadShare  # the check of a file needs no workloads

    share = ReadShare.given(spec).read_share
    if share not in (0, 1):
        return ""
    if share == 0 and "no-read" not in declared_statement(decider).conditions:
        return ""
    return "set --option read-share between 0 and 1, so that the test both reads and writes"


def _sequence_advice(statement: Statement, spec: TestSpec) -> str:
    """Return the advice for a run whose sequences did not count, or ""."""
    if "no-write" in statement.conditions:
        return "fix the errors that clients report, so that writes succeed before the sequences begin"
    if "failed-sequence" in statement.conditions:
        return (
            "find the sequence's last step in the report, and check the nodes' logs at that time; "
            "if the sequence does not suit this system, remove it from --sequence"
        )
    if not statement.time_factor:
        return ""
    seconds = spec.time_limit_s * statement.time_factor
    example = (
        f" (try --time-limit {10 * math.ceil(seconds / 10)})" if 0 < seconds < math.inf else ""
    )
    if len(spec.sequences) > 1:
        return f"run longer{example}, or play fewer sequences"
    return f"run longer{example}"


_USUAL_INTERVAL_S: Final = 5.0
"""The assumed nemesis interval.  The real default depends on the system, not only on the spec."""


def _longer_time_limit_s(spec: TestSpec, *, needs_faults: bool) -> int:
    """Estimate a sufficient time limit: at least twice the current one, rounded up to 10 s.

    In the first round, a random fault and the quiet period after it take at most two intervals.
    """
    estimates = [2 * spec.time_limit_s]
    if needs_faults and spec.nemesis and not spec.sequences:
        interval_s = spec.nemesis_interval_s or _USUAL_INTERVAL_S
        estimates.append(2 * interval_s * (len(spec.nemesis) + 1))
    if needs_faults:
        estimates += [fault.time_ns / 1e9 + _USUAL_INTERVAL_S for fault in spec.schedule]
    return 10 * math.ceil(max(estimates) / 10)
