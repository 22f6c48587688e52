"""RabbitMQ brokers during a run. The methods import the driver only when they are called."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from splitbrain import (
    CannotError,
    Definite,
    Deployment,
    Endpoint,
    HostError,
    Setting,
    Undetermined,
    split_address,
)
from splitbrain.systems.common.options import require_own_single_server
from splitbrain.systems.common.saved_states import SavedStates
from splitbrain.systems.common.sessions import closing, secret_of
from splitbrain.systems.rabbitmq.saved_data import SavedBroker
from splitbrain.systems.rabbitmq.settings import (
    RabbitOptions,
    Version,
    initial_settings,
    logged_version,
    member_name,
    reject_unsupported_version,
    settings_of,
)

if TYPE_CHECKING:
    from splitbrain.systems.rabbitmq.session import Broker, Session

SCHEMES: Final = {"amqp": 5672, "amqps": 5671}
USER: Final = "splitbrain"
PASSWORD: Final = "RABBITMQ_DEFAULT_PASS"  # noqa: S105  # this is the name of a variable
"""The environment variable with the password. RabbitMQ's container image uses the same one."""

_GUEST: Final = "guest"
"""RabbitMQ's default user name and password."""

_POLL_S: Final = 0.1
_REPLICATION_S: Final = 2.0
_PROBE_QUEUE: Final = "healed"
_LOG_LINES: Final = 200
_MARGIN_S: Final = 1.0


