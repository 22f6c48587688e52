"""A fixture for the tests that save and restore the data of a service."""

import asyncio
import contextlib
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

import splitbrain as sb
from splitbrain.env.random import Random
from splitbrain.errors import NotInstalled
from splitbrain.runner.catalog import builtin
from splitbrain.substrates.local.testbed import LocalSubstrate
from splitbrain.substrates.tools.private import private_path
from splitbrain.systems.stack.running import RunningStack
from splitbrain.systems.stack.saved_data import save_data
from splitbrain.systems.stack.system import StackSystem
from tests.runs import run_info


@pytest.fixture(name="with_service")
def with_service_fixture(tmp_path):
    """Start a stack with one service, and pass it to the coroutine function ``body``."""

    def call(system, body, nodes=1, **options):
        stack = sb.Stack({"db": sb.Service(system, nodes=nodes, options=options)})
        names = tuple(f"db-{number + 1}" for number in range(nodes))
        spec = sb.TestSpec(
            workload="register",
            system="stack",
            substrate="local",
            nodes=names,
            options={"ready-seconds": 300},
        )
        made = (builtin().systems[system] if isinstance(system, str) else system)()
        composite = StackSystem(stack, spec, lambda *_: made, dict)
        try:
            composite.validate(spec)
        except NotInstalled as error:
            pytest.skip(str(error))
        label = f"test-{os.getpid()}-{tmp_path.name}"
        info = run_info(spec, tmp_path, label=label, ports=composite.server.ports)
        substrate = LocalSubstrate()

        async def main():
            async with contextlib.AsyncExitStack() as cleanup:
                whole = await substrate.open(info)
                cleanup.push_async_callback(whole.close)
                started = RunningStack(
                    stack, composite, spec, whole, random=Random(1), pacer=None
                )
                cleanup.push_async_callback(started.stop)
                await asyncio.wait_for(started.ready(), 300)
                running, testbed = started.service("db")
                addresses = [node.address for node in testbed.nodes.values()]
                await body(
                    SimpleNamespace(
                        running=running,
                        testbed=testbed,
                        node=testbed.node("db-1"),
                        url=getattr(made, "connection_url", str)(addresses),
                        save=lambda: save_data(running, testbed),
                    )
                )
                assert not whole.crashes()

        substrate.run(main)
        assert not Path(private_path("data", label, holds_data=True)).exists()

    return call
