"""A run is identical across processes with different hash seeds and heap layouts."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import sim_scenario

SCENARIO = Path(sim_scenario.__file__)
PROCESSES = (("0", 1), ("1", 17), ("4242", 64))
"""For each process, its PYTHONHASHSEED and the megabytes that it allocates before the run."""


def in_other_processes(seed: int) -> list[str]:
    """Return the run's hash from each of several new processes."""
    outputs = []
    for hash_seed, megabytes in PROCESSES:
        result = subprocess.run(
            [sys.executable, str(SCENARIO), str(seed), str(megabytes)],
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


def test_a_run_is_the_same_in_any_process() -> None:
    seed = 1
    expected = sim_scenario.run(seed)
    assert int(expected.split()[0]) > 1000  # enough events for a difference to appear
    assert sim_scenario.run(seed) == expected
    assert set(in_other_processes(seed)) == {expected}


def test_different_seeds_produce_different_runs() -> None:
    assert len({sim_scenario.run(seed) for seed in range(6)}) == 6


def test_the_sim_order_option_changes_the_run() -> None:
    shuffled = {
        sim_scenario.run(3, options={"sim-order": order}) for order in ("time", "shuffled")
    }
    assert len(shuffled) == 2