class RabbitMQDeployment(Deployment, SavedStates):
    routes_connections = True

    def __init__(self) -> None:
        from splitbrain.systems.rabbitmq.session import HEARTBEAT_S, Broker, Ledger

        options = RabbitOptions.of(self.spec)
        self._broker = Broker(
            user=USER,
            password=self.system.password,
            timeout_s=self.timeout_s,
            arguments={"x-queue-type": options.queue_type},
        )
        self._ledger = Ledger(2 * max(HEARTBEAT_S, options.net_ticktime_s) + _MARGIN_S)
        self._endpoints = {
            endpoint.url: endpoint for endpoint in Endpoint.parse_all(self.spec, SCHEMES)
        }
        self._brokers = {
            url: _broker_of(endpoint, self._broker) for url, endpoint in self._endpoints.items()
        }
        handling = options.partition_handling
        self._heals = handling == "autoheal" or (
            handling == "pause_minority" and options.queue_type == "classic"
        )
        """Whether, after a partition, the queues of one side take time to replace the other's."""
        self._healing: asyncio.Task[None] | None = None

    async def wait_ready(self) -> None:
        """Log in to each node, which succeeds once the node has joined the cluster."""
        for node in self.testbed.nodes:
            try:
                await self.wait_until(partial(self._serves, node))
            except CannotError:
                # The node may have exited because its version does not support a setting.
                log = await self.testbed.nodes[node].log_tail(_LOG_LINES)
                self._check_version(node, logged_version("\n".join(log)))
                raise

    async def _log_in(self, node: str) -> Session | None:
        """Return a closed session, which has the broker's version, or None if the login failed."""
        import aiormq

        from splitbrain.systems.rabbitmq.session import Session

        session = Session([self._broker_at(node)], self._ledger)
        try:
            await session.open()
        except (aiormq.AMQPError, OSError):
            return None
        await session.close()
        return session

    async def _serves(self, node: str) -> bool:
        if session := await self._log_in(node):
            self._check_version(node, session.version)
        return session is not None

    async def leaders(self) -> Sequence[str]:
        """Report none, because each queue has its own leader and AMQP does not reveal it.

        Without this method, ``at=leader-change`` would be rejected. Stored runs have that option.
        """
        return ()

    async def server_version(self, node: str) -> str:
        session = await self._log_in(node)
        return f"RabbitMQ {session.release}" if session and session.release else ""

    def _check_version(self, node: str, version: Version) -> None:
        reject_unsupported_version(node, version, self.spec.options, started=True)

    async def server_settings(self) -> Mapping[str, str]:
        """Return the settings of the first node, which are the same on all nodes."""
        if self._endpoints:
            return {}
        node = next(iter(self.testbed.nodes.values()))
        name = member_name(node.name, node.address, self.spec)
        return await settings_of(
            node, name=name, port=str(split_address(node.ports["dist"])[1])
        )

    async def save_state(self) -> Callable[[], Awaitable[None]]:
        require_own_single_server(self.spec)
        session = await self._log_in(self.spec.nodes[0])
        return await self._saved.save(session.version if session else ())

    async def add_login(self, user: str, password: str, vhost: str) -> None:
        require_own_single_server(self.spec)
        await self._saved.add_login(user, password, vhost)

    @cached_property
    def _saved(self) -> SavedBroker:
        node = self.testbed.node(self.spec.nodes[0])
        host = member_name(node.name, node.address, self.spec).rpartition("@")[2]
        return SavedBroker(node, f"{host}:{split_address(node.ports['dist'])[1]}")

    async def open_session(self, node: str, vocabulary: str) -> Any:
        from splitbrain.systems.rabbitmq.session import Session

        if self._endpoints:
            return await self._open(self._endpoints[self.address(node)])
        others = [name for name in self.testbed.nodes if name != node]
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
        from splitbrain.systems.rabbitmq.session import Session

        first, *others = (
            Session([self._broker_at(node)], self._ledger) for node in self.testbed.nodes
        )
        try:
            await first.declare(_PROBE_QUEUE)
            return all([await other.knows(_PROBE_QUEUE) for other in others])
        except Definite:
            return False
        finally:
            for session in (first, *others):
                await session.close()

    async def close(self) -> None:
        if self._healing is not None:
            self._healing.cancel()

    def _broker_at(self, node: str) -> Broker:
        if self._endpoints:
            return self._brokers[self.address(node)]
        host, port = split_address(self.testbed.client_address(node))
        return msgspec.structs.replace(self._broker, host=host, port=port)

    async def applied_settings(self, node: str) -> Sequence[Setting]:
        """Query only the first node, because each query starts an Erlang VM."""
        if node != self.spec.nodes[0]:
            return ()
        first = self.testbed.node(node)
        essential = initial_settings(self.spec)
        port = str(split_address(first.ports["dist"])[1])
        reported = await settings_of(
            first, name=member_name(node, first.address, self.spec), port=port
        )
        wanted: dict[str, object] = {
            **essential,
            **self.system.variations.settings_for(self.spec),
        }
        wanted["net_ticktime"] = RabbitOptions.of(self.spec).net_ticktime_s
        wants_pause = wanted["partition-handling"] == "pause_minority"
        if reported["partition-handling"] == "none" and wants_pause:
            del wanted["partition-handling"]  # Khepri always requires a majority
        return [
            Setting(name, wanted[name], reported.get(name), name in essential)
            for name in wanted
        ]

    # --- existing brokers -------------------------------------------------------------------------

    async def check_servers(self) -> None:
        """Read from a queue on every broker.

        Raises:
            HostError: a broker does not respond, rejects the login, or has different queues.
        """
        first, *_ = self._endpoints.values()
        for endpoint in self._endpoints.values():
            session = await self._open(endpoint)
            try:
                reject_unsupported_version(
                    endpoint.address, session.version, self.spec.options, started=False
                )
                if endpoint is not first and not await self._has_first_queue(session):
                    raise HostError(
                        f"a queue declared at {first.url} is not visible at {endpoint.url}. All "
                        "URLs in --endpoints must name the same cluster and virtual host."
                    )
                await session.drain(f"{self.namespace}ready")
            except (Definite, Undetermined) as error:
                raise HostError(f"cannot open a queue at {endpoint.address}: {error}") from None
            finally:
                await session.close()

    async def _has_first_queue(self, session: Session) -> bool:
        for _ in range(round(_REPLICATION_S / _POLL_S)):
            if await session.knows(f"{self.namespace}ready"):
                return True
            await asyncio.sleep(_POLL_S)
        return False

    async def _open(self, endpoint: Endpoint) -> Session:
        import aiormq

        from splitbrain.systems.rabbitmq.session import Session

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

    async def drop_namespace(self) -> None:
        endpoint = next(iter(self._endpoints.values()))
        async with closing(await self._open(endpoint)) as session:
            for queue in sorted(self._ledger.queues):
                await session.delete(queue)


def _broker_of(endpoint: Endpoint, broker: Broker) -> Broker:
    return msgspec.structs.replace(
        broker,
        host=endpoint.host,
        port=endpoint.port,
        user=endpoint.user or _GUEST,
        password=secret_of(PASSWORD) or _GUEST,
        vhost=endpoint.path or "/",
        tls=endpoint.tls_context() if endpoint.scheme == "amqps" else None,
    )
