"""Measure the time and memory needed to list, search and refresh a large results directory.

    python benchmarks/store_index.py [--runs 10000] [--store DIR]

The script simulates a few runs, and copies them with different seeds and timestamps. The copies
share their large files through hard links. It prints wall-clock seconds, followed in parentheses by
CPU seconds, which do not depend on the machine's load.
"""

from __future__ import annotations

import argparse
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.results.runs import read_spec, write_bytes
from splitbrain.results.store_index import SearchPage, StoreIndex
from splitbrain.runner.catalog import builtin
from splitbrain.runner.run import run as run_test

SPECS = (
    TestSpec(workload="register", substrate="sim", time_limit_s=20),
    TestSpec(workload="kv", substrate="sim", time_limit_s=20, nemesis=("partition", "kill")),
    TestSpec(workload="set", substrate="sim", time_limit_s=20, nemesis=("pause",)),
    TestSpec(
        workload="register", substrate="sim", nemesis=("partition",), seed=3,
        bugs=("local-leader-read",), options={"op-timeout": 0.5, "read-share": 0.7},
    ),
)  # fmt: skip
COPIED = ("spec.json", "result.json")
SEARCHES = (
    "stale read",
    "workload:kv fault:kill verdict:valid",
    "seed:77",
    "-verdict:valid",
)


def make_store(store: Path, runs: int) -> None:
    """Fill a results directory with copies of a few real runs, timestamped one minute apart."""
    with tempfile.TemporaryDirectory(dir=store.parent) as directory:
        originals = [
            run_test(spec, builtin(), store=Path(directory)).directory for spec in SPECS
        ]
        begun = datetime(2026, 1, 1, tzinfo=UTC)
        for number in range(runs):
            original = originals[number % len(originals)]
            stamp = (begun + timedelta(minutes=number)).strftime("%Y%m%dT%H%M%S.%f")[:-3]
            copy = store / original.parent.name / stamp
            copy.mkdir(parents=True)
            for file in original.iterdir():
                if file.is_file() and file.name not in COPIED:
                    os.link(file, copy / file.name)
            spec = msgspec.structs.replace(read_spec(original / "spec.json"), seed=number)
            (copy / "spec.json").write_bytes(msgspec.json.encode(spec))
            (copy / "result.json").write_bytes((original / "result.json").read_bytes())


def timed(title: str, act: Callable[[], Any]) -> Any:
    wall_s, cpu_s = time.perf_counter(), time.process_time()
    result = act()
    wall_s, cpu_s = time.perf_counter() - wall_s, time.process_time() - cpu_s
    print(f"  {title:38}{wall_s:8.3f} s ({cpu_s:.3f} s)")
    return result


def measure(store: Path, cache: Path) -> None:
    """Measure the delays that a user would see in a newly started process."""
    index = StoreIndex(store, cache=cache)

    def first_page() -> SearchPage:
        index.refresh()
        return index.search()

    page = timed("first page", first_page)
    timed("refresh, nothing changed", first_page)
    result = store / page.entries[0].path / "result.json"
    write_bytes(result, result.read_bytes())
    timed("refresh, one run changed", first_page)
    for query in SEARCHES:
        timed(query, lambda query=query: index.search(query))
    peak_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    print(f"  {page.total:,} runs, {peak_mb:.0f} MB of memory")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=10_000)
    parser.add_argument(
        "--store", type=Path, help="results directory to use (created if missing)"
    )
    parser.add_argument("--cache", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.cache is not None:
        measure(options.store, options.cache)
        return
    with tempfile.TemporaryDirectory() as directory:
        store = options.store or Path(directory) / "store"
        if not store.exists():
            store.mkdir()
            make_store(store, options.runs)
            time.sleep(2.1)  # the index rereads recently modified files
        for title in ("Without an index", "With an index, in a new process"):
            print(title, flush=True)
            again = [__file__, "--store", str(store), "--cache", str(Path(directory) / "cache")]
            subprocess.run([sys.executable, *again], check=True)


if __name__ == "__main__":
    main()
