"""Running SQL servers, and the creation and removal of the test's table."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, TypeVar

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Testbed
from splitbrain.contracts.workload import Body, Kv, Transactions, TxnOptions
from splitbrain.errors import Definite, HostError, Undetermined
from splitbrain.systems import program
from splitbrain.systems.existing_system import reads_own_node
from splitbrain.systems.program import ProgramSystem
from splitbrain.systems.sessions import closing
from splitbrain.systems.side_effects import (
    allows_side_effects,
    side_effect_error,
)
from splitbrain.systems.sql.driver import Connection
from splitbrain.systems.sql.guarantees import isolation_of
from splitbrain.systems.sql.layout import Layout
from splitbrain.systems.sql.lock_waits import LockWaits
from splitbrain.systems.sql.risks import risk_of
from splitbrain.systems.sql.session import KvSession, TxnSession
from splitbrain.systems.sql.table import Dialect
from splitbrain.systems.sql.trial import try_variant
from splitbrain.systems.sql.variants import SqlOptions, Variant, variant_of

_POLL_S: Final = 0.05
_REPLICATION_TIMEOUT_S: Final = 10.0


T = TypeVar("T")


class _Running(program.Running):
    """Implements ``contracts.system.RunningSystem`` for SQL servers.

    Args:
        connect: opens a connection to a node's server.
        places: the address of each node's server for use in messages, if it differs from the node's
            address.
    """

    def __init__(
        self,
        system: ProgramSystem,
        spec: TestSpec,
        testbed: Testbed,
        dialect: Dialect,
        connect: Callable[[str], Awaitable[Connection]],
        places: Mapping[str, str] = {},
    ) -> None:
        super().__init__(system, spec, testbed)
        self._connect = connect
        self._addresses = places or {name: testbed.client_address(name) for name in spec.nodes}
        self._isolation = isolation_of(spec)
        self._options = SqlOptions.of(system._for_builtins(spec))
        variant = variant_of(system._for_builtins(spec), dialect)
        self._layout = Layout(dialect, f"splitbrain_{secrets.token_hex(6)}", variant, spec.seed)
        self._table = self._layout.first
        self._lock_wait_max_s = system.op_timeout_s(spec) / 2
        self._lock_waits: LockWaits | None = None

    async def _make_table(self) -> None:
        """Create the test's table on the primary, or on the first server if the primary is unknown.

        Raises:
            Definite: the server does not respond.
            HostError: the server rejects the table, the isolation level or the variant.
        """
        node = next(iter([*await self.primaries(), *self._addresses]))
        async with closing(await self._connect(node)) as connection:
            await self._execute(
                connection,
                (*self._layout.make, *self._table.rows.create(self._spec)),
                f"cannot create the test's table at {self._addresses[node]}",
                self._table.dialect.rights,
            )
            if self._spec.vocabulary == "txn":
                await self._execute(
                    connection,
                    (*self._table.begin(self._isolation), "ROLLBACK"),
                    f"cannot begin a transaction with isolation={self._isolation} at "
                    f"{self._addresses[node]}",
                    "choose another level with --option isolation",
                )
        self._layout.variant = await try_variant(
            self._layout, self._options, self._spec, partial(self._connect, node)
        )

    async def _execute(
        self, connection: Connection, statements: Sequence[str], problem: str, remedy: str
    ) -> None:
        """Execute the statements, and raise HostError if one fails."""
        try:
            for statement in statements:
                await connection.ask(statement)
        except (Definite, Undetermined) as error:
            raise HostError(f"{problem}: {error.detail}; {remedy}") from error

    async def _connect_to_node(self, node: str) -> Connection:
        """Open a connection to the node's own server, even if clients use another one."""
        return await self._connect(node)

    async def kv(self, node: str) -> Kv:
        """Open a session with the node's server."""
        return KvSession(await self._connect(node), self._layout)

    async def txn(self, node: str) -> Transactions:
        return await TxnSession(
            partial(self._connect, node), self._layout, self._isolation, self._lock_waits
        ).open()

    async def settings(self) -> Mapping[str, str]:
        """Return the servers' settings. Values that differ between servers are joined with ``|``."""
        statement = self._table.dialect.settings
        values: dict[str, dict[str, None]] = {}
        nodes = (
            {address: node for node, address in self._addresses.items()} if statement else {}
        )
        for node in nodes.values():
            async with closing(await self._connect_to_node(node)) as connection:
                for name, value in (await connection.ask(statement)).rows:
                    values.setdefault(str(name), {})[str(value)] = None
        settings = {name: "|".join(node_values) for name, node_values in values.items()}
        if self._layout.variant != Variant():
            settings["sql-variant"] = self._layout.variant.describe()
        return settings

    def _server_addresses(self) -> Iterable[str]:
        return self._addresses.values()

    async def server_versions(self) -> Sequence[str]:
        """Return the versions that the system class reports, or else run the dialect's query."""
        versions, dialect = list(await super().server_versions()), self._table.dialect
        if versions or not dialect.version:
            return versions
        nodes = {address: node for node, address in self._addresses.items()}.values()
        return [await self._query_version(node) for node in nodes]

    async def version_on(self, node: str) -> str | None:
        version = await super().version_on(node)
        if version == "" and self._table.dialect.version:
            return await self._query_version(node)
        return version

    async def _query_version(self, node: str) -> str:
        dialect = self._table.dialect
        async with closing(await self._connect_to_node(node)) as connection:
            text = str((await connection.ask(dialect.version)).rows[0][0])
        if dialect.server_name is not None:
            return dialect.server_name(text)
        return f"{dialect.system} {text}" if text[:1].isdigit() else text

    async def server_time(self, node: str) -> float | None:
        """Run the dialect's query for the time, or else ask the system class."""
        if not self._table.dialect.time:
            return await super().server_time(node)
        async with closing(await self._connect_to_node(node)) as connection:
            return float((await connection.ask(self._table.dialect.time)).rows[0][0])

    async def primaries(self) -> Sequence[str]:
        """Return the only server, or nothing if there are several and the primary is unknown."""
        return list(self._addresses) if len(self._addresses) == 1 else []

    async def _await_table(self) -> None:
        """Wait until the test's table is visible on every server.

        Raises:
            HostError: the table does not appear on a server in time.
        """
        for node, address in self._addresses.items():
            if not await self._has_table(node):
                raise HostError(
                    f"a table created at {next(iter(self._addresses.values()))} is not "
                    f"visible at {address} after {_REPLICATION_TIMEOUT_S:g} s. Check that "
                    "both servers are in the same cluster and that replication is working."
                )

    async def _has_table(self, node: str) -> bool:
        async with closing(await self._connect_to_node(node)) as connection:
            for _ in range(int(_REPLICATION_TIMEOUT_S / _POLL_S)):
                try:
                    for table in self._layout.tables():
                        await connection.ask(table.get, self._layout.locate("ready")[1])
                except Definite:
                    await asyncio.sleep(_POLL_S)
                else:
                    return True
            return False


