"""Slow, failing and full disks for programs without a control socket, with proofs of effect."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from typing import Any

import pytest

from splitbrain.contracts.test import Nemesis
from splitbrain.contracts.testbed import NodeCrash, Program, Testbed
from splitbrain.history.op import NEMESIS, Op
from splitbrain.substrates.lossy_disk.client import why_impossible
from tests.substrates.local.test_bare_programs import make_nemesis

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(why_impossible() is not None, reason=str(why_impossible())),
]

WRITER = """
cd "$1"
while true; do
    { echo more >> log && sync log; } 2> /dev/null || exit 3
    echo synced > "$2"
done
"""
"""A script that syncs each write, and exits with code 3 if that fails."""


async def start(testbed: Testbed) -> str:
    """Start the writer, and return the path of its progress file."""
    node = testbed.node("n1")
    progress = f"{node.config_dir}/progress"
    argv = ("sh", "-c", WRITER, "sh", node.data_dir, progress)
    await node.start(Program(name="writer", argv=argv))
    await wait_synced(progress)
    return progress


async def wait_synced(progress: str) -> None:
    """Wait until the writer completes another sync."""
    if os.path.exists(progress):  # noqa: ASYNC240 - a local test file
        os.remove(progress)
    while not os.path.exists(progress):  # noqa: ASYNC110, ASYNC240
        await asyncio.sleep(0.01)


async def proof(nemesis: Nemesis, verb: str, fault: str, **parameters: float) -> Any:
    value = {"id": "f", "fault": fault, "targets": ["n1"], "parameters": parameters}
    op = Op(process=NEMESIS, type="invoke", f=f"{verb}-{fault}", value=value)
    completion: Any = await nemesis.invoke(op)
    return next(iter(completion.value["proof"]), None)


def test_a_slow_disk_delays_the_syncs_of_any_program(local_case) -> None:
    local_case.nodes, local_case.disk_faults = ("n1",), True
    spec = local_case.run_info().spec

    async def body(testbed: Testbed) -> None:
        progress = await start(testbed)
        nemesis = make_nemesis(testbed, spec)
        await proof(nemesis, "start", "disk-slow", extra_ms=200.0)
        for _ in range(3):
            await wait_synced(progress)
        slow = await proof(nemesis, "stop", "disk-slow", extra_ms=200.0)
        assert slow["effective"] is True, slow

        await testbed.slow_disk("n1", 60_000)
        await asyncio.sleep(0.1)
        await testbed.node("n1").kill()
        assert (await testbed.node("n1").observe()).process == "absent"

    local_case.run(body, start=False)


@pytest.mark.parametrize(
    ("fault", "error"),
    [("disk-error", "Input/output error"), ("disk-full", "No space left on device")],
)
def test_a_crash_caused_by_a_disk_fault_records_the_disk_error(
    local_case, fault: str, error: str
) -> None:
    local_case.nodes, local_case.disk_faults = ("n1",), True
    spec = local_case.run_info().spec

    async def body(testbed: Testbed) -> None:
        progress = await start(testbed)
        nemesis = make_nemesis(testbed, spec)
        failed = await proof(nemesis, "start", fault)
        assert failed["effective"] is True
        assert error in failed["observed"]
        crashes: Sequence[NodeCrash] = ()
        while not crashes:
            await asyncio.sleep(0.01)
            crashes = testbed.crashes()
        (crash,) = crashes
        assert error in crash.disk_error
        assert crash.log == ()
        await proof(nemesis, "stop", fault)
        await wait_synced(progress)

    local_case.run(body, start=False)
