"""The operator's calls to the Kubernetes API (using kopf's login) and to the placement driver.

An API session lasts for one reconciliation, so that the next one picks up a renewed token.

    /api/v1/namespaces/NAMESPACE/pods                 GET ?labelSelector=, POST
    /api/v1/namespaces/NAMESPACE/pods/NAME            DELETE

Services and persistentvolumeclaims use the same paths.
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
"""Longer than the timeout of an admission webhook, so that a webhook failure is reported."""


class ApiError(Exception):
    """The API server rejected a call. ``code`` is the HTTP status."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code


class Api:
    """Accesses the API objects of one cluster. Create it with :func:`open_api`.

    A failed call raises :class:`ApiError`, or ``aiohttp.ClientError`` if a retry may succeed.
    """

    def __init__(self, session: aiohttp.ClientSession, server: str, owner: Owner) -> None:
        self._session = session
        self._url = f"{server.rstrip('/')}/api/v1/namespaces/{owner.namespace}"
        self._owner = owner

    async def list(self, plural: str) -> list[Object]:
        """Return the cluster's objects of one kind."""
        query = {"labelSelector": self._owner.selector}
        reply = await self._call("GET", plural, params=query)
        items: list[Object] = reply.get("items") or []
        return items

    async def create(self, plural: str, item: Object) -> None:
        await self._call("POST", plural, json=item)

    async def delete(self, plural: str, item: Object) -> None:
        """Delete this object, but not a newer object with the same name."""
        metadata = item["metadata"]
        options = {"preconditions": {"uid": metadata["uid"]}}
        try:
            await self._call("DELETE", f"{plural}/{metadata['name']}", json=options)
        except ApiError as error:
            if error.code not in (404, 409):
                raise

    async def _call(self, method: str, path: str, **arguments: Any) -> dict[str, Any]:
        async with self._session.request(
            method, f"{self._url}/{path}", **arguments
        ) as response:
            # A 5xx on a write, such as from a broken webhook, is reported in the status instead.
            if response.status == 429 or (response.status >= 500 and method == "GET"):
                response.raise_for_status()
            try:
                reply: Any = await response.json(content_type=None)
            except ValueError:  # for example, a proxy's error page
                reply = None
            if response.status >= 400:
                message = reply.get("message") if isinstance(reply, dict) else None
                reason = message or f"{method} {path}: {response.status} {response.reason}"
                raise ApiError(response.status, reason)
            assert isinstance(reply, dict), f"{method} {path} must return a JSON object"
            return reply


def login(settings: kopf.OperatorSettings, **_: Any) -> kopf.ConnectionInfo:
    """Log in with the service account, or else with KUBECONFIG.

    Raises:
        HostError: neither is available.
    """
    info = kopf.login_with_service_account(settings=settings)
    host = os.environ.get("KUBERNETES_SERVICE_HOST")
    if info is not None and host:  # kopf would resolve a relative name for each connection
        port = os.environ.get("KUBERNETES_SERVICE_PORT", "443")
        server = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
        return dataclasses.replace(info, server=server)
    info = info or kopf.login_with_kubeconfig(settings=settings)
    if info is None:
        raise HostError(
            "cannot find the Kubernetes API server. Run in a Pod, or set KUBECONFIG."
        )
    return info


@contextlib.asynccontextmanager
async def open_api(owner: Owner, info: kopf.ConnectionInfo) -> AsyncIterator[Api]:
    """Open an API session for one cluster."""
    connector = aiohttp.TCPConnector(ssl=info.as_ssl_context())
    async with aiohttp.ClientSession(
        connector=connector, headers=info.as_http_headers(), timeout=_TIMEOUT
    ) as session:
        yield Api(session, info.server, owner)


# -- the placement driver ----------------------------------------------------------------------

_PD_TIMEOUT_S = 2.0


class PlacementDriver:
    """A client of a cluster's placement driver. Create it with :func:`open_driver`."""

    def __init__(self, client: PdClient | None) -> None:
        self._client = client
        self._pacer = RealPacer()
        self._backoff = Backoff(Random(secrets.randbits(63)).stream("backoff"))

    async def topology(self) -> WatchTopologyReply | None:
        """Return all stores and regions, or None if no leader responds."""
        try:
            reply: WatchTopologyReply = await self._request(WatchTopology())
        except Definite:
            return None
        return reply

    async def set_store(self, name: str, state: StoreState) -> None:
        """Start or cancel the draining of a store.

        Raises:
            Definite: the placement driver rejects the request, or does not respond.
        """
        stores = (await self._request(WatchTopology())).stores
        store_id = next(store.id for store in stores if store.node == name)
        await self._request(SetStoreState(store_id, state))

    async def _request(self, request: object) -> Any:
        if self._client is None:
            raise Definite("no-pd", "no placement driver member is running")
        retry_budget = RetryBudget(self._pacer, self._backoff.fork(), timeout_s=_PD_TIMEOUT_S)
        return await self._client.ask(request, retry_budget)


@contextlib.asynccontextmanager
async def open_driver(members: Mapping[str, str]) -> AsyncIterator[PlacementDriver]:
    """Connect to the placement driver members at these addresses. There may be none yet."""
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