class Started(_Running):
    """Servers that the test started. Their data is removed with the nodes."""

    async def ready(self) -> None:
        """Wait until the first server accepts connections, and create the table."""
        while True:
            try:
                await self._make_table()
            except Definite:
                self.raise_crash()
                await asyncio.sleep(_POLL_S)
            else:
                break
        await self._verify_settings()


class ExistingServers(_Running):
    """Existing servers, which are given with ``--endpoints``."""

    async def check_logins(self) -> None:
        """Log in to every server before anything is written.

        Raises:
            HostError: a server does not respond, rejects the login, or could be harmed.
        """
        await asyncio.gather(*(self._log_in(node) for node in self._addresses))
        if allows_side_effects(self._system._for_builtins(self._spec)):
            return
        for node, address in self._addresses.items():
            try:
                risk = await risk_of(partial(self._connect, node), self._layout.variant)
            except (Definite, Undetermined) as error:
                risk = f"its replication could not be examined ({error.detail})"
            if risk:
                raise side_effect_error(address, risk)

    look = check_logins  # the released name of this method

    async def _log_in(self, node: str) -> None:
        try:
            await (await self._connect(node)).close()
        except Definite as error:
            raise HostError(
                f"cannot log in to {self._addresses[node]}: {error.detail}"
            ) from None

    async def ready(self) -> None:
        """Create the table, and check that the servers share one database by waiting for it on each.

        Raises:
            HostError: the first server cannot create the table, or it does not appear on another
                server.
        """
        try:
            await self._make_table()
        except Definite as error:
            raise HostError(f"{next(iter(self._addresses.values()))}: {error.detail}") from None
        await self._await_table()
        dialect = self._table.dialect
        if self._spec.vocabulary == "txn" and dialect.begin and dialect.lock_timeout:
            with contextlib.suppress(Definite, Undetermined):  # the test also works without it
                self._lock_waits = await self._try_lock_timeout()

    async def _try_lock_timeout(self) -> LockWaits | None:
        """Check that the first server accepts a lock timeout. Return None if the user has set one."""
        dialect = self._table.dialect
        async with closing(await self._connect(next(iter(self._addresses)))) as connection:
            if (
                dialect.has_lock_timeout
                and (await connection.ask(dialect.has_lock_timeout)).rows
            ):
                return None
            waits = LockWaits(
                dialect.lock_timeout,
                pause_s=self._layout.variant.pause_ms / 1000,
                max_s=self._lock_wait_max_s,
            )
            for statement in waits.limited(self._table.begin(self._isolation)):
                await connection.ask(statement)
            await connection.ask("ROLLBACK")
        return waits

    async def stop(self) -> None:
        """Drop the table, and leave the servers running.

        Raises:
            HostError: the table could not be dropped.
        """
        try:
            async with closing(await self._connect(next(iter(self._addresses)))) as connection:
                for statement in (*self._table.rows.drop(self._spec), *self._layout.drop):
                    await connection.ask(statement)
        except (Definite, Undetermined) as error:
            raise HostError(
                f"could not drop the test's table: {error.detail}. Drop it yourself with: "
                f"{'; '.join(self._layout.drop)}"
            ) from error


