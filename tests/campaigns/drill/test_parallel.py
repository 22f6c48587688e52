"""Simulated runs produce the same records and histories in parallel as sequentially."""

from __future__ import annotations

import hashlib
import json
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from splitbrain.campaigns.drill import parallel
from splitbrain.campaigns.drill.parallel import parallel_ranges
from splitbrain.campaigns.drill.plan import make_plan

CRASHING = """
import os, signal
import msgspec
from splitbrain.workloads.register import register

class SelfKilling:
    def check(self, *_):
        os.kill(os.getpid(), signal.SIGKILL)

def make(spec):
    workload = register(spec)
    killer = {"killer": SelfKilling()} if "CRASHING" in os.environ and spec.seed == 2 else {}
    return msgspec.structs.replace(workload, checkers={**workload.checkers, **killer})

WORKLOADS = {"crashing": make}
"""
DRILL = """
[defaults]
workload = "crashing"
load = "crashing.py"
on = "sim"
nodes = 3
rate = 30
time-limit = 1
[[scenario]]
name = "long"
time-limit = 4
[[scenario]]
name = "short"
seeds = [1, 2]
"""
ENDLESS = """
[defaults]
on = "sim"
workload = "register"
time-limit = 100000
[[scenario]]
name = "endless"
seeds = [7, 8, 9]
"""


def test_parallel_ranges_stop_at_the_next_real_run(make: Any) -> None:
    drill = make.drill(
        make.scenario("a", seeds=(1, 2, 3)),
        make.scenario("real", substrate="local"),
        make.scenario("alone", time_limit_s=1000),
        make.scenario("real too", substrate="local"),
        make.scenario("short", seeds=(1, 2), time_limit_s=1),
        make.scenario("another", substrate="local"),
        make.scenario("b", seeds=(1, 2)),
    )
    assert list(parallel_ranges(make_plan(drill))) == [range(3), range(9, 11)]


def histories(row: dict[str, Any], directory: Path) -> list[tuple[int, str, str]]:
    """Return the seed, verdict and history SHA-256 of each run, in order."""
    return [
        (
            run["seed"],
            run["verdict"],
            hashlib.sha256((directory / run["directory"] / "history.jsonl").read_bytes()).hexdigest(),
        )
        for scenario in row["scenarios"]
        for run in scenario["runs"]
    ]  # fmt: skip


def test_dead_worker_is_reported_and_other_runs_are_unaffected(
    invoke: Callable[..., Any],
    write: Callable[..., Path],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    write(CRASHING, "crashing.py")
    path = write(DRILL)
    sequential = invoke("drill", path, "--jobs", 1, "--json")
    assert sequential.exit_code == 0, sequential.output
    expected = histories(json.loads(sequential.stdout), tmp_path)
    monkeypatch.setenv("CRASHING", "yes")
    monkeypatch.setattr(parallel, "WORTH_S", 0)
    in_parallel = invoke("drill", path, "--jobs", 2, "--json")
    assert in_parallel.exit_code == 4, in_parallel.output
    row = json.loads(in_parallel.stdout)
    runs = histories(row, tmp_path)
    assert [run[0] for run in runs] == [1, 1, 2], "in file order"
    assert [run[2] for run in runs] == [run[2] for run in expected]
    assert [run[1] for run in runs] == ["valid", "valid", "error"]
    dead_run = row["scenarios"][1]["runs"][1]
    assert "exited (signal SIGKILL)" in dead_run["sentence"]
    assert "--seed 2" in dead_run["again"]
    latest = tmp_path / row["directory"] / "runs" / "latest"
    assert latest.resolve() == tmp_path / dead_run["directory"], (
        "latest points to the last run, as in a sequential drill"
    )


@pytest.fixture
def child(tool: Any, write: Callable[..., Path], wait_for: Callable[..., None]) -> Any:
    """A drill with two runs in progress."""
    child = tool.start("drill", write(ENDLESS), "--jobs", "2", "--json")
    runs = tool.store / "drills" / "some" / "latest" / "runs" / "register"
    wait_for(
        lambda: sum(path.stat().st_size > 20_000 for path in runs.glob("*/history.jsonl")) == 2,
        "two runs with some events",
    )
    return child


def test_signal_stops_all_runs_in_progress(child: Any) -> None:
    child.send_signal(signal.SIGTERM)
    out, err = child.communicate(timeout=60)
    assert child.returncode == 3, err
    (scenario,) = json.loads(out)["scenarios"]
    assert [run["reason"] for run in scenario["runs"]] == ["unfinished"] * 2
    assert scenario["why"] == "interrupted: 1 of 3 seeds were not run"


def test_a_second_signal_abandons_all_runs_in_progress(child: Any) -> None:
    child.send_signal(signal.SIGTERM)
    child.send_signal(signal.SIGINT)
    out, err = child.communicate(timeout=60)
    assert child.returncode == 4, err
    (scenario,) = json.loads(out)["scenarios"]
    assert [run["reason"] for run in scenario["runs"]] == ["Abandoned"] * 2
    assert all(run["directory"] for run in scenario["runs"])
