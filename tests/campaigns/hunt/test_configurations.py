"""Every run configuration of a hunt is a valid test, and its command reproduces it."""

import json
import shlex
from functools import cache
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from splitbrain.campaigns.hunt.planning.configurations import ConfigurationChoice, Target
from splitbrain.cli import main
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import UnknownName
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.faults import bundled_faults
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import rerun_command
from tests.runs import run_in_memory

CATALOG = catalogs.builtin()


@cache
def target_of(*workloads: str) -> Target:
    return Target(workloads, {}, CATALOG)


def random_run(seed: int, *workloads: str) -> TestSpec:
    return target_of(*workloads).configuration(ConfigurationChoice(seed))


def test_configurations_are_valid_and_reproducible_from_their_seeds():
    for seed in range(40):
        configuration = random_run(seed)
        assert resolve(configuration, CATALOG).outside == frozenset()
        assert configuration == random_run(seed)
        assert configuration.seed == seed


def test_rerun_command_includes_every_drawn_setting():
    for seed in range(3):
        configuration = resolve(random_run(seed), CATALOG).spec
        words = shlex.split(
            rerun_command(configuration, catalogs.make_system(configuration, CATALOG), Path())
        )
        result = CliRunner().invoke(main, [*words[1:], "--dry-run", "--json"])
        assert result.exit_code == 0, result.output
        assert msgspec.convert(json.loads(result.stdout), TestSpec) == configuration


def test_faults_wait_only_for_trigger_points_that_other_faults_cause():
    triggered_count = 0
    for seed in range(100):
        configuration = random_run(seed, "append")
        if (
            "at" in configuration.options
            and configuration.options.get("shapes") != "next-leader"
        ):
            triggered_count += 1
            descriptions = [bundled_faults().nemeses[fault] for fault in configuration.nemesis]
            caused_moments = {
                name
                for one in descriptions
                for name in (*one.caused_moments, *one.preferred_moments)
            }
            assert set(str(configuration.options["at"]).split(",")) <= caused_moments
    assert triggered_count > 2


@pytest.mark.parametrize("window_ms", [0, 2000])
def test_async_commits_fall_back_beyond_their_safe_window(window_ms):
    options = {"commit-path": "async", "safe-window-ms": window_ms}
    spec = TestSpec(
        workload="bank", substrate="sim", nodes=("n1",), time_limit_s=1.0, options=options
    )
    run = run_in_memory(spec, CATALOG)
    assert run.result.verdict == "valid"
    assert ("client-path-fell-back" in run.coverage) == (window_ms == 0)


def test_client_timeout_is_long_if_every_majority_includes_a_slow_store():
    configurations = [random_run(seed, "append") for seed in range(80)]
    timeouts_t = {
        round(
            configuration.options["op-timeout"] / system.timeouts(configuration).election_s, 1
        )
        for configuration in configurations
        for system in (catalogs.make_system(configuration, CATALOG),)
        if configuration.options["replicas"] < 3
        and configuration.options.keys() & {"slow-disks", "slow-appliers"}
    }
    assert timeouts_t == {2.0}


def test_workloads_are_chosen_by_name():
    workloads = {random_run(seed, "bank", "kv").workload for seed in range(9)}
    assert workloads == {"bank", "kv"}
    with pytest.raises(UnknownName, match="bnak"):
        random_run(1, "bnak")
