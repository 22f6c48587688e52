"""Measure the overhead of the fault-injecting disk, by running the same work with and without it.

    python benchmarks/lossy_disk.py

The script first times individual file operations. It then runs the ``append`` workload on
PostgreSQL with ten clients and no rate limit, alternating between the two disks. Syncs on the
mounted disk do not wait for real hardware, so they can be faster than ordinary ones. The script
asserts nothing.
"""

from __future__ import annotations

import asyncio
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from splitbrain.substrates.lossy_disk.client import MountedDisk, why_impossible

RECORD = b"x" * 200
BLOCK = bytes(1 << 20)

APPEND = """
    run append --system postgres --nodes 1 --option isolation=read-committed
    --rate 0 --time-limit 10 --seed 1 --json --nemesis
"""
NEVER = "disk-slow --nemesis-interval 100000"
"""A fault that causes the disk to be mounted, but whose interval is too long for it to occur."""
ROUNDS = 3


def appends(file: int) -> None:
    for _ in range(1000):
        os.write(file, RECORD)


def synced_appends(file: int) -> None:
    for _ in range(200):
        os.write(file, RECORD)
        os.fsync(file)


def large_writes(file: int) -> None:
    for _ in range(64):
        os.write(file, BLOCK)
    os.fsync(file)


def reads(file: int) -> None:
    for number in range(1000):
        os.pread(file, 4096, number * 40_960)


WORK: dict[str, tuple[Callable[[int], None], int]] = {
    "append 200 bytes": (appends, 1000),
    "append and fsync": (synced_appends, 200),
    "write 1 MiB": (large_writes, 64),
    "read 4 KiB": (reads, 1000),
}


def micros(directory: Path) -> dict[str, float]:
    """Return the mean duration of each kind of operation, in microseconds."""
    took = {}
    file = os.open(directory / "file", os.O_CREAT | os.O_RDWR)
    for name, (work, times) in WORK.items():
        start = time.perf_counter()
        work(file)
        took[name] = (time.perf_counter() - start) * 1e6 / times
    os.close(file)
    return took


def commits_per_s(nemesis: str, store: str) -> float:
    """Run one test, and return its successful transactions per second."""
    words = [*APPEND.split(), *nemesis.split(), "--results-dir", store]
    done = subprocess.run(
        [sys.executable, "-m", "splitbrain", *words],
        capture_output=True,
        text=True,
        check=False,
    )
    if not done.stdout:
        raise SystemExit(done.stderr)
    history = Path(json.loads(done.stdout)["run"], "history.jsonl")
    operations = [json.loads(line) for line in history.read_text(encoding="utf-8").splitlines()]
    times_ns = [op["time_ns"] for op in operations if op["f"] == "txn" and op["type"] == "ok"]
    return len(times_ns) / (times_ns[-1] - times_ns[0]) * 1e9


def transactions() -> None:
    rates: dict[str, list[float]] = {"none": [], NEVER: []}
    with tempfile.TemporaryDirectory() as store:
        for _ in range(ROUNDS):
            for nemesis, of_runs in rates.items():
                of_runs.append(commits_per_s(nemesis, store))
    plain, mounted = map(statistics.median, rates.values())
    print("\n                    plain 1/s  mounted 1/s")
    print(f"PostgreSQL, append {plain:10.1f} {mounted:12.1f}")


async def main() -> None:
    problem = why_impossible()
    if problem is not None:
        print(f"skipped: {problem}")
        return
    with tempfile.TemporaryDirectory() as top:
        plain, backing, files = (Path(top, name) for name in ("plain", "backing", "files"))
        for directory in (plain, backing, files):
            directory.mkdir()
        without = await asyncio.to_thread(micros, plain)
        disk = await MountedDisk.mount(str(backing), str(files))
        mounted = await asyncio.to_thread(micros, files)
        await disk.unmount()
    print("                     plain us   mounted us")
    for name in WORK:
        print(f"{name:18} {without[name]:10.1f} {mounted[name]:12.1f}")


if __name__ == "__main__":
    asyncio.run(main())
    if why_impossible() is None:
        transactions()
