"""The requests of Maelstrom's workloads, each as one method."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Mapping, Sequence
from typing import Any, Final, NoReturn

from splitbrain.errors import Definite, HarnessError
from splitbrain.systems.jsonlines import KvByMessages, completed, confirmed
from splitbrain.systems.maelstrom.services import Body
from splitbrain.systems.maelstrom.switchboard import Switchboard
from splitbrain.systems.sessions import WithoutTimestamps

_UNAVAILABLE: Final = 11


class Session(KvByMessages, WithoutTimestamps):
    """One client of one node: ``kv``, ``rpc``, and transactions that are sent at once."""

    system = "Maelstrom's protocol"

    def __init__(self, switchboard: Switchboard, node: str, timeout_s: float) -> None:
        super().__init__(self._ask_any)
        self._switchboard = switchboard
        self._node = node
        self._timeout_s = timeout_s
        self._name = switchboard.new_client_name()
        self._msg_ids = itertools.count(1)

    async def call(self, kind: str, *reply_fields: str, **fields: Any) -> Body:
        """The answer to a request of type ``kind``, which must have the ``reply_fields``.

        Raises:
            Definite: the node refuses, by an error that the protocol calls definite.
            Undetermined: any other error, or no reply.
            HarnessError: the reply breaks the protocol.
        """
        body = await self._ask_node(self._node, {"type": kind, **fields}, self._timeout_s)
        return confirmed(kind, body, *reply_fields)

    async def generate(self) -> Any:
        """A new id."""
        return (await self.call("generate", "id"))["id"]

    async def whole(self, micros: Sequence[Sequence[Any]]) -> list[list[Any]]:
        """Run a transaction; return the same operations with the values that were read."""
        return completed(micros, await self._ask_any({"type": "txn", "txn": micros}))

    async def delete(self, key: str) -> NoReturn:
        raise Definite("not-supported", "the protocol has no request that deletes a key")

    async def transact(self, *arguments: Any) -> NoReturn:
        raise HarnessError("the protocol's transactions are sent whole: they decide nothing")

    async def _ask_node(self, node: str, body: Body, timeout_s: float) -> Body:
        return await self._switchboard.ask(
            self._name, node, next(self._msg_ids), body, timeout_s
        )

    async def _ask_any(self, body: Body) -> Body:
        """The reply of the node, or if it is unavailable, of the first other node that is not.

        Often only a leader can answer.  An unavailable node has not carried out the request.
        """
        body, loop = _with_numeric_key(body), asyncio.get_running_loop()
        deadline = loop.time() + self._timeout_s
        answer = await self._ask_node(self._node, body, self._timeout_s)
        for node in self._switchboard.other_nodes(self._node):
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
    """The request with a numeric key as a number, because typed programs may expect that."""
    key = body.get("key")
    is_number = isinstance(key, str) and key.isascii() and key.isdecimal()
    return {**body, "key": int(str(key))} if is_number else body
