"""Listens on an address and serves a results directory until stopped by a signal."""

from __future__ import annotations

import errno
import secrets
import signal
import socket
import ssl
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
"""The delay before all entries are read in the background, to make the first search fast.

The first page needs only directory names, and should not have to wait for this.
"""


class ServerAddress(msgspec.Struct, frozen=True, kw_only=True):
    """The address at which a results directory is served.

    Attributes:
        link: the URL to open, including the token if one is required.
        all_addresses: whether the server listens on all interfaces.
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
    tls: ssl.SSLContext | None = None,
    allows_plain_http: bool = False,
    announce: Callable[[ServerAddress], None],
    start_watch: StartWatch,
) -> None:
    """Serve a results directory until SIGINT or SIGTERM.

    Args:
        store: the results directory.
        host: the host name or address to listen on.
        port: the port to listen on, or 0 for any free port.
        token: the token that visitors must present. If it is empty, one is generated, unless the
            server is reachable only from this machine.
        allowed_hosts: additional host names for the server, such as that of a proxy.
        tls: the server's certificate, or None for plain HTTP.
        allows_plain_http: whether other machines may connect without TLS.
        announce: called with the address once the server is listening.
        start_watch: starts checking a run's registers while its live page is open.

    Raises:
        RequestError: the directory does not exist, the host cannot be resolved, or it requires TLS.
        HostError: the port is in use or not permitted.
    """
    if not store.is_dir():
        raise RequestError(
            f"{store}: no such directory. Specify the results directory with --results-dir DIR"
        )
    with _listen(host, port) as listener:
        address, port = listener.getsockname()[:2]
        if not (tls or allows_plain_http or is_loopback(address)):
            raise RequestError(
                f"--host {host} accepts connections from other machines, which would send the "
                "token unencrypted. Add --certfile FILE and --keyfile FILE, or allow plain HTTP "
                "with --unencrypted"
            )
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
        link = f"{'https' if tls else 'http'}://{host_name}:{port}/{query}"
        announce(ServerAddress(link=link, all_addresses=all_addresses))
        _serve(StoreViews(store, StoreIndex(store), start_watch), access, listener, tls)


def tls_context(certfile: str | None, keyfile: str | None) -> ssl.SSLContext | None:
    """Load the server's certificate, if it has one. Raise RequestError if that fails."""
    if not certfile:
        if keyfile:
            raise RequestError("--keyfile requires the certificate. Add --certfile FILE")
        return None
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(certfile, keyfile)
    except OSError as error:
        raise RequestError(
            f"cannot load --certfile {certfile} with the key in {keyfile or certfile} "
            f"({error.strerror}). Pass a certificate and its --keyfile in PEM format"
        ) from error
    return context


def _serve(
    views: StoreViews, access: Access, listener: socket.socket, tls: ssl.SSLContext | None
) -> None:
    """Serve until a signal arrives. Uvicorn raises the signal again after shutting down."""
    config = uvicorn_config(application(views, access), grace_s=_GRACE_S)
    config.load()
    config.ssl = tls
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
        raise RequestError(f"--host {host}: cannot resolve this host name") from error
    try:
        return listen((str(address[0]), port), family)
    except OSError as error:
        raise HostError(_listen_error(host, port, error)) from error


def _listen_error(host: str, port: int, error: OSError) -> str:
    if error.errno == errno.EADDRINUSE:
        return (
            f"port {port} on {host} is already in use. Choose another with --port, or use "
            "--port 0 for any free port"
        )
    if error.errno == errno.EADDRNOTAVAIL:
        return (
            f"{host} is not an address of this machine. Use --host 0.0.0.0 to listen on all "
            "interfaces"
        )
    return (
        f"cannot listen on {host}, port {port}: {error.strerror}. Choose another port with "
        "--port"
    )
