"""The ``edge`` workload: devices use proxies whose links to the cluster are usually down.

Each device has a proxy (``cluster.edge``) that runs in the harness and keeps its queue in memory.
Writes append to a list that a few devices share, which reveals writes that take effect twice, late
or never. Sometimes a proxy is killed. Only its queue survives, and the outcome of its current
transaction is unknown. The outcome is also unknown if a link goes down during a transaction.

At the end, all links come up. Once a proxy has delivered all its writes, the list is read from the
cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import weakref
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count
from typing import Any, Final, Self

import msgspec

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.cluster.edge.core import Answer, Batch, Keys, deliver
from splitbrain.cluster.edge.proxy import EdgeOptions, EdgeProxy
from splitbrain.cluster.edge.queue import Queue
from splitbrain.contracts.option import NUMBER_MAX, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import (
    OpenTransactions,
    Transactions,
    Txn,
    TxnOptions,
    Workload,
)
from splitbrain.env.random import Stream
from splitbrain.env.tasks import end_tasks, start_task
from splitbrain.errors import Definite, HarnessError, Undecodable
from splitbrain.history.op import Op
from splitbrain.systems.minitikv.checkers.edge import AGE, EdgeChecker
from splitbrain.workloads.clients import SessionClient, of_kind
from splitbrain.workloads.keys import ReadShare
from splitbrain.workloads.txn_client import Guarantee, TxnWorkloadOptions, read, txn_options
from splitbrain.workloads.txn_keys import FINAL, TxnWindow, final_by_key, sliding_txns


class EdgeWorkloadOptions(TxnWorkloadOptions, TxnWindow, ReadShare):
    keys = 12
    key_life = 100
    read_share = 0.4
    link_share: float = option(
        0.3,
        "In the edge workload, the fraction of the time that each simulated device is "
        "connected to the cluster.",
        between=(0.01, 1.0),
    )
    link_period_s: float = option(
        5.0,
        "In the edge workload, each simulated device repeatedly connects to the cluster and "
        "disconnects. This is the length of one such cycle, in seconds.",
        between=(0.01, NUMBER_MAX),
    )
    max_age_s: float = option(
        10.0,
        "Maximum age in seconds of a cached value that an edge proxy may return.",
        between=(0.01, NUMBER_MAX),
    )
    gather_s: float = option(
        0.2,
        "Seconds for which an edge proxy collects writes before it sends them to the "
        "cluster in one transaction.",
    )
    restart_share: float = option(
        0.02,
        "In the edge workload, the fraction of operations that kill and restart a device's "
        "proxy instead of reading or writing.",
        between=(0.0, 1.0),
    )


OPTIONS = EdgeWorkloadOptions.declarations()

_DEVICES_PER_LIST: Final = 3
_READ_TIMEOUT_S: Final = 2.0
_DELIVERY_TIMEOUT_S: Final = 10.0

Deliver = Callable[[Keys, Batch], Awaitable[Answer]]


class _LoopPacer:
    """A pacer that uses the event loop's clock, which is virtual in simulation."""

    def monotonic_ns(self) -> int:
        return round(asyncio.get_running_loop().time() * 1e9)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class _Keys:
    """Adapts a transaction of any system to a proxy, by storing the proxy's bytes as text."""

    def __init__(self, txn: Txn, *, locking: bool) -> None:
        self._txn = txn
        self._locking = locking

    async def get(self, key: str) -> bytes | None:
        value = await read(self._txn, key, locking=self._locking, kind=str)
        return None if value is None else value.encode()

    async def put(self, key: str, value: bytes) -> None:
        await self._txn.put(key, value.decode())

    async def delete(self, key: str) -> None:
        await self._txn.delete(key)


class _Device:
    """A device's queue, its link, and its current proxy."""

    def __init__(self, number: int, node: str, fleet: _Fleet) -> None:
        self._number = number
        self._node = node
        self._fleet = fleet
        self._queue = Queue(":memory:")
        weakref.finalize(self, self._queue.close)  # the queue outlives each client and proxy
        self._names = (f"{number}-{name}" for name in count(1))
        self._session: Transactions | None = None
        self._restart_lock = asyncio.Lock()  # only one proxy may use the queue at a time
        self._start()

    def _start(self) -> None:
        options = self._fleet.options
        self.proxy = EdgeProxy(
            self._queue,
            self._exchange,
            _LoopPacer(),
            partial(next, self._names),
            options=EdgeOptions(
                max_age_s=options.max_age_s,
                pause_s=options.gather_s,
                retry_s=min(5.0, options.link_period_s / 10),
            ),
        )
        self._task = start_task(self.proxy.run())

    async def stop(self, *, restart: bool = False) -> None:
        """Stop the proxy, keeping only its queue."""
        async with self._restart_lock:
            await end_tasks([self._task])
            await self._disconnect()
            if restart:
                self._start()

    async def _exchange(self, batch: Batch) -> Answer:
        remaining_s = self._fleet.link_remaining_s(self._number)
        if remaining_s == 0:
            raise Definite("no-link")
        try:
            async with asyncio.timeout(remaining_s):
                if self._session is None:
                    self._session = await self._fleet.opener(self._node)
                body = partial(self._deliver, batch)
                return await self._session.transact(body, self._fleet.txn_options, Footprint())
        except Definite:
            raise
        except Exception:
            await self._disconnect()
            raise

    async def _deliver(self, batch: Batch, txn: Txn) -> Answer:
        return await self._fleet.deliver(_Keys(txn, locking=self._fleet.locking), batch)

    async def _disconnect(self) -> None:
        session, self._session = self._session, None
        if session is not None:
            with contextlib.suppress(Exception):  # the next session will report errors
                await session.close()


