"""``splitbrain edge``: a proxy beside a device, until a signal ends it.

The directory contains its queue, ``queue.db``.  However the process ends, the next one continues there.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import socket
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import uvicorn

from splitbrain.cluster.discovery import is_address
from splitbrain.cluster.edge.http import application
from splitbrain.cluster.edge.link import ClusterLink
from splitbrain.cluster.edge.proxy import EdgeOptions, EdgeProxy
from splitbrain.cluster.edge.queue import Queue
from splitbrain.env.grpc_channels import Tls
from splitbrain.env.http_server import listen, uvicorn_config
from splitbrain.env.real import RealPacer
from splitbrain.env.signals import Signals
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import HostError, RequestError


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
        options: of the proxy.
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


@contextlib.contextmanager
def _listen(port: int) -> Iterator[socket.socket]:
    try:
        listener = listen(("127.0.0.1", port))
    except OSError as error:
        reason = os.strerror(error.errno or 0)
        raise HostError(
            f"port {port}: {reason}; choose another one with --port, or 0 for any"
        ) from error
    with listener:
        yield listener
