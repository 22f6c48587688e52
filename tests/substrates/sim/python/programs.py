"""Runs Python source text on simulated nodes."""

import asyncio
import textwrap

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Program
from splitbrain.substrates.sim import SimSubstrate
from tests.runs import run_info
from tests.substrates.sim.sim_toys import DEFAULTS


def simulate(test, *, nodes=("n1",), seed=1, options=None, **settings):
    """Return the result of ``await test(testbed)``. ``settings`` are fields of ``RunInfo``."""
    spec = TestSpec(
        workload="kv",
        nodes=nodes,
        seed=seed,
        options=DEFAULTS | (options or {}),
    )
    run = msgspec.structs.replace(run_info(spec), python_programs=True, **settings)
    substrate = SimSubstrate()

    async def main():
        testbed = await substrate.open(run)
        try:
            return await test(testbed)
        finally:
            await testbed.close()

    return substrate.run(main)


async def start(node, source, *arguments):
    """Start ``source`` as main.py. Its working directory contains the data directory, ``data``."""
    argv = ("python3", f"{node.config_dir}/main.py", *arguments)
    files = {"main.py": textwrap.dedent(source).lstrip("\n").encode()}
    await node.start(Program(name="main", argv=argv, files=files))


async def output(node):
    """Return the lines that the node's program has printed."""
    lines = [line.lstrip().partition(" ")[2] for line in await node.log_tail(2000)]
    return [line for line in lines if not line.startswith("-- start")]


async def finish(node):
    """Wait until the node's program has exited, and return its output."""
    while node.state().status == "running":  # noqa: ASYNC110
        await asyncio.sleep(0.5)
    return await output(node)


def run_program(source, *arguments, **settings):
    """Run a program on one node until it exits, and return its output."""

    async def test(testbed):
        await start(testbed.node("n1"), source, *arguments)
        return await finish(testbed.node("n1"))

    return simulate(test, **settings)
