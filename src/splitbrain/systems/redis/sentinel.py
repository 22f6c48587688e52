"""A single Redis server, or a primary with replicas and sentinels."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from splitbrain import Definite, Undetermined, end_tasks, operation
from splitbrain.systems.common.options import require_own_single_server
from splitbrain.systems.common.replicas import LaggingReplicas
from splitbrain.systems.common.saved_states import SavedStates
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.redis.deployment import RedisDeployment
from splitbrain.systems.redis.node import PRIMARY
from splitbrain.systems.redis.options import why_no_switchover

if TYPE_CHECKING:
    from splitbrain.systems.redis.connection import ReconnectingConnection, SentinelClient
    from splitbrain.systems.redis.saved_data import SavedKeys

_SWITCHOVER_TIMEOUT_S: Final = 5.0
_RESTORE_TIMEOUT_S: Final = 60.0
_PAUSE_MS: Final = "3600000"


class SentinelDeployment(RedisDeployment, SavedStates, LaggingReplicas):
    def __init__(self) -> None:
        super().__init__()
        self._is_single = len(self.spec.nodes) == 1
        self._sentinel_clients: dict[str, SentinelClient] = {}
        self._listeners: list[asyncio.Task[None]] = []
        self._switchover: asyncio.Task[None] | None = None

    def _create_sentinel_client(self, node: str) -> SentinelClient:
        from splitbrain.systems.redis.connection import SentinelClient

        client_address = self.testbed.client_address
        own_node_first = sorted(self.testbed.nodes, key=lambda name: name != node)
        return SentinelClient(
            [client_address(name, port="sentinel") for name in own_node_first],
            {address: client_address(name) for address, name in self._nodes.items()},
            self.system.password,
        )

    async def wait_ready(self) -> None:
        """Wait until every replica is in sync, and the sentinels have a quorum for failover."""
        for name in self.testbed.nodes:
            await self.wait_until(partial(self._serves, name))
            if not self._is_single:
                self._sentinel_clients[name] = self._create_sentinel_client(name)
        self._listeners = [
            asyncio.create_task(sentinel_client.listen())
            for sentinel_client in self._sentinel_clients.values()
        ]

    async def save_state(self) -> Callable[[], Awaitable[None]]:
        from splitbrain.systems.redis.saved_data import save_keys

        require_own_single_server(self.spec)
        async with closing(self._direct(self.spec.nodes[0], _RESTORE_TIMEOUT_S)) as connection:
            # A setup stands for the configuration file, so its settings must survive a restart.
            await connection.ask_all([("CONFIG", "REWRITE")])
            return partial(self._restore, await save_keys(connection))

    async def _restore(self, saved: SavedKeys) -> None:
        async with closing(self._direct(self.spec.nodes[0], _RESTORE_TIMEOUT_S)) as connection:
            await saved.restore(connection)

    @contextlib.asynccontextmanager
    async def holding_replication(self, replica: str) -> AsyncIterator[None]:
        """A replica also pauses the commands of its primary. This requires Redis 6.2."""
        await self.ask(replica, "CLIENT", "PAUSE", _PAUSE_MS, "WRITE")
        try:
            yield
        finally:
            await self.ask(replica, "CLIENT", "UNPAUSE")

    async def is_following(self, replica: str) -> bool:
        return (await self._replication(replica)).get("master_link_status") == "up"

    async def applied_position(self, node: str) -> int:
        from splitbrain.systems.redis.connection import info_of

        info = info_of(await self.ask(node, "INFO", "replication"))
        return int(info.get("slave_repl_offset", info["master_repl_offset"]))

    async def _serves(self, node: str) -> bool:
        replication = await self._replication(node)
        if self._is_single:
            return bool(replication)
        is_in_sync = (
            replication.get("role") == "master" or replication.get("master_link_status") == "up"
        )
        return is_in_sync and bool(await self._query(node, "SENTINEL", "CKQUORUM", PRIMARY))

    async def leaders(self) -> Sequence[str]:
        """Return the servers that accept writes, the most recent primary first.

        If faults must spare the primary, wait for a planned failover that is in progress. A fault
        would otherwise choose the replica that is about to be promoted.
        """
        switchover = self._switchover
        was_idle = switchover is None or switchover.done()
        leaders = await self._query_primaries()
        is_current = was_idle and switchover is self._switchover
        if is_current or self._switchover is None or not self._spares_primary:
            return leaders
        await asyncio.wait([self._switchover], timeout=_SWITCHOVER_TIMEOUT_S)
        return await self._query_primaries()

    async def _query_primaries(self) -> Sequence[str]:
        names = self.testbed.nodes
        replications = await asyncio.gather(*map(self._replication, names))
        return latest_first(dict(zip(names, replications, strict=True)))

    @operation(unless=why_no_switchover)
    async def transfer_leader(self, old: str, new: str) -> None:
        """Run a planned failover. It continues after a timeout, or if this call is cancelled.

        Raises:
            Definite: the old primary has kept its role.
            Undetermined: the sentinels began their own failover.
        """
        from splitbrain.systems.redis.switchover import Switchover

        if self._switchover is not None and not self._switchover.done():
            raise Definite("busy", "an earlier planned failover has not finished")
        switchover = Switchover(self.testbed.nodes, self._query, old=old, new=new)
        task = self._switchover = asyncio.create_task(switchover.run())
        task.add_done_callback(_retrieve_exception)
        # The fault that interrupts a failover may be healed only after this call has returned.
        await asyncio.wait([task], timeout=_SWITCHOVER_TIMEOUT_S)
        if not task.done():
            raise Undetermined("timeout", f"{old} or {new} does not respond")
        task.result()

    async def _connections(
        self, node: str
    ) -> tuple[ReconnectingConnection, ReconnectingConnection | None]:
        from splitbrain.systems.redis.connection import ReconnectingConnection

        node_connection = self._direct(node)
        if self._is_single:
            primary_connection = node_connection
        else:
            sentinel_client = self._sentinel_clients[node]
            primary_connection = ReconnectingConnection(
                sentinel_client.open, self.timeout_s, sentinel_client.holds
            )
        retries = self._options.driver_retries
        primary_connection.retries = node_connection.retries = retries
        await primary_connection.open()
        return primary_connection, node_connection if self._reads_replicas else None

    async def close(self) -> None:
        tasks = list(self._listeners)
        if self._switchover is not None:
            tasks.append(self._switchover)
        await end_tasks(tasks)
        await super().close()


def _retrieve_exception(task: asyncio.Task[None]) -> None:
    """Keep asyncio from logging the error of a task that may never be awaited."""
    if not task.cancelled():
        task.exception()


def latest_first(replications: Mapping[str, Mapping[str, str]]) -> Sequence[str]:
    """Return the nodes that accept writes, the most recent primary first.

    A promoted server records the replication id of its predecessor. Among unrelated primaries, one
    with replicas comes first, because a restarted old primary has none.

    >>> old = {"role": "master", "master_replid": "a", "master_replid2": "0", "connected_slaves": "2"}
    >>> new = {"role": "master", "master_replid": "b", "master_replid2": "a", "connected_slaves": "1"}
    >>> latest_first({"n1": old, "n2": new, "n3": {"role": "slave"}, "n4": {}})
    ['n2', 'n1']
    """
    primaries = {
        name: fields for name, fields in replications.items() if fields.get("role") == "master"
    }
    names_by_id = {fields["master_replid"]: name for name, fields in primaries.items()}

    def rank(name: str) -> tuple[int, int]:
        predecessor = primaries[name]
        generation = 0
        while generation < len(names_by_id) and predecessor["master_replid2"] in names_by_id:
            predecessor = primaries[names_by_id[predecessor["master_replid2"]]]
            generation += 1
        return generation, int(primaries[name]["connected_slaves"])

    return sorted(primaries, key=rank, reverse=True)
