"""What a sweep confirms before it reports a failure or offers a check, with scripted attempts."""

import math
from types import SimpleNamespace

import pytest

from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule
from splitbrain.sweeps.searching import confirming
from splitbrain.sweeps.searching.confirming import LeadExaminer
from splitbrain.sweeps.suite.messages import Ending, Reaction
from splitbrain.sweeps.suite.plan import Job, Place, Reach, Target
from splitbrain.sweeps.suite.runner import Trial
from splitbrain.sweeps.suite.search import SuiteSearch
from splitbrain.sweeps.suite.verdict import SuiteVerdict


class ScriptedRunner:
    """Its test fails with each fault, and without one from the attempt ``broken_from`` on."""

    has_faults = False

    def __init__(self, broken_from):
        self.broken_from, self.attempts = broken_from, 0

    def attempt(self, test, job, ordinal, limit_s, *, compares):
        self.attempts += 1
        self.has_faults |= job is not None
        fails = job is not None or self.attempts >= self.broken_from
        struck = job and SimpleNamespace(fault=job.fault)
        return Trial(Ending("failed" if fails else "passed"), struck=struck)

    def renew_fixtures(self):
        pass

    def end_session(self):
        self.has_faults = False


@pytest.mark.parametrize(
    ("broken_from", "result"), [(math.inf, "failed"), (1, "missed"), (6, "missed")]
)
def test_a_test_that_has_begun_to_fail_without_faults_is_no_finding(broken_from, result):
    failures = []
    search = SuiteSearch(ScriptedRunner(broken_from), bool, None, failures.append)
    job = Job(Target(Place("shop.py:1", "redis", "INCR"), is_write=True), "lost-reply")
    assert search._try(job, Reach(0.1, "test_deposit", 1, ())) == result
    assert bool(failures) is (result == "failed")


def test_a_fault_is_not_survived_if_the_data_cannot_be_compared():
    search = SuiteSearch(ScriptedRunner(math.inf), bool, None, None)
    job = Job(Target(Place("shop.py:1", "redis", "INCR"), is_write=True), "lost-reply")
    assert search._compare(job, Reach(0.1, "test_deposit", 1, ())) == "uncompared"


class CutOffRunner(ScriptedRunner):
    """After each fault, the code returns, and the test's next query fails."""

    def attempt(self, *arguments, **keywords):
        trial = super().attempt(*arguments, **keywords)
        if trial.struck:
            trial.ending = Ending("cut off")
            trial.reaction = Reaction(has_reached_project=True, has_test_continued=True)
        return trial


@pytest.mark.parametrize(
    ("fault", "is_write", "result", "verdict"),
    [
        ("dropped-request", True, "failed", None),
        ("lost-reply", True, "obscured", "unknown"),
        ("dropped-request", False, "obscured", "valid"),
    ],
)
def test_a_test_that_is_cut_off_shows_only_a_lost_write(fault, is_write, result, verdict):
    search = SuiteSearch(CutOffRunner(math.inf), bool, None, lambda _: None)
    target = Target(Place("shop.py:1", "postgres", "INSERT"), is_write)
    search.plan.reaches[target] = [Reach(0.1, "test_deposit", 1, ())]
    search.results.tests["swept"] = 1
    search._sweep(Job(target, fault))
    assert list(search.results.jobs.values()) == [result]
    if verdict:
        outside = SimpleNamespace(gaps=list)
        assert SuiteVerdict(search, [], "", {}, outside, (), 0).headline()[0] == verdict


@pytest.mark.parametrize(
    ("without_faults", "at_lead", "is_offered"),
    [(0, 1, True), (0, 0, False), (0, 127, False), (1, 1, False)],
)
def test_a_starter_check_must_pass_without_faults_and_fail_at_its_lead(
    monkeypatch, without_faults, at_lead, is_offered
):
    class Derivation:
        schedule = AttemptSchedule(("a fault",))

        def __init__(self):
            self.situations = {"once": NO_FAULTS}

    def decide(trials, request):
        yield request
        code = without_faults if request.schedule == NO_FAULTS else at_lead
        outcome = SimpleNamespace(outputs={"count": (code, "")})
        return SimpleNamespace(outcome=outcome)

    monkeypatch.setattr(confirming, "decide", decide)
    trials = SimpleNamespace(findings=SimpleNamespace(failure=None))
    examiner, check = LeadExaminer(trials, None, None), SimpleNamespace(command="count")
    list(examiner._test_checks({Derivation(): check}))
    assert (examiner.starters[Derivation.schedule] is check) is is_offered
