"""The clients and services of a test, which share one connection to each node.

A node's relay forwards every message whose destination is not a node. As in Maelstrom, a node can
therefore reply to a client that sent its request to another node. The test always opens the
connections, because that direction works on every substrate.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Mapping, Sequence
from typing import Any, Final, NoReturn

import msgspec

from splitbrain.env.nesting import NestedTooDeeply, decode_json
from splitbrain.errors import Definite, HarnessError, ReplyTooDeep, Undetermined
from splitbrain.substrates.addresses import split_address
from splitbrain.systems.common.sessions import WithoutTimestamps
from splitbrain.systems.jsonlines import KvByMessages, completed, confirmed
from splitbrain.systems.maelstrom.services import Body, MaelstromService

_RECONNECT_S = 0.05
_LINE_MAX = 1 << 28


_UNAVAILABLE: Final = 11


class _NodeConnection:
    """The connection to one node's relay.

    Attributes:
        writer: None while disconnected, and until the program has replied to ``init``.
        pending: the futures of unanswered requests to this node.
    """

    def __init__(self, address: str) -> None:
        self.address = address
        self.writer: asyncio.StreamWriter | None = None
        self.ready = asyncio.Event()
        self.pending: set[asyncio.Future[Body]] = set()
        self.counts: asyncio.Future[Mapping[str, int]] | None = None


class Switchboard:
    """Connects clients and services to the nodes.

    In a simulation, it runs in the clients' process, so all public methods must be coroutines.

    Args:
        addresses: the address of each node's relay.
    """

    def __init__(
        self, addresses: Mapping[str, str], services: Mapping[str, MaelstromService]
    ) -> None:
        self._connections = {
            node: _NodeConnection(address) for node, address in addresses.items()
        }
        self._services = services
        self._pending_replies: dict[tuple[str, int], asyncio.Future[Body]] = {}
        self._error_type = HarnessError
        self._protocol_error = ""
        """A description of the protocol violation, or "" if none has occurred."""
        self._tasks = [
            asyncio.ensure_future(self._keep_connected(node, connection))
            for node, connection in self._connections.items()
        ]

    async def check(self) -> None:
        """Raise HarnessError if a program has violated the protocol."""
        if self._protocol_error:
            raise self._error_type(self._protocol_error)

    async def ready(self, node: str) -> None:
        """Wait until the node's program has replied to ``init``."""
        await self._connections[node].ready.wait()

    async def ask(
        self, client: str, node: str, msg_id: int, body: Body, timeout_s: float
    ) -> Body:
        """Send a request, and wait for the reply, which may come from any node.

        Raises:
            Definite: the request was not sent (``no-connection``).
            Undetermined: the request timed out, or the connection was lost.
            HarnessError: a program violated the protocol.
        """
        await self.check()
        connection = self._connections[node]
        if connection.writer is None:
            raise Definite("no-connection", node)
        reply: asyncio.Future[Body] = asyncio.get_running_loop().create_future()
        self._pending_replies[client, msg_id] = reply
        connection.pending.add(reply)
        _send(connection.writer, client, node, {**body, "msg_id": msg_id})
        try:
            async with asyncio.timeout(timeout_s):
                return await reply
        except TimeoutError:
            raise Undetermined("timeout", f"no response from {node}") from None
        finally:
            connection.pending.discard(reply)
            del self._pending_replies[client, msg_id]

    async def counts(self, node: str) -> Mapping[str, int]:
        """Return the numbers of messages that the node's relay has carried since it started.

        Raises:
            Definite: the node is not connected.
        """
        connection = self._connections[node]
        if connection.writer is None:
            raise Definite("no-connection", node)
        connection.counts = asyncio.get_running_loop().create_future()
        connection.writer.write(b"counts\n")
        return await connection.counts

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _keep_connected(self, node: str, connection: _NodeConnection) -> None:
        """Connect to the node, and reconnect whenever the connection is lost."""
        host, port = split_address(connection.address)
        while True:
            with contextlib.suppress(OSError):
                reader, writer = await asyncio.open_connection(host, port, limit=_LINE_MAX)
                try:
                    writer.write(b"ours\n")
                    while line := await reader.readline():
                        self._receive(node, connection, writer, _decode(line))
                except msgspec.DecodeError:
                    pass  # truncated by a partition or a kill
                finally:
                    connection.writer = None
                    connection.ready.clear()
                    for reply in connection.pending:
                        if not reply.done():
                            reply.set_exception(Undetermined("connection-lost", node))
                    writer.transport.abort()
            await asyncio.sleep(_RECONNECT_S)

    def _receive(
        self,
        node: str,
        connection: _NodeConnection,
        writer: asyncio.StreamWriter,
        message: Mapping[str, Any],
    ) -> None:
        if "dest" in message:
            self._deliver(node, writer, message)
        elif "ready" in message:
            connection.writer = writer
            connection.ready.set()
        elif (
            "counts" in message
            and connection.counts is not None
            and not connection.counts.done()
        ):
            connection.counts.set_result(message["counts"])
        elif "broken" in message:
            self._error_type = ReplyTooDeep if message.get("too_deep") else HarnessError
            self._protocol_error = (
                f"node {node}: {message['broken']}. See docs/reference/client-programs.md."
            )
            for reply in self._pending_replies.values():
                if not reply.done():
                    reply.set_exception(self._error_type(self._protocol_error))

    def _deliver(
        self, node: str, writer: asyncio.StreamWriter, message: Mapping[str, Any]
    ) -> None:
        dest, body = message["dest"], message["body"]
        service = self._services.get(dest)
        if service is not None:
            reply = {**service.answer(message["src"], body), "in_reply_to": body.get("msg_id")}
            _send(writer, dest, node, reply)
            return
        pending_reply = self._pending_replies.get((dest, body.get("in_reply_to")))
        if pending_reply is not None and not pending_reply.done():
            pending_reply.set_result({"type": "", **body})


