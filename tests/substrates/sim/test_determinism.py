"""A run is identical across processes with different hash seeds and heap layouts."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
import sim_scenario

SCENARIO = Path(sim_scenario.__file__)
PROCESSES = (("0", 1), ("1", 17), ("4242", 64))
"""For each process, its PYTHONHASHSEED and the megabytes that it allocates before the run."""


def in_other_processes(seed: int, mistake: str) -> list[str]:
    """Return the run's hash from each of several new processes."""
    outputs = []
    for hash_seed, megabytes in PROCESSES:
        result = subprocess.run(
            [sys.executable, str(SCENARIO), str(seed), str(megabytes), mistake],
            env={
                **os.environ,
                "PYTHONHASHSEED": hash_seed,
                "PYTHONPATH": str(SCENARIO.parents[3]),
            },
            capture_output=True,
            text=True,
            check=True,
            timeout=120,
        )
        outputs.append(result.stdout.strip())
    return outputs


@pytest.mark.parametrize("seed", [1, 6])
def test_a_run_is_the_same_in_any_process(seed: int) -> None:
    expected = sim_scenario.run(seed)
    assert int(expected.split()[0]) > 1000  # enough events for a difference to appear
    assert sim_scenario.run(seed) == expected
    assert set(in_other_processes(seed, "none")) == {expected}


def test_different_seeds_produce_different_runs() -> None:
    assert len({sim_scenario.run(seed) for seed in range(6)}) == 6


@pytest.mark.parametrize("mistake", ["id", "set", "clock"])
def test_the_comparison_detects_sources_of_nondeterminism(mistake: str) -> None:
    assert len(set(in_other_processes(1, mistake))) > 1


def test_the_sim_order_option_changes_the_run() -> None:
    shuffled = {
        sim_scenario.run(3, options={"sim-order": order}) for order in ("time", "shuffled")
    }
    assert len(shuffled) == 2
