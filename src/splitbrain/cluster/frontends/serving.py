"""Starts the front ends for ``splitbrain up --mysql PORT --mongo PORT``."""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import ipaddress
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from splitbrain.cluster.connection import Client, connect
from splitbrain.cluster.frontends.sockets import ConnectionHandler, listening
from splitbrain.env.install_hints import missing_package
from splitbrain.errors import NotInstalled, RequestError

if TYPE_CHECKING:
    from splitbrain.cluster.frontends.tables import Labels, Rules


PASSWORD: Final = "SPLITBRAIN_PASSWORD"  # noqa: S105 - the name of a variable
"""The environment variable that holds the password for all users."""


class ServerOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Addresses and security settings for the MySQL and MongoDB front ends.

    Attributes:
        mysql: the port for MySQL clients (0: disabled).
        mongo: the port for MongoDB clients (0: disabled).
        host: the address to listen on.
        cert, key: the TLS certificate and key files (empty: no TLS).
        password: the password for all users (empty: no authentication).
    """

    mysql: int = 0
    mongo: int = 0
    host: str = "127.0.0.1"
    cert: str = ""
    key: str = ""
    password: str = ""

    @property
    def ports(self) -> Sequence[int]:
        return [port for port in (self.mysql, self.mongo) if port]

    def address(self, port: int) -> str:
        """Return HOST:PORT for display, or an empty string if the port is 0."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{port}" if port else ""

    def check(self, mode: str) -> None:
        """Validate the options for a cluster in this mode, before the cluster is started.

        Raises:
            RequestError: the cluster is in raw mode, or the options conflict. See also ``tls``.
            NotInstalled: a required package is missing.
        """
        if not self.ports:
            if self != ServerOptions(password=self.password):
                raise RequestError(
                    "--listen, --tls-cert and --tls-key have no effect without a MySQL or "
                    "MongoDB front end. Add --mysql PORT or --mongo PORT"
                )
            return
        if self.mysql == self.mongo:
            raise RequestError(f"--mysql and --mongo cannot both use port {self.mysql}")
        if mode != "txn":
            raise RequestError(
                f"--mysql and --mongo require a transactional cluster. Remove --mode {mode}"
            )
        for package in ("bson", "pymysql", "regex", "sqlglot"):
            if importlib.util.find_spec(package) is None:
                raise NotInstalled(missing_package(package, "splitbrain[sql]"))
        self.tls()

    @property
    def is_local(self) -> bool:
        """Whether only this machine can connect."""
        if self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False

    def tls(self) -> ssl.SSLContext | None:
        """Return the TLS context for clients, or None if there is no certificate.

        Raises:
            RequestError: a file cannot be loaded, or other machines could connect without a
                password or TLS.
        """
        if not self.is_local and not (self.password and self.cert):
            raise RequestError(
                f"--listen {self.host} allows other machines to connect, which requires TLS "
                "and a password. Pass --tls-cert and --tls-key, and set the environment "
                f"variable {PASSWORD}"
            )
        if not self.cert:
            return None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        try:
            context.load_cert_chain(self.cert, self.key or None)
        except (OSError, ssl.SSLError) as error:
            raise RequestError(
                f"cannot load --tls-cert {self.cert} and its key: {error.strerror or error}. "
                "Both must be PEM files"
            ) from None
        return context


@contextlib.asynccontextmanager
async def serving(
    options: ServerOptions,
    pd: Sequence[str],
    labels: Labels = (),
    send_rules: Callable[[Rules], Awaitable[None]] | None = None,
) -> AsyncIterator[None]:
    """Run the front ends for the duration of the block.

    Args:
        pd: the addresses of the cluster's placement driver.
        labels: the labels of the cluster's stores.
        send_rules: sends the row placement rules to the placement driver.

    Raises:
        RequestError: see ``ServerOptions.tls``.
        HostError: a port is in use.
    """
    if not options.ports:
        yield
        return
    tls = options.tls()
    async with contextlib.AsyncExitStack() as stack:
        client = await stack.enter_async_context(connect(pd))
        if options.mysql:
            await stack.enter_async_context(
                listening(options.host, options.mysql, mysql_handler(client, options, tls))
            )
        if options.mongo:
            from splitbrain.cluster.frontends.mongo import MongoServer

            server = MongoServer(client, password=options.password, tls=tls)
            await stack.enter_async_context(
                listening(options.host, options.mongo, server.serve)
            )
        if labels and send_rules is not None:
            from splitbrain.cluster.frontends.tables import keep_placed

            placement_task = asyncio.create_task(keep_placed(client, labels, send_rules))
            stack.callback(placement_task.cancel)
        yield


def mysql_handler(
    client: Client, options: ServerOptions, tls: ssl.SSLContext | None
) -> ConnectionHandler:
    """Return a handler that serves one MySQL connection."""
    from splitbrain.cluster.frontends.mysql import MySqlConnection

    async def handler(connection: socket.socket) -> None:
        await MySqlConnection(
            client, password=options.password, tls=tls, needs_tls=not options.is_local
        ).serve(connection)

    return handler
