"""``splitbrain edge``: runs a proxy for a device until it receives a signal.

The queue is stored as ``queue.db`` in the proxy's directory. A restarted proxy resumes from it,
regardless of how the previous process exited.

The device's software uses HTTP:

    PUT /keys/KEY       set the value to the request body; returns 202 and {"number": 7}
    POST /keys/KEY      append the request body to the value; returns the same
    DELETE /keys/KEY    delete the key; returns the same
    GET /keys/KEY       return the value; the ``Age`` header bounds its age in seconds
    GET /status         return the status (see ``proxy.EdgeStatus``)

KEY is any byte string, percent-encoded. A device can number a write itself with ``?number=7``.
Repeating a write with the same number is acknowledged but has no further effect.

    404  the key does not exist
    409  the number is too low for a new write
    503  the queue is damaged
    504  the link is down, and the cache has no sufficiently recent value
    507  the queue is full

Only local programs may use the proxy. To keep out web pages in a local browser, it rejects requests
that have an ``Origin`` header or a non-local host name.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import socket
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote_to_bytes

import msgspec
import uvicorn
from starlette.applications import Starlette
from starlette.convertors import PathConvertor, register_url_convertor
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from splitbrain.cluster.client.options import TxnOptions
from splitbrain.cluster.client.txn import Transaction
from splitbrain.cluster.connection import Client, connect, is_address
from splitbrain.cluster.edge.core import (
    Action,
    Answer,
    Batch,
    deliver,
    key_bytes,
    key_text,
    number_key,
)
from splitbrain.cluster.edge.proxy import EdgeOptions, EdgeProxy
from splitbrain.cluster.edge.queue import Queue
from splitbrain.env.grpc_channels import Tls
from splitbrain.env.http_server import listen, uvicorn_config
from splitbrain.env.real import RealPacer
from splitbrain.env.signals import Signals
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import Definite, HostError, RequestError

# -- the link to the cluster -------------------------------------------------------------------


class ClusterLink:
    """An ``Exchange`` that connects on first use, because a device may start without a link.

    Args:
        endpoints: the HOST:PORT addresses of placement driver members.
        tls: the certificate files, if the cluster uses TLS.
        reached: called at each step of a transaction (see ``client.txn_state``).
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        tls: Tls | None = None,
        reached: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._endpoints = endpoints
        self._tls = tls
        self._reached = reached
        self._client: Client | None = None
        self._open = contextlib.AsyncExitStack()

    async def __call__(self, batch: Batch) -> Answer:
        if self._client is None:
            connection = connect(self._endpoints, tls=self._tls)
            self._client = await self._open.enter_async_context(connection)
        txn = await self._client.txn.begin(TxnOptions(), hook=self._hook)
        try:
            answer = await deliver(_Keys(txn), batch)
        except BaseException:
            await txn.rollback()
            raise
        await txn.commit()
        return answer

    async def _hook(self, step: str, _: object) -> None:
        self._reached(step)

    async def close(self) -> None:
        await self._open.aclose()


class _Keys:
    """Adapts a minitikv transaction to use text keys."""

    def __init__(self, txn: Transaction) -> None:
        self._txn = txn

    async def get(self, key: str) -> bytes | None:
        return await self._txn.get(key_bytes(key))

    async def put(self, key: str, value: bytes) -> None:
        await self._txn.put(key_bytes(key), value)

    async def delete(self, key: str) -> None:
        await self._txn.delete(key_bytes(key))


# -- the HTTP interface ------------------------------------------------------------------------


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
    """Like Starlette's ``path`` convertor, but also matches line breaks."""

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
            text = f"key {quote(key_bytes(key))} does not exist\n"
            return PlainTextResponse(text, 404, headers=age)
        return Response(reading.value, headers=age, media_type="application/octet-stream")

    async def status(request: Request) -> Response:
        return _json(proxy.status())

    methods = ["GET", *_ACTIONS]
    return Starlette(
        routes=[
            Route("/keys/{key:edge_key}", _with_error_responses(access_key), methods=methods),
            Route("/status", _with_error_responses(status)),
        ],
        middleware=[
            Middleware(TrustedHostMiddleware, allowed_hosts=["localhost", "127.0.0.1"])
        ],
    )


def _with_error_responses(
    handler: Callable[[Request], Awaitable[Response]],
) -> Callable[[Request], Awaitable[Response]]:
    """Wrap a handler so that errors become one-line plain-text responses."""

    async def wrapped(request: Request) -> Response:
        if "origin" in request.headers:
            return PlainTextResponse(
                "requests from web pages (with an Origin header) are not allowed\n", 403
            )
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
    """Extract the key from the raw path, because decoding loses bytes that are not UTF-8."""
    data = unquote_to_bytes(request.scope["raw_path"]).removeprefix(b"/keys/")
    if not 0 < len(data) <= KEY_BYTES_MAX:
        raise RequestError(
            f"invalid key of {len(data)} bytes: expected 1 to {KEY_BYTES_MAX} bytes"
        )
    key = key_text(data)
    if key.startswith(number_key("")):
        raise RequestError(
            f"invalid key: keys that begin with {number_key('')} are reserved for the proxy's "
            "internal use"
        )
    return key


