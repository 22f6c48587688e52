"""The operator's requests to a cluster's placement driver, over the network."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import AsyncIterator, Mapping
from typing import Any

from splitbrain.cluster.client.backoff import Backoff, RetryBudget
from splitbrain.cluster.client.pd_client import PdClient
from splitbrain.cluster.messages.pd import SetStoreState, WatchTopology, WatchTopologyReply
from splitbrain.cluster.messages.pd_types import StoreState
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller
from splitbrain.env.random import Random
from splitbrain.env.real import RealPacer
from splitbrain.errors import Definite

_TIMEOUT_S = 2.0


class PlacementDriver:
    """Made by :func:`open_driver`."""

    def __init__(self, client: PdClient | None) -> None:
        self._client = client
        self._pacer = RealPacer()
        self._backoff = Backoff(Random(secrets.randbits(63)).stream("backoff"))

    async def topology(self) -> WatchTopologyReply | None:
        """All stores and regions; None: no leader answers."""
        try:
            reply: WatchTopologyReply = await self._request(WatchTopology())
        except Definite:
            return None
        return reply

    async def set_store(self, name: str, state: StoreState) -> None:
        """Begin to drain a store, or cancel that.

        Raises:
            Definite: the placement driver refuses, or does not answer.
        """
        stores = (await self._request(WatchTopology())).stores
        store_id = next(store.id for store in stores if store.node == name)
        await self._request(SetStoreState(store_id, state))

    async def _request(self, request: object) -> Any:
        if self._client is None:
            raise Definite("no-pd", "no member runs")
        retry_budget = RetryBudget(self._pacer, self._backoff.fork(), timeout_s=_TIMEOUT_S)
        return await self._client.ask(request, retry_budget)


@contextlib.asynccontextmanager
async def open_driver(members: Mapping[str, str]) -> AsyncIterator[PlacementDriver]:
    """The placement driver whose members have these addresses; it may have none yet."""
    if not members:
        yield PlacementDriver(None)
        return
    caller = GrpcCaller(members)
    client = PdClient(caller, RealPacer(), tuple(members))
    try:
        yield PlacementDriver(client)
    finally:
        await client.close()
        await caller.close()
