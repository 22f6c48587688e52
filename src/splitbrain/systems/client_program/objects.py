"""The sessions through which a client program tests locks, queues and counters."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any, Final

from splitbrain.contracts.workload import Taken
from splitbrain.errors import Definite
from splitbrain.systems.client_program.process import Connection
from splitbrain.systems.jsonlines import Ask, confirmed

_ABSENT, _MISMATCH = 20, 22
_DRAIN_S: Final = 4.0
"""A drain then reports what it has taken, before the harness would cancel it."""


class _Session:
    """The base class of the sessions.

    Args:
        prefix: prepended to every key.
        changed: collects the keys that must be deleted after the test.
    """

    def __init__(
        self, connection: Connection, ask: Ask, prefix: str, changed: set[str] | None = None
    ) -> None:
        self._connection = connection
        self._ask = ask
        self._prefix = prefix
        self._changed = set() if changed is None else changed

    async def _request(self, kind: str, name: str, **fields: Any) -> Mapping[str, Any]:
        self._changed.add(self._prefix + name)
        return await self._ask({"type": kind, "key": self._prefix + name, **fields})

    async def close(self) -> None:
        await self._connection.end()


def _raise_answer(reply: Mapping[str, Any], code: int, answer: str) -> None:
    """Raise the answer that a workload expects, if the reply is the error with this code."""
    if reply["type"] == "error" and reply.get("code") == code:
        raise Definite(answer)


class LockSession(_Session):
    async def acquire(self, name: str) -> None:
        await self._change("acquire", name, "lock-held")

    async def release(self, name: str) -> None:
        await self._change("release", name, "not-held")

    async def _change(self, kind: str, name: str, refusal: str) -> None:
        reply = await self._ask({"type": kind, "key": self._prefix + name})
        _raise_answer(reply, _MISMATCH, refusal)
        confirmed(kind, reply)


class QueueSession(_Session):
    async def enqueue(self, queue: str, element: Any) -> None:
        confirmed("enqueue", await self._request("enqueue", queue, value=element))

    async def dequeue(self, queue: str, **fields: Any) -> Any:
        reply = await self._request("dequeue", queue, **fields)
        _raise_answer(reply, _ABSENT, "empty")
        return confirmed("dequeue", reply, "value")["value"]

    async def drain(self, queue: str) -> list[Any]:
        """Dequeue until the queue is empty.

        An unknown outcome does not become ``Taken``, which would claim that its list is complete.
        """
        elements: list[Any] = []
        deadline_s = time.monotonic() + _DRAIN_S
        while time.monotonic() < deadline_s:
            try:
                elements.append(await self.dequeue(queue, drain=True))
            except Definite as failure:
                if failure.code == "empty":
                    return elements
                if not elements:
                    raise
                raise Taken("unfinished", elements, str(failure)) from None
        raise Taken("unfinished", elements)


class CounterSession(_Session):
    """Translates the ``add`` and ``read`` calls of the counter workloads."""

    async def call(self, kind: str, *reply_fields: str, delta: int = 0) -> Mapping[str, Any]:
        change = "decrement" if delta < 0 else "increment"
        requests = {"add": (change, {"delta": abs(delta)}), "read": ("read_counter", {})}
        kind, fields = requests[kind]
        return confirmed(kind, await self._request(kind, "counter", **fields), *reply_fields)
