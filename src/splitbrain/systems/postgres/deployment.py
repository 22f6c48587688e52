"""PostgreSQL servers during a run."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from splitbrain import QUERY_TIMEOUT_S, FaultWording, Setting, maintenance
from splitbrain.systems.common.options import require_own_single_server
from splitbrain.systems.common.replicas import LaggingReplicas
from splitbrain.systems.common.replication import ReplicatedServers, Replication
from splitbrain.systems.common.saved_states import SavedStates
from splitbrain.systems.common.sessions import closing

if TYPE_CHECKING:
    from splitbrain.systems.common import sql_connection
    from splitbrain.systems.postgres.session import Connection

_EFFECTIVE_SETTINGS: Final = "SELECT name, current_setting(name), unit FROM pg_settings"
_TIMELINE: Final = """SELECT CASE WHEN pg_is_in_recovery() THEN '0'
    ELSE substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8) END"""
"""Needs no privileges, and changes at the promotion instead of at the next checkpoint."""
_POSITION: Final = """SELECT (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
    ELSE pg_current_wal_flush_lsn() END - '0/0')::bigint"""
_UNITS: Final = {"ms": 0.001, "min": 60, "kB": 1024, "8kB": 8192, "MB": 1 << 20}
_ESSENTIAL: Final = ("fsync", "synchronous_commit", "synchronous_standby_names")
_MAINTENANCE_TIMEOUT_S: Final = 60.0
_CHECKPOINTER_VIEW_SINCE: Final = 170000


class PostgresDeployment(ReplicatedServers, SavedStates, LaggingReplicas):
    def _server(self, node: str) -> str:
        address = self.address(node)
        return address if self.spec.has_endpoints else self.system.connection_string(address)

    def describe_server(self, node: str) -> str:
        from splitbrain.systems.postgres.session import describe_url

        return (
            describe_url(self.address(node)) if self.spec.has_endpoints else self.address(node)
        )

    async def open(self, node: str, timeout_s: float = 0) -> Connection:
        from splitbrain.systems.postgres.session import Connection

        return await Connection.open(self._server(node), timeout_s or self.timeout_s)

    def replicate(self) -> Replication:
        from splitbrain.systems.postgres.replicated import Standbys

        servers = {node: self._server(node) for node in self.spec.nodes}
        return Standbys(self, self.system.group(self.spec), servers)

    def replication_of_pods(self) -> Replication:
        from splitbrain.systems.postgres.pods import ManagedStandbys

        return ManagedStandbys(self)

    async def term_at(self, connection: sql_connection.Connection) -> int:
        return int((await connection.ask(_TIMELINE)).rows[0][0], 16)

    async def applied_settings(self, node: str) -> Sequence[Setting]:
        async with closing(await self.open(node, QUERY_TIMEOUT_S)) as connection:
            rows = (await connection.ask(_EFFECTIVE_SETTINGS)).rows
        reported = {name: (value, _UNITS.get(unit, 1)) for name, value, unit in rows}
        wanted = dict(
            argument.split("=", 1) for argument in self.system.server_arguments(self.spec, node)
        )
        settings = []
        for name, value in wanted.items():
            actual, unit = reported.get(name, (None, 1))
            if (name, actual) == ("wal_compression", "pglz") and value.lower() != "pglz":
                actual = "on"  # a synonym since version 15
            settings.append(Setting(name, value, actual, name in _ESSENTIAL, {"": unit}))
        return settings

    def save_state(self) -> Callable[[], None]:
        from splitbrain.systems.postgres.saved_data import SavedDatabases

        require_own_single_server(self.spec)
        saved = SavedDatabases(self._server(self.spec.nodes[0]))
        saved.save()
        return saved.restore

    @contextlib.asynccontextmanager
    async def holding_replication(self, replica: str) -> AsyncIterator[None]:
        await self._execute(replica, "SELECT pg_wal_replay_pause()")
        try:
            yield
        finally:
            await self._execute(replica, "SELECT pg_wal_replay_resume()")

    async def is_following(self, replica: str) -> bool:
        query = "SELECT 1 FROM pg_stat_wal_receiver WHERE status = 'streaming'"
        return bool(await self._execute(replica, query))

    async def applied_position(self, node: str) -> int:
        return int(await self._execute(node, _POSITION))

    async def transfer_leader(self, leader: str, to: str) -> None:
        await self.replication.switch_over(to)

    async def _requested_checkpoints(self, node: str) -> int:
        version = int(await self._execute(node, "SHOW server_version_num"))
        query = (
            "SELECT num_requested FROM pg_stat_checkpointer"
            if version >= _CHECKPOINTER_VIEW_SINCE
            else "SELECT checkpoints_req FROM pg_stat_bgwriter"
        )
        return int(await self._execute(node, query))

    @maintenance(
        probe=_requested_checkpoints,
        on="leader",
        keeps_data=True,
        wording=FaultWording("checkpoint", "{nodes} wrote a checkpoint"),
    )
    async def checkpoint(self, node: str) -> None:
        """Makes the PostgreSQL primary write a checkpoint."""
        await self._execute(node, "CHECKPOINT")

    async def _manual_vacuums(self, node: str) -> int:
        query = "SELECT coalesce(sum(vacuum_count), 0) FROM pg_stat_user_tables"
        return int(await self._execute(node, query))

    @maintenance(
        probe=_manual_vacuums,
        on="leader",
        keeps_data=True,
        wording=FaultWording("vacuum", "{nodes} vacuumed the test's tables"),
    )
    async def vacuum(self, node: str) -> None:
        """Makes the PostgreSQL primary vacuum and freeze the test's tables."""
        tables = await self._execute(
            node, "SELECT array_agg(relid::regclass::text) FROM pg_stat_user_tables"
        )
        for table in tables:
            await self._execute(node, f"VACUUM (FREEZE) {table}")

    async def _execute(self, node: str, statement: str) -> Any:
        """Execute a statement on a node's server, and return the first value of its result."""
        async with closing(await self.open(node, _MAINTENANCE_TIMEOUT_S)) as connection:
            rows = (await connection.ask(statement)).rows
        return rows[0][0] if rows else None
