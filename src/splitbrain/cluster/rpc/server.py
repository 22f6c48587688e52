"""A node's listening port and gRPC services.

    tikvpb.Tikv             transactional and raw operations (see ``tikv_service``)
    pdpb.PD                 the placement driver (see ``pd_service``)
    grpc.health.v1.Health   health checks, which clients send after a failed call
    minitikv.Requests       requests that are not part of TiKV's protocol (see ``tikv_service``)

Other nodes connect to the same port, but do not use gRPC (see ``Port`` and ``transport``).

Each request is passed to the node as ``receive(sender, request)``, and the node's reply to that
sender completes the call. gRPC itself rejects all other methods as UNIMPLEMENTED.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import weakref
from collections.abc import Callable, Collection
from typing import Any, get_args

import grpc.aio

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages.pd import GetClusterInfo
from splitbrain.cluster.messages.txn import ListRecords
from splitbrain.cluster.rpc import health_pb2 as health
from splitbrain.cluster.rpc.pd_service import PdService, StaticPd
from splitbrain.cluster.rpc.protobuf_fields import Names
from splitbrain.cluster.rpc.tikv_methods import METHODS
from splitbrain.cluster.rpc.tikv_service import OwnService, TikvService, Warn, service, unary
from splitbrain.cluster.rpc.transport import MAGIC, PeerTransport
from splitbrain.env.grpc_channels import SERVER

# -- the shared port ---------------------------------------------------------------------------


class Port:
    """Accepts both node-to-node and gRPC connections on one address.

    The first byte of a connection identifies its kind. Messages from other nodes are read directly,
    in the node's event loop. All other connections are forwarded to the gRPC server, which listens
    on a Unix socket. A node therefore has a single address, and a proxy or firewall rule for that
    address affects all its connections.

    Args:
        listen: the host:port to listen on.
        make_peer: creates the protocol object for a connection from another node.
        grpc_socket: the abstract Unix socket on which the gRPC server listens.
    """

    def __init__(
        self, listen: str, make_peer: Callable[[], asyncio.Protocol], grpc_socket: str
    ) -> None:
        host, _, port = listen.rpartition(":")
        if not host or not port.isdigit():
            raise ValueError(f"invalid listen address {listen!r}: expected host:port")
        self._address = (host.strip("[]"), int(port))
        self._make_peer = make_peer
        self._grpc_socket = f"\0{grpc_socket}"
        self._server: asyncio.Server | None = None
        self._connections: weakref.WeakSet[Any] = weakref.WeakSet()
        self._relay_tasks: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        """Start listening. Raises OSError, such as EADDRINUSE or EACCES, on failure."""
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(lambda: _NewConnection(self), *self._address)

    def close(self) -> None:
        """Abort all connections."""
        if self._server is not None:
            self._server.close()
        for transport in tuple(self._connections):
            transport.abort()

    def on_connected(self, transport: Any) -> None:
        self._connections.add(transport)

    def on_first_bytes(self, transport: Any, first_bytes: bytes) -> None:
        """Pass the connection to the node or to gRPC's server, depending on its first bytes."""
        if first_bytes[:1] == MAGIC[:1]:
            peer = self._make_peer()
            transport.set_protocol(peer)
            peer.connection_made(transport)
            peer.data_received(first_bytes)
        else:
            transport.pause_reading()
            task = asyncio.create_task(self._relay_to_grpc(transport, first_bytes))
            self._relay_tasks.add(task)
            task.add_done_callback(self._relay_tasks.discard)

    async def _relay_to_grpc(self, client: Any, first_bytes: bytes) -> None:
        loop = asyncio.get_running_loop()
        try:
            grpc_socket, _ = await loop.create_unix_connection(
                lambda: _RelayEnd(client), self._grpc_socket
            )
        except OSError:  # gRPC's server is closed
            client.abort()
            return
        if client.is_closing():
            grpc_socket.abort()
            return
        client.set_protocol(_RelayEnd(grpc_socket))
        grpc_socket.write(first_bytes)
        client.resume_reading()


class _NewConnection(asyncio.Protocol):
    """A connection that has not sent anything yet."""

    def __init__(self, port: Port) -> None:
        self._port = port
        self._transport: Any = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._port.on_connected(transport)

    def data_received(self, data: bytes) -> None:
        self._port.on_first_bytes(self._transport, data)


class _RelayEnd(asyncio.Protocol):
    """One end of a relayed connection: writes all received data to ``target``, the other end."""

    def __init__(self, target: Any) -> None:
        self._target = target

    def data_received(self, data: bytes) -> None:
        self._target.write(data)

    def connection_lost(self, error: Exception | None) -> None:
        self._target.close()

    def pause_writing(self) -> None:
        self._target.pause_reading()

    def resume_writing(self) -> None:
        self._target.resume_reading()


# -- the gRPC server ---------------------------------------------------------------------------


class Server:
    """One node's gRPC server.

    Args:
        listen: the host:port to listen on.
        names: the names, IDs and addresses of the stores.
        transport: passes requests to the node.
        pd: handles placement driver requests (None: the node handles them).
        cluster_id: the cluster's ID. Requests for another cluster are rejected.
        serves: the client request types that the node accepts. Empty if it has no store.
        warn: logs a (kind, text) warning about invalid input that is rejected before it reaches the
            node.
    """

    def __init__(
        self,
        listen: str,
        names: Names,
        transport: PeerTransport,
        pd: StaticPd | None,
        cluster_id: int,
        *,
        serves: Collection[type[Any]] = tuple(METHODS),
        warn: Warn = lambda kind, text: None,
    ) -> None:
        grpc_socket = f"minitikv-{os.getpid()}-{secrets.token_hex(8)}"
        self._port = Port(listen, transport.incoming_protocol, grpc_socket)
        self._server: Any = grpc.aio.server(options=SERVER)
        tikv = TikvService(transport.call_node, names, cluster_id, serves, warn)
        call_pd = transport.call_node if pd is None else _static_pd_call(pd)
        pd_service = PdService(call_pd, names, cluster_id, warn)
        # Clients send GetClusterInfo to detect whether a cluster is minitikv.
        pd_requests = get_args(m.PdRequest) if pd is None else (GetClusterInfo,)
        store_requests: tuple[type[Any], ...] = (*serves, ListRecords) if serves else ()

        async def call(request: Any) -> Any:
            receiver = call_pd if isinstance(request, GetClusterInfo) else transport.call_node
            return await receiver(request)

        own_service = OwnService(call, (*store_requests, *pd_requests))
        health_check = {"Check": unary(_check_health, health.HealthCheckRequest)}
        self._server.add_generic_rpc_handlers(
            (
                service("tikvpb.Tikv", tikv.methods()),
                service("pdpb.PD", pd_service.methods()),
                service("grpc.health.v1.Health", health_check),
                service("minitikv.Requests", own_service.methods()),
            )
        )
        self._server.add_insecure_port(f"unix-abstract:{grpc_socket}")

    async def start(self) -> None:
        """Start serving. Raises OSError if the port cannot be opened."""
        await self._server.start()
        await self._port.start()

    async def close(self) -> None:
        """Abort all calls and connections immediately."""
        self._port.close()
        await self._server.stop(None)


async def _check_health(_: Any, __: Any) -> Any:
    return health.HealthCheckResponse(status=health.HealthCheckResponse.SERVING)


def _static_pd_call(pd: StaticPd) -> Any:
    async def call(request: Any) -> Any:
        return pd.answer(request)

    return call
