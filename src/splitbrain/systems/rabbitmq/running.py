"""Running RabbitMQ brokers, either started by the test or given with ``--endpoints``."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import aiormq
import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Testbed
from splitbrain.contracts.workload import Queues
from splitbrain.errors import Definite, HostError, NodeFailed, Undetermined
from splitbrain.substrates.addresses import split_address
from splitbrain.systems.endpoints import Endpoint, secret_of, tls_of
from splitbrain.systems.existing_system import ExistingSystem
from splitbrain.systems.program import Prefixed, ProgramSystem, Running
from splitbrain.systems.rabbitmq.session import Broker, Ledger, Session
from splitbrain.systems.rabbitmq.settings import (
    Version,
    logged_version,
    member_name,
    reject_unsupported_version,
    settings_of,
)
from splitbrain.systems.sessions import closing

PASSWORD: Final = "RABBITMQ_DEFAULT_PASS"  # noqa: S105  # this is the name of a variable
"""The environment variable with the password. RabbitMQ's container image uses the same one."""

_GUEST: Final = "guest"
"""RabbitMQ's default user name and password."""

_POLL_S: Final = 0.1
_REPLICATION_S: Final = 2.0
_PROBE_QUEUE: Final = "healed"
_LOG_LINES: Final = 200


class Cluster(Running):
    """A cluster that the test started.

    Args:
        broker: the credentials, without an address.
        heals: after a partition, the queues of one side replace those of the other, which takes
            time.
    """

    def __init__(
        self,
        system: ProgramSystem,
        spec: TestSpec,
        testbed: Testbed,
        broker: Broker,
        ledger: Ledger,
        *,
        heals: bool,
    ) -> None:
        super().__init__(system, spec, testbed)
        self._broker = broker
        self._ledger = ledger
        self._heals = heals
        self._healing: asyncio.Task[None] | None = None

    async def ready(self) -> None:
        """Log in to each node, which succeeds once the node has joined the cluster.

        Raises:
            HostError: this version of RabbitMQ does not support the test's options.
            NodeFailed: a node has exited.
        """
        for node in self._testbed.nodes:
            while not await self._serves(node):
                try:
                    self.raise_crash()
                except NodeFailed:
                    # The cause may be a setting that this version does not support.
                    log = await self._testbed.nodes[node].log_tail(_LOG_LINES)
                    self._check_version(node, logged_version("\n".join(log)))
                    raise
                await asyncio.sleep(_POLL_S)
        await self._verify_settings()

    async def _serves(self, node: str) -> bool:
        session = Session([self._broker_at(node)], self._ledger)
        try:
            await session.open()
        except (aiormq.AMQPError, OSError, TimeoutError):
            return False
        await session.close()
        self._check_version(node, session.version)
        return True

    def _check_version(self, node: str, version: Version) -> None:
        reject_unsupported_version(node, version, self._spec.options, started=True)

    async def server_versions(self) -> Sequence[str]:
        return await _versions_of(map(self._broker_at, self._testbed.nodes), self._ledger)

    async def version_on(self, node: str) -> str | None:
        if not await self._serves(node):
            return None
        return next(iter(await _versions_of([self._broker_at(node)], self._ledger)), "")

    async def settings(self) -> Mapping[str, str]:
        """Return the settings of the first node, which are the same on all nodes."""
        node = next(iter(self._testbed.nodes.values()))
        name = member_name(node.name, node.address, self._spec)
        return await settings_of(
            node, name=name, port=str(split_address(node.ports["dist"])[1])
        )

    async def queue(self, node: str) -> Queues:
        others = [name for name in self._testbed.nodes if name != node]
        brokers = [self._broker_at(name) for name in (node, *others)]
        has_healed = self._has_healed if self._heals else None
        return await Session(brokers, self._ledger, has_healed).open()

    async def _has_healed(self) -> bool:
        """Whether the cluster has healed. This is called only after the last fault."""
        if self._healing is None:
            self._healing = asyncio.create_task(self._await_healing())
        done, _ = await asyncio.wait([self._healing], timeout=self._broker.timeout_s)
        return bool(done)

    async def _await_healing(self) -> None:
        while True:
            if await self._nodes_agree():
                return
            await asyncio.sleep(_POLL_S)

    async def _nodes_agree(self) -> bool:
        """Whether a queue declared on one node exists on all others, which a partition prevents."""
        first, *others = (
            Session([self._broker_at(node)], self._ledger) for node in self._testbed.nodes
        )
        try:
            await first.declare(_PROBE_QUEUE)
            return all([await other.knows(_PROBE_QUEUE) for other in others])
        except Definite:
            return False
        finally:
            for session in (first, *others):
                await session.close()

    async def stop(self) -> None:
        if self._healing is not None:
            self._healing.cancel()
        await super().stop()

    def _broker_at(self, node: str) -> Broker:
        host, port = split_address(self._testbed.client_address(node))
        return msgspec.structs.replace(self._broker, host=host, port=port)


