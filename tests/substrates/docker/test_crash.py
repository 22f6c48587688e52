"""Cleanup after Docker runs that are killed or interrupted partway through."""

from __future__ import annotations

import json
import signal
from itertools import cycle
from pathlib import Path
from typing import Any

import pytest

from splitbrain.history.jsonl import read_history
from tests.commands.conftest import wait_for

from .conftest import Bystander, DockerTool, active_faults, faults_file, nemesis_ops
from .host_state import HostState, Leftovers

pytestmark = [pytest.mark.processes, pytest.mark.docker]
RUN = "run register --on docker --nodes 3 --seed 1 --time-limit 120 --rate 30".split()  # noqa: SIM905

HALVES = {"cut": [["n1", "n2"], ["n2", "n1"], ["n1", "n3"], ["n3", "n1"]]}
EVERY: tuple[tuple[float, str, tuple[str, ...], dict[str, Any]], ...] = (
    (0.5, "delay", ("all",), {"delay_ms": 20.0, "jitter_ms": 5.0}),
    (0.6, "loss", ("all",), {"loss": 0.1}),
    (0.7, "partition", (), HALVES),
    (0.8, "clock-jump", ("n3",), {"delta_ms": 3_600_000.0}),
    (0.9, "disk-slow", ("n3",), {"extra_ms": 20.0}),
    (1.0, "kill", ("n2",), {}),
    (1.1, "pause", ("n1",), {}),
)
"""A new fault starts every tenth of a second, until all are active."""


def start_with_faults(tool: DockerTool, *faults: Any) -> tuple[Any, Path, Leftovers]:
    """Start a run, and wait until all of these faults are active."""
    path = faults_file(tool.directory / "faults.jsonl", *faults)
    child = tool.start(*RUN, "--faults", path)
    run = tool.run_directory()
    expected = {fault for _, fault, _, _ in faults}

    def ready() -> bool:
        assert child.poll() is None, child.communicate()
        return expected <= set(active_faults(run))

    wait_for(ready, f"{expected} to be active")
    return child, run, tool.leftovers()


def heal_all(tool: DockerTool, leftovers: Leftovers) -> str:
    result = tool.call("heal")
    assert result.returncode == 0, result.stdout + result.stderr
    assert leftovers.remaining(tool.client) == []
    assert tool.links() == []
    return str(result.stdout)


def assert_checkable(tool: DockerTool, run: Path) -> None:
    """Assert that the recorded history can be read and checked."""
    if (run / "history.jsonl").exists():
        read_history(run / "history.jsonl")
    result = tool.call("check", run)
    assert "Traceback" not in result.stderr
    assert result.returncode == 3, result.stdout + result.stderr
    assert "UNKNOWN: the run ended early" in result.stdout


def test_heal_cleans_up_a_run_killed_with_all_faults_active(
    tool: DockerTool, host: HostState, bystander: Bystander
) -> None:
    child, run, leftovers = start_with_faults(tool, *EVERY)
    host.assert_same()
    bystander.assert_untouched()
    statuses = {
        it["Names"][0][-2:]: it["State"]
        for it in tool.client.api.containers(all=True)
        if it["Id"] in leftovers.containers
    }
    assert statuses == {"n1": "paused", "n2": "exited", "n3": "running"}, nemesis_ops(run)
    child.kill()
    child.wait()
    assert leftovers.remaining(tool.client), "a killed run should leave its containers behind"
    output = heal_all(tool, leftovers)
    assert "removed container" in output
    assert ": healed" in output
    host.assert_same()
    bystander.assert_untouched()
    assert_checkable(tool, run)
    assert "nothing to heal" in heal_all(tool, leftovers)


@pytest.mark.deep
@pytest.mark.parametrize("fault", EVERY, ids=lambda it: it[1])
def test_heal_cleans_up_a_run_killed_with_one_fault_active(
    fault: Any, tool: DockerTool, host: HostState
) -> None:
    child, run, leftovers = start_with_faults(tool, fault)
    child.kill()
    child.wait()
    heal_all(tool, leftovers)
    host.assert_same()
    assert_checkable(tool, run)


@pytest.mark.deep
def test_sigterm_with_all_faults_active_heals_and_leaves_nothing(
    tool: DockerTool, host: HostState, bystander: Bystander
) -> None:
    child, run, leftovers = start_with_faults(tool, *EVERY)
    child.send_signal(signal.SIGTERM)
    out, err = child.communicate(timeout=90)
    assert "Traceback" not in err, err
    assert child.returncode == 3, out + err
    assert "UNKNOWN: the run was interrupted" in out
    assert leftovers.remaining(tool.client) == []
    assert tool.links() == []
    assert json.loads((run / "result.json").read_text())["reason"] == "unfinished"
    assert any(op["f"] == "heal-all" or op["f"].startswith("stop-") for op in nemesis_ops(run))
    host.assert_same()
    bystander.assert_untouched()


def kill_at_record(tool: DockerTool, hook: str, number: int) -> None:
    """Make a run kill itself at a journal record, then heal and check it.

    A run with fewer records kills itself at the end.
    """
    path = faults_file(tool.directory / "faults.jsonl", *EVERY)
    arguments = (*RUN, "--time-limit", "3", "--faults", path)
    child = tool.start(*arguments, **{hook: str(number)})
    leftovers = tool.leftovers()
    while child.poll() is None:
        leftovers.update()
    assert child.returncode == -signal.SIGKILL, child.communicate()
    leftovers.update()
    heal_all(tool, leftovers)
    result = tool.call("check", tool.run_directory())
    assert result.returncode == 3, result.stdout + result.stderr
    assert "Traceback" not in result.stderr


@pytest.mark.deep
@pytest.mark.parametrize(
    ("number", "hook"),
    list(
        zip(
            range(1, 51, 3),
            cycle(["SPLITBRAIN_FAIL_AT_JOURNAL", "SPLITBRAIN_FAIL_BEFORE_JOURNAL"]),
        )
    ),
)
def test_heal_cleans_up_a_run_killed_at_any_journal_record(
    number: int, hook: str, tool: DockerTool
) -> None:
    kill_at_record(tool, hook, number)
