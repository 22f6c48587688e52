"""Measure the throughput that Redis and PostgreSQL lose to the clock mechanism, without any skew.

    python benchmarks/clocks.py

Each server is started as in a test, with and without clock faults enabled, and is then loaded by
its own benchmark program. The variants alternate, and the script prints the median of each. It
asserts nothing.
"""

from __future__ import annotations

import asyncio
import os
import re
import statistics
import subprocess
import tempfile

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import NullJournal, RunInfo
from splitbrain.env.random import Random
from splitbrain.substrates.clocks.client import problems_here
from splitbrain.substrates.local import LocalSubstrate
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.systems.lifecycle import start_system
from splitbrain.systems.postgres.system import PostgresSystem
from splitbrain.systems.redis.system import RedisSystem

ROUNDS = 5
LOADS = {
    "Redis, SET": (
        RedisSystem,
        "redis-benchmark -t set -n 200000 -c 10 --csv",
        r'"SET","([\d.]+)',
    ),
    "Redis, pipelined GET": (
        RedisSystem,
        "redis-benchmark -t get -n 2000000 -c 10 -P 16 --csv",
        r'"GET","([\d.]+)',
    ),
    "PostgreSQL, read-only": (PostgresSystem, "pgbench -S -c 10 -T 4", r"tps = ([\d.]+)"),
    "PostgreSQL, updates": (PostgresSystem, "pgbench -N -c 10 -T 4", r"tps = ([\d.]+)"),
}


def load(system: RedisSystem | PostgresSystem, address: str, command: str) -> str:
    host, port = address.split(":")
    name, *arguments = command.split()
    argv = [find_program(name), "-h", host, "-p", port]
    environment = {**os.environ, **system.driver.login}
    if name == "pgbench":
        subprocess.run([*argv, "-i"], env=environment, check=True, capture_output=True)
    else:
        argv += ["-a", system.driver.login["REDISCLI_AUTH"]]
    return subprocess.check_output(
        [*argv, *arguments], env=environment, text=True, stderr=subprocess.DEVNULL
    )


async def per_second(name: str, *, clock_faults: bool) -> float:
    kind, command, pattern = LOADS[name]
    system = kind()
    spec = TestSpec(workload="register", system=system.name, substrate="local", nodes=("n1",))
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
            clock_faults=clock_faults,
        )
        testbed = await LocalSubstrate().open(run)
        try:
            running = await start_system(system, spec, testbed, run.random, None)
            await running.ready()
            output = await asyncio.to_thread(
                load, system, testbed.client_address("n1"), command
            )
            await running.stop()
        finally:
            await testbed.close()
    return float(re.search(pattern, output)[1])


def main() -> None:
    if problem := problems_here()["vdso"]:
        print(f"skipped: {problem}")
        return
    print(f"{'':22} {'plain 1/s':>10} {'patched 1/s':>12} {'loss':>6}  range of plain")
    for name, (_, command, _) in LOADS.items():
        if find_program(command.split()[0]) is None:
            print(f"{name}: skipped, because {command.split()[0]} is not installed")
            continue
        rounds = [
            [asyncio.run(per_second(name, clock_faults=each)) for each in (False, True)]
            for _ in range(ROUNDS)
        ]
        plain, patched = zip(*rounds, strict=True)
        without, with_patch = statistics.median(plain), statistics.median(patched)
        print(
            f"{name:22} {without:10.0f} {with_patch:12.0f} {1 - with_patch / without:6.1%}  "
            f"{min(plain):.0f} to {max(plain):.0f}"
        )


if __name__ == "__main__":
    main()
