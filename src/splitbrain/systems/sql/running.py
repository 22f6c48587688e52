"""Servers under test, and the test's own table in them."""

from __future__ import annotations

import asyncio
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
from splitbrain.systems.sql.guarantees import isolation_of
from splitbrain.systems.sql.session import Connection, KvSession, TxnSession
from splitbrain.systems.sql.table import Dialect, Table

_POLL_S: Final = 0.05
_REPLICATION_TIMEOUT_S: Final = 10.0


T = TypeVar("T")


class _Running(program.Running):
    """See ``contracts.system.RunningSystem``.

    Args:
        connect: opens a connection with a node's server.
        places: the address of each node's server for messages, if it is not the node's own.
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
        self._table = Table(dialect, f"splitbrain_{secrets.token_hex(6)}")

    async def _make_table(self) -> None:
        """Create the test's table on the primary, or on the first server if the primary is unknown.

        Raises:
            Definite: the server does not answer.
            HostError: the server refuses the table or the isolation level.
        """
        node = next(iter([*await self.primaries(), *self._addresses]))
        async with closing(await self._connect(node)) as connection:
            await self._execute(
                connection,
                self._table.make,
                f"{self._addresses[node]}: the test cannot create its table",
                self._table.dialect.rights,
            )
            if self._spec.vocabulary == "txn":
                await self._execute(
                    connection,
                    (*self._table.begin(self._isolation), "ROLLBACK"),
                    f"{self._addresses[node]}: no transaction begins at isolation={self._isolation}",
                    "choose another level by --option isolation",
                )

    async def _execute(
        self, connection: Connection, statements: Sequence[str], problem: str, remedy: str
    ) -> None:
        """Execute the statements; HostError if one is refused."""
        try:
            for statement in statements:
                await connection.ask(statement)
        except (Definite, Undetermined) as error:
            raise HostError(f"{problem}: {error.detail}; {remedy}") from error

    async def _connect_to_node(self, node: str) -> Connection:
        """Open a connection with the node's own server, even if clients use another one."""
        return await self._connect(node)

    async def kv(self, node: str) -> Kv:
        """A session with the node's server."""
        return KvSession(await self._connect(node), self._table)

    async def txn(self, node: str) -> Transactions:
        return await TxnSession(
            partial(self._connect, node), self._table, self._isolation
        ).open()

    async def settings(self) -> Mapping[str, str]:
        """The servers' settings; if servers have different values, they are joined by ``|``."""
        statement = self._table.dialect.settings
        values: dict[str, dict[str, None]] = {}
        nodes = (
            {address: node for node, address in self._addresses.items()} if statement else {}
        )
        for node in nodes.values():
            async with closing(await self._connect_to_node(node)) as connection:
                for name, value in (await connection.ask(statement)).rows:
                    values.setdefault(str(name), {})[str(value)] = None
        return {name: "|".join(node_values) for name, node_values in values.items()}

    def _server_addresses(self) -> Iterable[str]:
        return self._addresses.values()

    async def server_versions(self) -> Sequence[str]:
        """The versions that the system's class reports, or else those that the dialect selects."""
        versions, dialect = list(await super().server_versions()), self._table.dialect
        if versions or not dialect.version:
            return versions
        for node in {address: node for node, address in self._addresses.items()}.values():
            async with closing(await self._connect_to_node(node)) as connection:
                text = str((await connection.ask(dialect.version)).rows[0][0])
            if dialect.server_name is not None:
                versions.append(dialect.server_name(text))
            else:
                versions.append(f"{dialect.system} {text}" if text[:1].isdigit() else text)
        return versions

    async def primaries(self) -> Sequence[str]:
        """A single server is the primary; among several existing ones it is unknown."""
        return list(self._addresses) if len(self._addresses) == 1 else []

    async def _await_table(self) -> None:
        """Wait until each server shows the test's table.

        Raises:
            HostError: one does not.
        """
        for node, address in self._addresses.items():
            if not await self._has_table(node):
                raise HostError(
                    f"what is written to {next(iter(self._addresses.values()))} is not seen "
                    f"at {address} within {_REPLICATION_TIMEOUT_S:g} s: are they one database?"
                )

    async def _has_table(self, node: str) -> bool:
        async with closing(
            KvSession(await self._connect_to_node(node), self._table)
        ) as session:
            for _ in range(int(_REPLICATION_TIMEOUT_S / _POLL_S)):
                try:
                    await session.get("ready")
                except Definite:
                    await asyncio.sleep(_POLL_S)
                else:
                    return True
            return False


