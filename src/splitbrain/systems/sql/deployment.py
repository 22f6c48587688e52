"""SQL servers during a run: the test's tables, and the sessions that use them."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from msgspec.structs import replace

from splitbrain.contracts.deployment import (
    Deployment,
    LeaderCheck,
    SystemDescription,
    connecting_to_pod,
    overridable_with_def,
    poll_leaders,
)
from splitbrain.contracts.endpoint_hosts import endpoints_by_node, shares_endpoints
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Kv, Transactions
from splitbrain.env.threads import call_plugin
from splitbrain.errors import Definite, HostError, Undetermined
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.common.side_effects import allows_side_effects, side_effect_error
from splitbrain.systems.common.sql_connection import Connection
from splitbrain.systems.sql.dbapi import DbApiConnection
from splitbrain.systems.sql.layout import Layout
from splitbrain.systems.sql.lock_waits import LockWaits
from splitbrain.systems.sql.options import SqlOptions
from splitbrain.systems.sql.read_write_split import ReadWriteSplit, TxnReadWriteSplit
from splitbrain.systems.sql.risks import risk_of
from splitbrain.systems.sql.session import KvSession, TxnSession
from splitbrain.systems.sql.table import Dialect
from splitbrain.systems.sql.trial import try_variant
from splitbrain.systems.sql.variants import Variant, variant_of

if TYPE_CHECKING:
    import typing_extensions  # typing.TypeVar accepts a default only since Python 3.13

    S = typing_extensions.TypeVar("S", bound="SqlDescription", default=Any)
else:
    S = TypeVar("S")

_POLL_S: Final = 0.05
_REPLICATION_TIMEOUT_S: Final = 10.0


class SqlDescription(SystemDescription, Protocol):
    """Stands for ``SqlDatabase``, whose module imports this one."""

    @property
    def dialect(self) -> Dialect: ...

    def isolation(self, spec: TestSpec) -> str: ...


class SqlDeployment(Deployment[S]):
    """The ``Deployment`` of a ``SqlDatabase``. It creates and drops the tables, and opens sessions.

    Subclass it to add protocols such as ``is_leader``, or to replace the PEP 249 driver by
    overriding ``connect``. Such a connection has the attribute ``closed``, and the ``async`` methods
    ``ask(statement, *values)``, ``commit()``, ``confirm()`` and ``close()``. ``ask`` returns an
    object with the selected ``rows`` and the number of rows that were ``met``. ``confirm`` raises
    ``Undetermined`` if the server may have stopped being the primary.

    Attributes:
        reads_replicas: whether reads use ``connect_for_reads``.
    """

    reads_replicas = False
    # Private names are mangled, so that they cannot clash with those of a plugin.
    __lock_waits: LockWaits | None = None
    __cached_layout: Layout | None = None
    __cached_namespace = ""

    async def connect(self, node: str) -> Connection:
        """Connect to the node's own server, or raise ``Definite``."""
        return await DbApiConnection.open(self.system, self.address(node), self.timeout_s)

    async def connect_for_writes(self, node: str) -> Connection:
        """Connect a client of this node to the server that it writes to."""
        return await self.connect(node)

    async def connect_for_reads(self, node: str) -> Connection:
        """Connect a client of this node to the replica that it reads from."""
        return await self.connect(node)

    def connecting_to_pod(self, node: str) -> contextlib.AbstractContextManager[None]:
        """On Kubernetes, lead the connections that are opened in a ``with`` block to this pod."""
        return connecting_to_pod(node)

    def dialect(self) -> Dialect:
        """Return the dialect of this run's servers. The default is the system's."""
        return self.system.dialect

    def describe_server(self, node: str) -> str:
        """Return the address of a node's server for use in messages."""
        return endpoints_by_node(self.spec).get(node) or self.address(node)

    @cached_property
    def __addresses(self) -> Mapping[str, str]:
        return {node: self.describe_server(node) for node in self.spec.nodes}

    @property
    def __isolation(self) -> str:
        return str(self.system.isolation(self.spec))

    @property
    def __layout(self) -> Layout:
        """The tables of the current namespace, which changes if several tests share the servers."""
        if self.__cached_layout is None or self.__cached_namespace != self.namespace:
            self.__cached_layout = self.__new_layout()
            self.__cached_namespace = self.namespace
        return self.__cached_layout

    def __new_layout(self) -> Layout:
        options = {**self.spec.options, **ConsistencyOptions.named(isolation=self.__isolation)}
        dialect = self.dialect()
        variant = variant_of(replace(self.spec, options=options), dialect)
        return Layout(dialect, self.namespace, variant, self.spec.seed)

    @overridable_with_def
    async def leaders(self) -> Sequence[str]:
        if isinstance(self, LeaderCheck):
            return await poll_leaders(self.is_leader, self.spec.nodes)
        return self.spec.nodes if len(self.spec.nodes) == 1 else ()

    async def table_node(self) -> str:
        """Return the node on which to create the tables: the leader, if the class reports any."""
        reports_leaders = (
            isinstance(self, LeaderCheck) or type(self).leaders is not SqlDeployment.leaders
        )
        has_own_addresses = self.spec.controls_servers and not shares_endpoints(self.spec)
        if not (has_own_addresses and reports_leaders):
            return self.spec.nodes[0]
        for node in await call_plugin(self.leaders):
            return str(node)
        raise Definite("no-leader", "no node reports being a leader")

    @overridable_with_def
    async def check_servers(self) -> None:
        """Log in to every server before anything is written.

        Raises:
            HostError: a server does not respond, rejects the login, or could be harmed.
        """
        await asyncio.gather(*(self.__log_in(node) for node in self.__addresses))
        if allows_side_effects(self.spec):
            return
        for node, address in self.__addresses.items():
            try:
                risk = await risk_of(
                    partial(self.connect_for_writes, node), self.__layout.variant
                )
            except (Definite, Undetermined) as error:
                risk = f"its replication could not be examined ({error.detail.rstrip('.')})"
            if risk:
                raise side_effect_error(address, risk)

    async def __log_in(self, node: str) -> None:
        try:
            await (await self.connect_for_writes(node)).close()
        except Definite as error:
            raise HostError(
                f"cannot log in to {self.__addresses[node]}: {error.detail}"
            ) from None

    @overridable_with_def
    async def create_namespace(self) -> None:
        await self.__make_table()
        if not self.spec.has_endpoints:
            return
        await self.await_replication()  # which shows that the servers share one database
        dialect = self.__layout.first.dialect
        if self.spec.vocabulary == "txn" and dialect.begin and dialect.lock_timeout:
            with contextlib.suppress(Definite, Undetermined):  # the test also works without it
                self.__lock_waits = await self.__try_lock_timeout()

    async def __try_lock_timeout(self) -> LockWaits | None:
        """Check that the first server accepts a lock timeout. Return None if the user has set one."""
        dialect = self.__layout.first.dialect
        async with closing(
            await self.connect_for_writes(next(iter(self.__addresses)))
        ) as connection:
            if (
                dialect.has_lock_timeout
                and (await connection.ask(dialect.has_lock_timeout)).rows
            ):
                return None
            waits = LockWaits(
                dialect.lock_timeout,
                pause_s=self.__layout.variant.pause_ms / 1000,
                max_s=self.timeout_s / 2,
            )
            for statement in waits.limited(self.__layout.first.begin(self.__isolation)):
                await connection.ask(statement)
            await connection.ask("ROLLBACK")
        return waits

    async def __make_table(self) -> None:
        """Create the test's table.

        Raises:
            Definite: the server does not respond.
            HostError: the server rejects the table, the isolation level or the variant.
        """
        node = await self.table_node()
        async with closing(await self.connect_for_writes(node)) as connection:
            await self.__execute(
                connection,
                (*self.__layout.make, *self.__layout.first.rows.create(self.spec)),
                f"cannot create the test's table at {self.__addresses[node]}",
                self.__layout.first.dialect.rights,
            )
            if self.spec.vocabulary == "txn":
                await self.__execute(
                    connection,
                    (*self.__layout.first.begin(self.__isolation), "ROLLBACK"),
                    f"cannot begin a transaction with isolation={self.__isolation} at "
                    f"{self.__addresses[node]}",
                    "choose another level with --option isolation",
                )
        self.__layout.variant = await try_variant(
            self.__layout,
            SqlOptions.of(self.spec),
            self.spec,
            partial(self.connect_for_writes, node),
        )

    async def __execute(
        self, connection: Connection, statements: Sequence[str], problem: str, remedy: str
    ) -> None:
        """Execute the statements, and raise HostError if one fails."""
        try:
            for statement in statements:
                await connection.ask(statement)
        except (Definite, Undetermined) as error:
            raise HostError(f"{problem}: {error.detail}; {remedy}") from error

    async def await_replication(self) -> None:
        """Wait until the test's table is visible on every server.

        Raises:
            HostError: the table does not appear on a server in time.
        """
        for node, address in self.__addresses.items():
            if not await self.__has_table(node):
                raise HostError(
                    f"a table created at {next(iter(self.__addresses.values()))} is not "
                    f"visible at {address} after {_REPLICATION_TIMEOUT_S:g} s. Check that "
                    "both servers are in the same cluster and that replication is working."
                )

    async def __has_table(self, node: str) -> bool:
        async with closing(await self.connect(node)) as connection:
            for _ in range(int(_REPLICATION_TIMEOUT_S / _POLL_S)):
                try:
                    for table in self.__layout.tables():
                        await connection.ask(table.get, self.__layout.locate("ready")[1])
                except Definite:
                    await asyncio.sleep(_POLL_S)
                else:
                    return True
            return False

    @overridable_with_def
    async def drop_namespace(self) -> None:
        """Drop the table, and leave the servers running.

        Raises:
            HostError: the table could not be dropped.
        """
        try:
            node = (
                await self.table_node()
                if self.spec.traits.controls_endpoints
                else self.spec.nodes[0]
            )
            async with closing(await self.connect_for_writes(node)) as connection:
                for statement in (
                    *self.__layout.first.rows.drop(self.spec),
                    *self.__layout.drop,
                ):
                    await connection.ask(statement)
        except (Definite, Undetermined) as error:
            raise HostError(
                f"could not drop the test's table: {error.detail}. Drop it yourself with: "
                f"{'; '.join(self.__layout.drop)}"
            ) from error

    @overridable_with_def
    async def server_settings(self) -> Mapping[str, str]:
        """Return the servers' settings. Values that differ between servers are joined with ``|``."""
        statement = self.__layout.first.dialect.settings
        values: dict[str, dict[str, None]] = {}
        if statement:
            node_by_address = {address: node for node, address in self.__addresses.items()}
            for node in node_by_address.values():
                async with closing(await self.connect(node)) as connection:
                    for name, value in (await connection.ask(statement)).rows:
                        values.setdefault(str(name), {})[str(value)] = None
        settings = {name: "|".join(node_values) for name, node_values in values.items()}
        if self.__layout.variant != Variant():
            settings["sql-variant"] = self.__layout.variant.describe()
        return settings

    @overridable_with_def
    async def server_version(self, node: str) -> str:
        dialect = self.__layout.first.dialect
        if not dialect.version:
            return ""
        async with closing(await self.connect(node)) as connection:
            text = str((await connection.ask(dialect.version)).rows[0][0])
        if dialect.server_name is not None:
            return dialect.server_name(text)
        return f"{dialect.system} {text}" if text[:1].isdigit() else text

    @overridable_with_def
    async def server_time(self, node: str) -> float | None:
        if not self.__layout.first.dialect.time:
            return None
        async with closing(await self.connect(node)) as connection:
            return float((await connection.ask(self.__layout.first.dialect.time)).rows[0][0])

    async def open_session(self, node: str, vocabulary: str) -> Any:
        if vocabulary == "txn":
            return await self.__transactions(node)
        return await self.__single_keys(node)

    async def __single_keys(self, node: str) -> Kv:
        """Open a session with the primary. With read-from=eventual, reads go to the node's server."""
        connect = partial(self.connect_for_writes, node)
        reconnect = connect if self.spec.traits.controls_endpoints else None
        primary = KvSession(await connect(), self.__layout, reconnect)
        if not self.reads_replicas:
            return primary
        try:
            replica = await self.connect_for_reads(node)
        except BaseException:
            await primary.close()
            raise
        return ReadWriteSplit(primary, KvSession(replica, self.__layout))

    async def __transactions(self, node: str) -> Transactions:
        """Open a session with the primary. Read-only transactions may go to the node's server."""
        primary = TxnSession(
            partial(self.connect_for_writes, node),
            self.__layout,
            self.__isolation,
            self.__lock_waits,
        )
        if not self.reads_replicas:
            return await primary.open()
        # Some replicas reject the serializable level, which a read-only server does not need.
        isolation = self.__isolation.replace("serializable", "repeatable-read")
        replica = TxnSession(partial(self.connect_for_reads, node), self.__layout, isolation)
        return TxnReadWriteSplit(primary, replica)
