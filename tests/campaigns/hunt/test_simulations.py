"""The plan of a simulated hunt of minitikv, and hunts from outside."""

import json

import pytest

from splitbrain.campaigns.hunt.drawing.goals import Race
from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.planning.chooser import ConfigurationChoice
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError, Unsupported
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import resolve
from tests.runs import run_in_memory

CATALOG = catalogs.builtin()
OUTSIDE = {"outside": True}


def planned(target: Target, count: int, race_s: float = 1.0) -> list[ConfigurationChoice]:
    """Return a hunt's first choices, of which all but the races take one CPU second."""
    chooser, choices = target.chooser(1), []
    for number in range(count):
        choices.append(choice := chooser.choose(number, HuntTotals()))
        processor_s = race_s if isinstance(choice.goal, Race) else 1.0
        chooser.learn(TestSpec(workload="", seed=choice.seed), None, None, processor_s)
    return choices


def test_races_get_a_quarter_of_the_cpu_time_and_soon_cover_their_settings():
    target = Target(("kv", "append", "bank"), {"options": {"lock-ttl-ms": 77}}, CATALOG)
    choices = planned(target, 100, race_s=0.25)
    races = [choice for choice in choices if isinstance(choice.goal, Race)]
    races_s = 0.25 * len(races)
    assert races_s / (races_s + len(choices) - len(races)) == pytest.approx(1 / 4, abs=0.05)
    specs = [target.configuration(choice) for choice in races[:8]]
    assert {spec.workload for spec in specs[:2]} == {"append", "bank"}
    assert {spec.options["commit-path"] for spec in specs} >= {"2pc", "async", "group"}
    assert {name for spec in specs for name in spec.nemesis} >= {"kill", "gc", "client-net"}
    fixed = ("replicas", "lock-ttl-ms")
    assert {tuple(map(spec.options.get, fixed)) for spec in specs} == {(1, 77)}


def test_races_keep_to_the_settings_of_the_user():
    target = Target(("bank",), {"nemesis": "none", "nodes": 2, "rate": 7}, CATALOG)
    races = [choice for choice in planned(target, 20) if isinstance(choice.goal, Race)]
    specs = [target.configuration(choice) for choice in races]
    assert len(specs) >= 6
    assert {(spec.nemesis, len(spec.nodes), spec.rate_hz) for spec in specs} == {((), 2, 7)}


STORE_PLUGIN = """
from tests.workloads.sabotaged_store import Store

class Plain(Store):
    def __init__(self):
        super().__init__("strict-serializable")

SYSTEMS = {"plain": Plain}
"""


def test_a_plugin_gets_races_within_its_fault_model(tmp_path):
    (plugin := tmp_path / "plain.py").write_text(STORE_PLUGIN)
    catalog = catalogs.load((str(plugin),), CATALOG)
    target = Target(("append",), {"system": "plain", "load": (str(plugin),)}, catalog)
    races = [choice for choice in planned(target, 20) if isinstance(choice.goal, Race)]
    specs = [target.configuration(choice) for choice in races]
    assert {(spec.concurrency, spec.nemesis) for spec in specs} == {(6, ()), (12, ())}
    assert not any("sim-client-loss" in spec.options for spec in specs)
    assert run_in_memory(specs[0], catalog).verdict == "valid"


def test_a_hunt_from_outside_uses_nothing_internal():
    target = Target((), {"options": OUTSIDE}, CATALOG)
    assert "timestamps" in target.left_out()["workloads"]["mix"]
    choices = [*planned(target, 20), *map(ConfigurationChoice, range(20))]
    for spec in map(target.configuration, choices):
        test = resolve(spec, CATALOG)
        assert test.workload.checkers.keys().isdisjoint(
            {"replicas", "timestamps", "invariants"}
        )
        assert spec.options.keys().isdisjoint({"at", "trigger-points"})
        assert {"failpoint", "client-pause", "client-drop"}.isdisjoint(spec.nemesis)


def test_a_violated_invariant_does_not_count_from_outside():
    def run_with(options):
        spec = TestSpec(
            workload="append",
            substrate="sim",
            nodes=("n1", "n2", "n3"),
            concurrency=3,
            rate_hz=20,
            time_limit_s=0.5,
            bugs=("quorum-off-by-one",),
            options={"thorough-invariants": True, **options},
        )
        return run_in_memory(spec, CATALOG)

    assert run_with({}).result.checkers["node-invariants"].verdict == "invalid"
    run = run_with(OUTSIDE)
    assert (run.verdict, any(run.coverage.values())) == ("valid", False)
    assert not any("start_ts" in (op.ext or {}) for op in run.history)
    assert not any(op.f == "dump" and op.type == "ok" for op in run.history)


@pytest.mark.parametrize(
    ("workload", "options"),
    [
        ("append", {"isolation": "read-committed"}),
        ("snapshot-reads", {"read-from": "stale"}),
        ("kv", {"check": "replicas"}),
    ],
)
def test_settings_that_need_the_inside_are_rejected_from_outside(workload, options):
    spec = TestSpec(workload=workload, substrate="sim", options={**OUTSIDE, **options})
    with pytest.raises((RequestError, Unsupported), match=r"outside=true|--check replicas"):
        resolve(spec, CATALOG)


PLUGIN = '''
"""Bug: the leader needs no follower to commit."""
from splitbrain.cluster.bugs.base import RaftBug, Reproduction
from splitbrain.systems.minitikv.bugs import add_bugs

class NoQuorum(RaftBug):
    name = "no-quorum"
    finding = Reproduction(share=0)

    def _quorum(self, purpose, voter_count):
        return 1 if purpose in ("commit", "contact") else super()._quorum(purpose, voter_count)

add_bugs(NoQuorum)
'''


@pytest.mark.deep
def test_selftest_finds_the_bug_of_a_plugin_from_outside(tool, tmp_path):
    plugin = tmp_path / "more_bugs.py"
    plugin.write_text(PLUGIN)
    words = ("no-quorum", "--outside", "--load", plugin, "--no-shrink", "--jobs", 1, "--json")
    out, err = tool.start("selftest", *words).communicate(timeout=600)
    (trial,) = json.loads(out)["bugs"]
    assert trial["status"] == "found", err
    assert trial["finding"]["cause"]["checker"] != "node-invariants"
    assert [path.name for path in (tool.store / "selftest").iterdir()] == ["outside"]
