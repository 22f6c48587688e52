"""An edge proxy, which connects a core and a queue to a simulated or real cluster.

``run`` delivers writes until it is canceled, while the device reads and writes concurrently. The
proxy reports each *step* of a write, so that a test can kill the process at that point.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from splitbrain.cluster.edge.core import Action, Answer, Batch, EdgeCore, Reading, Write
from splitbrain.cluster.edge.queue import Queue, origin_of
from splitbrain.env import Pacer
from splitbrain.errors import Definite

Exchange = Callable[[Batch], Awaitable[Answer]]
"""Delivers a batch to the cluster in one transaction. Any exception causes a retry."""

STEPS: Final = ("write-asked", "write-queued", "before-send", "after-send", "after-forget")
"""The steps of a write, in order. The write is acknowledged after the second step."""

_READ_ATTEMPTS_MAX: Final = 3


class EdgeOptions(msgspec.Struct, frozen=True, kw_only=True):
    """A proxy's limits and intervals.

    Attributes:
        max_age_s: the maximum age of a value that is returned to the device.
        waiting_max: the maximum number of pending writes.
        pause_s: the delay between batches. A longer delay produces larger batches.
        retry_s: the maximum delay between attempts while the link is down.
    """

    max_age_s: float = 60.0
    waiting_max: int = 100_000
    pause_s: float = 0.0
    retry_s: float = 5.0


class EdgeStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a proxy.

    Attributes:
        linked: whether the last attempt to reach the cluster succeeded.
        waiting: the number of writes whose delivery has not been confirmed.
        last: the number of the newest write.
        damage: describes any corruption in the queue file. A damaged queue accepts no writes until
            it is replaced.
        problem: why the last attempt failed.
    """

    linked: bool
    waiting: int
    last: int
    identity: str
    damage: str = ""
    problem: str = ""


class EdgeProxy:
    """An edge proxy. After a crash, a new instance resumes from the same queue.

    Args:
        pacer: the clock that measures the age of cached values.
        new_identity: generates a unique name for a queue or process.
        log: called with messages for the operator.
        reached: called at each step in ``STEPS``.
    """

    def __init__(
        self,
        queue: Queue,
        exchange: Exchange,
        pacer: Pacer,
        new_identity: Callable[[], str],
        *,
        options: EdgeOptions = EdgeOptions(),  # noqa: B008 - frozen
        log: Callable[[str], None] = lambda _: None,
        reached: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._queue = queue
        self._exchange = exchange
        self._pacer = pacer
        self._new_identity = new_identity
        self._options = options
        self._log = log
        self._reached = reached
        self._linked, self._problem = False, ""
        self._has_work, self._attempt_done = asyncio.Event(), asyncio.Event()
        content = queue.read()
        self._damage = content.damage
        self._identity = content.identity or new_identity()
        self._process_name = new_identity()
        self._core = EdgeCore(
            content.last,
            content.writes,
            max_age_ns=round(options.max_age_s * 1e9),
        )
        if self._damage:
            log(
                f"the proxy's write queue is damaged: {self._damage}. New writes are rejected "
                f"until the {len(content.writes)} undamaged writes have been delivered to the "
                "cluster"
            )
            self._replace_if_delivered()
        elif not content.identity:
            queue.begin(self._identity, 0)
            log("no queue was found, so a new one was created")

    def status(self) -> EdgeStatus:
        return EdgeStatus(
            linked=self._linked,
            waiting=self._core.pending_count,
            last=self._core.last_number,
            identity=self._identity,
            damage=self._damage,
            problem=self._problem,
        )

    def write(self, action: Action, key: str, value: bytes = b"", *, number: int = 0) -> int:
        """Accept a write, and return its number once it is on disk.

        Args:
            value: the value to put or append.
            number: an optional number chosen by the device, which must be greater than that of its
                previous write. Repeating a write with the same number is acknowledged but has no
                further effect. A device can therefore retry each write until it is acknowledged
                before sending the next.

        Raises:
            Definite: the write was rejected with ``stale-number``, ``queue-full``, ``queue-failed``
                or ``queue-damaged``.
        """
        self._reached("write-asked")
        last_number = self._core.last_number
        origin = origin_of(self._identity, self._process_name)
        write = Write(number or last_number + 1, action, key, value, origin)
        if write.number <= last_number:
            if self._queue.has_receipt(write):
                return number
            raise Definite(
                "stale-number",
                f"write number {number} was rejected because it is not greater than "
                f"{last_number}, the last sequence number used. Give a new write a higher "
                "number. Only a retry of a recent write can reuse its number",
            )
        if self._damage:
            raise Definite("queue-damaged", self._damage)
        if self._core.pending_count >= self._options.waiting_max:
            raise Definite(
                "queue-full",
                f"the proxy's queue is full: {self._core.pending_count} writes are already "
                "waiting for delivery to the cluster",
            )
        self._queue.add(write, with_receipt=bool(number))
        self._reached("write-queued")
        self._core.add(write)
        self._has_work.set()
        return write.number

    async def read(self, key: str) -> Reading:
        """Return the value and its age, from the cache if possible and otherwise from the cluster.

        Raises:
            Definite: ``no-link``, if the cache has no recent value and the cluster is unreachable.
        """
        for _ in range(_READ_ATTEMPTS_MAX):
            reading = self._core.read(key, self._pacer.monotonic_ns())
            if reading is not None:
                return reading
            self._has_work.set()
            if self._problem:
                break
            await self._attempt_done.wait()
        raise Definite("no-link", self._problem)

    async def wait_delivered(self, number: int) -> None:
        """Wait until all writes up to this number have been delivered."""
        while self._core.is_pending(number):
            await self._attempt_done.wait()

    async def run(self) -> None:
        """Deliver pending writes and refresh the cache until canceled."""
        retry_s = initial_retry_s = min(0.1, self._options.retry_s)
        while True:
            batch = self._core.next_batch()
            if batch is None:
                self._has_work.clear()
                await self._has_work.wait()
                continue
            self._reached("before-send")
            started_ns = self._pacer.monotonic_ns()
            try:
                answer = await self._exchange(batch)
            except Exception as error:  # noqa: BLE001 - a retry is always safe
                self._linked, self._problem = False, f"{type(error).__name__}: {error}"
                pause_s, retry_s = retry_s, min(2 * retry_s, self._options.retry_s)
            else:
                self._reached("after-send")
                self._on_answer(batch, answer, started_ns)
                self._reached("after-forget")
                self._linked, self._problem = True, ""
                pause_s, retry_s = self._options.pause_s, initial_retry_s
            attempt_done, self._attempt_done = self._attempt_done, asyncio.Event()
            attempt_done.set()
            if pause_s:
                await self._pacer.sleep(pause_s)

    def _on_answer(self, batch: Batch, answer: Answer, started_ns: int) -> None:
        self._core.on_answer(batch, answer, started_ns)
        if self._damage:
            self._replace_if_delivered()
        else:
            self._queue.forget(answer.number)

    def _replace_if_delivered(self) -> None:
        """Replace the damaged queue once all of its readable writes have been delivered."""
        if self._core.pending_count:
            return
        damaged_path = self._queue.set_aside()
        self._identity = self._new_identity()
        self._queue.begin(self._identity, self._core.last_number)
        self._damage = ""
        self._log(f"created a new queue and moved the damaged one to {damaged_path}")
