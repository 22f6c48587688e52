"""Fixtures for the gRPC and transport tests: proxies, and nodes without a real store."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.cluster.rpc.pd_service import StaticPd
from splitbrain.cluster.rpc.protobuf_fields import Names
from splitbrain.cluster.rpc.server import Server
from splitbrain.cluster.rpc.tikv_methods import METHODS
from splitbrain.cluster.rpc.transport import PeerTransport
from splitbrain.substrates.proxy import LinkSpec, LinkState
from splitbrain.substrates.proxy.relay import Link

from .processes import Cluster, find_port


class Proxy(Link):
    """An in-process link from the ``local`` substrate. Use ``set`` to inject faults."""

    def __init__(self, target: str) -> None:
        super().__init__(LinkSpec(name="proxy", port=int(target.rpartition(":")[2])), seed=1)
        self.address = ""

    async def start(self) -> Proxy:
        self.address = f"127.0.0.1:{await self.listen()}"
        return self

    async def close(self) -> None:
        self.set(LinkState(reset=True))
        assert self._server is not None
        self._server.close()


class ToyNode:
    """A node that replies using ``answer`` and records every message that it receives."""

    def __init__(
        self,
        node: str,
        addresses: Mapping[str, str],
        dial_addresses: Mapping[str, str] | None = None,
        answer: Callable[[Any], Any] = lambda _: None,
        *,
        static_pd: bool = True,
        serves: Collection[type[Any]] = tuple(METHODS),
    ) -> None:
        self.received: list[tuple[str, Any]] = []
        self._reply_to = answer
        self._address = addresses[node]
        names = Names(tuple(addresses), addresses)
        peer_addresses = {
            n: (dial_addresses or {}).get(n, a) for n, a in addresses.items() if n != node
        }
        self.transport = PeerTransport(node, peer_addresses, self._receive)
        pd = StaticPd(node, names, lambda: next(iter(addresses))) if static_pd else None
        self.server = Server(addresses[node], names, self.transport, pd, 7, serves=serves)

    def _receive(self, sender: str, message: Any) -> None:
        self.received.append((sender, message))
        reply = self._reply_to(message)
        if reply is not None:
            self.transport.send(sender, reply)

    @property
    def listen_address(self) -> tuple[str, str]:
        host, _, port = self._address.rpartition(":")
        return host, port

    async def start(self) -> ToyNode:
        await self.server.start()
        self.transport.start()
        return self

    async def close(self) -> None:
        await self.transport.close()
        await self.server.close()


async def wait_until(condition: Callable[[], bool], timeout_s: float = 5.0) -> float:
    """Wait until ``condition`` is true, and return the elapsed seconds."""
    start_s = time.monotonic()
    while not condition():
        if time.monotonic() - start_s > timeout_s:
            raise AssertionError(f"the condition is still false after {timeout_s} s")
        await asyncio.sleep(0.005)
    return time.monotonic() - start_s


@contextlib.asynccontextmanager
async def closing(*resources: Any) -> AsyncIterator[None]:
    """Close these nodes, proxies and callers on exit, even if the test fails."""
    try:
        yield
    finally:
        for resource in resources:
            await resource.close()


class Kit(msgspec.Struct, frozen=True):
    """The helpers that tests use to build a cluster."""

    closing: Callable[..., contextlib.AbstractAsyncContextManager[None]]
    find_port: Callable[[], int]
    proxy: type[Proxy]
    toy: type[ToyNode]
    wait_until: Callable[..., Any]


@pytest.fixture
def kit() -> Kit:
    return Kit(
        closing=closing, find_port=find_port, proxy=Proxy, toy=ToyNode, wait_until=wait_until
    )


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three store processes, which the test has to start."""
    processes = Cluster(tmp_path)
    yield processes
    processes.close()


@pytest.fixture
def single(tmp_path: Path) -> Iterator[Cluster]:
    """A single store process, so that no replica can mask data loss."""
    process = Cluster(tmp_path, size=1)
    yield process
    process.close()
