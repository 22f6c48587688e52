"""The ``queue`` workload, which enqueues and dequeues elements and finally drains the queues.

If the system has native queues, they are used and checked against the guarantee that the system
declares. Otherwise, FIFO queues are built from transactions, with one key each for the head, the
tail and every element.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

import msgspec

from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.model import Action
from splitbrain.checkers.linearizable.objects.queues import FifoQueue
from splitbrain.checkers.scope import splits_by_key
from splitbrain.checkers.verdict import Checker
from splitbrain.checkers.workloads.queue import TAKEN, QueueChecker, checker_of_promise
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Queues, Taken, Txn, Workload
from splitbrain.env.random import Stream
from splitbrain.errors import Definite, HarnessError
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.workloads.clients import SessionClient
from splitbrain.workloads.txn_client import (
    Guarantee,
    TxnWorkloadOptions,
    read,
    steps,
    transactional,
)
from splitbrain.workloads.txn_keys import TxnWindow, final_by_key, sliding_txns
from splitbrain.workloads.witness_keys import with_witness_keys, write_and_read


class QueueOptions(TxnWorkloadOptions, TxnWindow):
    keys = 4
    key_life = 100


OPTIONS = QueueOptions.declarations()

_SYSTEM_QUEUE_LIFE = 1000
"""Native queues are retired less often, because declaring one costs more than using it."""


_FUNCTIONS = ("enqueue", "dequeue", "drain")


_PREPARED_MAX = 16


class QueueClient(SessionClient):
    """Maps each operation to one call on a ``Queues`` session.

    Args:
        queues: the number of queues in use when the test begins.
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
        """Declare the first queues in advance, as they would already exist in production.

        A server might not sync a new queue's metadata immediately, so a power loss could delete the
        queue.
        """
        for number in range(min(self._queues, _PREPARED_MAX)):
            # The first operation of the test reports any problem
            with contextlib.suppress(Exception):
                await self._session.dequeue(f"queue-{number}")

    async def invoke(self, op: Op) -> Op:
        """Run the operation. ``ext`` lists any elements that were delivered but not acknowledged."""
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
        raise HarnessError(
            f"unknown queue operation {op.f!r}: expected enqueue, dequeue or drain"
        )


class _Queue:
    """A queue as seen from inside one transaction."""

    def __init__(self, txn: Txn, key: int, *, locking: bool) -> None:
        self._txn = txn
        self._name = f"queue-{key:08d}"
        self._locking = locking

    async def put(self, element: Any) -> None:
        tail = await self._position("tail")
        await self._txn.put(self._element_key(tail), element)
        await self._txn.put(f"{self._name}-tail", tail + 1)

    async def take(self) -> Any:
        head = await self._position("head")
        element = await read(self._txn, self._element_key(head), locking=self._locking)
        if element is None:
            raise Definite("empty")
        await self._txn.delete(self._element_key(head))
        await self._txn.put(f"{self._name}-head", head + 1)
        return element

    async def drain(self) -> list[Any]:
        head, tail = await self._position("head"), await self._position("tail")
        elements = []
        for position in range(head, tail):
            elements.append(
                await read(self._txn, self._element_key(position), locking=self._locking)
            )
            await self._txn.delete(self._element_key(position))
        if (
            tail
        ):  # the witness drains an unused queue, and its transactions are not in the history
            await self._txn.put(f"{self._name}-head", tail)
        return elements

    async def _position(self, end: str) -> int:
        position = await read(self._txn, f"{self._name}-{end}", locking=self._locking, kind=int)
        return int(position or 0)

    def _element_key(self, position: int) -> str:
        return f"{self._name}-{position:08d}"


class UndrainedQueue(FifoQueue):
    """Models a queue up to its first drain. Drains are not atomic, so ``QueueChecker`` checks them."""

    @splits_by_key
    def split(self, history: History) -> Mapping[Any, History]:
        """Treat each key as a separate queue."""
        queues = {}
        for key, operations in history.filter(lambda op: op.f in _FUNCTIONS).by_key().items():
            drains = (index for index, op in enumerate(operations) if op.f == "drain")
            queues[key] = operations[: next(drains, len(operations))]
        return queues


class TransactionalQueue(UndrainedQueue):
    """A queue model in which a failed dequeue does not prove that the queue was empty.

    The transaction of that dequeue was rolled back, so it may have read a mixture of states after
    losing its locks.
    """

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Ignore failed operations."""
        has_failed = completion is not None and completion.type == "fail"
        return None if has_failed else super().action(invoke, completion)


def _draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
    if stream.random() < 0.5:
        return "dequeue", stream.choice(keys), None, unique
    return "enqueue", stream.choice(keys), unique, unique + 1


def queue(spec: TestSpec) -> Workload:
    """Queues must not lose, duplicate or reorder elements (requires queues or transactions).

    Clients enqueue unique elements and dequeue them, and all queues are drained at the end. If the
    system has its own queues, they are checked against the guarantee that the system declares,
    which may allow duplicates or reordering. If it has none, the workload implements first-in,
    first-out queues with transactions.
    """
    if spec.vocabulary == "queue":
        checkers: dict[str, Checker] = {"queue": checker_of_promise(spec.level or "fifo")}
        if spec.level == "linearizable":
            checkers["model"] = LinearizableChecker(UndrainedQueue())
        window = QueueOptions.of(spec, key_life=_SYSTEM_QUEUE_LIFE)
        workload = Workload(
            name="queue",
            vocabulary="queue",
            generator=sliding_txns(_draw, window),
            final_generator=final_by_key("drain", 0),
            final_reads="any-node",
            client=partial(QueueClient, queues=window.keys),
            checkers=checkers,
            functions=_FUNCTIONS,
            client_state=ClientState.STATEFUL,
            answers=frozenset({"empty"}),
        )
        return _with_witness_queue(workload, spec)
    options, guarantee = QueueOptions.of(spec), Guarantee.of(spec)
    guarantee.reject_lost_updates("queue")

    async def enqueue(txn: Txn, op: Op, locking: bool) -> Any:
        await _Queue(txn, op.key, locking=locking).put(op.value)
        return op.value

    async def dequeue(txn: Txn, op: Op, locking: bool) -> Any:
        return await _Queue(txn, op.key, locking=locking).take()

    async def drain(txn: Txn, op: Op, locking: bool) -> Any:
        return await _Queue(txn, op.key, locking=locking).drain()

    in_time = guarantee.reads_are_current
    checkers = {"queue": QueueChecker(in_time=in_time, trusts_empty=in_time)}
    if in_time:
        checkers["model"] = LinearizableChecker(TransactionalQueue())
    workload = transactional(
        "queue",
        steps(options, enqueue=enqueue, dequeue=dequeue, drain=drain),
        spec=spec,
        generator=sliding_txns(_draw, options),
        final_generator=final_by_key("drain", len(spec.nodes)),
        functions=_FUNCTIONS,
        client_state=ClientState.STATEFUL,
        checkers=checkers,
        answers={"empty"},
    )
    return _with_witness_queue(workload, spec)


def _with_witness_queue(workload: Workload, spec: TestSpec) -> Workload:
    """Keep an element in a separate queue, because the others may be empty when data is lost."""
    operations = write_and_read("enqueue", 1, [1], read="drain")
    return with_witness_keys(workload, spec, operations, reads_consume=True)


WORKLOADS = {"queue": queue}
