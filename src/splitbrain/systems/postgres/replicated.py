"""Monitors a primary and its standbys, and executes the decisions of ``failover``.

Orders to a running server are SQL statements. Copying another server's data and demoting the
primary require stopping the server, so those orders are written to a file, which the server's
parent (``launch.ManagedServer``) reads. A node that is down reads the file when it restarts.
"""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

import psycopg
from psycopg import sql

from splitbrain import Node, split_address
from splitbrain.systems.common.failover import Copy, Demote, Group, Promote, ServerStatus, Step
from splitbrain.systems.common.failover_controller import Controller, Member
from splitbrain.systems.common.replication import ReplicatedServers, Replication
from splitbrain.systems.common.sql_connection import Answer
from splitbrain.systems.postgres.launch import USER
from splitbrain.systems.postgres.session import Connection

_SEGMENT_BITS: Final = 24
"""A log segment is 16 MB."""
_IDLE_S: Final = 0.25
"""After this long without progress, a fenced standby has retried reading its log more than once."""
_INCOMPLETE_IDLE_S: Final = 1.0
"""The longer idle time that applies if the last received record seems to be incomplete."""

_STATUS_QUERY: Final = """SELECT current_setting('splitbrain.copy')::int,
    pg_is_in_recovery(),
    current_setting('primary_conninfo'),
    EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming'),
    (SELECT count(*) FROM pg_stat_replication
        WHERE state = 'streaming' AND application_name <> 'pg_basebackup'),
    (SELECT min(substr(name, 9)) FROM pg_ls_waldir() WHERE length(name) = 24),
    EXISTS (SELECT FROM pg_stat_wal_receiver),
    (SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup'),
    coalesce(pg_last_wal_receive_lsn() - '0/0', 0)::bigint,
    coalesce(pg_last_wal_replay_lsn() - '0/0', 0)::bigint"""
_FOLLOW: Final = "ALTER SYSTEM SET primary_conninfo = {}"
_RELOAD: Final = "SELECT pg_reload_conf()"
_PROMOTE: Final = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_promote(false) END"


class Members(Controller):
    """The failover controller of PostgreSQL servers.

    Args:
        nodes: the nodes that run the servers.
        servers: the connection string that the test uses for each node's server.
        sources: for each node, the connection strings that it uses to reach the others.
    """

    def __init__(
        self,
        group: Group,
        nodes: Mapping[str, Node],
        servers: Mapping[str, str],
        sources: Mapping[str, Mapping[str, str]],
    ) -> None:
        members = {
            name: _Member(node, servers[name], sources[name], group.patience_s)
            for name, node in nodes.items()
        }
        super().__init__(group, members)


class _Member(Member):
    def __init__(
        self, node: Node, server: str, sources: Mapping[str, str], timeout_s: float
    ) -> None:
        self._node = node
        self._server = server
        self._sources = {"": "", **sources}
        self._timeout_s = timeout_s
        self._connection: Connection | None = None
        self._order: dict[str, Any] = {}
        self._incarnation = 1
        self._log_state: list[Any] = []
        self._log_since_s = 0.0

    async def execute(self, step: Step) -> None:
        if isinstance(step, Copy):
            await self._write_order(copy=step.number, source=self._sources[step.leader])
        elif isinstance(step, Demote):
            await self._write_order(demotion=self._order.get("demotion", 0) + 1)
        elif isinstance(step, Promote):
            await self._ask(_PROMOTE)
        else:
            await self._ask(sql.SQL(_FOLLOW).format(sql.Literal(self._sources[step.leader])))
            await self._ask(_RELOAD)
            self._log_state = []  # earlier log positions are now obsolete

    async def prepare(self) -> None:
        """Write the order again after each restart, because a power loss may have erased it."""
        incarnation = self._node.state().incarnation
        if self._order and incarnation != self._incarnation:
            self._incarnation = incarnation
            await self._write_order()

    async def _write_order(self, **changes: object) -> None:
        self._order |= changes
        await self._node.put(f"{self._node.data_dir}/order", json.dumps(self._order).encode())

    async def _ask(self, statement: str | sql.Composed) -> Answer:
        if self._connection is None:
            self._connection = await Connection.open(self._server, self._timeout_s)
        return await self._connection.ask(statement)

    async def read_status(self) -> ServerStatus:
        ((copy, standby, source, receives, standbys, oldest, *log_state),) = (
            await self._ask(_STATUS_QUERY)
        ).rows
        if log_state != self._log_state:
            self._log_state, self._log_since_s = log_state, time.monotonic()
        names = (
            name
            for name, connection_string in self._sources.items()
            if connection_string == source
        )
        return ServerStatus(
            copy=copy,
            standby=standby,
            follows=next(names, "?"),
            receives=receives,
            oldest=int(oldest[:8] + oldest[-2:], 16),
            reached=log_state[-1] >> _SEGMENT_BITS,
            end=self._log_end() if standby and not source else None,
            standbys=standbys,
        )

    def _log_end(self) -> int | None:
        """Return the end of a fenced standby's log, or None until it has replayed all of it."""
        receiver, waits_for, received, replayed = self._log_state
        idle_s = time.monotonic() - self._log_since_s
        if receiver or waits_for != "RecoveryRetrieveRetryInterval":
            return None
        return (
            replayed
            if idle_s > (_IDLE_S if replayed >= received else _INCOMPLETE_IDLE_S)
            else None
        )

    async def close(self) -> None:
        if self._connection is not None:
            connection, self._connection = self._connection, None
            with contextlib.suppress(psycopg.Error):
                await connection.close()


class Standbys(Replication):
    """Several servers, with one primary at a time."""

    has_replicas = True

    def __init__(
        self, deployment: ReplicatedServers, group: Group, servers: Mapping[str, str]
    ) -> None:
        super().__init__(deployment)
        self._servers, self._op_timeout_s, testbed = servers, deployment.timeout_s, self.testbed
        self._group = group
        sources = {
            name: {other: _source(address) for other, address in testbed.links(name).items()}
            for name in testbed.nodes
        }
        self._members = Members(group, testbed.nodes, servers, sources)

    async def ready(self) -> None:
        async def is_whole() -> bool:
            return self._members.whole()

        await self._members.start()
        await self.wait_until(is_whole, "the standbys to stream from the primary")

    async def connect_to_primary(self, node: str) -> Connection:
        """Connect to the primary, regardless of the client's node.

        A primary that restarted as a standby is rejected, because its data is about to be stale.
        """
        return await Connection.open(
            f"{self._servers[self._members.leader]} target_session_attrs=read-write",
            self._op_timeout_s,
            confirms=self._group.synchronous,
        )

    async def leaders(self) -> Sequence[str]:
        return [self._members.leader] if self._members.leads() else []

    def keep_primary(self) -> None:
        self._members.keep_primary()

    async def switch_over(self, to: str) -> None:
        await self._members.switch_over(to)

    async def close(self) -> None:
        await self._members.close()


def _source(address: str) -> str:
    """Return a standby's connection string. It omits the password, which would appear in the log."""
    host, port = split_address(address)
    return f"host={host} port={port} user={USER} sslmode=disable gssencmode=disable"
