"""An edge proxy: its core, its queue and its cluster, in simulation or on a real device.

``run`` delivers writes until it is cancelled.  Meanwhile the device's program writes and reads.  Each
*step* is reported, so that a test can kill the process there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from splitbrain.cluster.edge.core import Action, Answer, Batch, EdgeCore, Reading, Write
from splitbrain.cluster.edge.queue import Queue
from splitbrain.env import Pacer
from splitbrain.errors import Definite

Exchange = Callable[[Batch], Awaitable[Answer]]
"""Delivers a batch to the cluster, in one transaction.  After any exception the batch is sent again."""

STEPS: Final = ("write-asked", "write-queued", "before-send", "after-send", "after-forget")
"""The steps of a write, in order; it is acknowledged after the second one."""

_TRIES_MAX: Final = 3


class EdgeOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Limits and times of a proxy.

    Attributes:
        max_age_s: older values are not returned to the device.
        waiting_max: maximum number of pending writes.
        pause_s: pause between two batches, so that each has more writes.
        retry_s: longest pause between two attempts while the link is down.
    """

    max_age_s: float = 60.0
    waiting_max: int = 100_000
    pause_s: float = 0.0
    retry_s: float = 5.0


class EdgeStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a proxy.

    Attributes:
        linked: the last attempt to reach the cluster succeeded.
        waiting: number of writes that the cluster does not have yet, as far as the proxy knows.
        last: the number of the newest write.
        damage: what is wrong with the queue file; it takes no new writes until it is replaced.
        problem: why the last attempt failed.
    """

    linked: bool
    waiting: int
    last: int
    identity: str
    damage: str = ""
    problem: str = ""


class EdgeProxy:
    """One proxy.  After a crash, a new one continues with the same queue.

    Args:
        pacer: the clock for the ages of values.
        new_identity: makes a name that no other queue or process has.
        log: called with messages for the operator.
        reached: called at each of ``STEPS``.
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
        identity = content.identity or new_identity()
        self._core = EdgeCore(
            identity,
            new_identity(),
            content.last,
            content.writes,
            max_age_ns=round(options.max_age_s * 1e9),
        )
        if self._damage:
            log(
                f"the queue is damaged: {self._damage}; {len(content.writes)} of its writes are "
                "whole and will be delivered, and until then there are no new ones"
            )
            self._replace_if_delivered()
        elif not content.identity:
            queue.begin(identity, 0)
            log("there was no queue; a new one begins")

    def status(self) -> EdgeStatus:
        return EdgeStatus(
            linked=self._linked,
            waiting=self._core.pending_count,
            last=self._core.last_number,
            identity=self._core.identity,
            damage=self._damage,
            problem=self._problem,
        )

    def write(self, action: Action, key: str, value: bytes = b"", *, number: int = 0) -> int:
        """Accept a write, and return its number once it is on disk.

        Args:
            value: the value to put or append.
            number: a number that the device chooses, greater than that of its previous write.  The same
                write with the same number is acknowledged again, and has no second effect.  So a device
                can repeat a write until it is acknowledged, and only then send the next one.

        Raises:
            Definite: ``stale-number``, ``queue-full``, ``queue-failed``, ``queue-damaged``: the write
                is rejected.
        """
        self._reached("write-asked")
        last_number = self._core.last_number
        write = Write(number or last_number + 1, action, key, value)
        if write.number <= last_number:
            if self._queue.has_receipt(write):
                return number
            raise Definite(
                "stale-number",
                f"number {number} is not above the last one, {last_number}, and this is not a retry "
                f"of a recent write; give a new write a number above {last_number}",
            )
        if self._damage:
            raise Definite("queue-damaged", self._damage)
        if self._core.pending_count >= self._options.waiting_max:
            raise Definite("queue-full", f"{self._core.pending_count} writes wait for a link")
        self._queue.add(self._core.identity, write, with_receipt=bool(number))
        self._reached("write-queued")
        self._core.add(write)
        self._has_work.set()
        return write.number

    async def read(self, key: str) -> Reading:
        """The value and its age, from the cache or else from the cluster.

        Raises:
            Definite: ``no-link``: the cache has no recent value, and the cluster cannot be reached.
        """
        for _ in range(_TRIES_MAX):
            reading = self._core.read(key, self._pacer.monotonic_ns())
            if reading is not None:
                return reading
            self._has_work.set()
            if self._problem:
                break
            await self._attempt_done.wait()
        raise Definite("no-link", self._problem)

    async def wait_delivered(self, number: int) -> None:
        """Wait until the cluster has all writes up to this number."""
        while self._core.is_pending(number):
            await self._attempt_done.wait()

    async def run(self) -> None:
        """Deliver pending writes and refresh the cache, until cancelled."""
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
            except Exception as error:  # noqa: BLE001 - the next answer's number shows what took effect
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
        if answer.is_copied:
            self._log("another proxy writes from a copy of this queue; it gets a new identity")
            writes = self._core.rename(self._new_identity())
            if not self._damage:
                self._queue.begin(self._core.identity, self._core.inherited_number, writes)
        else:
            self._core.on_answer(batch, answer, started_ns)
            if not self._damage:
                self._queue.forget(answer.number)
        if self._damage:
            self._replace_if_delivered()

    def _replace_if_delivered(self) -> None:
        """Replace the damaged queue by a new one, once all its readable writes are delivered."""
        if self._core.pending_count:
            return
        damaged_path = self._queue.set_aside()
        self._core.rename(self._new_identity())
        self._queue.begin(self._core.identity, self._core.last_number)
        self._damage = ""
        self._log(f"a new queue has begun; the damaged one is {damaged_path}")
