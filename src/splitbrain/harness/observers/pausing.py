"""Pauses nodes outside the history, for the experiments at the end of a run."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Sequence
from contextlib import asynccontextmanager

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Node
from splitbrain.errors import HarnessError


def strikes_nodes(spec: TestSpec) -> bool:
    """Whether a test has faults for real nodes, as opposed to only its clients."""
    has_faults = spec.sequences or set(spec.fault_names) - {*spec.client_faults, "all"}
    return bool(has_faults) and spec.controls_servers and not spec.is_simulated


@asynccontextmanager
async def paused(nodes: Sequence[Node]) -> AsyncIterator[None]:
    try:
        await all_or_raise([_pause(node) for node in nodes])
        yield
    finally:
        await asyncio.shield(all_or_raise([node.resume() for node in nodes]))


async def _pause(node: Node) -> None:
    await node.pause()
    if (await node.observe()).process == "running":
        raise HarnessError(f"{node.name} could not be paused")


async def all_or_raise(calls: Sequence[Awaitable[None]]) -> None:
    for result in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
