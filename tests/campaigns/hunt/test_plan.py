"""The order of a hunt's runs, and what the plan supplies and remembers."""

from __future__ import annotations

from itertools import count, groupby
from pathlib import Path

import pytest

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.drawing.goals import (
    ClusterNeeds,
    ComposedFaults,
    Sequences,
    Smoke,
)
from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.outcomes.observations import Observation
from splitbrain.campaigns.hunt.planning.chooser import ConfigurationChoice
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.campaigns.hunt.planning.inventory import Inventory
from splitbrain.campaigns.hunt.planning.plan import HuntPlan
from splitbrain.checkers.runs.plays import CUT_SHORT, PlayRecord
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Random
from splitbrain.nemesis.sequence_options import SequenceOptions
from splitbrain.results.hunts import SequenceTally
from splitbrain.runner.catalog import builtin

OWN_SERVICE = Path(__file__).parents[3] / "examples/own_service/own_service.py"


def planned(count, totals=None, **settings):
    target = Target(["kv"], {"on": "local", **settings}, builtin())
    chooser = target.chooser(1)
    choices = [chooser.choose(number, totals or HuntTotals()) for number in range(1, count)]
    return target, chooser, choices, [target.configuration(choice) for choice in choices]


def test_plan_covers_every_sequence_with_its_presets_before_random_runs():
    target, _, choices, specs = planned(24)
    steps = [step for step, _ in groupby(choice.step for choice in choices)]
    assert steps[:6] == [
        "each workload", "fault sequences", "each kind of fault",
        "sequence variations", "random runs", "sequence variations",
    ]  # fmt: skip
    calm = [(spec.nemesis, spec.rate_hz, spec.concurrency) for spec in specs[:2]]
    assert calm == [((), 0, 10), ((), 0, 2)]
    first = {
        name: spec
        for choice, spec in zip(choices, specs, strict=True)
        for name in spec.sequences
        if choice.step == "fault sequences"
    }
    with_leader = {name for name, each in builtin().sequences.items() if not each.leaderless}
    assert {*first, "composed-faults"} == set(target.sequences) == with_leader
    assert first["rival-leaders"].options["entries-per-append"] == 1
    assert first["unanswered-failover"].options["keys"] == 50
    composed = target.configuration(ConfigurationChoice(1, goal=ComposedFaults(limit_s=20.0)))
    assert (composed.sequences, composed.time_limit_s) == (("composed-faults",), 20)


def test_a_plugin_without_a_leader_gets_all_workloads_and_its_own_sequences_first(tmp_path):
    plugin = tmp_path / "plugin.py"
    plugin.write_text(OWN_SERVICE.read_text() + "\ndel OwnService.Deployment.leaders\n")
    (tmp_path / "server.py").touch()
    settings = {"system": "own-service", "on": "local", "load": (str(plugin),)}
    target = Target([], settings, Catalogs().of(settings["load"]))
    chooser = target.chooser(1)
    breadth, second, third = (chooser.choose(number, HuntTotals()) for number in (1, 2, 3))
    assert {each.goal.workload for each in (breadth, *breadth.later)} == {*target.workloads}
    assert all(builtin().sequences[name].leaderless for name in second.goal.names)
    assert second.goal.workload == "own-kv"
    assert third.goal.workload in builtin().workloads


class FakeHunt:
    """Follows a plan with a clock that advances only when a run finishes."""

    def __init__(self, seconds):
        needs = ClusterNeeds(
            nodes=3, presets=frozenset(), has_crash_points=False, is_leaderless=False
        )
        inventory = Inventory(
            workloads=("kv", "set", "register"),
            leads=("kv",),
            plugin_leads=(),
            sequences={"kv": {f"sequence-{number}": needs for number in range(20)}},
            needs_faults=False,
            full_loads=0,
            has_composed_faults=True,
            has_disk_calls=False,
            faults=("kill",),
            is_stack=False,
            varies_clients=True,
            starts_clusters=True,
            can_share=True,
        )
        self.now_s, self._seeds = 0.0, count(0, 100)
        self.plan = HuntPlan(inventory, seconds, lambda: self.now_s)

    def start(self):
        seed = next(self._seeds)
        return seed, *self.plan.next_goals(seed, Random(seed).stream("plan"), {}, ())

    def finish(self, seed, seconds=0.0, plays=()):
        self.now_s += seconds
        records = tuple(
            PlayRecord(sequence=name, variant=0, begin_ns=0, end_ns=0, problem=problem)
            for name, problem in plays
        )
        spec = TestSpec(workload="kv", seed=seed, nemesis=("kill",))
        self.plan.learn(spec, None, Observation(plays=records))


