"""HTTP requests to the administrative APIs of servers."""

from __future__ import annotations

from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPResponse

from splitbrain.env.threads import call_plugin


async def request(
    address: str, path: str, timeout_s: float, body: str | None = None, **headers: str
) -> tuple[HTTPResponse, bytes]:
    """Send a GET, or a POST if there is a body. Return the response and its body.

    Each request has its own thread, so that requests to a paused server delay no others.

    Raises:
        OSError: there is no complete response, or the server is silent for ``timeout_s``.
    """

    def exchange() -> tuple[HTTPResponse, bytes]:
        with closing(HTTPConnection(address, timeout=timeout_s)) as connection:
            connection.request("GET" if body is None else "POST", path, body, headers)
            with connection.getresponse() as response:
                return response, response.read()

    try:
        result: tuple[HTTPResponse, bytes] = await call_plugin(exchange)
    except HTTPException as error:
        raise ConnectionError(repr(error)) from error
    return result
