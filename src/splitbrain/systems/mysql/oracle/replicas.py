"""A primary with asynchronous or semi-synchronous replicas. ``systems/failover`` makes the decisions.

Every server starts read-only, and keeps its whole binary log. To replace its data, a server
therefore only has to drop it and replicate the new primary's log from the beginning.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from splitbrain import Definite, TestSpec, Undetermined
from splitbrain.systems.common.failover import Copy, Follow, Group, Promote, ServerStatus, Step
from splitbrain.systems.common.failover_controller import Controller, Member
from splitbrain.systems.common.options import FailoverOptions
from splitbrain.systems.common.replication import ReplicatedServers, Replication
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.common.sql_connection import Connection
from splitbrain.systems.mysql.endpoints import MysqlServer
from splitbrain.systems.mysql.oracle.options import OracleOptions
from splitbrain.systems.mysql.oracle.routing import Routed

NO_TIMEOUT_MS: Final = 2**32 - 1
_STATUS: Final = """SELECT @@super_read_only, @@gtid_executed, service_state, host, port,
    GTID_SUBSET(received_transaction_set, @@gtid_executed)
    FROM performance_schema.replication_connection_status
    JOIN performance_schema.replication_connection_configuration USING (channel_name)"""
_CONFIGURE: Final = (
    "CHANGE REPLICATION SOURCE TO SOURCE_HOST='none', SOURCE_USER=%s, SOURCE_PASSWORD=%s, "
    "SOURCE_AUTO_POSITION=1, GET_SOURCE_PUBLIC_KEY=1, SOURCE_CONNECT_RETRY=1, "
    "SOURCE_RETRY_COUNT=1000000, SOURCE_HEARTBEAT_PERIOD=0.25, SOURCE_SSL=0"
)
_SESSIONS: Final = (
    "SELECT id FROM information_schema.processlist WHERE user = %s AND id <> CONNECTION_ID()"
)
_ERASURES: Final = """SELECT CONCAT('DROP DATABASE `', REPLACE(schema_name, '`', '``'), '`')
    FROM information_schema.schemata
    WHERE schema_name NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')
    UNION ALL SELECT CONCAT('DROP USER ', QUOTE(user), '@', QUOTE(host)) FROM mysql.user
    WHERE user NOT IN ('root', %s) AND LEFT(user, 6) <> 'mysql.'"""
"""Lists the statements that remove what replicating the primary's whole log creates again."""
_BARRIER: Final = "DROP DATABASE IF EXISTS splitbrain_barrier"
"""A write without any effect. It fails on a read-only server, and waits for replicas like a commit."""


def replica_settings(spec: TestSpec, *, semi_synchronous: bool) -> Sequence[str]:
    settings = ["--skip-replica-start", "--replica-net-timeout=1"]
    if semi_synchronous:
        timeout_ms = OracleOptions.of(spec).rpl_semi_sync_source_timeout or NO_TIMEOUT_MS
        settings += [
            "--plugin-load=semisync_source.so;semisync_replica.so",
            "--rpl-semi-sync-replica-enabled=ON",
            f"--rpl-semi-sync-source-timeout={timeout_ms}",
            f"--rpl-semi-sync-source-wait-for-replica-count={len(spec.nodes) // 2}",
        ]
    return settings


def transaction_count(gtids: str) -> int:
    """Return the number of transactions in a GTID set.

    >>> transaction_count("3e11fa47-71ca:1-5:9, 21740000-3112:7-8"), transaction_count("")
    (8, 0)
    """
    ranges = re.findall(r":(\d+)(?:-(\d+))?", gtids)
    return sum(int(last or first) - int(first) + 1 for first, last in ranges)


