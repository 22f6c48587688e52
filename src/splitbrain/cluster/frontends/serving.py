"""The servers of ``splitbrain up --mysql PORT --mongo PORT``, and where they may listen."""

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
from splitbrain.cluster.frontends.sockets import Converse, listening
from splitbrain.errors import NotInstalled, RequestError

if TYPE_CHECKING:
    from splitbrain.cluster.frontends.tables import Labels, Rules


PASSWORD: Final = "SPLITBRAIN_PASSWORD"  # noqa: S105 - the name of a variable
"""The environment variable with the password of all users."""


class ServerOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Where clients of other databases are served.

    Attributes:
        mysql: the port for MySQL's clients; 0: none.
        mongo: the port for MongoDB's clients; 0: none.
        host: the address to listen at.
        cert, key: files for TLS; empty: no TLS.
        password: of all users; empty: none.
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
        """HOST:PORT for users; empty without a port."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{port}" if port else ""

    def check(self, mode: str) -> None:
        """Refuse options that a cluster in this mode cannot serve, before it is started.

        Raises:
            RequestError: the cluster has raw keys, or options contradict each other; also see ``tls``.
            NotInstalled: a package is missing.
        """
        if not self.ports:
            if self != ServerOptions(password=self.password):
                raise RequestError(
                    "--listen, --tls-cert and --tls-key say how --mysql and --mongo are served; give "
                    "the port of one of these"
                )
            return
        if self.mysql == self.mongo:
            raise RequestError(f"--mysql and --mongo cannot share port {self.mysql}")
        if mode != "txn":
            raise RequestError(
                f"--mysql and --mongo need transactions; leave out --mode {mode}"
            )
        for package in ("bson", "pymysql", "sqlglot"):
            if importlib.util.find_spec(package) is None:
                raise NotInstalled(
                    f"the Python package {package} is missing: pip install 'splitbrain[sql]'"
                )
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
        """TLS for clients; None without a certificate.

        Raises:
            RequestError: a file is missing, or others could connect without a password or TLS.
        """
        if not self.is_local and not (self.password and self.cert):
            raise RequestError(
                f"--listen {self.host}: other machines could connect; give --tls-cert and --tls-key, "
                f"and a password by the environment variable {PASSWORD}"
            )
        if not self.cert:
            return None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        try:
            context.load_cert_chain(self.cert, self.key or None)
        except (OSError, ssl.SSLError) as error:
            raise RequestError(
                f"--tls-cert {self.cert}: {error.strerror or error}; give files in PEM"
            ) from None
        return context


@contextlib.asynccontextmanager
async def serving(
    options: ServerOptions,
    pd: Sequence[str],
    labels: Labels = (),
    tell: Callable[[Rules], Awaitable[None]] | None = None,
) -> AsyncIterator[None]:
    """Serve clients of the cluster with these members of the placement driver, until the block ends.

    Args:
        pd: addresses of the placement driver.
        labels: of the stores.
        tell: tells the placement driver which rows belong on stores with which label.

    Raises:
        RequestError: see ``ServerOptions.tls``.
        HostError: a port is taken.
    """
    if not options.ports:
        yield
        return
    tls = options.tls()
    async with contextlib.AsyncExitStack() as stack:
        client = await stack.enter_async_context(connect(pd))
        if options.mysql:
            await stack.enter_async_context(
                listening(options.host, options.mysql, mysql_converse(client, options, tls))
            )
        if options.mongo:
            from splitbrain.cluster.frontends.mongo import MongoServer

            server = MongoServer(client, password=options.password, tls=tls)
            await stack.enter_async_context(
                listening(options.host, options.mongo, server.serve)
            )
        if labels and tell is not None:
            from splitbrain.cluster.frontends.tables import keep_placed

            placement_task = asyncio.create_task(keep_placed(client, labels, tell))
            stack.callback(placement_task.cancel)
        yield


def mysql_converse(
    client: Client, options: ServerOptions, tls: ssl.SSLContext | None
) -> Converse:
    """A function that serves one of MySQL's clients."""
    from splitbrain.cluster.frontends.mysql import MySqlConnection

    async def converse(connection: socket.socket) -> None:
        await MySqlConnection(
            client, password=options.password, tls=tls, needs_tls=not options.is_local
        ).serve(connection)

    return converse