class _Fleet:
    """The devices of one test. Their proxies are stopped while no client is open."""

    def __init__(
        self, opener: OpenTransactions, options: EdgeWorkloadOptions, deliver: Deliver
    ) -> None:
        self.opener = opener
        self.options = options
        self.deliver = deliver
        any_write = Op(process=0, type="invoke", f="write", index=0)
        self.txn_options: TxnOptions = txn_options(options, any_write)
        self.locking = self.txn_options.mode == "pessimistic" and options.locking_reads
        self.always_linked = False
        self._clients = 0
        self._devices: dict[int, _Device] = {}

    def device(self, number: int, node: str) -> _Device:
        if number not in self._devices:
            self._devices[number] = _Device(number, node, self)
        return self._devices[number]

    def link_remaining_s(self, number: int) -> float | None:
        """Return how long the device's link stays up: 0 if it is down, or None if it stays forever."""
        share, period_s = self.options.link_share, self.options.link_period_s
        if self.always_linked or share == 1:
            return None
        # Stagger the links evenly over the period.
        phase = (asyncio.get_running_loop().time() / period_s + number * 0.618034) % 1
        return float(max(0.0, share - phase) * period_s)

    async def client_opened(self) -> None:
        self._clients += 1
        if self._clients == 1:
            for device in self._devices.values():
                await device.stop(restart=True)

    async def client_closed(self) -> None:
        self._clients -= 1
        if not self._clients:
            for device in self._devices.values():
                await device.stop()


class EdgeClient(SessionClient):
    """Runs ``write``, ``read`` and ``restart`` on the proxy of the device named by the key.

    A final ``read`` waits until the proxy has delivered all its writes, and then reads from the
    cluster.
    """

    def __init__(self, opener: OpenTransactions, fleet: _Fleet) -> None:
        super().__init__(opener)
        self._fleet = fleet
        self._node = ""

    async def open(self, node: str) -> Self:
        client = await super().open(node)
        client._node = node
        await self._fleet.client_opened()
        return client

    async def close(self) -> None:
        await self._fleet.client_closed()
        await super().close()

    async def invoke(self, op: Op) -> Op:
        device = self._fleet.device(op.key, self._node)
        name = f"edge-{op.key // _DEVICES_PER_LIST}"
        if op.f == "write":
            device.proxy.write("append", name, b"%d " % op.value)
            return msgspec.structs.replace(op, type="ok")
        if op.f == "restart":
            await device.stop(restart=True)
            return msgspec.structs.replace(op, type="ok")
        if op.f != "read":
            raise HarnessError(f"the edge workload does not support the operation {op.f!r}")
        if op.ext == FINAL:
            self._fleet.always_linked = True
            text = await self._read_delivered(device.proxy, name)
            return msgspec.structs.replace(op, type="ok", value=_elements(text, name))
        try:
            async with asyncio.timeout(_READ_TIMEOUT_S):
                reading = await device.proxy.read(name)
        except TimeoutError as error:
            raise Definite("no-link", "the read timed out") from error
        elements = _elements((reading.value or b"").decode(), name)
        age_ms = -(-reading.age_ns // 1_000_000)
        return msgspec.structs.replace(op, type="ok", value=elements, ext={AGE: age_ms})

    async def _read_delivered(self, proxy: EdgeProxy, name: str) -> str:
        """Wait until the proxy has delivered all its writes, then read the list from the cluster."""
        try:
            async with asyncio.timeout(_DELIVERY_TIMEOUT_S):
                await proxy.wait_delivered(proxy.status().last)
        except TimeoutError as error:
            raise Definite("not-delivered", proxy.status().problem) from error

        options = msgspec.structs.replace(self._fleet.txn_options, reads_only=True)
        value = await self._session.transact(lambda txn: txn.get(name), options, Footprint())
        return of_kind(value, str, name) or ""


def _elements(text: str, name: str) -> list[int]:
    try:
        return [int(element) for element in text.split()]
    except ValueError as error:
        raise Undecodable(text, key=name) from error


def edge(spec: TestSpec, deliver: Deliver = deliver) -> Workload:
    """Proxies that often go offline must not lose any writes (requires transactions).

    Each simulated device writes through its own edge proxy, which queues the writes while its link
    to the cluster is down. Every acknowledged write must be applied to the cluster exactly once,
    and the writes of each device must be applied in the order in which the device made them.
    """
    options, guarantee = EdgeWorkloadOptions.of(spec), Guarantee.of(spec)
    guarantee.reject_lost_updates("edge")

    def draw(stream: Stream, keys: tuple[int, ...], unique: int) -> tuple[str, Any, Any, int]:
        chance, device = stream.random(), stream.choice(keys)
        if chance < options.restart_share:
            return "restart", device, None, unique
        if chance < options.restart_share + options.read_share:
            return "read", device, None, unique
        return "write", device, unique, unique + 1

    return Workload(
        name="edge",
        vocabulary="txn",
        generator=sliding_txns(draw, options),
        final_generator=final_by_key("read", 0),
        client=lambda opener: EdgeClient(opener, _Fleet(opener, options, deliver)),
        checkers={"edge": EdgeChecker()},
        functions=("write", "read", *(("restart",) if options.restart_share else ())),
        answers=frozenset({"no-link"}),
        wait_s=_DELIVERY_TIMEOUT_S,
    )


WORKLOADS = {"edge": edge}
