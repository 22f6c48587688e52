"""The HTTP interface of a proxy for the program on its device.

    PUT, POST, DELETE /keys/KEY     put the body as value, append it, remove the key: 202, {"number": 7}
    GET /keys/KEY                   the value; the header ``Age`` tells its greatest age in seconds
    GET /status                     see ``proxy.EdgeStatus``

KEY is any bytes, percent-encoded.  ``?number=7`` gives a write the device's own number.  The same write
with the same number is acknowledged again, and has no second effect.

    404  there is no such key                    504  there is no link, and the cache has nothing
    507  the queue is full                            as young as it has to be
    503  the queue is damaged                    409  the number is too low for a new write

Only programs on this machine may use it.  Web pages in a browser on this machine must not, so requests
with an ``Origin``, and those to another host name, are refused.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final
from urllib.parse import quote, unquote_to_bytes

import msgspec
from starlette.applications import Starlette
from starlette.convertors import PathConvertor, register_url_convertor
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from splitbrain.cluster.edge.core import Action, key_bytes, key_text, number_key
from splitbrain.cluster.edge.proxy import EdgeProxy
from splitbrain.errors import Definite, RequestError

VALUE_BYTES_MAX: Final = 1 << 20
KEY_BYTES_MAX: Final = 4096

_ACTIONS: Final[dict[str, Action]] = {"PUT": "put", "POST": "append", "DELETE": "delete"}
_STATUS: Final = {
    "no-link": 504,
    "queue-full": 507,
    "queue-damaged": 503,
    "queue-failed": 503,
    "stale-number": 409,
}


class _KeyConvertor(PathConvertor):
    """Like ``path`` in a route, but it also matches line breaks."""

    regex = r"[\s\S]*"


register_url_convertor("edge_key", _KeyConvertor())


def application(proxy: EdgeProxy) -> Starlette:
    async def access_key(request: Request) -> Response:
        key = _key(request)
        if request.method in _ACTIONS:
            value, number = await _body(request), _number(request)
            number = proxy.write(_ACTIONS[request.method], key, value, number=number)
            return _json({"number": number}, status=202)
        reading = await proxy.read(key)
        age = {"Age": str(-(-reading.age_ns // 10**9))}
        if reading.value is None:
            text = f"there is no key {quote(key_bytes(key))}\n"
            return PlainTextResponse(text, 404, headers=age)
        return Response(reading.value, headers=age, media_type="application/octet-stream")

    async def status(request: Request) -> Response:
        return _json(proxy.status())

    methods = ["GET", *_ACTIONS]
    return Starlette(
        routes=[
            Route("/keys/{key:edge_key}", _with_refusals(access_key), methods=methods),
            Route("/status", _with_refusals(status)),
        ],
        middleware=[
            Middleware(TrustedHostMiddleware, allowed_hosts=["localhost", "127.0.0.1"])
        ],
    )


def _with_refusals(
    handler: Callable[[Request], Awaitable[Response]],
) -> Callable[[Request], Awaitable[Response]]:
    """The handler, with refusals as responses of one line."""

    async def wrapped(request: Request) -> Response:
        if "origin" in request.headers:
            return PlainTextResponse("web pages may not ask here, only programs\n", 403)
        try:
            return await handler(request)
        except RequestError as error:
            return PlainTextResponse(f"{error}\n", 400)
        except Definite as error:
            return PlainTextResponse(f"{error}\n", _STATUS[error.code])

    return wrapped


def _json(content: object, status: int = 200) -> Response:
    return Response(msgspec.json.encode(content) + b"\n", status, media_type="application/json")


def _key(request: Request) -> str:
    """The key, from the raw path: in the decoded one, all bytes that are not UTF-8 look the same."""
    data = unquote_to_bytes(request.scope["raw_path"]).removeprefix(b"/keys/")
    if not 0 < len(data) <= KEY_BYTES_MAX:
        raise RequestError(f"a key has 1 to {KEY_BYTES_MAX} bytes")
    key = key_text(data)
    if key.startswith(number_key("")):
        raise RequestError(f"keys that begin with {number_key('')} belong to the proxies")
    return key


def _number(request: Request) -> int:
    """The device's number of a write; 0 if it has none."""
    names = [name for name, _ in request.query_params.multi_items()]
    if not names:
        return 0
    if names != ["number"]:
        raise RequestError(
            f"a write takes only the parameter number, once, but got {', '.join(names)}; "
            "write a question mark in a key as %3F"
        )
    text = request.query_params["number"]
    if not (text.isascii() and text.isdecimal() and len(text) <= 18 and int(text)):
        raise RequestError(
            f"number={text}: a whole number from 1, of up to 18 digits, is needed"
        )
    return int(text)


async def _body(request: Request) -> bytes:
    """The whole body, unless it is too long."""
    body = bytearray()
    async for part in request.stream():
        body += part
        if len(body) > VALUE_BYTES_MAX:
            raise RequestError(f"a value has up to {VALUE_BYTES_MAX} bytes; split it")
    return bytes(body)
