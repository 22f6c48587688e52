"""The order of a hunt's runs, and what the plan supplies and remembers."""

from __future__ import annotations

from collections import Counter, defaultdict
from itertools import count
from pathlib import Path

import pytest

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.drawing.goals import (
    ClusterNeeds,
    ComposedFaults,
    DenseFaults,
    Sequences,
    Smoke,
)
from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.outcomes.observations import Observation
from splitbrain.campaigns.hunt.planning.chooser import ConfigurationChoice
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.campaigns.hunt.planning.inventory import Inventory
from splitbrain.campaigns.hunt.planning.plan import HuntPlan
from splitbrain.campaigns.hunt.planning.untried import untried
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


def test_plan_strikes_the_leader_first_and_covers_every_sequence_with_its_presets():
    target, _, choices, specs = planned(60)
    assert [choice.step for choice in choices[:6]] == [
        "faults of the leader", "fault sequences", "dense faults",
        "fault sequences", "each workload", "composed faults",
    ]  # fmt: skip
    assert specs[0].nemesis == ("kill", "pause", "partition")
    assert specs[0].options["targets"] == "leader"
    assert specs[1].sequences[:3] == ("sleeping-leader", "fresh-leader", "deposed-leader")
    by_step = defaultdict(list)
    for choice, spec in zip(choices, specs, strict=True):
        by_step[choice.step].append(spec)
    calm = [(spec.nemesis, spec.rate_hz, spec.concurrency) for spec in by_step["each workload"]]
    assert calm == [((), 0, 10), ((), 0, 2)]
    assert {spec.options.get("keys") for spec in by_step["dense faults"]} >= {1, 50}
    repeats = by_step["sequence variations"]
    assert {SequenceOptions.of(spec).sequence_traffic for spec in repeats} == {False, True}
    first = {name: spec for spec in by_step["fault sequences"] for name in spec.sequences}
    with_leader = {name for name, each in builtin().sequences.items() if not each.leaderless}
    assert {*first, "composed-faults"} == set(target.sequences) == with_leader
    assert {"clock-rollback", "rewound-leader", "repeated-outage"} <= {*list(first)[:12]}
    assert any(name.startswith("clock") for name in by_step["dense faults"][0].nemesis)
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
            workload_groups={"kv": ("kv", "set"), "watch": ("watch",)},
            main_faults={"kill": 3, "pause": 2, "partition": 4},
            other_faults={"network": 1, "compact": 4, "clock": 1, "rate": 1},
            fault_members={"network": {"delay"}},
            has_leader=True,
            is_simulated=False,
            is_stack=False,
            varies_clients=True,
            can_share=True,
        )
        self.now_s, self._seeds = 0.0, count(0, 100)
        self.plan = HuntPlan(inventory, seconds, lambda: self.now_s)

    def start(self):
        seed = next(self._seeds)
        return seed, *self.plan.next_goals(seed, Random(seed).stream("plan"), {}, ())

    def start_next(self, kind):
        while not isinstance((started := self.start())[1], kind):
            pass
        return started

    def finish(self, seed, seconds=0.0, plays=(), faults=()):
        self.now_s += seconds
        records = tuple(
            PlayRecord(sequence=name, variant=0, begin_ns=0, end_ns=0, problem=problem)
            for name, problem in plays
        )
        spec = TestSpec(workload="kv", seed=seed, nemesis=("kill",))
        self.plan.learn(spec, None, Observation(plays=records, faults=faults))


@pytest.mark.parametrize("sequences_s", [5, 50])
def test_dense_runs_get_their_share_and_pair_every_vocabulary_with_every_fault(sequences_s):
    hunt, seconds, pairs = FakeHunt(900), Counter(), set()
    while hunt.now_s < 900:
        seed, goal, later = hunt.start()
        for later_seed in later:
            hunt.finish(later_seed)
        run_s = sequences_s if isinstance(goal, Sequences) else 12
        seconds[type(goal)] += run_s
        names = getattr(goal, "names", ())
        hunt.finish(seed, run_s, [(name, "") for name in names], faults=names)
        if isinstance(goal, DenseFaults):
            pairs.update((goal.workload == "watch", name) for name in names)
    assert len(pairs) == 2 * 7
    assert 0.3 < seconds[DenseFaults] / hunt.now_s < 0.5
    assert 0.3 < seconds[Sequences] / hunt.now_s < 0.5
    assert seconds[ComposedFaults] / hunt.now_s > 0.08


def test_a_fault_that_did_not_strike_gets_the_next_dense_run():
    hunt = FakeHunt(600)
    runs = [hunt.start_next(DenseFaults) for _ in range(3)]
    for seed, goal, _ in runs:
        hunt.finish(seed, faults=("delay", *set(goal.names) - {"clock", "network"}))
    assert hunt.start_next(DenseFaults)[1].names[2:] == ("clock",)


def test_untried_lists_the_faults_that_a_vocabulary_never_met():
    target = Target(["kv", "append"], {"on": "local"}, builtin())
    both = {"kill": 1, "delay": 1}
    tried = {"faults": both, "faults with kv": both, "faults with txn": {"kill": 1}}
    left_out = untried(target, HuntTotals(tried=tried), {})
    assert list(left_out["faults with txn"]) == ["network", "one-way-delay"]
    assert "faults with kv" not in left_out
    assert "pause" in left_out["faults"]


def test_plan_repeats_the_workloads_and_sequences_that_a_run_did_not_reach():
    hunt = FakeHunt(600)
    seed, _, later = hunt.start_next(Smoke)
    *finished, _ = later
    for each in (*finished, seed):
        hunt.finish(each)
    assert hunt.start_next(Smoke)[1] == Smoke("register", 3.0)
    seed, goal, _ = hunt.start_next(Sequences)
    while len(goal.names) > 1:  # each run ends after an anomaly in its first play
        first, *rest = goal.names
        hunt.finish(seed, plays=[(first, ""), (rest[0], CUT_SHORT)])
        seed, goal, _ = hunt.start_next(Sequences)
        assert (goal.names, goal.variant) == (tuple(rest), 0)


def test_a_play_that_did_not_count_is_tried_once_more_after_the_others():
    hunt, played = FakeHunt(6000), []
    while not (started := hunt.start_next(Sequences))[1].is_varied:
        seed, goal, _ = started
        played += goal.names
        problems = {"sequence-1": "its clock-jump fault had no confirmed effect"}
        hunt.finish(seed, plays=[(name, problems.get(name, "")) for name in goal.names])
    assert played[20:] == ["sequence-1"]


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
    _, chooser, _, specs = planned(12, totals, nemesis="kill")
    assert {spec.nemesis for spec in specs} == {("kill",)}
    spec = next(spec for spec in specs if "interrupted-catch-up" in spec.sequences)
    options = SequenceOptions.of(spec)
    assert options.sequence_variant == 7
    assert options.crash_points == {"interrupted-catch-up": ["after-rename(a)"]}
    chooser.learn(spec, None, None, 0.0)
    goals = (chooser.choose(number, totals).goal for number in count(12))
    assert next(goal for goal in goals if isinstance(goal, Sequences)).names == spec.sequences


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