class Replicated(Started):
    """A primary and its replicas. Clients write to the primary, and may read from their own node.

    ``connect`` opens a connection to the primary, regardless of the client's node.
    """

    async def _connect_for_reads(self, node: str) -> Connection:
        """Open the connection on which a client reads from its own node."""
        return await self._connect_to_node(node)

    async def kv(self, node: str) -> Kv:
        """Open a session with the primary. With read-from=eventual, reads go to the node's server."""
        primary = KvSession(await self._connect(node), self._layout)
        if not reads_own_node(self._spec):
            return primary
        try:
            replica = await self._connect_for_reads(node)
        except BaseException:
            await primary.close()
            raise
        return _ReadWriteSplit(primary, KvSession(replica, self._layout))

    async def txn(self, node: str) -> Transactions:
        """Open a session with the primary. Read-only transactions may go to the node's server."""
        primary = TxnSession(partial(self._connect, node), self._layout, self._isolation)
        if not reads_own_node(self._spec):
            return await primary.open()
        # Some replicas reject the serializable level, which a read-only server does not need.
        isolation = self._isolation.replace("serializable", "repeatable-read")
        replica = TxnSession(partial(self._connect_for_reads, node), self._layout, isolation)
        return _TxnReadWriteSplit(primary, replica)


class _ReadWriteSplit:
    """A ``kv`` session that sends reads and writes to different servers."""

    def __init__(self, primary: KvSession, replica: KvSession) -> None:
        self._primary = primary
        self._replica = replica
        self.get = replica.get
        self.put, self.delete, self.cas = primary.put, primary.delete, primary.cas

    async def close(self) -> None:
        await self._replica.close()
        await self._primary.close()


class _TxnReadWriteSplit:
    """A ``txn`` session that sends read-only transactions to a replica."""

    def __init__(self, primary: TxnSession, replica: TxnSession) -> None:
        self._primary = primary
        self._replica = replica
        self.timestamp, self.safe_timestamp = primary.timestamp, primary.safe_timestamp
        self.dump = primary.dump

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        on_replica = options.reads_only and options.read_from == "eventual"
        return await (self._replica if on_replica else self._primary).transact(
            body, options, footprint
        )

    async def close(self) -> None:
        await self._replica.close()
        await self._primary.close()
