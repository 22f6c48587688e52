"""10,000 failed calls leak no tasks, memory or connections."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import itertools
import os
import socket
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable
from typing import Any

import grpc.aio
import pytest

from splitbrain.cluster.client.backoff import Policy
from splitbrain.cluster.client.balancer import Trip
from splitbrain.cluster.client.options import ClientOptions, TxnOptions
from splitbrain.cluster.client.raw import RawClient, RawOptions
from splitbrain.cluster.client.region_client import RegionClient
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.cluster.messages import pd
from splitbrain.cluster.messages.region import ServerIsBusy
from splitbrain.cluster.messages.txn import Get, GetReply
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller
from splitbrain.cluster.rpc.protobuf_fields import Names
from splitbrain.cluster.rpc.tikv_methods import METHODS
from splitbrain.cluster.rpc.tikv_service import TikvService, service
from splitbrain.env import Caller, Pacer
from splitbrain.env.grpc_channels import SERVER
from splitbrain.env.random import Random
from splitbrain.env.real import RealPacer
from splitbrain.errors import Definite, Undetermined
from tests.cluster.rpc.fake_http2 import FakeHttp2, cut

from .scripted import NODES, Scripted, client, region_error
from .simulated import Cluster, on_cluster

CONCURRENCY = 200
PATHS: Any = ("parallel", "async", "one-phase", "group")


class Clients:
    """A raw and a transactional client, with breakers, health probes and retries.

    Attributes:
        outcome_counts: failed calls by error code.
    """

    def __init__(self, caller: Caller, pacer: Pacer, timeout_s: float) -> None:
        retry = Policy(tries_max=2, base_s=0.001, cap_s=0.01)
        options = ClientOptions(
            op_timeout_s=timeout_s,
            backoff=retry,
            breaker=Trip(in_a_row=3, cooldown_s=0.01),
            health_s=0.02,
        )
        stream = Random(1).stream("client")
        self._regions = RegionClient(caller, pacer, NODES, stream, options, encoded=False)
        self._raw = RawClient(
            caller,
            pacer,
            NODES,
            stream,
            node="n1",
            options=RawOptions(op_timeout_s=timeout_s, retry=retry),
            regions=self._regions,
        )
        self._txn = TxnClient(caller, pacer, NODES, stream, options=options)
        self.outcome_counts: Counter[str] = Counter()

    async def fail(self, count: int) -> None:
        """Make ``count`` failing calls, ``CONCURRENCY`` at a time. One in ten is a transaction."""
        for first_number in range(0, count, CONCURRENCY):
            await asyncio.gather(
                *map(self._one_call, range(first_number, first_number + CONCURRENCY))
            )
        await self._txn.regions.background.wait_idle()

    async def _one_call(self, number: int) -> None:
        key, round_number = b"%d" % number, number // 10
        options = TxnOptions(
            commit_path=PATHS[round_number % 4], pessimistic=round_number % 3 == 0
        )
        try:
            if number % 10 == 0:
                await self._txn.run(lambda txn: txn.put(key, b"v"), options)
            elif number % 2:
                await self._raw.put(key, b"v")
            else:
                await self._raw.get(key)
        except (Definite, Undetermined) as error:
            self.outcome_counts[error.code] += 1
        else:
            raise AssertionError("the call unexpectedly succeeded")

    async def close(self) -> None:
        await self._regions.close()
        await self._txn.close()


# -- servers -------------------------------------------------------------------------------------


@contextlib.asynccontextmanager
async def refusing() -> AsyncIterator[str]:
    with socket.socket() as reserved:  # reserves a port without listening on it
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


@contextlib.asynccontextmanager
async def accepting(on_connect: Any = None) -> AsyncIterator[str]:
    server = await FakeHttp2(on_connect).start()
    try:
        yield server.address
    finally:
        await server.close()


@contextlib.asynccontextmanager
async def busy() -> AsyncIterator[str]:
    async def reply_busy(request: Any) -> Any:
        return region_error(request, ServerIsBusy())

    store = TikvService(reply_busy, Names(NODES), 7, tuple(METHODS), lambda kind, text: None)
    server = grpc.aio.server(options=SERVER)
    server.add_generic_rpc_handlers((service("tikvpb.Tikv", store.methods()),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        await server.stop(None)


class WithDriver:
    """A caller that combines the given stores with a healthy placement driver."""

    def __init__(self, stores: Caller) -> None:
        self._stores = stores
        self._driver = Scripted(lambda node, request: None)
        self.close = stores.close

    async def call(self, node: str, request: Any, *, timeout_s: float) -> Any:
        if isinstance(request, pd.PdRequest.__args__):
            return self._driver.pd(node, request)
        return await self._stores.call(node, request, timeout_s=timeout_s)


# -- leaks ---------------------------------------------------------------------------------------

LATE_DESCRIPTORS_MAX = 20
"""gRPC takes up to a minute to close its last descriptors. A leak would leave one per call."""


def allocated_blocks() -> int:
    """Return the number of memory blocks that Python has allocated."""
    gc.collect()
    return sys.getallocatedblocks()


def open_files() -> int:
    return len(os.listdir("/proc/self/fd"))


async def wait_until_at_most(maximum: int, count: Callable[[], int]) -> None:
    """Wait until the count falls to the maximum, which never happens if there is a leak."""
    async with asyncio.timeout(60):
        while count() > maximum:
            # The simulated loop only prunes finished tasks when new ones are created.
            await asyncio.gather(*map(asyncio.sleep, [0.5] * 300))


async def check_leaves_nothing(
    caller: Callable[[], Caller], pacer: Pacer, calls: int, timeout_s: float = 0.3
) -> Counter[str]:
    """Make ``calls`` failing calls, check for leaks, and return the counts by error code."""

    def tasks() -> int:
        return len(asyncio.all_tasks())

    async def run_clients(count: int) -> Counter[str]:
        clients = Clients(WithDriver(caller()), pacer, timeout_s)
        await clients.fail(CONCURRENCY)
        task_count, block_count, file_count = tasks(), allocated_blocks(), open_files()
        if count:
            await clients.fail(count)
            await wait_until_at_most(
                task_count + 2 * len(NODES), tasks
            )  # allow for a new stream to each store
            await wait_until_at_most(file_count + LATE_DESCRIPTORS_MAX, open_files)
            await wait_until_at_most(block_count + count * 3 // 4, allocated_blocks)
        await clients.close()
        return clients.outcome_counts

    task_count = tasks()
    await run_clients(0)  # warm up one-time allocations
    await wait_until_at_most(task_count, tasks)
    file_count = open_files()
    outcome_counts = await run_clients(calls)
    await wait_until_at_most(task_count, tasks)
    await wait_until_at_most(file_count + LATE_DESCRIPTORS_MAX, open_files)
    return outcome_counts


SERVERS: dict[str, tuple[Callable[[], Any], str]] = {
    "refuses": (refusing, "refused"),
    "closes immediately": (accepting, "refused"),
    "never responds": (lambda: accepting(lambda _: None), "timeout"),
    "drops the connection": (lambda: accepting(cut), "connection-lost"),
    "is busy": (busy, "busy"),
}


@pytest.mark.deep_except("refuses")
@pytest.mark.parametrize("name", SERVERS)
def test_failed_grpc_calls_leak_nothing(name: str) -> None:
    server, code = SERVERS[name]

    async def main() -> None:
        async with server() as address:
            addresses = dict.fromkeys(NODES, address)
            outcome_counts = await check_leaves_nothing(
                lambda: GrpcCaller(addresses, NODES),
                RealPacer(),
                10_000 // len(SERVERS),
                timeout_s=0.3 if code == "timeout" else 3.0,  # allow for a busy machine
            )
            assert outcome_counts[code]

    asyncio.run(main())


def test_failed_simulated_calls_leak_nothing() -> None:
    """One store is down, one cannot respond, and the third rejects the request's peer ID."""

    async def main(cluster: Cluster) -> None:
        await cluster.testbed.nodes["n1"].kill()
        await cluster.testbed.net.cut("mute", (("n2", "client"),))
        outcome_counts = await check_leaves_nothing(lambda: cluster.caller, cluster.pacer, 1000)
        assert outcome_counts.keys() >= {"timeout", "peer-not-match"}

    on_cluster(main)


def test_flapping_store_has_only_one_health_check_task() -> None:
    answers = itertools.cycle([TimeoutError(), GetReply(b"v")])

    network = Scripted(lambda node, _: next(answers) if node == "n1" else GetReply(b"v"))

    async def main() -> None:
        regions = client(
            network, breaker=Trip(in_a_row=1, cooldown_s=0.01), health_s=5.0, rpc_timeout_s=0.02
        ).regions
        for _ in range(100):
            await regions.ask(b"a", Get(b"a", 5), regions.new_budget())
            await asyncio.sleep(0.02)
        assert len(asyncio.all_tasks()) == 2
        await regions.close()

    network.run(main())
