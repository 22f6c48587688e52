"""Finds the primary among Redis servers on Kubernetes."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable
from typing import Final

from redis.asyncio import Connection
from redis.exceptions import RedisError, ResponseError

from splitbrain import Endpoint
from splitbrain.systems.redis.existing import connect_as

_AVOIDANCE_S: Final = 10.0


class PrimarySearch:
    """Searches the endpoints, any of which may lead to a replica after a failover.

    The first endpoint is preferred, so that both of two primaries get clients. One that has recently
    not responded comes last, because it could use up the time of every operation.
    """

    def __init__(self, endpoints: Iterable[Endpoint]) -> None:
        self._endpoints = tuple(endpoints)
        self._failed_at: dict[str, float] = {}

    async def connect(self) -> Connection:
        earliest = time.monotonic() - _AVOIDANCE_S
        *others, last = sorted(
            self._endpoints,
            key=lambda each: max(earliest, self._failed_at.get(each.url, earliest)),
        )
        for endpoint in others:
            with contextlib.suppress(RedisError):
                return await self._try(endpoint)
        return await self._try(last)

    async def _try(self, endpoint: Endpoint) -> Connection:
        connection = None
        try:
            connection = await connect_as(endpoint, endpoint.address)
            await _reject_replica(connection)
        except BaseException as error:
            if not isinstance(error, ResponseError):
                self._failed_at[endpoint.url] = time.monotonic()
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
