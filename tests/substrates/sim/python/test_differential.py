"""Runs the programs in ``scenarios`` on Linux and in a simulated node, and compares their output."""

from __future__ import annotations

import asyncio
import importlib.util
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from splitbrain.contracts.testbed import Program
from tests.substrates.sim.python.programs import finish, simulate

pytestmark = pytest.mark.processes

SCENARIOS = Path(__file__).parent / "scenarios"
LIBRARIES = {
    "http_server": (),
    "socket_server": (),
    "aiohttp": ("aiohttp",),
    "uvicorn_starlette_httpx": ("uvicorn", "starlette"),
    "websockets": ("websockets",),
}
PROGRAMS = (
    "tcp_calls",
    "udp_calls",
    "local_calls",
    "thread_calls",
    "time_calls",
    "file_calls",
    "sqlite_calls",
)


def on_linux(program: str, *arguments: str) -> list[str]:
    with tempfile.TemporaryDirectory() as directory:
        return subprocess.run(
            [sys.executable, SCENARIOS / f"{program}.py", *arguments],
            env={**os.environ, "SCENARIO_DIRECTORY": directory},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=600,
            check=True,
        ).stdout.splitlines()


def simulated_log(program: str, *arguments: str, seed: int = 1) -> list[str]:
    """Return the program's output, with the virtual time at the start of each line."""

    async def test(testbed):
        node = testbed.node("n1")
        argv = ("python", str(SCENARIOS / f"{program}.py"), *arguments)
        environment = {"SCENARIO_DIRECTORY": node.data_dir}
        await node.start(Program(name=program, argv=argv, environment=environment))
        await asyncio.wait_for(finish(node), 600)
        return list(await node.log_tail(2000))[1:]

    return simulate(test, seed=seed, disk_faults=True)


def assert_same(expected: list[str], log: list[str]) -> None:
    assert expected
    assert not [line for line in expected if "CRASHED" in line]
    simulated = [line.split(maxsplit=1)[1] for line in log]
    for line, expected_line in zip(simulated, expected, strict=False):
        assert line.split(" | ") == expected_line.split(" | "), expected_line.partition(":")[0]
    assert simulated == expected


@pytest.mark.parametrize("seeds", [1, pytest.param(5, marks=pytest.mark.deep)])
@pytest.mark.parametrize("program", PROGRAMS)
def test_calls_have_the_same_results_as_on_linux(program, seeds):
    expected = on_linux(program)
    for seed in range(seeds):
        assert_same(expected, simulated_log(program, seed=seed))


@pytest.mark.parametrize(
    ("first", "count"),
    [(0, 40), pytest.param(1000, 1000, marks=pytest.mark.deep)],
)
def test_random_socket_calls_have_the_same_results_as_on_linux(first, count):
    command = "random_calls", str(first), str(count)
    assert_same(on_linux(*command), simulated_log(*command))


@pytest.mark.parametrize(
    "name",
    [pytest.param(it, marks=[pytest.mark.deep] * bool(LIBRARIES[it])) for it in LIBRARIES],
)
def test_library_runs_as_on_linux_and_deterministically(name):
    for package in LIBRARIES[name]:
        if importlib.util.find_spec(package) is None:
            pytest.skip(f"the optional package {package} is missing")
    log = simulated_log("libraries", name)
    assert_same(on_linux("libraries", name), log)
    assert simulated_log("libraries", name) == log
