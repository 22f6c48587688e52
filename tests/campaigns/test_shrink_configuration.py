"""Shrinks configurations against fake nodes whose failures follow a seeded model."""

import random
import shlex
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from splitbrain import FaultModel, Program, SystemUnderTest
from splitbrain.campaigns.shrink import configuration
from splitbrain.campaigns.shrink.flaky_search import FlakySearch, Reduction
from splitbrain.campaigns.shrink.reductions import Reductions
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.option import Option
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError
from splitbrain.history.history import History
from splitbrain.results.runs import StoredRun
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import resolve
from splitbrain.runner.result import RunResult
from splitbrain.runner.specify import rerun_command


class Subsets:
    """Configurations are sets of settings, and a reduction removes one."""

    def of(self, settings):
        return [Reduction(setting="option", value=name, risk=0.15) for name in sorted(settings)]

    def apply(self, settings, reductions):
        return settings - {reduction.value for reduction in reductions}


@pytest.mark.parametrize(
    ("rate", "runs", "left_max"), [(1 / 3, 12, 8), (0.9, 12, 4), (0.5, 999, 2.7)]
)
def test_search_removes_most_unneeded_settings_and_no_needed_one(rate, runs, left_max):
    left = []
    for seed in range(200):
        chance = random.Random(seed)
        needed = set(chance.sample(range(12), 2))
        search = FlakySearch(frozenset(range(12)), Subsets())
        for _ in range(runs):
            if (candidate := search.propose()) is None:
                break
            search.record(failed=needed <= candidate and chance.random() < rate)
        assert needed <= search.best
        assert runs < 999 or candidate is None, "the search ends by itself"
        left.append(len(search.best))
    assert sum(left) / len(left) < left_max


class Lengths:
    """Configurations are the lengths of runs, and a reduction halves the length."""

    def of(self, length):
        return [Reduction(setting="length", value=length / 2, risk=0.3, dilutes=length <= 32)]

    def apply(self, _length, reductions):
        return reductions[0].value


def test_search_does_not_shorten_a_run_until_it_hardly_ever_fails():
    rates = []
    for seed in range(200):
        chance, search = random.Random(seed), FlakySearch(256.0, Lengths())
        while (length := search.propose()) is not None:
            search.record(failed=chance.random() < length / 16)
        rates.append(min(1.0, search.best / 16))
    assert 0.6 < sum(rates) / len(rates) < 1


class Store(SystemUnderTest):
    """Each of the options sync, quorum and acks is needed for a different kind of promise."""

    name = "store"
    client = staticmethod(lambda address, timeout_s: None)
    vocabularies = frozenset({"kv", "txn"})

    def faults(self, spec):
        kinds = [Fault.PARTITION, Fault.PAUSE]
        if "sync" in spec.options:
            kinds.append(Fault.KILL)
        return FaultModel(kinds)

    def consistency(self, spec):
        return "serializable" if "quorum" in spec.options else "read-committed"

    def explain(self, spec, kind, settings=None):
        return "" if "acks" in spec.options else "writes are not replicated"

    def draw_options(self, spec, choices):
        return dict.fromkeys(("sync", "quorum", "acks", "cache", "segment"), 1)

    def program(self, spec, node, links):
        return Program(name="store", argv=("true",))


OWN_OPTIONS = ("sync", "quorum", "acks", "cache", "segment", "undeclared")
BOOKKEEPING = {"answered-share": 0.0, "required-faults": "none", "recovery-seconds": 120}
SPEC = TestSpec(
    workload="register",
    system="store",
    nemesis=("partition", "kill", "pause"),
    nemesis_interval_s=1.0,
    concurrency=30,
    time_limit_s=20.0,
    options={
        **dict.fromkeys(OWN_OPTIONS, 1),
        **BOOKKEEPING,
        "keys": 2,
        "key-skew": 3.0,
        "rotation": "storm",
        "shapes": "bridge",
    },
)


