"""Each world is a possible test, and its command repeats it."""

import json
import shlex
from collections import defaultdict
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from splitbrain import catalog as catalogs
from splitbrain.cli import main
from splitbrain.commands.hunt import worlds
from splitbrain.commands.hunt.worlds import draw_world
from splitbrain.commands.specify import rerun_command
from splitbrain.contracts import choices
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import UnknownName
from splitbrain.nemesis import described
from splitbrain.systems.minitikv.focuses import FOCUSES

CATALOG = catalogs.builtin()


def test_each_world_can_be_run_and_is_drawn_again_from_its_seed():
    for seed in range(40):
        world = draw_world(seed, CATALOG)
        assert catalogs.resolve(world, CATALOG).outside == frozenset()
        assert world == draw_world(seed, CATALOG)
        assert world.seed == seed


def test_the_command_has_all_that_was_drawn():
    for seed in range(3):
        world = catalogs.resolve(draw_world(seed, CATALOG), CATALOG).spec
        words = shlex.split(rerun_command(world, catalogs.make_system(world, CATALOG), Path()))
        result = CliRunner().invoke(main, [*words[1:], "--dry-run", "--json"])
        assert result.exit_code == 0, result.output
        assert msgspec.convert(json.loads(result.stdout), TestSpec) == world


def test_a_near_world_keeps_most_settings():
    origin = draw_world(3, CATALOG)
    changes = []
    for seed in range(100, 120):
        near = draw_world(seed, CATALOG, near=origin)
        catalogs.resolve(near, CATALOG)
        settings = {**near.options, "nodes": near.nodes, "workload": near.workload}
        origin_settings = {**origin.options, "nodes": origin.nodes, "workload": origin.workload}
        changes.append(
            sum(origin_settings.get(name) != value for name, value in settings.items())
        )
    assert 1 <= sorted(changes)[10] <= len(origin.options) / 3


def test_a_near_world_inherits_everything_that_is_not_drawn_again(monkeypatch):
    origins = [draw_world(seed, CATALOG) for seed in range(150)]
    monkeypatch.setattr(choices, "_REDRAWN", 0.0)
    for origin in origins:
        near = draw_world(origin.seed + 1000, CATALOG, near=origin)
        assert msgspec.structs.replace(near, seed=origin.seed) == origin


@pytest.mark.parametrize("name", FOCUSES)
def test_a_focus_names_only_values_that_worlds_draw(name, monkeypatch):
    offered_values = defaultdict(set)
    in_focus = choices.Choices._in_focus

    def record(self, setting, values):
        offered_values[setting].update(values)
        return in_focus(self, setting, values)

    monkeypatch.setattr(choices.Choices, "_in_focus", record)
    monkeypatch.setattr(worlds, "_draw_focus", lambda *_: FOCUSES[name])
    workloads = [draw_world(seed, CATALOG).workload for seed in range(40)]
    for setting, values in FOCUSES[name].items():
        assert set(values) <= offered_values[setting], setting
    assert sum(workload in FOCUSES[name]["workload"] for workload in workloads) > 32


def test_faults_wait_for_what_other_faults_bring_about():
    world_count = 0
    for seed in range(300):
        world = draw_world(seed, catalogs.builtin())
        if "at" in world.options and world.options.get("shapes") != "next-leader":
            world_count += 1
            descriptions = [described()[fault] for fault in world.nemesis]
            caused_moments = {
                name
                for one in descriptions
                for name in (*one.caused_moments, *one.preferred_moments)
            }
            assert set(str(world.options["at"]).split(",")) <= caused_moments
    assert world_count > 30


def test_workloads_are_chosen_by_name():
    workloads = {
        draw_world(seed, CATALOG, workloads=["bank", "kv"]).workload for seed in range(9)
    }
    assert workloads == {"bank", "kv"}
    with pytest.raises(UnknownName, match="bnak"):
        draw_world(1, CATALOG, workloads=["bnak"])
