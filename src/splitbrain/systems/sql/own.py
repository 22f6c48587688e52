"""A SQL database of your own in a few lines: its driver and its dialect.

::

    class Shop(SqlSystem):
        name = "shop"
        dialect = Dialect(...)
        levels = {"serializable": "strong-serializable"}

        def connect(self, address, timeout_s):
            return driver.connect(address, timeout=timeout_s, autocommit=True)

    SYSTEMS = {"shop": Shop}

It is given by ``--endpoints``.  With the method ``program`` of ``ProgramSystem`` the test can also
start it; then ``serves`` and ``primaries`` return whether a node is ready, and which nodes lead: the
first of them gets the test's table.  The driver follows PEP 249, and may block.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import cycle
from typing import Any, Final

import msgspec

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
from splitbrain.systems.existing_system import refuse_faults
from splitbrain.systems.program import ProgramSystem, session_of
from splitbrain.systems.sql.running import ExistingServers, Started
from splitbrain.systems.sql.session import Answer
from splitbrain.systems.sql.table import Dialect

_REFUSALS: Final[Mapping[str, str]] = {
    "IntegrityError": "already-exists",
    "ProgrammingError": "refused",
    "DataError": "refused",
    "NotSupportedError": "refused",
}
"""Errors of PEP 249 after which a statement has certainly failed."""

_PLACEHOLDERS: Final[Mapping[str, Callable[[int], str]]] = {
    "format": lambda _: "%s",
    "pyformat": lambda _: "%s",
    "qmark": lambda _: "?",
    "numeric": lambda number: f":{number}",
    "named": lambda number: f":{number}",
}


class SqlSystem(ProgramSystem):
    """A database that speaks SQL; derive yours from it.

    Attributes:
        dialect: statements that differ from database to database.
        levels: its isolation levels, as in its own ``SET TRANSACTION``, each with what must hold at it:
            a name of ``--level``.  The first is the default.
        paramstyle: the driver's placeholder for a value in a statement.
    """

    dialect: Dialect
    levels: Mapping[str, str] = {"serializable": "strong-serializable"}
    paramstyle: str = "format"
    takes_endpoints = True
    vocabularies = frozenset({"kv", "txn"})
    timestamps = False

    def connect(self, address: str, timeout_s: float) -> Any:
        """A connection in autocommit mode."""
        raise NotImplementedError  # validate has refused such a class

    def refused(self, error: Exception) -> str:
        """A code if the statement has certainly failed; "" if its outcome is unknown.

        Use ``write-conflict`` and ``deadlock`` for conflicts between transactions.
        """
        names = (kind.__name__ for kind in type(error).__mro__)
        return next((_REFUSALS[name] for name in names if name in _REFUSALS), "")

    @property
    def isolation(self) -> tuple[str, ...]:  # type: ignore[override]  # follows from ``levels``
        return tuple(self.levels)

    def level(self, spec: TestSpec) -> str:
        """The consistency model that must hold at the test's isolation level."""
        return self.levels[self._isolation(spec)]

    def _isolation(self, spec: TestSpec) -> str:
        return ConsistencyOptions.of(spec, isolation=self.isolation[0]).isolation

    def validate(self, spec: TestSpec) -> None:
        """Refuse an impossible test before anything is started.

        Raises:
            RequestError: the class lacks a part, or an address is missing or contains a password.
            Unsupported: faults that are impossible here.
        """
        own_class = type(self)
        if own_class.connect is SqlSystem.connect or not hasattr(own_class, "dialect"):
            raise RequestError(
                f"system {self.name!r} needs a method connect(self, address, timeout_s) and a class "
                "attribute dialect; see docs/databases.md"
            )
        if has_endpoints(spec) or own_class.program is ProgramSystem.program:
            addresses_of(spec)
            refuse_faults(spec)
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
            await running.look()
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
    """Servers whose readiness and primaries the user's class determines."""

    async def ready(self) -> None:
        """Wait until every node serves, and one leads if the class can tell."""
        await program.Running.ready(self)
        if type(self._system).primaries is not ProgramSystem.primaries:
            self.awaited = "a node that leads"
            await self.wait_until(self.primaries)
        await super().ready()

    async def primaries(self) -> Sequence[str]:
        leaders = await self._system.primaries(self._spec, self._testbed)
        return leaders or await super().primaries()


class _BlockingConnection:
    """A driver's connection; it blocks."""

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
    """See ``sql.session.Connection``."""

    def __init__(self, system: SqlSystem, inner: Any, timeout_s: float) -> None:
        self._system = system
        self._inner = inner
        self._timeout_s = timeout_s
        self.closed = False

    @classmethod
    async def open(cls, system: SqlSystem, address: str, timeout_s: float) -> _Connection:
        """Connect in a thread.

        Raises:
            Definite: that failed.
        """
        connect = functools.partial(_BlockingConnection, system, address, timeout_s)
        try:
            return cls(system, await session_of(connect), timeout_s)
        except Exception as error:
            if mistake_in(error):
                raise
            raise Definite("no-connection", _error_text(error)) from error

    async def ask(self, statement: str, *values: object) -> Answer:
        """Execute one statement.  After a timeout the driver's call is left to its thread."""
        if self.closed:  # a driver might reconnect by itself
            raise Definite("no-connection", "it was lost before")
        try:
            async with asyncio.timeout(self._timeout_s):
                answer: Answer = await self._inner.execute(statement, values)
        except TimeoutError:
            self.closed = True
            raise Undetermined("timeout", f"no answer within {self._timeout_s:g} s") from None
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
        """Do nothing: there is one primary, which is never replaced."""

    async def close(self) -> None:
        self.closed = True
        with contextlib.suppress(Exception):
            async with asyncio.timeout(self._timeout_s):
                await self._inner.close()


def _error_text(error: Exception) -> str:
    return " ".join(f"{type(error).__name__}: {error}".split())
