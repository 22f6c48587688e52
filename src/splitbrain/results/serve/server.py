"""Listens at an address, and serves a store there until a signal stops it."""

from __future__ import annotations

import errno
import secrets
import signal
import socket
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NoReturn
from urllib.parse import urlencode

import msgspec
import uvicorn

from splitbrain.env.http_server import listen, uvicorn_config
from splitbrain.errors import HostError, RequestError
from splitbrain.results.serve.application import StoreViews, application
from splitbrain.results.serve.guards import TOKEN, Access, is_loopback
from splitbrain.results.serve.live_run import StartWatch
from splitbrain.results.store_index.index import StoreIndex

_GRACE_S: Final = 1
_READ_AFTER_S: Final = 1.0
"""When to read the whole store in advance, so that the first search is fast.

The first page needs only names, and should not wait for that.
"""


class ServerAddress(msgspec.Struct, frozen=True, kw_only=True):
    """The address at which a store is served.

    Attributes:
        link: a URL that opens the store, with the token if one is needed.
        all_addresses: the server listens on all addresses of this machine.
    """

    link: str
    all_addresses: bool


def serve_store(
    store: Path,
    *,
    host: str,
    port: int,
    token: str = "",
    allowed_hosts: Sequence[str] = (),
    announce: Callable[[ServerAddress], None],
    start_watch: StartWatch,
) -> None:
    """Serve a store until SIGINT or SIGTERM.

    Args:
        store: the store's directory.
        host: host name or address to listen at.
        port: port to listen at; 0 for any free one.
        token: the token that visitors need.  If it is empty, a new one is made, unless only this
            machine can reach the server: then none is needed.
        allowed_hosts: further host names of the server, such as a proxy's.
        announce: called once the server listens, to tell the user its address.
        start_watch: checks the registers of a run while its live page is open.

    Raises:
        RequestError: the store or the host does not exist.
        HostError: the port is taken, or not allowed.
    """
    if not store.is_dir():
        raise RequestError(f"{store}: no such directory; name the store with --store DIR")
    with _listen(host, port) as listener:
        address, port = listener.getsockname()[:2]
        if allowed_hosts or not is_loopback(address):
            token = token or secrets.token_urlsafe(16)
        machine = socket.gethostname().lower()
        all_addresses = address in ("0.0.0.0", "::")  # noqa: S104 - compared, not bound
        own_names = {"localhost", "127.0.0.1", "::1", machine, address, host.lower()}
        access = Access(
            hosts=own_names.union(map(str.lower, allowed_hosts)),
            any_address=all_addresses,
            token=token,
            cookie=f"splitbrain-{port}",
        )
        host_name = machine if all_addresses else f"[{address}]" if ":" in address else address
        query = f"?{urlencode({TOKEN: token})}" if token else ""
        announce(
            ServerAddress(
                link=f"http://{host_name}:{port}/{query}", all_addresses=all_addresses
            )
        )
        _serve(StoreViews(store, StoreIndex(store), start_watch), access, listener)


def _serve(views: StoreViews, access: Access, listener: socket.socket) -> None:
    """Serve until a signal; uvicorn raises it again after the shutdown."""
    config = uvicorn_config(application(views, access), grace_s=_GRACE_S)
    index_timer = threading.Timer(_READ_AFTER_S, views.search, ["kind:run"])
    index_timer.daemon = True
    index_timer.start()
    old_handler = signal.signal(signal.SIGTERM, _interrupt)
    try:
        uvicorn.Server(config).run(sockets=[listener])
    except KeyboardInterrupt:
        pass
    finally:
        index_timer.cancel()
        signal.signal(signal.SIGTERM, old_handler)


def _interrupt(_number: int, _frame: object) -> NoReturn:
    raise KeyboardInterrupt


def _listen(host: str, port: int) -> socket.socket:
    try:
        family, _, _, _, address = socket.getaddrinfo(
            host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )[0]
    except (socket.gaierror, UnicodeError) as error:
        raise RequestError(f"--host {host}: this machine knows no such host") from error
    try:
        return listen((str(address[0]), port), family)
    except OSError as error:
        raise HostError(_refusal(host, port, error)) from error


def _refusal(host: str, port: int, error: OSError) -> str:
    if error.errno == errno.EADDRINUSE:
        return f"port {port} of {host} is taken; choose another one with --port, or 0 for any"
    if error.errno == errno.EADDRNOTAVAIL:
        return f"{host} is no address of this machine; --host 0.0.0.0 listens on all of them"
    return f"cannot listen at {host}, port {port}: {error.strerror}; choose another with --port"
