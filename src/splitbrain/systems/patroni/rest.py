"""Requests to Patroni's REST API."""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from splitbrain import Testbed, Undetermined
from splitbrain.systems.common.http import request
from splitbrain.systems.patroni.settings import REST_PORT

_GET_TIMEOUT_S: Final = 2.0
_POST_TIMEOUT_S: Final = 30.0


class Response(NamedTuple):
    status: int
    text: str

    def fields(self) -> dict[str, Any]:
        try:
            return dict(json.loads(self.text))
        except ValueError:
            raise Undetermined("bad-response", f"{self.status} {self.text}") from None


class RestApi:
    """The API of one member. Requests raise ``Undetermined`` if they get no complete response."""

    def __init__(self, testbed: Testbed, node: str) -> None:
        self._address = testbed.client_address(node, port=REST_PORT)

    async def get(self, path: str) -> Response:
        return await self._exchange(path, _GET_TIMEOUT_S)

    async def post(self, path: str, fields: Mapping[str, str], *, login: str) -> Response:
        basic = f"Basic {base64.b64encode(login.encode()).decode()}"
        body = json.dumps(fields)
        return await self._exchange(path, _POST_TIMEOUT_S, body, Authorization=basic)

    async def _exchange(
        self, path: str, timeout_s: float, body: str | None = None, **headers: str
    ) -> Response:
        try:
            async with asyncio.timeout(timeout_s):
                response, data = await request(self._address, path, timeout_s, body, **headers)
            return Response(response.status, data.decode())
        except (OSError, ValueError) as error:
            raise Undetermined("no-response", f"{self._address}: {error!r}") from None
