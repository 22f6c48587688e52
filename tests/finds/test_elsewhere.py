"""Bugs found in simulation are also found on real nodes, with random and with recorded faults.

``schedules/BUG.jsonl`` is the faults.jsonl of an invalid simulated run, recorded with seed 14 and
the command that ``splitbrain list bugs`` prints. It names the nodes that were partitioned.

Runs on real nodes are not deterministic, so each bug is tried with several seeds, and at least one
must find it. All runs without the bug must be valid.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import SplitbrainError
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.result import RunResult
from splitbrain.runner.schedule import find_schedule
from splitbrain.systems.minitikv.bugs import BUGS
from splitbrain.systems.minitikv.system import MinitikvSystem
from tests.runs import run_stored

CATALOG = catalogs.builtin()
SCHEDULES = Path(__file__).parent / "schedules"
SEEDS = range(1, 6)

BY_RANDOM_FAULTS: dict[str, dict[str, Any]] = {
    "ack-on-append": {"nemesis": ("partition",)},
    # A short timeout, so that faults of a few seconds make many calls time out.
    "timeout-is-fail": {"nemesis": ("partition", "pause"), "options": {"op-timeout": 0.5}},
    "no-conflict-truncate": {"nemesis": ("partition",), "rate_hz": 200.0},
    "append-no-fsync": {"nemesis": ("power",)},
    "quorum-off-by-one": {"nemesis": ("partition", "kill")},
    "local-leader-read": {
        "nemesis": ("partition",),
        "options": {"op-timeout": 0.5, "read-share": 0.7},
    },
}
"""For each bug, the additional spec fields that find it."""

Run = Callable[[int, bool], RunResult]
"""A function that runs a test, given a seed and whether to enable the bug."""


def random_faults(bug: str, store: Path) -> Run:
    def run(seed: int, with_bug: bool) -> RunResult:
        spec = TestSpec(
            workload="register",
            substrate="local",
            bugs=(bug,) if with_bug else (),
            seed=seed,
            time_limit_s=30.0,
            nemesis_interval_s=3.0,
            **BY_RANDOM_FAULTS[bug],
        )
        return run_stored(spec, CATALOG, store)

    return run


def replay(bug: str, substrate: str, store: Path, finding: Callable[..., TestSpec]) -> Run:
    """Return a function that runs the bug's command with recorded faults instead of random ones."""
    schedule = find_schedule(str(SCHEDULES / f"{bug}.jsonl"), MinitikvSystem()).faults

    def run(seed: int, with_bug: bool) -> RunResult:
        spec = finding(BUGS[bug], seed, with_bug=with_bug, nemesis=())
        spec = msgspec.structs.replace(spec, substrate=substrate, schedule=schedule)
        return run_stored(spec, CATALOG, store)

    return run


def find_bug(bug: str, run: Run) -> RunResult:
    """Try seeds until one finds the bug. Return the valid control run for that seed."""
    for seed in SEEDS:
        finished = run(seed, True)
        if finished.verdict == "invalid":
            break
    else:
        pytest.fail(f"none of the seeds {SEEDS} finds {bug}")
    assert kinds(finished) & set(BUGS[bug].anomalies), finished.sentence
    control = run(seed, False)
    assert control.verdict == "valid", control.sentence
    return control


def kinds(finished: RunResult) -> set[str]:
    parts = finished.result.checkers.values()
    return {anomaly.kind for part in parts for anomaly in part.anomalies}


def missing_reason(substrate: str) -> str:
    """Return why this machine cannot inject partitions on the substrate, or an empty string."""
    if substrate == "docker":
        from splitbrain.substrates.docker import image

        try:
            with contextlib.closing(image.connect()) as client:
                image.ensure_image(client)
        except SplitbrainError as error:
            return str(error)
    missing: str = CATALOG.substrates[substrate]().missing.get(Fault.PARTITION, "")
    return missing


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize("bug", BY_RANDOM_FAULTS)
def test_random_faults_find_the_bug_on_processes(bug: str, tmp_path: Path) -> None:
    find_bug(bug, random_faults(bug, tmp_path))


@pytest.mark.deep
@pytest.mark.parametrize("bug", ["local-leader-read", "ack-on-append"])
def test_recorded_faults_find_the_bug_with_other_simulation_seeds(
    bug: str, tmp_path: Path, finding: Callable[..., TestSpec]
) -> None:
    control = find_bug(bug, replay(bug, "sim", tmp_path, finding))
    recorded_ids, replayed_ids = (
        [json.loads(line)["id"] for line in path.read_text().splitlines()]
        for path in (SCHEDULES / f"{bug}.jsonl", control.directory / "faults.jsonl")
    )
    assert replayed_ids == recorded_ids


@pytest.mark.deep
@pytest.mark.parametrize(
    ("bug", "substrate"),
    [
        pytest.param("local-leader-read", "local", marks=pytest.mark.processes),
        pytest.param("ack-on-append", "docker", marks=pytest.mark.docker),
    ],
)
def test_recorded_faults_find_the_bug_on_real_nodes(
    bug: str, substrate: str, tmp_path: Path, finding: Callable[..., TestSpec]
) -> None:
    if why := missing_reason(substrate):
        pytest.skip(f"{substrate}: {why}")
    find_bug(bug, replay(bug, substrate, tmp_path, finding))