class Started(_Running):
    """Servers that the test has started; their data are removed with the nodes."""

    async def ready(self) -> None:
        """Wait until the first server accepts connections, and create the table."""
        while True:
            try:
                await self._make_table()
            except Definite:
                self.raise_crash()
                await asyncio.sleep(_POLL_S)
            else:
                return


class ExistingServers(_Running):
    """Servers that run before and after the test."""

    async def look(self) -> None:
        """Log in at every server before anything is written.

        Raises:
            HostError: a server does not answer, or refuses the login.
        """
        await asyncio.gather(*(self._log_in(node) for node in self._addresses))

    async def _log_in(self, node: str) -> None:
        try:
            await (await self._connect(node)).close()
        except Definite as error:
            raise HostError(
                f"cannot log in at {self._addresses[node]}: {error.detail}"
            ) from None

    async def ready(self) -> None:
        """Create the table, and wait until every server shows it: they must be one database.

        Raises:
            HostError: one does not, or the first server refuses to create it.
        """
        try:
            await self._make_table()
        except Definite as error:
            raise HostError(f"{next(iter(self._addresses.values()))}: {error.detail}") from None
        await self._await_table()

    async def stop(self) -> None:
        """Drop the table; the servers keep running.

        Raises:
            HostError: it could not be dropped.
        """
        try:
            async with closing(await self._connect(next(iter(self._addresses)))) as connection:
                await connection.ask(self._table.drop)
        except (Definite, Undetermined) as error:
            raise HostError(
                f"the test could not drop its table; drop it yourself by {self._table.drop}: "
                f"{error.detail}"
            ) from error


class Replicated(Started):
    """A primary and its replicas.  Clients write to the primary, and may read from their own node.

    ``connect`` opens a connection to the primary for the clients of every node.
    """

    async def kv(self, node: str) -> Kv:
        """A session with the primary, or for reads with the node's own server."""
        primary = KvSession(await self._connect(node), self._table)
        if not reads_own_node(self._spec):
            return primary
        try:
            replica = await self._connect_to_node(node)
        except BaseException:
            await primary.close()
            raise
        return _ReadWriteSplit(primary, KvSession(replica, self._table))

    async def txn(self, node: str) -> Transactions:
        """The same for transactions: only read-only ones go to the node's own server."""
        primary = TxnSession(partial(self._connect, node), self._table, self._isolation)
        if not reads_own_node(self._spec):
            return await primary.open()
        # Some replicas refuse the serializable level, which read-only servers do not need.
        isolation = self._isolation.replace("serializable", "repeatable-read")
        replica = TxnSession(partial(self._connect_to_node, node), self._table, isolation)
        return _TxnReadWriteSplit(primary, replica)


class _ReadWriteSplit:
    """See ``contracts.workload.Kv``: reads and writes go to different servers."""

    def __init__(self, primary: KvSession, replica: KvSession) -> None:
        self._primary = primary
        self._replica = replica
        self.get = replica.get
        self.put, self.delete, self.cas = primary.put, primary.delete, primary.cas

    async def close(self) -> None:
        await self._replica.close()
        await self._primary.close()


class _TxnReadWriteSplit:
    """See ``contracts.workload.Transactions``: read-only transactions go to another server."""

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
