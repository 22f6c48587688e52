"""``SqlSystem``, the base class of plugins for SQL databases with a PEP 249 driver."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import cycle
from typing import Any, Final

import msgspec

from splitbrain.contracts.clients import proxied
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem
from splitbrain.contracts.testbed import Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import Definite, RequestError, Undetermined, mistake_in
from splitbrain.systems import program
from splitbrain.systems.endpoint_system import addresses_of
from splitbrain.systems.endpoints import has_endpoints
from splitbrain.systems.existing_system import reject_faults, reject_unproxied
from splitbrain.systems.program import ProgramSystem, session_of
from splitbrain.systems.sql.driver import Answer
from splitbrain.systems.sql.running import ExistingServers, Started
from splitbrain.systems.sql.table import Dialect
from splitbrain.systems.sql.variants import WithVariants

_DEFINITE_ERRORS: Final[Mapping[str, str]] = {
    "IntegrityError": "already-exists",
    "ProgrammingError": "refused",
    "DataError": "refused",
    "NotSupportedError": "refused",
}
"""PEP 249 exceptions that mean a definite failure, mapped to the codes used in histories."""

_PLACEHOLDERS: Final[Mapping[str, Callable[[int], str]]] = {
    "format": lambda _: "%s",
    "pyformat": lambda _: "%s",
    "qmark": lambda _: "?",
    "numeric": lambda number: f":{number}",
    "named": lambda number: f":{number}",
}


class SqlSystem(WithVariants, ProgramSystem):
    """Base class for a SQL database that has a PEP 249 (DB-API) driver.

    A subclass needs a name, a ``Dialect`` and the method ``connect``::

        class Shop(SqlSystem):
            name = "shop"
            dialect = Dialect(...)
            levels = {"serializable": "strong-serializable"}

            def connect(self, address, timeout_s):
                return driver.connect(address, timeout=timeout_s, autocommit=True)

        SYSTEMS = {"shop": Shop}

    To test this example system, save it as ``shop.py`` and run ``splitbrain run append --load
    shop.py --system shop --endpoints ADDRESS``. splitbrain creates a table, runs key-value or
    transactional workloads on it, and drops the table at the end. No client class is needed. Calls
    to the driver may block, because each connection has its own thread.

    By default, a ``SqlSystem`` tests servers that are already running. To let splitbrain start the
    servers and inject faults, also implement the ``program`` method, as described for
    ``ProgramSystem``. You can then override ``serves`` to report when a node is ready, and
    ``primaries`` to report the leaders. splitbrain creates its test table on the first node that
    ``primaries`` returns.

    Attributes:
        dialect: the SQL statements that differ between databases.
        levels: maps each isolation level of the database, such as ``read-committed``, to the
            consistency model that it guarantees, which must be a value of ``--level``. Users select
            an isolation level with ``--option isolation``, and the first entry is the default. See
            docs/concepts/isolation.md.
        paramstyle: the driver's ``paramstyle``, which is ``format``, ``pyformat``, ``qmark``,
            ``numeric`` or ``named``.
    """

    simulated = False
    dialect: Dialect
    levels: Mapping[str, str] = {"serializable": "strong-serializable"}
    paramstyle: str = "format"
    takes_endpoints = True
    vocabularies = frozenset({"kv", "txn", "predicate"})
    timestamps = False

    def connect(self, address: str, timeout_s: float) -> Any:
        """Open and return a PEP 249 connection to ``address``, in autocommit mode.

        Every subclass must implement this method. Disable the driver's automatic retries, and use
        ``timeout_s`` as its timeout. splitbrain starts and ends transactions with explicit
        statements.
        """
        raise NotImplementedError  # validate rejects a class that does not override this

    def refused(self, error: Exception) -> str:
        """Classify an exception that the driver raised for a statement.

        Return a short error code if the statement certainly had no effect, or "" if its outcome is
        unknown. Use ``write-conflict`` and ``deadlock`` for conflicts between transactions, and
        ``already-exists`` for a duplicate key. If in doubt, return "", because a wrong code can
        cause a false anomaly.

        The default recognizes ``IntegrityError``, ``ProgrammingError``, ``DataError`` and
        ``NotSupportedError``. Override it to add your database's serialization failures, and call
        ``super().refused(error)`` for other errors.
        """
        names = (kind.__name__ for kind in type(error).__mro__)
        return next((_DEFINITE_ERRORS[name] for name in names if name in _DEFINITE_ERRORS), "")

    @property
    def isolation(self) -> tuple[str, ...]:  # type: ignore[override] # derived from ``levels``
        return tuple(self.levels)

    def level(self, spec: TestSpec) -> str:
        """Return the consistency model that the test's isolation level guarantees."""
        return self.levels[self._isolation(spec)]

    def _isolation(self, spec: TestSpec) -> str:
        return ConsistencyOptions.of(spec, isolation=self.isolation[0]).isolation

    def _sql_dialect(self, spec: TestSpec) -> Dialect | None:
        return getattr(self, "dialect", None)

    def validate(self, spec: TestSpec) -> None:
        """Reject an invalid test before anything is started.

        Raises:
            RequestError: the class does not define ``connect`` or ``dialect``, no address was
                given, or an address contains a password.
            Unsupported: a requested fault cannot be injected.
        """
        own_class = type(self)
        if own_class.connect is SqlSystem.connect or not hasattr(own_class, "dialect"):
            raise RequestError(
                f"system {self.name!r} must define the method connect(self, address, "
                "timeout_s) and the class attribute dialect. See "
                "docs/guides/add-a-database.md."
            )
        self._reject_unused_settings(spec)
        if has_endpoints(spec) or own_class.program is ProgramSystem.program:
            reject_unproxied(spec, addresses_of(spec))
            reject_faults(spec)
        else:
            self.refuse_control(spec)
            self.refuse_missing(spec)

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        isolation = ConsistencyOptions.named(isolation=self._isolation(spec))
        spec = msgspec.structs.replace(spec, options={**spec.options, **isolation})

        def open_connection(address: str) -> Awaitable[_Connection]:
            return _Connection.open(self, address, self.op_timeout_s(spec))

        if has_endpoints(spec):
            addresses = dict(zip(spec.nodes, cycle(addresses_of(spec)), strict=False))
            running = ExistingServers(
                self,
                spec,
                testbed,
                self.dialect,
                lambda node: open_connection(addresses[node]),
                addresses,
            )
            await running.check_logins()
            return running
        await self.launch(spec, testbed)
        return _Servers(
            self,
            spec,
            testbed,
            self.dialect,
            lambda node: open_connection(testbed.client_address(node)),
        )


