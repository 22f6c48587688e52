"""Sessions that are processes of a client program, which therefore needs no threads.

A process lives as long as its session, which ends when the outcome of an operation is unknown.  So a
program connects once, when it gets the address (``init``), and never has to reconnect.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import Any, Final

from splitbrain.errors import HarnessError, Undetermined
from splitbrain.systems.client_program.process import ClientProcess, Ended
from splitbrain.systems.jsonlines import Ask, KvByMessages, completed, confirmed
from splitbrain.systems.sessions import WholeTransactions

_START_S: Final = 4.0
"""The time that a program may take to start, in addition to that for a reply."""


class Clients:
    """Starts the processes of a run.

    Args:
        argv: the program.
        timeout_s: for each reply.
        login: environment variables by which it can log in.
    """

    def __init__(
        self, argv: Sequence[str], timeout_s: float, login: Mapping[str, str] = {}
    ) -> None:
        self._argv = argv
        self._login = login
        self._timeout_s = timeout_s
        self._client_numbers = itertools.count(1)
        self._answered_types: set[str] = set()
        """Request types that the program has answered: if it ends during another one, it crashed."""

    async def open(self, node: str, addresses: Mapping[str, str]) -> tuple[ClientProcess, Ask]:
        """Start a process, and send it the address of its node.

        Raises:
            Definite, Undetermined: it cannot connect to the node.
            HarnessError: it does not follow the protocol.
        """
        name = f"c{next(self._client_numbers)}"
        process = await ClientProcess.start(self._argv, name, self._login)

        async def ask(body: Mapping[str, Any]) -> Mapping[str, Any]:
            is_init = body["type"] == "init"
            timeout_s = self._timeout_s + (_START_S if is_init else 0.0)
            try:
                answer = await process.ask(node, body, timeout_s)
            except Ended as error:
                if body["type"] not in self._answered_types:
                    raise HarnessError(str(error)) from None
                raise Undetermined("client-ended", str(error)) from None
            self._answered_types.add(body["type"])
            return answer

        init = {
            "type": "init",
            "node_id": name,
            "node_ids": list(addresses),
            "address": addresses[node],
            "addresses": dict(addresses),
        }
        try:
            confirmed("init", await ask(init))
        except BaseException:
            await process.end()
            raise
        return process, ask


class KvSession(KvByMessages):
    """The vocabulary ``kv``; its process ends with it."""

    def __init__(self, process: ClientProcess, ask: Ask, prefix: str = "") -> None:
        super().__init__(ask, prefix)
        self._process = process

    async def close(self) -> None:
        await self._process.end()


class TxnSession(WholeTransactions):
    """The vocabulary ``txn``; its process ends with it.

    Args:
        process: the program.
        ask: sends it a request.
        prefix: before each key.
        changed: collects the keys that may have been changed.
    """

    system = "a client program"

    def __init__(
        self, process: ClientProcess, ask: Ask, prefix: str, changed: set[str] | None = None
    ) -> None:
        super().__init__(prefix, set() if changed is None else changed)
        self._process = process
        self._ask = ask

    async def do(self, steps: list[list[Any]]) -> Sequence[Sequence[Any]]:
        return completed(steps, await self._ask({"type": "txn", "txn": steps}))

    async def close(self) -> None:
        await self._process.end()