class Nodes:
    """Replaces ``run`` and the clock. A run fails with the probability that ``rate`` returns."""

    def __init__(self, monkeypatch, store, rate, *, verdict="invalid"):
        builtin = catalogs.builtin()
        options = {**builtin.options, **dict.fromkeys(OWN_OPTIONS, Option(words="A setting."))}
        self.catalog = replace(builtin, systems={"store": Store}, options=options)
        self.store, self.rate, self.verdict = store, rate, verdict
        self.now_s, self.runs = 0.0, []
        monkeypatch.setattr(configuration, "run", self.run)
        monkeypatch.setattr(configuration, "write_run_report", lambda *each: each[-1].touch())
        monkeypatch.setattr(
            configuration, "time", SimpleNamespace(monotonic=lambda: self.now_s)
        )

    def run(self, spec, _catalog, *, on_directory, **_):
        directory = self.store / "register" / str(spec.seed)
        on_directory(directory)
        directory.mkdir(parents=True)
        self.now_s += spec.time_limit_s + 4
        self.runs.append(self.result(spec, random.Random(spec.seed).random() < self.rate(spec)))
        return self.runs[-1]

    def result(self, spec, fails):
        test = resolve(spec, self.catalog)
        directory = self.store / "register" / str(spec.seed)
        directory.mkdir(parents=True, exist_ok=True)
        result = Result(verdict="valid", summary="")
        if fails and self.verdict == "invalid":
            anomaly = Anomaly(kind="lost-write", explanation="", ops=())
            result = Result(verdict="invalid", summary="", anomalies=(anomaly,))
        elif fails:
            result = Result(verdict="unknown", summary="", reason="no-progress")
        return RunResult(
            spec=test.spec, directory=directory, result=result, sentence="a verdict", operations=0,
            seconds=spec.time_limit_s + 4, again=rerun_command(spec, test.system, directory),
            in_memory=StoredRun(path=directory, spec=spec, history=History([]), faults=()),
        )  # fmt: skip

    def shrink(self, seconds, *, fixed=(), signals=None):
        self.first = self.result(SPEC, True)
        kind = self.first.reason or "lost-write"
        return configuration.shrink_configuration(
            self.first, lambda run: not run.valid, kind, self.catalog, self.store,
            seconds=seconds, fixed=frozenset(fixed), signals=signals,
        )  # fmt: skip


def needs_kill_and_cache(spec):
    return 0.7 * ("kill" in spec.nemesis and "cache" in spec.options)


def test_result_is_a_short_command_whose_rate_is_measured_in_separate_runs(
    tmp_path, monkeypatch
):
    nodes = Nodes(monkeypatch, tmp_path, needs_kill_and_cache)
    small = nodes.shrink(1500, fixed=["keys"])
    spec = small.shrunk.spec
    assert (spec.nemesis, len(spec.nodes)) == (("kill",), 3)
    assert set(spec.options) == {"cache", "keys", "sync", "quorum", "acks", "undeclared"}
    assert nodes.now_s <= 1500
    assert len({run.seed for run in nodes.runs}) == len(nodes.runs) == small.shrunk.tries

    measured = nodes.runs[-small.tried :]
    assert (small.failed, small.tried) == (sum(run.invalid for run in measured), 10)
    assert {replace(run.spec, seed=spec.seed) == spec for run in measured} == {True}
    assert small.finished.seed not in {run.seed for run in measured}

    assert small.finished.invalid
    assert small.finished.report.exists()
    assert "--seed" not in shlex.split(small.finished.again)
    assert "seed=" not in small.test.read_text()
    assert set(tmp_path.glob("register/*")) == {nodes.first.directory, small.test.parent}
    assert (tmp_path / "latest").resolve() == small.test.parent


def test_option_that_a_fault_needs_can_be_removed_only_together_with_it(tmp_path, monkeypatch):
    catalog = Nodes(monkeypatch, tmp_path, None).catalog
    reductions = Reductions(SPEC, "lost-write", catalog, is_invalid=True, fixed=frozenset())
    steps = {step.value: step for step in reductions.of(SPEC)}
    assert reductions.apply(SPEC, [steps["sync"]]) is None
    assert reductions.apply(SPEC, [steps["sync"], steps["kill"]]).nemesis == (
        "partition",
        "pause",
    )
    calm = reductions.apply(SPEC, [steps[name] for name in SPEC.nemesis])
    assert calm.nemesis_interval_s is None
    assert not {"rotation", "shapes"} & calm.options.keys()


def test_stuck_cluster_keeps_its_recovery_time(tmp_path, monkeypatch):
    nodes = Nodes(monkeypatch, tmp_path, needs_kill_and_cache, verdict="unknown")
    small = nodes.shrink(400)
    assert all(BOOKKEEPING.items() <= run.spec.options.items() for run in nodes.runs)
    assert "def test_no_no_progress(splitbrain_verify):" in small.test.read_text()


@pytest.mark.parametrize("obstacle", ["never fails", "no time", "signal", "errors"])
def test_first_run_is_returned_if_no_other_run_fails(obstacle, tmp_path, monkeypatch):
    signals = Signals()

    def rate(_spec):
        signals.count += obstacle == "signal"
        if obstacle == "errors":
            raise HostError("the server did not start")
        return 0.0

    nodes = Nodes(monkeypatch, tmp_path, rate)
    seconds = 10 if obstacle == "no time" else 300
    small = nodes.shrink(seconds, signals=signals)
    assert list(tmp_path.glob("register/*")) == [nodes.first.directory] == [small.test.parent]
    assert (small.failed, small.tried > 0) == (0, obstacle == "never fails")
    assert nodes.now_s <= seconds
    assert obstacle != "signal" or len(nodes.runs) == 1