def _number(request: Request) -> int:
    """Return the write number that the device chose, or 0 if there is none."""
    names = [name for name, _ in request.query_params.multi_items()]
    if not names:
        return 0
    if names != ["number"]:
        raise RequestError(
            f"invalid query parameters ({', '.join(names)}): a write accepts only the "
            "parameter 'number', at most once. If the key contains a question mark, encode "
            "it as %3F"
        )
    text = request.query_params["number"]
    if not (text.isascii() and text.isdecimal() and len(text) <= 18 and int(text)):
        raise RequestError(
            f"invalid value {text!r} for the query parameter 'number': expected a positive "
            "integer of at most 18 digits"
        )
    return int(text)


async def _body(request: Request) -> bytes:
    """Read the request body, and reject it if it is too large."""
    body = bytearray()
    async for part in request.stream():
        body += part
        if len(body) > VALUE_BYTES_MAX:
            raise RequestError(
                f"the value exceeds the limit of {VALUE_BYTES_MAX} bytes. Split it into "
                "smaller values"
            )
    return bytes(body)


# -- the server --------------------------------------------------------------------------------


def serve_edge(
    endpoints: Sequence[str],
    directory: Path,
    *,
    port: int,
    options: EdgeOptions,
    tls: Tls | None = None,
    announce: Callable[[str], None],
    log: Callable[[str], None],
    reached: Callable[[str], None] = lambda _: None,
) -> None:
    """Serve the HTTP interface on 127.0.0.1 until SIGINT or SIGTERM.

    Args:
        endpoints: the HOST:PORT addresses of placement driver members, which do not have to be
            reachable yet.
        directory: the queue's directory, which is created if necessary.
        port: the port to listen on (0: any free port).
        tls: the certificate files, if the cluster uses TLS.
        announce: called with the proxy's URL once it is listening.
        log: called with messages for the operator.
        reached: called at each step of a write, both in the proxy and in its transaction.

    Raises:
        RequestError: an endpoint or one of the TLS files is invalid.
        HostError: the port is in use, or the directory is in use or not writable.
    """
    for endpoint in endpoints:
        if not is_address(endpoint):
            raise RequestError(
                f"invalid value {endpoint!r} for --pd: expected the HOST:PORT of a placement "
                "driver member"
            )
    if tls is not None:
        tls.credentials()
    with (
        Signals(own_process=True) as signals,
        contextlib.suppress(KeyboardInterrupt),
        _open_queue(directory) as queue,
        _listen(port) as listener,
    ):

        async def serve(stop: asyncio.Event) -> None:
            link = ClusterLink(endpoints, tls=tls, reached=reached)
            proxy = EdgeProxy(
                queue,
                link,
                RealPacer(),
                partial(secrets.token_hex, 8),
                options=options,
                log=log,
                reached=reached,
            )
            announce(f"http://127.0.0.1:{listener.getsockname()[1]}")
            try:
                await _serve_until(stop, proxy, listener)
            finally:
                await link.close()

        with signals.hold():
            asyncio.run(signals.run(serve))


async def _serve_until(stop: asyncio.Event, proxy: EdgeProxy, listener: socket.socket) -> None:
    """Serve requests and deliver writes until ``stop`` is set or either task fails."""
    config = uvicorn_config(application(proxy), grace_s=1)
    serving = asyncio.create_task(_Server(config).serve(sockets=[listener]))
    tasks = [serving, asyncio.create_task(proxy.run()), asyncio.create_task(stop.wait())]
    try:
        ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in ended:
            task.result()
    finally:
        await end_tasks(tasks)


class _Server(uvicorn.Server):
    """A server that does not handle signals."""

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


@contextlib.contextmanager
def _open_queue(directory: Path) -> Iterator[Queue]:
    try:
        directory.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise HostError(
            f"cannot create the directory {directory}: {error.strerror}. Choose another "
            "directory with --dir"
        ) from error
    with contextlib.closing(Queue(directory / "queue.db")) as queue:
        yield queue


def _listen(port: int) -> socket.socket:
    try:
        return listen(("127.0.0.1", port))
    except OSError as error:
        reason = os.strerror(error.errno or 0)
        raise HostError(
            f"cannot listen on port {port}: {reason}. Choose another port with --port, or "
            "use --port 0 for any free port"
        ) from error
