"""The operator's calls: to the Kubernetes API with kopf's own login, and to the placement driver.

An API session lasts for one reconciliation, so that the next one reads a renewed token.

    /api/v1/namespaces/NAMESPACE/pods                 GET ?labelSelector=, POST
    /api/v1/namespaces/NAMESPACE/pods/NAME            DELETE
    and the same for services and persistentvolumeclaims
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
import secrets
from collections.abc import AsyncIterator, Mapping
from typing import Any

import aiohttp
import kopf

from splitbrain.cluster.client.backoff import Backoff, RetryBudget
from splitbrain.cluster.client.pd_client import PdClient
from splitbrain.cluster.messages.pd import SetStoreState, WatchTopology, WatchTopologyReply
from splitbrain.cluster.messages.pd_types import StoreState
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller
from splitbrain.env.random import Random
from splitbrain.env.real import RealPacer
from splitbrain.errors import Definite, HostError
from splitbrain.systems.minitikv.kubernetes.objects import Object, Owner

_TIMEOUT = aiohttp.ClientTimeout(total=35)
"""Longer than an admission webhook may take, so that its failure is reported."""


class Refusal(Exception):
    """The API server has refused a call; ``code`` is the HTTP status."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code


class Api:
    """The objects of one cluster.  Made by :func:`open_api`.

    Each call raises :class:`Refusal`, or ``aiohttp.ClientError`` if a retry may succeed.
    """

    def __init__(self, session: aiohttp.ClientSession, server: str, owner: Owner) -> None:
        self._session = session
        self._url = f"{server.rstrip('/')}/api/v1/namespaces/{owner.namespace}"
        self._owner = owner

    async def list(self, plural: str) -> list[Object]:
        """The cluster's objects of one kind."""
        query = {"labelSelector": self._owner.selector}
        reply = await self._call("GET", plural, params=query)
        items: list[Object] = reply.get("items") or []
        return items

    async def create(self, plural: str, item: Object) -> None:
        await self._call("POST", plural, json=item)

    async def delete(self, plural: str, item: Object) -> None:
        """Delete this object, but not another one that has taken its name meanwhile."""
        metadata = item["metadata"]
        options = {"preconditions": {"uid": metadata["uid"]}}
        try:
            await self._call("DELETE", f"{plural}/{metadata['name']}", json=options)
        except Refusal as refusal:
            if refusal.code not in (404, 409):
                raise

    async def _call(self, method: str, path: str, **arguments: Any) -> dict[str, Any]:
        async with self._session.request(
            method, f"{self._url}/{path}", **arguments
        ) as response:
            # A write that fails with 5xx, such as at a broken webhook, is reported in the status.
            if response.status == 429 or (response.status >= 500 and method == "GET"):
                response.raise_for_status()
            try:
                reply: Any = await response.json(content_type=None)
            except ValueError:  # the error page of a proxy
                reply = None
            if response.status >= 400:
                message = reply.get("message") if isinstance(reply, dict) else None
                reason = message or f"{method} {path}: {response.status} {response.reason}"
                raise Refusal(response.status, reason)
            assert isinstance(reply, dict), f"{method} {path} is answered with an object"
            return reply


def login(settings: kopf.OperatorSettings, **_: Any) -> kopf.ConnectionInfo:
    """Log in by the service account, or else by KUBECONFIG.

    Raises:
        HostError: there is neither.
    """
    info = kopf.login_with_service_account(settings=settings)
    host = os.environ.get("KUBERNETES_SERVICE_HOST")
    if info is not None and host:  # kopf would resolve a relative name for each connection
        port = os.environ.get("KUBERNETES_SERVICE_PORT", "443")
        server = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
        return dataclasses.replace(info, server=server)
    info = info or kopf.login_with_kubeconfig(settings=settings)
    if info is None:
        raise HostError("no API server is known: run in a Pod, or set KUBECONFIG")
    return info


@contextlib.asynccontextmanager
async def open_api(owner: Owner, info: kopf.ConnectionInfo) -> AsyncIterator[Api]:
    """The API for one cluster."""
    connector = aiohttp.TCPConnector(ssl=info.as_ssl_context())
    async with aiohttp.ClientSession(
        connector=connector, headers=info.as_http_headers(), timeout=_TIMEOUT
    ) as session:
        yield Api(session, info.server, owner)


# -- the placement driver ----------------------------------------------------------------------

_PD_TIMEOUT_S = 2.0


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
        retry_budget = RetryBudget(self._pacer, self._backoff.fork(), timeout_s=_PD_TIMEOUT_S)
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
