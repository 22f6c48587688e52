"""A relay between clients and stores that can hold back selected calls.

Each store advertises its relay's address but listens on another, which the other nodes dial
directly.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import grpc
import grpc.aio

from splitbrain.cluster.rpc import kvrpcpb_pb2 as kvrpcpb
from tests.cluster.rpc.processes import find_port

from .whole import WholeCluster

__all__ = ["Relay", "RelayedCluster"]

_LOCKING: dict[str, Any] = {
    "KvPrewrite": kvrpcpb.PrewriteRequest,
    "KvPessimisticLock": kvrpcpb.PessimisticLockRequest,
}


class RelayedCluster(WholeCluster):
    """A cluster whose stores are reachable by clients only through relays.

    Attributes:
        behind: the address on which each store actually listens.
    """

    def __init__(self, directory: Path, mode: str) -> None:
        super().__init__(directory, mode)
        self.behind = {store: f"127.0.0.1:{find_port()}" for store in self.nodes}

    def config(self, node: str, **more: Any) -> dict[str, Any]:
        config = {**super().config(node, **more), "dial": self.behind}
        return {**config, "listen": self.behind[node]} if node in self.behind else config


class Relay:
    """The relays for all stores. Use as ``async with Relay(cluster) as relay``.

    Attributes:
        lock_ttl_ms: the longest lock TTL requested since ``hold_commits``.
        held: set once a commit request is held. Its store never receives it.
    """

    def __init__(self, cluster: RelayedCluster) -> None:
        self._cluster = cluster
        self._servers: list[Any] = []
        self._channels: list[Any] = []
        self._let_through: int | None = None
        self._started: set[int] = set()
        self.lock_ttl_ms = 0
        self.held = asyncio.Event()

    async def __aenter__(self) -> Relay:
        for store, behind in self._cluster.behind.items():
            channel = grpc.aio.insecure_channel(behind)
            server = grpc.aio.server()
            server.add_generic_rpc_handlers([_Forwarder(self, channel)])
            server.add_insecure_port(self._cluster.addresses[store])
            await server.start()
            self._channels.append(channel)
            self._servers.append(server)
        return self

    async def __aexit__(self, *_: object) -> None:
        for server in self._servers:
            await server.stop(0)
        for channel in self._channels:
            await channel.close()

    def hold_commits(self, after: int) -> None:
        """Allow ``after`` commit requests from new transactions, then hold all further ones."""
        self._let_through, self.lock_ttl_ms = after, 0
        self._started.clear()
        self.held.clear()

    def let_all_through(self) -> None:
        """Stop holding new requests. Those that are already held stay held."""
        self._let_through = None

    async def inspect(self, method: str, request: bytes) -> None:
        """Inspect a call, and return when it may proceed."""
        if self._let_through is None:
            return
        name = method.rpartition("/")[2]
        if name in _LOCKING:
            locking = _LOCKING[name].FromString(request)
            self.lock_ttl_ms = max(self.lock_ttl_ms, locking.lock_ttl)
            self._started.add(locking.start_version)
        elif name == "KvCommit":
            # An earlier transaction may still be committing its secondary keys.
            if kvrpcpb.CommitRequest.FromString(request).start_version not in self._started:
                return
            self._let_through -= 1
            if self._let_through < 0:
                self.held.set()
                await asyncio.Event().wait()  # blocks until the client disconnects


class _Forwarder(grpc.GenericRpcHandler):  # type: ignore[misc]
    """Forwards one store's calls as raw bytes."""

    def __init__(self, relay: Relay, channel: Any) -> None:
        self._relay = relay
        self._channel = channel

    def service(self, details: Any) -> Any:
        method = details.method

        async def answer(request: bytes, context: Any) -> Any:
            await self._relay.inspect(method, request)
            try:
                return await self._channel.unary_unary(method)(request, timeout=30)
            except grpc.aio.AioRpcError as error:
                await context.abort(error.code(), error.details())

        return grpc.unary_unary_rpc_method_handler(answer)
