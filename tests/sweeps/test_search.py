"""What the search of a sweep concludes from scripted attempts, without servers or processes.

The scripted test makes one write, so the plan has one schedule, which loses the reply. A script has
the results of the attempts after the recordings. The search must use up exactly that script.
"""

from collections import deque
from contextlib import suppress

import pytest

from splitbrain.nemesis.triggers.call_points import CallPoint, Name
from splitbrain.results.sweeps import AttemptRecord
from splitbrain.sweeps.applications.standalone import StandaloneApplication
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import NO_FAULTS, Observed
from splitbrain.sweeps.planning.failed_starts import FailedStart
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.searching.batch import AttemptBatch
from splitbrain.sweeps.searching.long_recording import record_long
from splitbrain.sweeps.searching.search import SweepSearch
from splitbrain.sweeps.searching.trials import SweepTrials
from splitbrain.sweeps.settings import SweepSettings

COMMIT = Name("web", "db", "COMMIT")
FAILED_STARTS = {
    "down": FailedStart("web-1", exit_code=1, waited_s=5, log_line="the file is corrupt"),
    "slow": FailedStart("web-1", exit_code=None, waited_s=5, log_line=""),
}


def commit(occurrence=None):
    """Return a write of the action, or without an occurrence one that has preceded it."""
    call = Observed(
        name=COMMIT,
        node="web-1",
        target="db-1",
        protocol="postgres",
        writes=True,
        sent_ns=0,
        outcome="data",
        request_digests=(f"request {occurrence}",) * 3,
    )
    if occurrence:
        call.before = CallPoint("before", COMMIT, "", occurrence, False)
        call.after = CallPoint("after", COMMIT, "data", occurrence, False)
    return call


class ScriptedSweep:
    """Runs a sweep's search, and answers each of its requests with the next word of a script.

    Besides the results of attempts, the words ``down`` and ``slow`` are failures of a start.

    Attributes:
        requests: those that the script has answered.
    """

    def __init__(self, script, *, has_tracer=False, has_check=True, is_parallel=False):
        settings = SweepSettings(
            faults=("lost-reply",), compare=False, controls=False, double=False
        )
        self.trials = SweepTrials(
            StandaloneApplication(),
            settings,
            only=None,
            kills_client=False,
            has_check=has_check,
        )
        self.findings = self.trials.findings
        self.requests = []
        self._has_tracer = has_tracer
        self._script = deque(script.split())
        search = SweepSearch(self.trials, "shell")
        self._drive(search.record(), lambda request: self._trace(request, "passed"))
        self._drive(search.sweep(lambda: is_parallel), self._answer)
        assert not self._script, "the search has made too few attempts"

    @property
    def doubts(self):
        return [reason for reason, _ in self.findings.doubts]

    @property
    def conclusion(self):
        if self.findings.failure:
            return "finding"
        if self.doubts:
            return ", ".join(self.doubts)
        if self.findings.failed_starts:
            return "lead"
        assert self.findings.passed
        assert not self.findings.gaps
        return "pass"

    def _drive(self, steps, answer):
        with suppress(StopIteration):
            step = next(steps)
            while True:
                step = steps.send(answer(step))

    def _answer(self, step, *, is_parallel=False):
        if isinstance(step, AttemptBatch):
            while step.waiting:
                request = step.take()
                step.give(request, self._answer(request, is_parallel=True))
            return None
        assert self._script, "the search has made too many attempts"
        self.requests.append(step)
        return self._trace(step, self._script.popleft(), is_parallel=is_parallel)

    def _trace(self, request, word, *, is_parallel=False):
        start = FAILED_STARTS.get(word)
        result = "failed" if start else word
        record = AttemptRecord(purpose=request.purpose, result=result, is_parallel=is_parallel)
        calls = [] if word == "missed" else [commit(1)]
        return AttemptTrace(
            finished=Finished(record, request.schedule, "", (), failed_start=start),
            actions=["act"],
            all_calls=calls,
            calls=calls,
            has_tracer=self._has_tracer and request.is_traced,
        )


@pytest.mark.parametrize(
    ("script", "conclusion"),
    [
        ("passed", "pass"),
        ("failed failed", "finding"),
        ("failed passed passed failed", "finding"),
        ("failed passed passed passed", "unconfirmed"),
        ("failed passed missed error passed failed", "finding"),
        ("failed missed error missed", "unconfirmed"),
    ],
)
def test_a_failure_is_a_finding_only_if_it_recurs(script, conclusion):
    sweep = ScriptedSweep(script)
    assert sweep.conclusion == conclusion
    assert all(request.purpose == "confirmation" for request in sweep.requests[1:])


