"""Measure raw put throughput on real processes, and verify that a majority synced each put.

    python benchmarks/local_puts.py [--seconds 10] [--clients 64] [--stores 5] [--bug NAME]

The stores run on ``local`` and connect to each other directly (``proxies=false``). All clients run
in this process, and each one puts 100-byte values sequentially. The target is 500 puts per second
with 5 stores and 64 clients.

The script does not trust the stores to report their own syncs. Instead, it preloads a small C
library (``count_syncs.c``) that records the start and end time of every fsync and fdatasync. A sync
can have made a put durable only if it started after the put was sent and ended before the put was
acknowledged. Every acknowledged put must have such a sync on a majority of the stores. Otherwise
the script reports no throughput and exits with code 1, as ``--bug ack-on-append --clients 1``
demonstrates.

This condition is necessary but not sufficient. The crash tests verify that the sync actually
included the put's data.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shutil
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence
from itertools import accumulate
from pathlib import Path

import msgspec

from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import NullJournal, RunInfo, Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.env.real import RealPacer
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import resolve

SOURCE = Path(__file__).parent / "count_syncs.c"
CAPACITY = 1_000_000
WARM_UP_S = 2.0
POLL_S = 0.2
VALUE = "v" * 98  # 100 bytes of JSON

Sync = tuple[int, int]
"""The start and end time of a sync, in CLOCK_MONOTONIC nanoseconds."""


class Put(msgspec.Struct, frozen=True):
    """One acknowledged put."""

    sent_ns: int
    acked_ns: int


class StatusSample(msgspec.Struct, frozen=True):
    """The status of all stores at one point in time."""

    at_ns: int
    lags: tuple[int, ...]
    entries: Mapping[str, int]


class Measured(msgspec.Struct, frozen=True, kw_only=True):
    """All observations made after the warm-up."""

    puts: list[Put]
    failed: int
    seconds: float
    samples: list[StatusSample]
    begin_ns: int
    end_ns: int


# --- observing syncs from outside the process ----------------------------------------------------


def build_library(directory: Path) -> Path | None:
    """Compile the library and return its path, or None if there is no C compiler."""
    compiler = shutil.which("cc") or shutil.which("gcc") or shutil.which("clang")
    if compiler is None:
        return None
    library = directory / "count_syncs.so"
    command = [compiler, "-O2", "-shared", "-fPIC", "-o", str(library), str(SOURCE), "-ldl"]
    subprocess.run(command, check=True)
    return library


def read_syncs(path: Path) -> list[Sync]:
    """Read one store's syncs, sorted by end time."""
    data = path.read_bytes()
    (count,) = struct.unpack_from("<Q", data)
    if count > CAPACITY:
        raise SystemExit(
            f"{path.name}: {count} syncs exceed the log's capacity of {CAPACITY}; reduce "
            "--seconds"
        )
    numbers = struct.unpack_from(f"<{2 * count}Q", data, 8)
    return sorted(zip(numbers[::2], numbers[1::2], strict=True), key=lambda sync: sync[1])


def unsynced(
    puts: Sequence[Put], syncs: Mapping[str, Sequence[Sync]], majority: int
) -> list[Put]:
    """Return the puts that were acknowledged before ``majority`` stores could have synced them.

    A store could have synced a put if one of its syncs started after the put was sent and ended
    before the put was acknowledged. To test this, take the syncs that ended in time, and check the
    latest start among them.
    """
    ends = {store: [end for _, end in each] for store, each in syncs.items()}
    begins = {
        store: list(accumulate((b for b, _ in each), max)) for store, each in syncs.items()
    }
    early = []
    for put in puts:
        stores = 0
        for store, ended in ends.items():
            position = bisect_right(ended, put.acked_ns)
            stores += position > 0 and begins[store][position - 1] >= put.sent_ns
        if stores < majority:
            early.append(put)
    return early


# --- generating load -----------------------------------------------------------------------------


async def client(
    number: int, running: RunningSystem, node: str, acked: list[Put], until: float
) -> int:
    """Put values sequentially, and return the number of failures."""
    session = await running.kv(node)
    failed = count = 0
    try:
        while time.monotonic() < until:
            sent_ns = time.monotonic_ns()
            try:
                await session.put(f"{number}/{count % 100}", VALUE)
            except Exception:  # noqa: BLE001 - any error means that the put was not acknowledged
                failed += 1
                await asyncio.sleep(0.01)
                continue
            acked.append(Put(sent_ns, time.monotonic_ns()))
            count += 1
    finally:
        await session.close()
    return failed


async def sample_status(testbed: Testbed) -> StatusSample | None:
    """Query the status of all stores concurrently. Return None if any store does not respond."""
    try:
        statuses = await asyncio.gather(
            *(node.control("status", {}, timeout_s=2.0) for node in testbed.nodes.values())
        )
    except (OSError, ValueError):
        return None
    committed = max(status.get("commit", 0) for status in statuses)
    return StatusSample(
        at_ns=time.monotonic_ns(),
        lags=tuple(committed - status.get("applied", 0) for status in statuses),
        entries={status["node"]: status.get("entries_written", 0) for status in statuses},
    )


