"""Finds the primary among Redis servers on Kubernetes."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Iterable

from redis.asyncio import Connection
from redis.exceptions import RedisError, ResponseError

from splitbrain import Endpoint
from splitbrain.systems.redis.existing import connect_as


class PrimarySearch:
    """Searches the endpoints, any of which may lead to a replica after a failover."""

    def __init__(self, endpoints: Iterable[Endpoint]) -> None:
        self._endpoints = deque(endpoints)

    async def connect(self) -> Connection:
        *others, last = self._endpoints
        for endpoint in others:
            with contextlib.suppress(RedisError):
                return await self._try(endpoint)
        return await self._try(last)

    async def _try(self, endpoint: Endpoint) -> Connection:
        connection = None
        try:
            connection = await connect_as(endpoint, endpoint.address)
            await _reject_replica(connection)
        except BaseException:  # after a timeout, the next search must also begin elsewhere
            self._endpoints.remove(endpoint)
            self._endpoints.append(endpoint)
            if connection is not None:
                await connection.disconnect(nowait=True)
            raise
        return connection


async def _reject_replica(connection: Connection) -> None:
    await connection.send_command("INFO", "replication")
    try:
        info = await connection.read_response(disconnect_on_error=False)
    except ResponseError:  # a proxy, or a user without the permission
        return
    if b"role:slave" in info:
        raise ResponseError("READONLY The server does not accept writes.")