@pytest.mark.parametrize("composed_run_s", [5, 60])
@pytest.mark.parametrize("seconds", [60, 600])
def test_composed_faults_get_a_third_of_the_time(seconds, composed_run_s):
    hunt, composed_s = FakeHunt(seconds), 0.0
    while hunt.now_s < seconds:
        seed, goal, later = hunt.start()
        for later_seed in later:
            hunt.finish(later_seed)
        if isinstance(goal, ComposedFaults):
            run_s = max(1, min(composed_run_s, goal.limit_s))
            composed_s += run_s
            hunt.finish(seed, run_s)
        elif isinstance(goal, Sequences):
            run_s = max(1, min(50, goal.limit_s))
            hunt.finish(seed, run_s, [(name, "") for name in goal.names])
        else:
            hunt.finish(seed, 10)
    assert 0.28 < composed_s / hunt.now_s < 0.4


def test_plan_repeats_the_workloads_and_sequences_that_a_run_did_not_reach():
    hunt = FakeHunt(600)
    seed, _, later = hunt.start()
    *finished, _ = later
    for each in (*finished, seed):
        hunt.finish(each)
    assert hunt.start()[1] == Smoke("register", 3.0)
    seed, goal, _ = hunt.start()
    while len(goal.names) > 1:  # each run ends after an anomaly in its first play
        first, *rest = goal.names
        hunt.finish(seed, plays=[(first, ""), (rest[0], CUT_SHORT)])
        seed, goal, _ = hunt.start()
        assert (goal.names, goal.variant) == (tuple(rest), 0)


def test_extremes_keep_to_the_values_that_a_system_declares(tmp_path):
    plugin = tmp_path / "plugin.py"
    plugin.write_text(
        OWN_SERVICE.read_text()
        + "\nOwnService.draw_options = lambda self, spec, choices: "
        + "{'own-service.stale': choices.choice('keys', (7, 8, 9))}\n"
    )
    (tmp_path / "server.py").touch()
    settings = {"system": "own-service", "on": "local", "load": (str(plugin),)}
    target = Target(["register"], settings, Catalogs().of(settings["load"]))
    specs = [target.configuration(ConfigurationChoice(seed)) for seed in range(80)]
    assert {spec.options["own-service.stale"] for spec in specs} == {7, 8, 9}
    assert 500 in {spec.options.get("keys") for spec in specs}


def test_plan_continues_after_earlier_hunts_and_repeats_a_lost_run():
    tally = SequenceTally(counted=7, crash_points=("after-rename(a)",))
    totals = HuntTotals(sequences={"minitikv": {"interrupted-catch-up": tally}})
    _, chooser, _, specs = planned(6, totals, nemesis="kill")
    assert {spec.nemesis for spec in specs} == {("kill",)}
    (spec,) = (spec for spec in specs if "interrupted-catch-up" in spec.sequences)
    options = SequenceOptions.of(spec)
    assert options.sequence_variant == 7
    assert options.crash_points == {"interrupted-catch-up": ["after-rename(a)"]}
    chooser.learn(spec, None, None, 0.0)
    assert chooser.choose(6, totals).goal.names == spec.sequences


@pytest.mark.parametrize("settings", [{}, {"nemesis": "kill"}])
def test_only_the_named_sequences_are_played(settings):
    target, _, _, specs = planned(4, sequences=("blackout",), **settings)
    assert {spec.sequences for spec in specs} == {("blackout",)}
    assert target.sequences == ("blackout",)


@pytest.mark.parametrize("settings", [{"nemesis": "none"}, {"nemesis_interval": 1.0}])
def test_settings_that_exclude_sequences_are_explained(settings):
    target, _, _, specs = planned(6, **settings)
    assert not any(spec.sequences for spec in specs)
    assert all(map(target.left_out()["sequences"].get, builtin().sequences))
