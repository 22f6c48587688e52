"""Starts the skipping of idle time, and shows what the time alone does to the test.

The recordings run in real time, so they are the reference for the skipping clock. The long recording
then waits until the horizon without a fault. It provides the application's routines, and the time for
which the checks keep passing.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from typing import Final

from splitbrain.checkers.runs.attempts import TEST_ERROR
from splitbrain.results.text import and_list, span
from splitbrain.results.verdict_layout import Label
from splitbrain.substrates.sandbox.attach import SWITCH
from splitbrain.sweeps.applications.clock import real_time_s
from splitbrain.sweeps.attempts import pending
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.attempts.waiting import OVER_BUDGET
from splitbrain.sweeps.calls import NO_FAULTS
from splitbrain.sweeps.observing.timing import SHORT_HORIZON_S
from splitbrain.sweeps.remarks import Reason, Remark
from splitbrain.sweeps.searching.trials import Attempts, SweepTrials

_MARGIN_S: Final = 60.0
"""The long recording exceeds the horizon, which other attempts count from the end of their fault."""


def learn_work(trials: SweepTrials, recordings: Sequence[AttemptTrace]) -> None:
    """Keep what shows that an attempt has finished its work."""
    timing = trials.habits.timing
    counts = [
        Counter(call.name for call in pending.work_in(each.calls) if pending.is_executed(call))
        for each in recordings
    ]
    timing.work = counts[0]
    for other in counts[1:]:
        timing.work &= other
    timing.names = {call.name for each in recordings for call in each.all_calls}
    timing.checks = recordings[-1].checks


def begin_skipping(trials: SweepTrials) -> bool:
    """Let the further attempts skip idle time, and return whether they can."""
    timing = trials.habits.timing
    if not timing.is_skipping:
        is_traced = trials.is_traced
        timing.obstacle = trials.application.clock.obstacle if is_traced else "it needs ptrace"
        timing.is_skipping = not timing.obstacle
    return timing.is_skipping


def record_long(trials: SweepTrials, least_s: float = 0.0) -> Attempts[bool]:
    """Return whether the sweep can continue."""
    timing, findings = trials.habits.timing, trials.findings
    horizon_s = max(least_s, timing.horizon_s(trials.settings))
    look_ahead_s = horizon_s + _MARGIN_S if horizon_s > SHORT_HORIZON_S else 0.0
    began_s = real_time_s()
    trace = yield from trials.make(
        NextAttempt(NO_FAULTS, "recording", look_ahead_s=look_ahead_s)
    )
    if trace.result != "passed" and trials.habits.racers:  # the test cannot wait for turns
        trials.habits.racers = frozenset()
        return (yield from record_long(trials, least_s))
    if trace.result != "passed":
        again = yield from trials.make(NextAttempt(NO_FAULTS, "recording"))
        if again.result != "passed":
            findings.obstacle = Reason(
                TEST_ERROR,
                f"with skipping of idle time, but without a fault, {again.finished.record.text}",
                f"if the test is not flaky, set {SWITCH}=0 to sweep without tracers",
            )
            return False
    if not look_ahead_s:
        return True
    if trace.result != "passed":
        text = trace.finished.record.text
        timing.obstacle = f"after a long wait without a fault, {text}"
    else:
        timing.obstacle = trace.clock_obstacle
    timing.look_ahead_s = 0.0 if timing.obstacle else real_time_s() - began_s
    if timing.obstacle == OVER_BUDGET:  # the faults can still find what needs no timer
        text = (
            f"timers of over {SHORT_HORIZON_S:g} s could not be awaited, because {OVER_BUDGET}"
        )
        advice = (
            "raise minutes (--minutes), or set recovery_s to the longest acceptable recovery"
        )
        findings.gaps.append(Reason("budget", text, advice))
    if timing.obstacle and not timing.expiry:
        timing.holds_s = math.inf
    if not timing.expiry:
        return True
    if cause := _cause_of_late_failure(trials, trace):
        findings.obstacle = Reason(
            "unchecked",
            f"without any fault, the check fails after {span(timing.expired_s * 1e9)}, {cause}: "
            f"{timing.expiry}",
            f"fix that bug, or if it is intended, set recovery_s below {timing.holds_s:.0f} s",
        )
        return False
    _report_expiry(trials)
    return True


def _cause_of_late_failure(trials: SweepTrials, trace: AttemptTrace) -> str:
    """Return "" if only the time has passed.

    A script that does damage may look like a poll, so the data is also examined. Keys that expire
    are not part of it.
    """
    if write := trials.habits.timing.harmful_write:
        return f"when the call {write} is made"
    if trace.outcome is None or trace.outcome.drift is None:
        return ""
    heartbeats = {name for each in trials.outcomes if each.idle for name in each.idle.tables}
    changed_again = trace.outcome.drift.tables.keys() & trace.outcome.change.tables.keys()
    if tables := sorted(map(str, changed_again - heartbeats)):
        return f"and the application keeps changing {and_list(tables)}"
    return ""


def _report_expiry(trials: SweepTrials) -> None:
    timing = trials.habits.timing
    failure = (
        f"without any fault, the check stops passing after {span(timing.holds_s * 1e9)} to "
        f"{span(timing.expired_s * 1e9)}"
    )
    text = f"very late damage, because {failure}"
    trials.findings.remarks.append(Remark(Label.UNCHECKED, f"{text} ({timing.expiry})", text))