class _Servers(Started):
    """Started servers, whose readiness and primaries are reported by the user's class."""

    async def ready(self) -> None:
        """Wait until every node is ready and, if the class reports primaries, until there is one."""
        await program.Running.ready(self)
        if type(self._system).primaries is not ProgramSystem.primaries:
            self.awaited = "a leader"
            await self.wait_until(self.primaries)
        await super().ready()

    async def primaries(self) -> Sequence[str]:
        leaders = await self._system.primaries(self._spec, self._testbed)
        return leaders or await super().primaries()


class _BlockingConnection:
    """Wraps a blocking PEP 249 connection."""

    def __init__(self, system: SqlSystem, address: str, timeout_s: float) -> None:
        self._system = system
        self._placeholder = _PLACEHOLDERS[system.paramstyle]
        self._inner = system.connect(address, timeout_s)

    def execute(self, statement: str, values: tuple[object, ...]) -> Answer:
        first, *parts = statement.split("%s") if values else (statement,)
        text = first + "".join(
            f"{self._placeholder(position)}{part}" for position, part in enumerate(parts, 1)
        )
        cursor = self._inner.cursor()
        cursor.execute(text, values) if values else cursor.execute(text)
        return Answer(cursor.fetchall() if cursor.description else (), cursor.rowcount)

    def close(self) -> None:
        self._inner.close()


class _Connection:
    """Implements ``sql.session.Connection`` for a PEP 249 driver."""

    def __init__(self, system: SqlSystem, inner: Any, timeout_s: float) -> None:
        self._system = system
        self._inner = inner
        self._timeout_s = timeout_s
        self.closed = False

    @classmethod
    async def open(cls, system: SqlSystem, address: str, timeout_s: float) -> _Connection:
        """Connect in a new thread.

        Raises:
            Definite: the connection failed.
        """
        address = await proxied(address)
        connect = functools.partial(_BlockingConnection, system, address, timeout_s)
        try:
            return cls(system, await session_of(connect), timeout_s)
        except Exception as error:
            if mistake_in(error):
                raise
            raise Definite("no-connection", _error_text(error)) from error

    async def ask(self, statement: str, *values: object) -> Answer:
        """Execute one statement. After a timeout, the driver's call continues in its thread."""
        if self.closed:  # prevent the driver from reconnecting silently
            raise Definite(
                "no-connection",
                "the statement was not sent, because the connection was already lost",
            )
        try:
            async with asyncio.timeout(self._timeout_s):
                answer: Answer = await self._inner.execute(statement, values)
        except TimeoutError:
            self.closed = True
            raise Undetermined("timeout", f"no response within {self._timeout_s:g} s") from None
        except Exception as error:
            code = self._system.refused(error)
            if code:
                raise Definite(code, _error_text(error)) from error
            self.closed = True
            raise Undetermined("no-answer", _error_text(error)) from error
        return answer

    async def commit(self) -> None:
        await self.ask("COMMIT")

    async def confirm(self) -> None:
        """Do nothing, because the single primary is never replaced."""

    async def close(self) -> None:
        self.closed = True
        with contextlib.suppress(Exception):
            async with asyncio.timeout(self._timeout_s):
                await self._inner.close()


def _error_text(error: Exception) -> str:
    return " ".join(f"{type(error).__name__}: {error}".split())
