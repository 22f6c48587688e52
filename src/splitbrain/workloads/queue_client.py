"""The adapter from a workload's operations to the vocabulary ``queue``."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from splitbrain.checkers.queue import TAKEN
from splitbrain.contracts.workload import Queues, Taken
from splitbrain.errors import HarnessError
from splitbrain.history.op import Op
from splitbrain.workloads.clients import SessionClient

_PREPARED_MAX = 16


class QueueClient(SessionClient):
    """Each operation is one call of a session.

    Args:
        queues: how many queues are in use when the test begins.
    """

    def __init__(
        self,
        opener: Callable[[str], Awaitable[Any]],
        session: Any = None,
        *,
        queues: int = 0,
    ) -> None:
        super().__init__(opener, session)
        self._queues = queues

    async def setup(self) -> None:
        """Declare the first queues, as they would exist in production.

        Servers may not sync the metadata of a new queue at once, so a loss of power may remove it.
        """
        for number in range(min(self._queues, _PREPARED_MAX)):
            with contextlib.suppress(
                Exception
            ):  # the first operation of the test will report it
                await self._session.dequeue(f"queue-{number}")

    async def invoke(self, op: Op) -> Op:
        """Do the operation; ``ext`` has elements that were delivered and not acknowledged."""
        try:
            return await super().invoke(op)
        except Taken as error:
            ext = {TAKEN: list(error.elements)}
            return msgspec.structs.replace(op, type="info", error=str(error), ext=ext)

    async def _do(self, session: Queues, op: Op) -> Any:
        queue = f"queue-{op.key}"
        if op.f == "enqueue":
            await session.enqueue(queue, op.value)
            return op.value
        if op.f == "dequeue":
            return await session.dequeue(queue)
        if op.f == "drain":
            return await session.drain(queue)
        raise HarnessError(f"a queue has no operation {op.f!r}")
