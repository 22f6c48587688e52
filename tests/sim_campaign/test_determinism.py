"""A simulated run depends only on its spec, and writes identical files in any process."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
from pathlib import Path

import campaign
import pytest
from campaign import Request, RunSummary, differences, run_twice

PLUGIN = str(Path(__file__).parent / "nondeterministic.py")

PROGRAM = """
import sys
from splitbrain.cli import main
kept = [[str(number)] for number in range(int(sys.argv.pop(1)))][::2]
main(sys.argv[1:])
"""
COMMAND = "run append --on sim --nemesis all --time-limit 8 --seed 2 --option txn-mode=both"


def run_command(store: Path, objects: int, hash_seed: str) -> dict[str, str]:
    """Run ``splitbrain run`` from the command line, and return the hashes of its files."""
    completed = subprocess.run(
        [
            sys.executable,
            "-c",
            PROGRAM,
            str(objects),
            *COMMAND.split(),
            "--results-dir",
            str(store),
        ],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        timeout=250,
    )
    assert completed.returncode == 0, completed.stdout + completed.stderr
    run = store / "latest"
    return {
        name: hashlib.sha256((run / name).read_bytes()).hexdigest() for name in campaign.FILES
    }


def test_the_command_repeats_a_run_byte_for_byte(tmp_path: Path) -> None:
    first = run_command(tmp_path / "a", 8_000, "0")
    assert run_command(tmp_path / "b", 8_000 * 64, "random") == first
    assert all((tmp_path / "a" / "latest" / name).stat().st_size for name in campaign.FILES)


def run_plugin_twice(
    store: Path, workload: str
) -> tuple[dict[int, RunSummary], dict[int, RunSummary]]:
    return run_twice(
        Request(
            store=str(store),
            workload=workload,
            seeds=(1, 2),
            nemesis=("partition",),
            time_limit_s=4,
            load=(PLUGIN,),
        )
    )


@pytest.mark.deep
@pytest.mark.parametrize("workload", ["by-id", "by-set-order", "by-clock"])
def test_the_comparison_detects_a_nondeterministic_plugin(
    tmp_path: Path, workload: str
) -> None:
    assert differences(*run_plugin_twice(tmp_path, workload))


@pytest.mark.deep
def test_runs_of_a_deterministic_plugin_depend_only_on_the_seed(tmp_path: Path) -> None:
    first, second = run_plugin_twice(tmp_path, "deterministic")
    assert differences(first, second) == []
    assert all(first[1].hashes[name] != first[2].hashes[name] for name in campaign.FILES)
