"""Measure simulated seconds per real second, for five nodes at 100 operations per second.

    python benchmarks/simulation.py [--seconds 60] [--seeds 3] [--profile]

The target is at least 15 simulated seconds per wall-clock second on one core. The first two rows
measure only the simulation (harness, clients, five stores, network and disks, with the history kept
in memory), first without faults and then with all faults. The third row measures a complete
``splitbrain run``, including its files, verdict and report. ``--profile`` prints the functions that
take the most time in the first row.
"""

from __future__ import annotations

import argparse
import cProfile
import os
import pstats
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import NullJournal, RunInfo
from splitbrain.env.random import Random
from splitbrain.harness.driver import drive
from splitbrain.harness.memory_recorder import InMemoryRecorder
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import inside_model, resolve
from splitbrain.runner.run import run as run_test

CATALOG = catalogs.builtin()


def simulate(spec: TestSpec) -> int:
    """Run a test without writing files, and return the number of operations invoked."""
    test = resolve(spec, CATALOG)
    recorder = InMemoryRecorder()
    run_info = RunInfo(
        spec=spec,
        directory=None,
        label="benchmark",
        random=Random(spec.seed),
        journal=NullJournal(),
        events=recorder.event,
        power="power" in spec.nemesis,
    )
    return test.substrate.run(lambda: drive(test, run_info, recorder)).ops


def full_run(spec: TestSpec) -> int:
    """Run a test as ``splitbrain run`` does, and return the number of operations invoked."""
    with tempfile.TemporaryDirectory() as store:
        return run_test(spec, CATALOG, store=Path(store)).operations


def show(what: str, specs: list[TestSpec], run: Callable[[TestSpec], int]) -> None:
    """Run the specs, and print one result row."""
    wall, cpu = time.perf_counter(), time.process_time()
    operations = sum(run(spec) for spec in specs)
    wall, cpu = time.perf_counter() - wall, time.process_time() - cpu
    simulated = sum(spec.time_limit_s for spec in specs)
    print(
        f"{what:<28}{simulated / wall:>8.1f} simulated s per wall-clock "
        f"s{simulated / cpu:>8.1f} per CPU s{operations / cpu:>9,.0f} ops/s"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure the speed of the simulation.")
    parser.add_argument("--seconds", type=float, default=60.0)
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--profile", action="store_true")
    given = parser.parse_args()
    print(f"load average before: {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
    without_faults = [
        TestSpec(workload="register", substrate="sim", seed=n, time_limit_s=given.seconds)
        for n in range(1, given.seeds + 1)
    ]
    everything = inside_model(without_faults[0], CATALOG)
    with_faults = [msgspec.structs.replace(spec, nemesis=everything) for spec in without_faults]
    # Keeps import time out of the results
    simulate(msgspec.structs.replace(with_faults[0], time_limit_s=5))
    show("simulation, no faults", without_faults, simulate)
    show("simulation, all faults", with_faults, simulate)
    show("run, check and report", with_faults, full_run)
    if given.profile:
        with cProfile.Profile() as profile:
            simulate(without_faults[0])
        pstats.Stats(profile).sort_stats("tottime").print_stats(25)
    else:
        print("add --profile to see where the time is spent")


if __name__ == "__main__":
    main()
