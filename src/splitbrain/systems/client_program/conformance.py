"""The check of a client program that precedes the runs of ``splitbrain check-client``.

After the requests in ``replies``, it drops a server's response to each kind of write. An operation
may take several exchanges, such as a search for the leader, so each of them is cut in turn. A second
client then reads the key, to find out whether the write happened.
"""

from __future__ import annotations

import contextlib
import json
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final

from splitbrain.contracts.clients import ROUTE, OperationOptions, Route
from splitbrain.contracts.deployment import Deployment
from splitbrain.contracts.fence import OwnsAddresses, outside_dependence
from splitbrain.contracts.substrate_capabilities import HasRunInfo, provides
from splitbrain.errors import Definite, HarnessError, Undetermined
from splitbrain.substrates.proxy import TrapSpec
from splitbrain.substrates.proxy.routes import ClientRoutes
from splitbrain.systems.client_program.command import ClientProgramOptions
from splitbrain.systems.client_program.process import ClientProcess
from splitbrain.systems.client_program.replies import unshared_write, wrong_replies
from splitbrain.systems.jsonlines import Ask, KvByMessages, error_of

OpenProcess = Callable[[str], Awaitable[tuple[ClientProcess, Ask]]]

_OLD, _NEW = 1, 2
_WRITES: Final[Mapping[str, Mapping[str, int]]] = {
    "write": {"value": _NEW},
    "cas": {"from": _OLD, "to": _NEW},
    "delete": {},
}
_EXCHANGES_MAX: Final = 8
_RESET_MS: Final = 50.0


class ClientCheck:
    """Checks a program on a ready cluster.

    Args:
        prefix: the start of all keys.
        keys: collects the keys that may have been written.
    """

    def __init__(
        self, deployment: Deployment, open_process: OpenProcess, prefix: str, keys: set[str]
    ) -> None:
        self._deployment = deployment
        self._nodes = deployment.spec.nodes
        self._operations = OperationOptions.of(deployment.spec).client_operations
        self._open = open_process
        self._prefix = f"{prefix}check-"
        self._keys = keys

    async def run(self) -> None:
        """Perform the check if the test requests it. Raise HarnessError for any wrong replies."""
        if not ClientProgramOptions.of(self._deployment.spec).check_client_replies:
            return
        for node in self._nodes:
            async with self._client(node) as ask:
                prefix = f"{self._prefix}{node}-"
                _report(node, await wrong_replies(ask, self._operations, prefix, self._keys))
        if {"read", "write"} <= set(self._operations):
            await self._check_destinations()
            await self._check_replication()
            await self._check_lost_responses()

    @contextlib.asynccontextmanager
    async def _client(self, node: str, route: Route | None = None) -> AsyncIterator[Ask]:
        token = ROUTE.set(route)
        try:
            process, ask = await self._open(node)
        finally:
            ROUTE.reset(token)
        try:
            yield ask
        finally:
            await process.end()

    def _new_key(self) -> str:
        key = f"{self._prefix}{len(self._keys)}"
        self._keys.add(key)
        return key

    async def _check_destinations(self) -> None:
        testbed = self._deployment.testbed
        if self._deployment.spec.has_endpoints or not provides(testbed, OwnsAddresses):
            return
        own = await testbed.own_addresses()
        needed: set[str] = set()
        for node in self._nodes:
            if dependence := await outside_dependence(own, partial(self._works, node)):
                needed |= dependence.needed
        if needed:
            logging.getLogger(__name__).warning(
                "warning: the program works only if it can connect to %s, which is not part of "
                "the test. Unless that is a proxy for the nodes, a run with faults will be "
                "unknown. Send the requests to the addresses from init",
                " and ".join(sorted(needed)),
            )

    async def _works(self, node: str) -> bool:
        key = self._new_key()
        try:
            async with self._client(node) as ask:
                await KvByMessages(ask).put(key, _OLD)
                await KvByMessages(ask).get(key)
        except (Definite, Undetermined, HarnessError):
            return False
        return True

    async def _check_replication(self) -> None:
        first, *others = self._nodes
        for node in others:
            async with self._client(first) as writer, self._client(node) as reader:
                _report(node, await unshared_write(writer, reader, self._new_key()))

    async def _check_lost_responses(self) -> None:
        untested = [name for name in _WRITES if name in self._operations]
        testbed = self._deployment.testbed
        if self._deployment.system.driver.proxied and provides(testbed, HasRunInfo):
            routes = await ClientRoutes.start(testbed.run, answers=(), has_retries=False)
            try:
                for node in self._nodes:  # a redirect can lead a client around its proxy
                    untested = [
                        name
                        for name in untested
                        if not await self._cut_each(routes, node, name)
                    ]
            finally:
                await routes.close()
        if untested:
            logging.getLogger(__name__).warning(
                "warning: the error codes of %s were not checked, because splitbrain could not "
                "drop the response to one that took effect. The program probably sends its requests "
                "to an address that a server reported, where the faults lost-reply and "
                "late-request cannot reach them either. Use the address from init whenever "
                "the program's own node is the leader",
                " and ".join(untested),
            )

    async def _cut_each(self, routes: ClientRoutes, node: str, operation: str) -> bool:
        """Cut each exchange of an operation. Return whether it ever took effect despite that."""
        is_tested = False
        for exchange in range(_EXCHANGES_MAX):
            key = self._new_key()
            request = {"type": operation, "key": key, **_WRITES[operation]}
            trap = TrapSpec(holds="reply", skip=exchange, after_ms=_RESET_MS)
            try:
                async with self._client(node, routes.route(0)) as ask:
                    await KvByMessages(ask).put(key, _OLD)
                    trap_id = await routes.arm(0, trap)
                    reply = await _reply_to(ask, request)
                    if not (await routes.disarm(trap_id)).caught:
                        break
                async with self._client(node) as ask:
                    value = await KvByMessages(ask).get(key)
            except (Definite, Undetermined):
                return False
            if value == (None if operation == "delete" else _NEW):
                is_tested = True
                _report(node, _false_failures(request, reply))
        return is_tested


async def _reply_to(ask: Ask, request: Mapping[str, Any]) -> Mapping[str, Any]:
    try:
        return await ask(request)
    except Undetermined:
        return {"type": "error", "code": 0}


def _false_failures(request: Mapping[str, Any], reply: Mapping[str, Any]) -> list[str]:
    """Describe the reply to a write that took effect, if it claims otherwise."""
    error = error_of(reply) if reply["type"] == "error" else None
    if not isinstance(error, Definite) or (request["type"], error.code) == (
        "delete",
        "no-such-key",
    ):
        return []
    problem = (
        f"error {reply['code']} means that the {request['type']} had no effect, but it had one. If "
        "the server's response is lost, reply with code 13, and do not retry\n"
        f"      request   {json.dumps(request)}\n"
        f"      reply     {json.dumps(reply)}"
    )
    return [problem]


def _report(node: str, problems: list[str]) -> None:
    if problems:
        headline = f"the client program sent wrong replies through {node}:"
        raise HarnessError("\n    ".join([headline, *problems]))