async def measure(spec: TestSpec, run_info: RunInfo, seconds: float) -> Measured:
    """Warm up, and then record the puts and sample the stores' status."""
    test = resolve(spec, catalogs.builtin())
    testbed = await test.substrate.open(run_info)
    try:
        pacer: Pacer = RealPacer()
        running = await test.system.start(spec, testbed, run_info.random.child("system"), pacer)
        await running.ready()
        acked: list[Put] = []
        until = time.monotonic() + WARM_UP_S + seconds
        clients = [
            asyncio.create_task(
                client(number, running, spec.nodes[number % len(spec.nodes)], acked, until)
            )
            for number in range(spec.concurrency)
        ]
        await asyncio.sleep(WARM_UP_S)
        begin_ns = time.monotonic_ns()
        samples: list[StatusSample] = []
        while time.monotonic() < until:
            observed = await sample_status(testbed)
            samples += [] if observed is None else [observed]
            await asyncio.sleep(POLL_S)
        end_ns = time.monotonic_ns()
        failed = sum(await asyncio.gather(*clients))
        await running.stop()
    finally:
        await testbed.close()
    puts = [put for put in acked if begin_ns <= put.acked_ns < end_ns]
    return Measured(
        puts=puts,
        failed=failed,
        seconds=(end_ns - begin_ns) / 1e9,
        samples=samples,
        begin_ns=begin_ns,
        end_ns=end_ns,
    )


# --- reporting -----------------------------------------------------------------------------------


def idle_sync_ms(directory: Path) -> float:
    """Return the median time to append and sync 100 bytes while the benchmark is idle."""
    times = []
    with open(directory / "alone", "ab", buffering=0) as file:
        for _ in range(200):
            began = time.perf_counter()
            file.write(b"x" * 100)
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - began)
    return statistics.median(times) * 1e3


def show(observed: Measured, syncs: Mapping[str, Sequence[Sync]]) -> int:
    """Print the results, or the reason why there are none, and return the exit code."""
    majority = len(syncs) // 2 + 1
    early = unsynced(observed.puts, syncs, majority)
    if early or not observed.puts or len(observed.samples) < 2:
        print(
            f"NO RESULT: {len(early)} of {len(observed.puts)} puts were acknowledged before "
            f"{majority} stores could have synced them"
        )
        return 1
    rate = len(observed.puts) / observed.seconds
    latencies = sorted((put.acked_ns - put.sent_ns) / 1e6 for put in observed.puts)
    print(
        f"{rate:,.0f} puts/s over {observed.seconds:.1f} s (target 500), {observed.failed} failed"
    )
    print(f"  each acknowledged after syncs on at least {majority} of {len(syncs)} stores")
    print(
        f"  latency: median {latencies[len(latencies) // 2]:.1f} ms, p99 "
        f"{latencies[len(latencies) * 99 // 100]:.1f} ms"
    )
    first, last = observed.samples[0], observed.samples[-1]
    print("  store   syncs/s     entries/sync      median apply lag")
    for position, (store, each) in enumerate(syncs.items()):
        ends = [end for _, end in each]
        count = bisect_left(ends, observed.end_ns) - bisect_left(ends, observed.begin_ns)
        between = bisect_left(ends, last.at_ns) - bisect_left(ends, first.at_ns)
        entries = last.entries[store] - first.entries[store]
        lag = statistics.median(one.lags[position] for one in observed.samples)
        print(
            f"  {store:<8}{count / observed.seconds:>7.0f}{entries / max(1, between):>17.1f}"
            f"{lag:>12.0f} entries, {lag / rate * 1e3:.1f} ms"
        )
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(
        description="Measure raw put throughput on real processes."
    )
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument("--stores", type=int, default=5)
    parser.add_argument(
        "--store", help="directory for the stores' data (default: a temporary one)"
    )
    parser.add_argument(
        "--bug", action="append", default=[], help="enable this seeded minitikv bug"
    )
    arguments = parser.parse_args()
    spec = TestSpec(
        workload="register",
        nodes=tuple(f"n{number + 1}" for number in range(arguments.stores)),
        concurrency=arguments.clients,
        bugs=tuple(arguments.bug),
        options={"proxies": False, "route": "leader-cache", "op-timeout": 10.0},
    )
    with tempfile.TemporaryDirectory(dir=arguments.store, prefix="local-puts-") as name:
        directory = Path(name)
        library = build_library(directory)
        if library is None:
            print(
                "skipped: this benchmark needs a C compiler to build the library that "
                "counts syncs (on Debian: apt-get install gcc)"
            )
            return 0
        print(
            f"load average before: {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores; an "
            f"uncontended sync in {directory.parent} takes {idle_sync_ms(directory):.2f} ms"
        )
        logs = directory / "syncs"
        logs.mkdir()
        os.environ |= {"LD_PRELOAD": str(library), "SYNC_LOG_DIR": str(logs)}
        run_info = RunInfo(
            spec=spec,
            directory=str(directory / "run"),
            label=f"splitbrain-local-puts-{os.getpid()}",
            random=Random(spec.seed),
            journal=NullJournal(),
            events=lambda event: None,
        )
        test = resolve(spec, catalogs.builtin())
        observed = test.substrate.run(lambda: measure(spec, run_info, arguments.seconds))
        return show(observed, {node: read_syncs(logs / node) for node in spec.nodes})


if __name__ == "__main__":
    sys.exit(main())  # noqa: TID251 - this is a standalone script
