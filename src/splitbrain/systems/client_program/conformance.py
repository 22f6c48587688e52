"""The check of a client program that precedes the runs of ``splitbrain check-client``.

After the requests in ``replies``, it drops a server's response to each kind of write. An operation
may take several exchanges, such as a search for the leader, so each of them is cut in turn. A second
client then reads the key, to find out whether the write happened.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from splitbrain.contracts.clients import ROUTE, OperationOptions, Route
from splitbrain.contracts.deployment import Deployment, raise_crash
from splitbrain.contracts.fence import OwnsAddresses, outside_dependence
from splitbrain.contracts.substrate_capabilities import HasRunInfo, provides
from splitbrain.contracts.system import election_s_of
from splitbrain.env.tasks import run_all
from splitbrain.errors import CannotError, Definite, HarnessError, Undetermined
from splitbrain.substrates.proxy import TrapSpec
from splitbrain.substrates.proxy.routes import ClientRoutes
from splitbrain.systems.client_program.command import ClientProgramOptions
from splitbrain.systems.client_program.operations import vocabularies_of
from splitbrain.systems.client_program.process import Open
from splitbrain.systems.client_program.readiness import probe_key, why_unserved
from splitbrain.systems.client_program.replies import (
    patient,
    shared_lock,
    unshared_write,
    wrong_replies,
)
from splitbrain.systems.jsonlines import Ask, KvByMessages, error_of

_OLD, _NEW = 1, 2
_WRITES: Final[Mapping[str, Mapping[str, int]]] = {
    "write": {"value": _NEW},
    "cas": {"from": _OLD, "to": _NEW},
    "delete": {},
}
_EXCHANGES_MAX: Final = 8
_RESET_MS: Final = 50.0
_WAIT_T: Final = 10.0
"""For how many election timeouts a stage waits for the cluster."""
_WAIT_PAUSE_S: Final = 0.1
_COUNTED_READS: Final = 20
"""A driver may need a few exchanges to end its old session, but not one for each new request."""
_CLOSING_WORKER: Final = 1
"""The route whose traffic is held. The route 0 drops responses."""


class ClientCheck:
    """Checks a program on a ready cluster.

    Args:
        stop_idle: stops the processes that wait for another session.
        prefix: the start of all keys.
        keys: collects the keys that may have been written.
    """

    def __init__(
        self,
        deployment: Deployment,
        open_session: Open,
        stop_idle: Callable[[], Awaitable[None]],
        prefix: str,
        keys: set[str],
    ) -> None:
        self._deployment = deployment
        self._nodes = deployment.spec.nodes
        self._operations = OperationOptions.of(deployment.spec).client_operations
        self._open = open_session
        self._stop_idle = stop_idle
        self._prefix = f"{prefix}check-"
        self._keys = keys

    async def run(self) -> None:
        """Perform the check if the test requests it. Raise HarnessError for any wrong replies."""
        options = ClientProgramOptions.of(self._deployment.spec)
        if not options.check_client_replies:
            return
        try:
            async with asyncio.timeout(options.check_client_seconds):
                await self._run_stages()
        except TimeoutError:
            raise CannotError(
                "the check of the client program did not finish within "
                f"{options.check_client_seconds:g} s. Allow more time with --option "
                "check-client-seconds=N"
            ) from None
        except (Definite, Undetermined) as error:
            raise CannotError(f"the client program cannot connect to a node: {error}") from None

    async def _run_stages(self) -> None:
        stages = [self._check_replies]
        if {"acquire", "release"} <= set(self._operations):
            stages.append(self._check_locks)
        if "close" in self._operations:
            stages.append(self._check_close)
        if {"read", "write"} <= set(self._operations):
            stages += [self._check_destinations, self._check_replication, self._check_proxied]
        await self._await_cluster(sorted(vocabularies_of(self._deployment.spec)))
        for stage in stages:
            await stage()
            await self._await_cluster([self._deployment.spec.vocabulary])

    async def _await_cluster(self, vocabularies: Sequence[str]) -> None:
        """Wait until each node responds. If one does not, the next stage shows its replies."""
        deployment = self._deployment
        election_s = election_s_of(deployment.system, deployment.spec)
        deadline_s = time.monotonic() + _WAIT_T * election_s

        async def wait(node: str) -> None:
            for vocabulary in vocabularies:
                if vocabulary in ("kafka", "queue", "rpc"):  # their first use creates them
                    self._keys.add(probe_key(self._prefix, vocabulary))
                while await why_unserved(self._open, node, vocabulary, self._prefix):
                    raise_crash(deployment.testbed)
                    if time.monotonic() > deadline_s:
                        return
                    await asyncio.sleep(_WAIT_PAUSE_S)

        await run_all(map(wait, self._nodes))

    @contextlib.asynccontextmanager
    async def _client(self, node: str, route: Route | None = None) -> AsyncIterator[Ask]:
        token = ROUTE.set(route)
        try:
            connection, ask = await self._open(node)
        finally:
            ROUTE.reset(token)
        try:
            yield ask
        finally:
            await connection.end()

    async def _check_replies(self) -> None:
        for node in self._nodes:
            async with self._client(node) as ask:
                prefix = f"{self._prefix}{node}-"
                _report(node, await wrong_replies(ask, self._operations, prefix, self._keys))

    async def _check_locks(self) -> None:
        for node in self._nodes:
            async with self._client(self._nodes[0]) as first, self._client(node) as second:
                _report(node, await shared_lock(first, second, f"{self._prefix}{node}-lock"))

    async def _check_close(self) -> None:
        connection, _ = await self._open(self._nodes[0])
        await connection.end()
        if not connection.was_kept:
            problem = "the program declares close, so it must promptly reply with close_ok"
            _report(self._nodes[0], [problem])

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
                await KvByMessages(patient(ask)).put(key, _OLD)
                await KvByMessages(patient(ask)).get(key)
        except (Definite, Undetermined, HarnessError):
            return False
        return True

    async def _check_replication(self) -> None:
        first, *others = self._nodes
        for node in others:
            async with self._client(first) as writer, self._client(node) as reader:
                _report(node, await unshared_write(writer, reader, self._new_key()))

    async def _check_proxied(self) -> None:
        """Perform the checks that need a proxy between the program and the servers."""
        untested = [name for name in _WRITES if name in self._operations]
        testbed = self._deployment.testbed
        if self._deployment.system.driver.proxied and provides(testbed, HasRunInfo):
            routes = await ClientRoutes.start(testbed.run, answers=(), has_retries=False)
            try:
                if "close" in self._operations:
                    await self._check_old_connections(routes, self._nodes[0])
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

    async def _check_old_connections(self, routes: ClientRoutes, node: str) -> None:
        """Check that the next session of a process gets no late response, and uses its own address."""
        old_key, new_key = self._new_key(), self._new_key()
        route = routes.route(_CLOSING_WORKER)
        await self._stop_idle()  # so that the route is the first address of the process
        async with self._client(node, route) as ask:
            await _reply_to(patient(ask), {"type": "write", "key": old_key, "value": _OLD})
            await routes.hold(_CLOSING_WORKER)
            await _reply_to(ask, {"type": "read", "key": old_key})
            await routes.release(_CLOSING_WORKER)
        async with self._client(node, route) as ask:
            reply = await _reply_to(ask, {"type": "read", "key": new_key})
        rule = "close must discard the connection and the address of the session"
        if reply.get("value") == _OLD:
            _report(node, [f"{rule}, but a read returned the late response to an earlier one"])
        async with self._client(node) as ask:
            trap_id = await routes.arm(_CLOSING_WORKER, TrapSpec())
            for _ in range(_COUNTED_READS):
                await _reply_to(ask, {"type": "read", "key": new_key})
            if (await routes.disarm(trap_id)).exchanges >= _COUNTED_READS:
                _report(
                    node, [f"{rule}, but the next session sent its requests to the old one"]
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
                    await KvByMessages(patient(ask)).put(key, _OLD)
                    trap_id = await routes.arm(0, trap)
                    reply = await _reply_to(ask, request)
                    if not (await routes.disarm(trap_id)).caught:
                        break
                async with self._client(node) as ask:
                    value = await KvByMessages(patient(ask)).get(key)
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
        "the server's response is lost, reply with code 13. Retry only if the server recognizes "
        "the repeated request\n"
        f"      request   {json.dumps(request)}\n"
        f"      reply     {json.dumps(reply)}"
    )
    return [problem]


def _report(node: str, problems: list[str]) -> None:
    if problems:
        headline = f"the client program sent wrong replies through {node}:"
        raise HarnessError("\n    ".join([headline, *problems]))
