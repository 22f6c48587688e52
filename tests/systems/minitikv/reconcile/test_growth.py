"""Simulates data growth with the real placement driver, rules and plan, on modeled stores."""

import itertools
import math

from splitbrain.systems.minitikv.reconcile.growth import simulate
from splitbrain.systems.minitikv.reconcile.spec import spec_of

UNDOES = {"add-store": "drain-store", "drain-store": "add-store"}


def test_rules_add_just_enough_stores_for_tenfold_growth():
    spec = spec_of({"stores": 3, "max_stores": 12})
    week = simulate(spec, lambda share: 1 + 9 * share, days=1)
    assert [step.action for _, step in week.steps] == ["add-store"] * 5
    assert (week.stores, week.full_s, week.status) == (8, None, "as specified")
    assert "above 80%" in str(week.steps[0][1])
    assert any("will be full in" in line.text for line in week.lines)


def test_fluctuating_data_respects_the_cooldown_and_max_stores():
    spec = spec_of({"stores": 3, "max_stores": 6, "sites": ["north", "south"]})
    week = simulate(spec, lambda share: 4 - 3 * math.cos(4 * math.pi * share), days=1.5, seed=5)
    actions = [(time_s, step.action) for time_s, step in week.steps]
    assert {action for _, action in actions} == {"add-store", "drain-store", "remove-store"}
    for (before_s, before), (after_s, after) in itertools.combinations(actions, 2):
        assert after != UNDOES.get(before) or after_s - before_s >= 3600, (before_s, after_s)
    assert week.stores_max <= 6
    assert (week.stores, week.status) == (3, "as specified")


def test_load_beyond_max_stores_is_reported():
    week = simulate(spec_of({}), lambda share: 1 + 9 * share, until_full=True)
    assert not week.steps
    assert week.full_s is not None
    assert "but max_stores is 3" in " ".join(line.text for line in week.lines)


def test_cpu_limit_is_raised_up_to_max_cpus():
    spec = spec_of({"cpus": 1, "max_cpus": 2, "disk": "1T"})
    week = simulate(spec, lambda share: 1 + 3 * share, days=1)
    cpus_by_store = {step.node: step.cpus for _, step in week.steps}
    assert cpus_by_store == {"n1": 2, "n2": 2, "n3": 2}
