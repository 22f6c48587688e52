"""Measure the client's CPU time per operation, beside pgbench and redis-benchmark.

    python benchmarks/client_cpu.py [--seconds 4] [--rounds 3] [postgres] [redis]

Each server is started as in a test. It is then loaded in turn by its own benchmark program, and by
splitbrain through ``--endpoints`` with ``--rate 0``. Both use ten connections, 1,000 keys and the
same mix of statements. splitbrain's figure covers the main phase, which includes generating the
operations and writing the history, but not checking it. The script prints the median of the rounds,
and asserts nothing.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import resource
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import splitbrain
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import NullJournal, RunInfo
from splitbrain.env.random import Random
from splitbrain.substrates.local import LocalSubstrate
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.systems.lifecycle import start_system
from splitbrain.systems.postgres.launch import USER
from splitbrain.systems.postgres.system import PostgresSystem
from splitbrain.systems.redis.system import RedisSystem

CLIENTS = 10
KEYS = 1000
PEERS = {"postgres": "pgbench", "redis": "redis-benchmark"}
TABLE = (
    'DROP TABLE IF EXISTS kv; CREATE TABLE kv (k text COLLATE "C" PRIMARY KEY, v text NOT NULL)'
)
STEP = rf"""
\set k random(1, {KEYS})
\if random(0, 1) = 0
SELECT v FROM kv WHERE k = :k;
\else
INSERT INTO kv AS list (k, v) VALUES (:k, '[1]') ON CONFLICT (k)
DO UPDATE SET v = substr(list.v, 1, length(list.v) - 1) || ',1]';
\endif
"""
"""A read or an append. A transaction of the ``append`` workload has one to four of them."""


class Sample(NamedTuple):
    """The totals of a load, or a reading of the counters during one."""

    operations: int
    cpu_s: float
    wall_s: float


def timed(operations: int, *argv: object) -> Sample:
    """Run a program that performs this many operations."""
    before, start_s = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic()
    subprocess.run([str(each) for each in argv], check=True, capture_output=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return Sample(operations, cpu_s, time.monotonic() - start_s)


def pgbench(url: str, seconds: float, directory: Path) -> Sample:
    subprocess.run([find_program("psql"), url, "-c", TABLE], check=True, capture_output=True)
    scripts = []
    for length in range(1, 5):
        path = directory / f"{length}.sql"
        path.write_text(f"BEGIN ISOLATION LEVEL SERIALIZABLE;{STEP * length}COMMIT;\n")
        scripts += ["-f", path]
    each = round(200 * seconds)
    return timed(
        CLIENTS * each,
        *(find_program("pgbench"), "-n", "-M", "extended", "-c", CLIENTS, "-t", each),
        *(*scripts, url),
    )


def redis_benchmark(address: str, seconds: float) -> Sample:
    host, port = address.split(":")
    each = round(10_000 * seconds)
    return timed(
        2 * each,
        *(find_program("redis-benchmark"), "-h", host, "-p", port, "-t", "get,set"),
        *("-a", os.environ["REDISCLI_AUTH"], "-c", CLIENTS, "-r", KEYS, "-n", each),
    )


def harness(system: str, workload: str, url: str, seconds: float, directory: Path) -> Sample:
    readings = []

    def read_counters(progress: splitbrain.Progress) -> None:
        if progress.phase == "main":
            readings.append(Sample(progress.ops, time.process_time(), time.monotonic()))

    splitbrain.run(
        workload,
        system=system,
        endpoints=url,
        rate=0,
        concurrency=CLIENTS,
        time_limit=seconds,
        options={"keys": KEYS},
        results_dir=directory / "results",
        progress=read_counters,
    )
    return Sample(
        *(last - first for first, last in zip(readings[0], readings[-1], strict=True))
    )


def one_round(name: str, address: str, seconds: float, directory: Path) -> dict[str, Sample]:
    if name == "postgres":
        url = f"postgresql://{USER}@{address}/postgres"
        return {
            "pgbench": pgbench(url, seconds, directory),
            "splitbrain append": harness(name, "append", url, seconds, directory),
        }
    return {
        "redis-benchmark": redis_benchmark(address, seconds),
        "splitbrain register": harness(
            name, "register", f"redis://{address}", seconds, directory
        ),
    }


async def measure(name: str, seconds: float, rounds: int) -> list[dict[str, Sample]]:
    system = PostgresSystem() if name == "postgres" else RedisSystem()
    spec = TestSpec(workload="register", system=name, substrate="local", nodes=("n1",))
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)  # as root, PostgreSQL runs as another user
        run = RunInfo(
            spec=spec,
            directory=directory,
            label=f"benchmark-{os.getpid()}",
            random=Random(1),
            journal=NullJournal(),
            events=lambda _: None,
            ports=system.server.ports,
        )
        testbed = await LocalSubstrate().open(run)
        try:
            running = await start_system(system, spec, testbed, run.random, None)
            await running.ready()
            os.environ.update(system.driver.login)
            address = testbed.client_address("n1")
            samples = [
                await asyncio.to_thread(one_round, name, address, seconds, Path(directory))
                for _ in range(rounds)
            ]
            await running.stop()
        finally:
            await testbed.close()
    return samples


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("systems", nargs="*", metavar="SYSTEM", help=" or ".join(PEERS))
    parser.add_argument("--seconds", type=float, default=4)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    if unknown := set(arguments.systems) - PEERS.keys():
        parser.error(f"unknown system {unknown.pop()!r}: expected {' or '.join(PEERS)}")
    if arguments.seconds < 1 or arguments.rounds < 1:
        parser.error("--seconds and --rounds must be at least 1")
    print(f"{'':30} {'CPU ms each':>11} {'per second':>11}  range of CPU ms")
    for name in arguments.systems or PEERS:
        if find_program(PEERS[name]) is None:
            print(f"{name}: skipped, because {PEERS[name]} is not installed")
            continue
        rounds = asyncio.run(measure(name, arguments.seconds, arguments.rounds))
        for client in rounds[0]:
            samples = [each[client] for each in rounds]
            cpu_ms = [1000 * each.cpu_s / each.operations for each in samples]
            rate = statistics.median(each.operations / each.wall_s for each in samples)
            print(
                f"{name + ', ' + client:30} {statistics.median(cpu_ms):11.3f} {rate:11.0f}  "
                f"{min(cpu_ms):.3f} to {max(cpu_ms):.3f}"
            )


if __name__ == "__main__":
    main()