@pytest.mark.parametrize(
    ("script", "traced", "conclusion"),
    [
        ("failed failed", "+-", "finding"),
        ("failed passed passed passed failed failed failed", "+---+++", "pass"),
        ("failed passed passed passed failed failed passed", "+---+++", "unconfirmed"),
        ("failed missed missed missed failed", "+---+", "finding"),
        ("error error passed error error error", "++-+++", "pass"),
        ("error error passed passed", "++-+", "test-error"),
        ("error error error", "++-", "test-error"),
    ],
)
def test_a_failure_is_a_pass_only_if_it_needs_the_tracer_and_always_recurs_with_it(
    script, traced, conclusion
):
    sweep = ScriptedSweep(script, has_tracer=True)
    assert sweep.conclusion == conclusion
    assert "".join("+" if request.is_traced else "-" for request in sweep.requests) == traced
    assert bool(sweep.trials.tracer_failures) is (conclusion == "pass")


@pytest.mark.parametrize(
    ("script", "conclusion"),
    [
        ("missed missed passed", "pass"),
        ("missed missed missed", "no-effect"),
        ("missed failed failed", "finding"),
        ("error passed", "pass"),
        ("error error", "test-error"),
    ],
)
def test_misses_and_errors_are_retried_a_limited_number_of_times(script, conclusion):
    assert ScriptedSweep(script).conclusion == conclusion


@pytest.mark.parametrize(
    ("script", "has_check", "conclusion"),
    [
        ("down down passed", True, "finding"),
        ("down down passed", False, "lead"),
        ("down down error", True, "test-error"),
        ("down down error", False, "test-error"),
    ],
)
def test_a_failed_start_counts_only_if_a_fresh_start_works(script, has_check, conclusion):
    sweep = ScriptedSweep(script, has_check=has_check)
    assert sweep.conclusion == conclusion
    assert sweep.requests[-1].schedule == NO_FAULTS


@pytest.mark.parametrize(
    ("script", "conclusion"),
    [
        ("slow passed passed passed", "pass"),
        ("down passed passed passed", "unconfirmed"),
        ("down failed failed", "finding"),
        ("down failed passed passed passed", "unconfirmed"),
    ],
)
def test_a_failed_start_that_does_not_recur_is_no_finding_by_itself(script, conclusion):
    assert ScriptedSweep(script).conclusion == conclusion


@pytest.mark.parametrize(
    ("script", "conclusion"),
    [
        ("failed passed passed passed", "pass"),
        ("failed passed failed failed", "finding"),
        ("failed failed passed passed passed", "unconfirmed"),
        ("failed missed missed missed passed", "pass"),
    ],
)
def test_a_parallel_failure_counts_only_if_it_recurs_alone(script, conclusion):
    assert ScriptedSweep(script, is_parallel=True).conclusion == conclusion


class SweepWithTimer(ScriptedSweep):
    """A timer writes before the action's own write, or after ``early:`` before the action."""

    def _trace(self, request, word, *, is_parallel=False):
        trace = super()._trace(request, word.removeprefix("early:"))
        timer, own = commit(1), commit(2)
        trace.all_calls = trace.calls = [timer, own]
        if word.startswith("early:"):
            own.before, own.after = timer.before, timer.after
            timer.before = timer.after = None
            trace.early_calls = [timer]
            trace.calls = [own]
        return trace


@pytest.mark.parametrize(
    ("substitute", "conclusion"),
    [("early:passed", "pass"), ("early:failed early:failed", "finding")],
)
def test_a_fault_that_a_timer_has_displaced_is_tried_at_the_new_number(substitute, conclusion):
    sweep = SweepWithTimer(f"passed early:missed early:missed early:missed {substitute}")
    assert sweep.conclusion == conclusion
    numbers = [request.schedule.steps[0].point.occurrence for request in sweep.requests]
    assert numbers[:5] == [1, 2, 2, 2, 1]


def test_the_workers_are_no_longer_paused_if_an_action_cannot_wait_for_them():
    sweep = ScriptedSweep("passed")
    habits = sweep.trials.habits
    habits.racers = frozenset({"worker"})
    sweep._drive(
        record_long(sweep.trials),
        lambda request: sweep._trace(request, "error" if habits.racers else "passed"),
    )
    assert not habits.racers
    assert sweep.findings.obstacle is None
