"""Decides by a new sweep whether a bug has only moved to another call."""

from __future__ import annotations

import time
from pathlib import Path

from msgspec.structs import replace

from splitbrain.campaigns.verify.attempts import AttemptBuild
from splitbrain.campaigns.verify.execution import Arm
from splitbrain.campaigns.verify.trials import Trial
from splitbrain.results.findings.identity import Identity
from splitbrain.results.findings.verification import Reason, VerifyOutput


class _WholeSweep:
    """Implements ``Build``. Its trial is the sweep of an attempt."""

    def __init__(self, build: AttemptBuild, minutes: float) -> None:
        self._build = build
        self._minutes = minutes

    def repeat(self, identity: Identity) -> Trial:
        return self._build.sweep(self._minutes)

    def report(self, trial: Trial) -> Path:
        return self._build.report(trial)


def after_sweep(output: VerifyOutput, build: AttemptBuild, end_s: float) -> VerifyOutput:
    """Return the answer of a whole sweep, given that of an attempt which has not failed."""
    began_s = time.monotonic()
    if began_s >= end_s:
        return _as_unknown(output, "budget")
    identity, arm = output.finding, Arm(_WholeSweep(build, (end_s - began_s) / 60))
    try:
        trial = arm.repeat(identity)
    except KeyboardInterrupt:
        return _as_unknown(output, "interrupted")
    output = replace(
        output,
        sweep=arm.summary(identity),
        seconds=round(output.seconds + time.monotonic() - began_s, 3),
    )
    if trial is None:
        return _as_unknown(output, "error")
    name = identity.symptoms[0].partition(":")[0]
    if arm.has_failed:
        summary = f"PRESENT: {name} occurred in a new sweep"
        return replace(
            output,
            verdict="present",
            summary=summary,
            reason=None,
            chance=None,
            passes_left=None,
        )
    if trial.outcome(identity) != "passed":
        is_late = trial.result.reason == "budget"
        return _as_unknown(output, "budget" if is_late else "changed-calls")
    if output.verdict == "gone":
        return output
    return replace(
        output,
        verdict="gone",
        summary=f"GONE: {name} did not occur in a new sweep",
        reason=None,
        chance=None,
        passes_left=0,
        limits=("a rare failure, because the original attempt could not be repeated",),
    )


def _as_unknown(output: VerifyOutput, reason: Reason) -> VerifyOutput:
    summary = (
        "CANNOT TELL: the application's calls have changed, and no sweep of them has passed"
    )
    return replace(output, verdict="unknown", reason=reason, summary=summary)
