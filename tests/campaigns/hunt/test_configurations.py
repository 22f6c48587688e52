"""Each world is a possible test, and its command repeats it."""

import json
import shlex
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from splitbrain.campaigns.hunt.configurations import draw_world
from splitbrain.cli import main
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import UnknownName
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.faults import bundled_faults
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import rerun_command
from tests.runs import run_in_memory

CATALOG = catalogs.builtin()


def test_each_world_can_be_run_and_is_drawn_again_from_its_seed():
    for seed in range(40):
        world = draw_world(seed, CATALOG)
        assert resolve(world, CATALOG).outside == frozenset()
        assert world == draw_world(seed, CATALOG)
        assert world.seed == seed


def test_the_command_has_all_that_was_drawn():
    for seed in range(3):
        world = resolve(draw_world(seed, CATALOG), CATALOG).spec
        words = shlex.split(rerun_command(world, catalogs.make_system(world, CATALOG), Path()))
        result = CliRunner().invoke(main, [*words[1:], "--dry-run", "--json"])
        assert result.exit_code == 0, result.output
        assert msgspec.convert(json.loads(result.stdout), TestSpec) == world


def test_a_near_world_keeps_most_settings():
    origin = draw_world(3, CATALOG)
    changes = []
    for seed in range(100, 120):
        near = draw_world(seed, CATALOG, near=origin)
        resolve(near, CATALOG)
        settings = {**near.options, "nodes": near.nodes, "workload": near.workload}
        origin_settings = {**origin.options, "nodes": origin.nodes, "workload": origin.workload}
        changes.append(
            sum(origin_settings.get(name) != value for name, value in settings.items())
        )
    assert 1 <= sorted(changes)[10] <= len(origin.options) / 3


def test_faults_wait_for_what_other_faults_bring_about():
    world_count = 0
    for seed in range(300):
        world = draw_world(seed, catalogs.builtin())
        if "at" in world.options and world.options.get("shapes") != "next-leader":
            world_count += 1
            descriptions = [bundled_faults().nemeses[fault] for fault in world.nemesis]
            caused_moments = {
                name
                for one in descriptions
                for name in (*one.caused_moments, *one.preferred_moments)
            }
            assert set(str(world.options["at"]).split(",")) <= caused_moments
    assert world_count > 30


@pytest.mark.parametrize("window_ms", [0, 2000])
def test_async_commits_fall_back_beyond_their_safe_window(window_ms):
    options = {"commit-path": "async", "safe-window-ms": window_ms}
    spec = TestSpec(
        workload="bank", substrate="sim", nodes=("n1",), time_limit_s=1.0, options=options
    )
    run = run_in_memory(spec, CATALOG)
    assert run.result.verdict == "valid"
    assert ("client-path-fell-back" in run.places) == (window_ms == 0)


def test_clients_wait_long_for_a_slow_store_that_no_majority_can_do_without():
    worlds = [draw_world(seed, CATALOG, workloads=("append",)) for seed in range(80)]
    timeouts_t = {
        round(world.options["op-timeout"] / system.election_timeout_s(world), 1)
        for world in worlds
        for system in (catalogs.make_system(world, CATALOG),)
        if world.options["replicas"] < 3
        and world.options.keys() & {"slow-disks", "slow-appliers"}
    }
    assert timeouts_t == {2.0}


def test_workloads_are_chosen_by_name():
    workloads = {
        draw_world(seed, CATALOG, workloads=["bank", "kv"]).workload for seed in range(9)
    }
    assert workloads == {"bank", "kv"}
    with pytest.raises(UnknownName, match="bnak"):
        draw_world(1, CATALOG, workloads=["bnak"])
