"""What the sweep of a suite concludes from a scripted project, without servers or processes."""

import itertools
import math
from contextlib import suppress

import pytest

from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.sweeps.calls import CLIENT, Observed
from splitbrain.sweeps.observing.exclusions import Exclusions
from splitbrain.sweeps.planning.gaps import BypassTally
from splitbrain.sweeps.suite.experiments import Observation
from splitbrain.sweeps.suite.findings import findings_of
from splitbrain.sweeps.suite.messages import Caller, Ending, Likelihood, Reaction, Site
from splitbrain.sweeps.suite.progress import resume, save_progress
from splitbrain.sweeps.suite.runner import OutOfTime, Trial
from splitbrain.sweeps.suite.scope import Scope
from splitbrain.sweeps.suite.search import SuiteSearch
from splitbrain.sweeps.suite.verdict import OUT_OF_TIME, SuiteVerdict

SHOP = {1: "reported", 2: "failed", 3: "reported", 4: "failed", 5: "reported"}


class ScriptedRunner:
    """Each line of the project has one test, and makes one call.

    Args:
        outcomes: how the test of each line ends after a fault.
        fails: decides instead whether a test fails, given the run's number and whether it has a fault.
        runs: how many are possible before the time runs out.
    """

    has_faults = False

    def __init__(self, outcomes, *, fails=None, runs=math.inf, writes=True):
        self.outcomes, self.fails, self.limit, self.writes = outcomes, fails, runs, writes
        self.runs = 0

    def _call(self, fault=""):
        if self.runs >= self.limit:
            raise OutOfTime
        self.runs += 1
        name = Name(CLIENT, "db", "INSERT" if self.writes else "SELECT")
        return Observed(
            name=name,
            node=CLIENT,
            target="db-1",
            protocol="postgres",
            writes=self.writes,
            sent_ns=0,
            outcome="data",
            fault=fault,
        )

    def record(self, test, limit_s):
        site = Site("shop.py", int(test), f"step{test}", "save()")
        caller = Caller(site, "project", Likelihood())
        return Trial(Ending("passed"), calls=[(self._call(), caller)])

    def attempt(self, test, job, ordinal, limit_s, *, compares):
        call = self._call(job.fault if job else "")
        outcome = self.outcomes[int(test)] if job else "passed"
        if self.fails:
            outcome = "failed" if self.fails(self.runs, job is not None) else "passed"
        if job is None:
            return Trial(Ending(outcome))
        self.has_faults = True
        reaction = Reaction(has_reached_project=True, has_test_continued=True)
        return Trial(Ending(outcome), struck=call, reaction=reaction)

    def renew_fixtures(self):
        pass

    def end_session(self):
        self.has_faults = False


def search_of(runner, **scope):
    return SuiteSearch(runner, Scope(**scope), lambda _: None)


def sweep(search, lines):
    obstacle = OUT_OF_TIME
    with suppress(OutOfTime):
        search.run([str(line) for line in lines], math.inf)
        obstacle = None
    findings = findings_of(search.results.failures, (), lambda test, job: f"{test} {job}")
    return SuiteVerdict(search, findings, obstacle, {}, BypassTally((), Exclusions(())), 0)


def fails_at_faults(*numbers):
    counter = itertools.count(1)
    return lambda _, has_fault: has_fault and next(counter) in numbers


@pytest.mark.parametrize(
    ("fails", "verdict"),
    [
        pytest.param(lambda _, has_fault: has_fault, "invalid", id="always"),
        pytest.param(fails_at_faults(1, 3, 4), "invalid", id="in two of three repetitions"),
        pytest.param(fails_at_faults(1, 2), "unknown", id="in the first repetition"),
        pytest.param(fails_at_faults(1, 4), "unknown", id="in the last repetition"),
        pytest.param(lambda run, _: run > 1, "unknown", id="broken"),
        pytest.param(lambda run, has_fault: has_fault or run > 6, "unknown", id="broken later"),
        pytest.param(lambda run, _: run % 3 == 2, "unknown", id="periodic"),
    ],
)
def test_a_failure_must_recur_with_its_fault_and_be_gone_without_it(fails, verdict):
    search = search_of(ScriptedRunner({1: ""}, fails=fails), only=["lost-reply at shop.py:1"])
    assert sweep(search, [1]).headline()[0] == verdict


@pytest.mark.parametrize(
    ("outcome", "fault", "writes", "result", "verdict"),
    [
        ("cut off", "dropped-request", True, "failed", "invalid"),
        ("cut off", "lost-reply", True, "obscured", "unknown"),
        ("cut off", "dropped-request", False, "obscured", "valid"),
        ("passed", "lost-reply", True, "uncompared", "unknown"),
    ],
)
def test_a_test_that_cannot_check_its_result_shows_only_a_lost_write(
    outcome, fault, writes, result, verdict
):
    search = search_of(
        ScriptedRunner({1: outcome}, writes=writes), only=[f"{fault} at shop.py:1"]
    )
    assert sweep(search, [1]).headline()[0] == verdict
    assert list(search.results.jobs.values()) == [result]


def test_a_sweep_that_stops_anywhere_continues_to_the_same_result(tmp_path):
    runner = ScriptedRunner(SHOP)
    whole = sweep(search_of(runner), SHOP)
    assert [finding.id for finding in whole.findings] == ["shop-step2", "shop-step4"]
    (tmp_path / "first").mkdir()
    for runs in range(runner.runs):
        first = sweep(search_of(ScriptedRunner(SHOP, runs=runs)), SHOP)
        assert first.doubt == OUT_OF_TIME
        save_progress(first.search, tmp_path / "first/progress")
        rest = ScriptedRunner(SHOP)
        search = search_of(rest)
        assert resume(search, tmp_path, "progress") == tmp_path / "first"
        second = sweep(search, SHOP)
        assert (second.findings, second.sites()) == (whole.findings, whole.sites())
        assert second.counts == whole.counts
        assert runs + rest.runs < runner.runs + 10  # only one confirmation is repeated


@pytest.mark.parametrize("shards", [2, 3, 50])
def test_the_shards_together_test_each_site_once(shards):
    whole = sweep(search_of(ScriptedRunner(SHOP)), SHOP)
    tested, ids = [], []
    for number in range(1, shards + 1):
        part = sweep(search_of(ScriptedRunner(SHOP), shard=(number, shards)), SHOP)
        assert part.doubt is None
        assert len(part.sites()) == len(SHOP)
        tested += [site for site in part.sites() if not site.skipped]
        ids += [finding.id for finding in part.findings]
    assert sorted(tested, key=lambda site: site.place) == whole.sites()
    assert sorted(ids) == [finding.id for finding in whole.findings]


@pytest.mark.parametrize("result", ["missed", "obscured", "uncompared"])
def test_a_lost_write_that_passes_only_on_old_data_is_not_survived(result, monkeypatch):
    search = search_of(ScriptedRunner({1: "passed"}), only=["dropped-request at shop.py:1"])

    def observe(job, reach):
        if search.experiments.needs_new_sessions:
            return Observation(result)
        return Observation("passed", may_be_stale=True)

    monkeypatch.setattr(search.experiments, "observe", observe)
    assert sweep(search, [1]).headline()[0] == "unknown"
