"""The ``queue`` workload on in-memory native queues, with and without bugs."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import compose
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Taken
from splitbrain.env.random import Random
from splitbrain.errors import Definite, Undetermined
from splitbrain.history.op import Op
from splitbrain.workloads.queue import QueueClient, queue
from tests.checkers.transactions.memory import pause
from tests.workloads.stage import run_workload


class Queues:
    """In-memory queues with an occasional ``bug``. Responses can be lost before the final phase."""

    orphans = ()
    unknown_chance = 0.1

    def __init__(self, seed: int, bug: str = "") -> None:
        self.stream = Random(seed).stream("queues")
        self.elements: dict[str, list[Any]] = {}
        self.bug = bug

    def open(self, node: str) -> Queues:
        return self

    def bugs(self, name: str) -> bool:
        return self.bug == name and self.stream.random() < 0.2

    def response_lost(self) -> bool:
        return self.stream.random() < self.unknown_chance

    async def enqueue(self, name: str, element: Any) -> None:
        await pause()
        if not self.bugs("forgets"):
            self.elements.setdefault(name, []).append(element)
        await pause()
        if self.response_lost():
            raise Undetermined("timeout")

    async def dequeue(self, name: str) -> Any:
        await pause()
        elements = self.elements.get(name, [])
        if not elements or self.bugs("hides"):
            raise Definite("empty")
        element = elements[-1] if self.bugs("overtakes") else elements[0]
        # The element stays in the queue, because it was not acknowledged.
        if self.response_lost():
            raise Taken("unacknowledged", [element])
        if not self.bugs("repeats"):
            elements.remove(element)
        await pause()
        return element

    async def drain(self, name: str) -> list[Any]:
        await pause()
        return self.elements.pop(name, [])


class Client(QueueClient):
    """Converts errors to completions, as a worker does."""

    async def open(self, node: str) -> Any:
        return Client(self._opener, await self._opener(node))

    async def invoke(self, op: Op) -> Op:
        try:
            return await super().invoke(op)
        except (Definite, Undetermined) as error:
            kind: Any = "fail" if isinstance(error, Definite) else "info"
            return msgspec.structs.replace(op, type=kind, error=str(error))


@pytest.mark.parametrize(
    ("promise", "bug", "kinds"),
    [
        ("", "", set()),
        ("", "forgets", {"lost-element"}),
        ("", "repeats", {"duplicate-element"}),
        ("", "overtakes", {"out-of-order"}),
        ("", "hides", set()),
        ("linearizable", "", set()),
        ("linearizable", "hides", {"not-linearizable"}),
        ("exactly-once", "overtakes", set()),
        ("at-least-once", "repeats", set()),
        ("at-least-once", "forgets", {"lost-element"}),
    ],
)
def test_native_queues_are_checked_against_their_declared_guarantee(
    promise: str, bug: str, kinds: set[str]
) -> None:
    spec = TestSpec(workload="queue", vocabulary="queue", level=promise)
    for seed in range(3):
        workload = msgspec.structs.replace(queue(spec), client=Client)
        database: Any = Queues(seed, bug)
        history = run_workload(workload, database, seed=seed, ops=400)
        result = compose(workload.checkers).check(history, {}, Budget(10))
        assert {anomaly.kind for anomaly in result.anomalies} == kinds, result.summary
        assert {op.f for op in history if op.type == "ok"} == set(workload.functions)


def test_the_first_queues_are_declared_during_setup() -> None:
    """A server might not sync the metadata of a new queue immediately."""
    names = []

    class Session:
        async def dequeue(self, name: str) -> Any:
            names.append(name)
            raise Definite("empty")

    async def opener(node: str) -> Any:
        return Session()

    async def prepare() -> None:
        spec = TestSpec(workload="queue", vocabulary="queue", options={"keys": 3})
        client = await queue(spec).client(opener).open("n1")
        await client.setup()

    asyncio.run(prepare())
    assert names == ["queue-0", "queue-1", "queue-2"]