class ExistingBrokers(ExistingSystem):
    """Existing brokers. The test deletes its queues at the end.

    Args:
        broker: the default connection settings, which each endpoint overrides.
    """

    def __init__(
        self, spec: TestSpec, endpoints: Sequence[Endpoint], broker: Broker, ledger: Ledger
    ) -> None:
        super().__init__(spec, endpoints, self._open, self._delete)
        self._ledger = ledger
        self._options = spec.options
        self._brokers = {endpoint.url: _broker_of(endpoint, broker) for endpoint in endpoints}

    async def server_versions(self) -> Sequence[str]:
        return await _versions_of(self._brokers.values(), self._ledger)

    async def ready(self) -> None:
        """Read from a queue on every broker.

        Raises:
            HostError: a broker does not respond, rejects the login, or has different queues.
        """
        first, *_ = servers = self._servers()
        for endpoint in servers:
            session = await self._open(endpoint)
            try:
                reject_unsupported_version(
                    endpoint.address, session.version, self._options, started=False
                )
                if endpoint is not first and not await self._has_first_queue(session):
                    raise HostError(
                        f"a queue declared at {first.url} is not visible at {endpoint.url}. All "
                        "URLs in --endpoints must name the same cluster and virtual host."
                    )
                await session.drain(f"{self.prefix}ready")
            except (Definite, Undetermined) as error:
                raise HostError(f"cannot open a queue at {endpoint.address}: {error}") from None
            finally:
                await session.close()

    async def _has_first_queue(self, session: Session) -> bool:
        for _ in range(round(_REPLICATION_S / _POLL_S)):
            if await session.knows(f"{self.prefix}ready"):
                return True
            await asyncio.sleep(_POLL_S)
        return False

    async def queue(self, node: str) -> Any:
        return Prefixed(await self._open(self.endpoints[node]), self.prefix)

    async def _open(self, endpoint: Endpoint) -> Session:
        try:
            return await Session([self._brokers[endpoint.url]], self._ledger).open()
        except aiormq.exceptions.ProbableAuthenticationError as error:
            message = (
                f"cannot log in to {endpoint.address}: {error}; set the password in {PASSWORD}"
            )
            raise HostError(message) from None
        except (aiormq.AMQPError, OSError, TimeoutError) as error:
            detail = " ".join(str(error).split()) or "the connection timed out"
            raise HostError(
                f"cannot use the broker at {endpoint.address}: {detail}. Check that it is "
                "running, and that the address and virtual host are correct."
            ) from None

    async def _delete(self, endpoint: Endpoint, prefix: str) -> None:
        async with closing(await self._open(endpoint)) as session:
            for queue in sorted(self._ledger.queues):
                await session.delete(queue)


async def _versions_of(brokers: Iterable[Broker], ledger: Ledger) -> list[str]:
    versions = []
    for broker in brokers:
        session = await Session([broker], ledger).open()
        await session.close()
        if session.release:
            versions.append(f"RabbitMQ {session.release}")
    return versions


def _broker_of(endpoint: Endpoint, broker: Broker) -> Broker:
    return msgspec.structs.replace(
        broker,
        host=endpoint.host,
        port=endpoint.port,
        user=endpoint.user or _GUEST,
        password=secret_of(PASSWORD) or _GUEST,
        vhost=endpoint.path or "/",
        tls=tls_of(endpoint) if endpoint.scheme == "amqps" else None,
    )
