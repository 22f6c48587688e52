"""``splitbrain edge``: a proxy beside a device, until a signal ends it.

The directory contains its queue, ``queue.db``.  However the process ends, the next one continues there.

The program on the device uses HTTP:

    PUT, POST, DELETE /keys/KEY     put the body as value, append it, remove the key: 202, {"number": 7}
    GET /keys/KEY                   the value; the header ``Age`` has its maximum age in seconds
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
    """An ``Exchange``.  It connects for the first batch, as a device may start without a link.

    Args:
        endpoints: HOST:PORT of members of the placement driver.
        tls: files of a cluster that speaks TLS.
        reached: called at each step of a transaction, see ``client.txn_state``.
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
    """The keys of a minitikv transaction, as text."""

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
    """Serve the device's program at a port of 127.0.0.1 until SIGINT or SIGTERM.

    Args:
        endpoints: HOST:PORT of members of the placement driver, which need not answer yet.
        directory: of the queue; created if it is missing.
        port: 0 for any free one.
        tls: the files for a cluster that uses TLS.
        announce: called with the address once the proxy serves.
        log: called with messages for the operator.
        reached: called at each step of a write, in the proxy and in its transaction.

    Raises:
        RequestError: an endpoint is not an address, or a file of ``tls`` is invalid.
        HostError: the port is taken, or the directory is in use or cannot be written.
    """
    for endpoint in endpoints:
        if not is_address(endpoint):
            raise RequestError(f"--pd {endpoint}: give HOST:PORT of members of PD")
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
    """Serve requests and deliver writes until ``stop``; an error of either ends both."""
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
        raise HostError(f"{directory}: {error.strerror}; choose another --dir") from error
    with contextlib.closing(Queue(directory / "queue.db")) as queue:
        yield queue


def _listen(port: int) -> socket.socket:
    try:
        return listen(("127.0.0.1", port))
    except OSError as error:
        reason = os.strerror(error.errno or 0)
        raise HostError(
            f"port {port}: {reason}; choose another one with --port, or 0 for any"
        ) from error