class Replicas(Replication):
    """Several servers, with one primary at a time.

    Args:
        server: returns the credentials for an address.
    """

    has_replicas = True

    def __init__(
        self,
        deployment: ReplicatedServers,
        server: Callable[[str], MysqlServer],
        *,
        semi_synchronous: bool,
    ) -> None:
        super().__init__(deployment)
        spec, testbed = self.spec, self.testbed
        # Both kinds of replication replace a primary that has lost too many of its replicas.
        group = Group(nodes=spec.nodes, patience_s=FailoverOptions.of(spec).failover_after_s)
        members: dict[str, _Member] = {}
        for node in spec.nodes:
            sources = {name: server(address) for name, address in testbed.links(node).items()}
            own = partial(self._open, node, group.patience_s)
            members[node] = _Member(node, own, sources, members, semi_synchronous)
        self._members = members
        self._controller = Controller(group, members)

    def keep_primary(self) -> None:
        self._controller.keep_primary()

    async def switch_over(self, to: str) -> None:
        await self._controller.switch_over(to)

    async def ready(self) -> None:
        """Wait until all replicas follow the primary."""

        async def accepts_connections(node: str) -> bool:
            await (await self.connect_to_node(node)).close()
            return True

        async def is_whole() -> bool:
            members = self._members.values()
            return self._controller.whole() and all(each.has_current_copy for each in members)

        for node in self.spec.nodes:
            await self.wait_until(
                partial(accepts_connections, node), f"{node} to accept connections"
            )
        await self._controller.start(wait=False)
        await self.wait_until(is_whole, "the replicas to connect")

    async def connect_for_reads(self, node: str) -> Connection:
        """Connect to a server, unless it may have commits that a failover discards.

        A primary reveals its unacknowledged commits when it restarts, and when it is erased.
        """
        if node == self._controller.leader:
            return await self.connect_to_primary(node)
        member, promotions = self._members[node], self._controller.promotions
        if not member.has_current_copy:
            raise Definite("not-prepared", f"{node} is replacing its data")
        return Routed(
            await self.connect_to_node(node),
            lambda: member.has_current_copy and self._controller.promotions == promotions,
        )

    async def connect_to_primary(self, node: str) -> Connection:
        """Connect to the primary, regardless of the client's node.

        A new primary may have commits that no replica has yet. The barrier replicates them before
        the client can read them.
        """
        controller = self._controller
        promotions = controller.promotions
        inner = await self.connect_to_node(controller.leader)
        try:
            await inner.ask(_BARRIER)
        except (Definite, Undetermined) as error:
            await inner.close()
            raise Definite("no-leader", error.detail) from None
        return Routed(inner, lambda: controller.promotions == promotions)

    async def leaders(self) -> Sequence[str]:
        return [self._controller.leader] if self._controller.leads() else []

    async def close(self) -> None:
        await self._controller.close()