def _decode(line: bytes) -> Any:
    """Decode a line from a relay. A message that is nested too deeply becomes a protocol error."""
    try:
        return decode_json(line)
    except NestedTooDeeply as error:
        return {"broken": f"the program printed an invalid message: {error}", "too_deep": True}


def _send(writer: asyncio.StreamWriter, source: str, dest: str, body: Body) -> None:
    """Send a message. ``src`` must come first, because the relay uses it to recognize clients."""
    writer.write(msgspec.json.encode({"src": source, "dest": dest, "body": body}) + b"\n")


class Session(KvByMessages, WithoutTimestamps):
    """A client of one node, for ``kv``, ``rpc`` and single-request transactions.

    Args:
        name: the client's name in messages, such as ``c1``.
        nodes: the session's own node, followed by the others in the order in which to try them.
    """

    system = "the Maelstrom protocol"

    def __init__(
        self, switchboard: Switchboard, name: str, nodes: Sequence[str], timeout_s: float
    ) -> None:
        super().__init__(self._ask_any)
        self._switchboard = switchboard
        self._node, *self._other_nodes = nodes
        self._timeout_s = timeout_s
        self._name = name
        self._msg_ids = itertools.count(1)

    async def call(self, kind: str, *reply_fields: str, **fields: Any) -> Body:
        """Send a request of type ``kind``, and return the reply, which must have ``reply_fields``.

        Raises:
            Definite: the node returned an error that the protocol defines as definite.
            Undetermined: the node returned another error, or did not reply.
            HarnessError: the reply violates the protocol.
        """
        body = await self._ask_node(self._node, {"type": kind, **fields}, self._timeout_s)
        return confirmed(kind, body, *reply_fields)

    async def generate(self) -> Any:
        return (await self.call("generate", "id"))["id"]

    async def whole(self, micros: Sequence[Sequence[Any]]) -> list[list[Any]]:
        """Run a transaction, and return its operations with the values that were read."""
        return completed(micros, await self._ask_any({"type": "txn", "txn": micros}))

    async def delete(self, key: str) -> NoReturn:
        raise Definite(
            "not-supported",
            "cannot delete a key, because the Maelstrom protocol has no delete request",
        )

    async def transact(self, *arguments: Any) -> NoReturn:
        raise HarnessError(
            "cannot run a transaction whose writes depend on its reads, because the "
            "Maelstrom protocol sends each transaction as one request"
        )

    async def _ask_node(self, node: str, body: Body, timeout_s: float) -> Body:
        return await self._switchboard.ask(
            self._name, node, next(self._msg_ids), body, timeout_s
        )

    async def _ask_any(self, body: Body) -> Body:
        """Send a request to the session's node, then to the others in turn while it is unavailable.

        Often only the leader can handle a request. Retrying is safe, because an unavailable node
        has not executed it.
        """
        body, loop = _with_numeric_key(body), asyncio.get_running_loop()
        deadline = loop.time() + self._timeout_s
        answer = await self._ask_node(self._node, body, self._timeout_s)
        for node in self._other_nodes:
            remaining_s = deadline - loop.time()
            if (
                answer["type"] != "error"
                or answer.get("code") != _UNAVAILABLE
                or remaining_s <= 0
            ):
                break
            with contextlib.suppress(Definite):
                answer = await self._ask_node(node, body, remaining_s)
        return answer


def _with_numeric_key(body: Body) -> Mapping[str, Any]:
    """Convert a numeric key to a number, which statically typed programs may expect."""
    key = body.get("key")
    is_number = isinstance(key, str) and key.isascii() and key.isdecimal()
    return {**body, "key": int(str(key))} if is_number else body
