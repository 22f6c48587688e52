"""The order of a hunt's runs, and what the plan supplies and remembers."""

from __future__ import annotations

from itertools import groupby

import pytest

from splitbrain.campaigns.hunt.configurations import Target
from splitbrain.campaigns.hunt.findings import HuntTotals
from splitbrain.nemesis.sequence_options import SequenceOptions
from splitbrain.results.hunts import SequenceTally
from splitbrain.runner.catalog import builtin


def planned(count, totals=None, **settings):
    target = Target(["kv"], {"on": "local", **settings}, builtin())
    chooser = target.chooser(1)
    choices = [chooser.choose(number, totals or HuntTotals()) for number in range(1, count)]
    return target, chooser, choices, [target.configuration(choice) for choice in choices]


def test_plan_covers_every_sequence_with_its_presets_before_random_runs():
    target, _, choices, specs = planned(24)
    steps = [step for step, _ in groupby(choice.step for choice in choices)]
    assert steps[:7] == [
        "smoke test", "full load", "fault sequences", "each kind of fault",
        "sequence variations", "random runs", "sequence variations",
    ]  # fmt: skip
    assert (specs[0].nemesis, specs[1].nemesis, specs[1].rate_hz) == ((), (), 0)
    first = {
        name: spec
        for choice, spec in zip(choices, specs, strict=True)
        for name in spec.sequences
        if choice.step == "fault sequences"
    }
    assert set(first) == set(target.sequences) == set(builtin().sequences)
    assert first["rival-leaders"].options["entries-per-append"] == 1
    assert first["unanswered-failover"].options["keys"] == 50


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


@pytest.mark.parametrize("settings", [{"nemesis": "none"}, {"nemesis_interval": 1.0}])
def test_settings_that_exclude_sequences_are_explained(settings):
    target, _, _, specs = planned(6, **settings)
    assert not any(spec.sequences for spec in specs)
    assert all(map(target.left_out()["sequences"].get, builtin().sequences))