class _Member(Member):
    """Translates the controller's orders to statements.

    Args:
        sources: the addresses at which this server reaches the others.
        members: all members, including this one.
    """

    def __init__(
        self,
        node: str,
        connect: Callable[[], Awaitable[Connection]],
        sources: Mapping[str, MysqlServer],
        members: Mapping[str, _Member],
        semi_synchronous: bool,
    ) -> None:
        self._node = node
        self._connect = connect
        self._sources = sources
        self._members = members
        self._semi_synchronous = semi_synchronous
        self._connection: Connection | None = None
        self._executed = 0
        self._copy = -1
        self._copying: Copy | None = None
        self._copy_size: int | None = None
        self._ordered_copy: int | None = None

    def set_step(self, step: Step) -> None:
        if isinstance(step, Copy):
            self._ordered_copy = step.number
        super().set_step(step)

    @property
    def has_current_copy(self) -> bool:
        """False from the order to copy another server until that copy is complete."""
        return self._copy == self._ordered_copy

    async def _ask(self, statement: str, *values: object) -> Sequence[Sequence[Any]]:
        if self._connection is None:
            self._connection = await self._connect()
        return (await self._connection.ask(statement, *values)).rows

    async def execute(self, step: Step) -> None:
        if isinstance(step, Copy):
            await self._erase()
            await (self._follow(step.leader) if step.leader else self._promote())
            self._copying, self._copy_size = step, None if step.leader else 0
        elif isinstance(step, Follow):
            await self._follow(step.leader)
        elif isinstance(step, Promote):
            await self._promote()
        else:
            await self._demote()

    async def _follow(self, leader: str) -> None:
        # The applier must be running, or else changing the source would discard the relay log.
        await self._ask("STOP REPLICA IO_THREAD")
        await self._ask("START REPLICA SQL_THREAD")
        if source := self._sources.get(leader):
            await self._ask(
                "CHANGE REPLICATION SOURCE TO SOURCE_HOST=%s, SOURCE_PORT=%s",
                source.host,
                source.port,
            )
            await self._ask("START REPLICA IO_THREAD")

    async def _promote(self) -> None:
        await self._ask("STOP REPLICA")
        if self._semi_synchronous:
            await self._ask("SET GLOBAL rpl_semi_sync_source_enabled = ON")
        await self._ask("SET GLOBAL read_only = OFF")

    async def _demote(self) -> None:
        """Wait for the commits in progress, and make the server read-only."""
        await self._ask("SET GLOBAL super_read_only = ON")
        await self._end_sessions()

    async def _end_sessions(self) -> None:
        """Disconnect all clients, and only then release the commits that wait for replicas."""
        for (session,) in await self._ask(_SESSIONS, self._login.user):
            with contextlib.suppress(Definite):  # the session may have ended
                await self._ask(f"KILL {session}")
        if self._semi_synchronous:
            await self._ask("SET GLOBAL rpl_semi_sync_source_enabled = OFF")

    async def _erase(self) -> None:
        """Delete the test's databases and users, and all logs."""
        self._copy, self._copying = -1, None
        await self._end_sessions()
        await self._ask("SET GLOBAL read_only = ON, GLOBAL super_read_only = OFF")
        await self._ask("STOP REPLICA")
        for (statement,) in await self._ask(_ERASURES, self._login.user):
            await self._ask(statement)
        await self._ask("SET GLOBAL super_read_only = ON")
        ((version,),) = await self._ask("SELECT @@version")
        is_old = version.startswith(("8.0.", "8.1."))
        await self._ask("RESET MASTER" if is_old else "RESET BINARY LOGS AND GTIDS")
        await self._ask("RESET REPLICA ALL")
        await self._ask(_CONFIGURE, self._login.user, self._login.password)

    @property
    def _login(self) -> MysqlServer:
        return next(iter(self._sources.values()))

    async def read_status(self) -> ServerStatus:
        ((read_only, executed, state, host, port, is_applied),) = await self._ask(_STATUS)
        self._executed = transaction_count(executed)
        names = {(source.host, source.port): name for name, source in self._sources.items()}
        follows = "" if state == "OFF" else names.get((host, port), "?")
        if read_only and not follows and not is_applied:  # the server has restarted
            await self._ask("START REPLICA SQL_THREAD")
        await self._continue_copy(follows)
        replicas = (member.status for member in self._members.values() if member.status)
        return ServerStatus(
            copy=self._copy,
            standby=bool(read_only),
            follows=follows,
            receives=state == "ON",
            end=self._executed if read_only and not follows and is_applied else None,
            standbys=sum(each.follows == self._node and each.receives for each in replicas),
        )

    async def _continue_copy(self, follows: str) -> None:
        """Count a copy as complete once it has every commit that may predate it."""
        if self._copying is None:
            return
        leader = self._copying.leader
        if self._copy_size is None:
            with contextlib.suppress(Definite, Undetermined):
                async with closing(await self._members[leader]._connect()) as connection:
                    ((executed,),) = (await connection.ask("SELECT @@gtid_executed")).rows
                self._copy_size = transaction_count(executed)
        if self._copy_size is not None and self._executed >= self._copy_size:
            self._copy, self._copying = self._copying.number, None
        elif not follows:  # the server has restarted
            await self._follow(leader)

    async def close(self) -> None:
        if self._connection is not None:
            connection, self._connection = self._connection, None
            await connection.close()
