"""A session that executes sqlglot trees, and its mutable variables."""

from __future__ import annotations

from typing import Any, Final

from sqlglot import exp

from splitbrain._compat.sql.statements import Result, result_of
from splitbrain._compat.sql.trees import context_of, sql_of
from splitbrain.cluster import Client
from splitbrain.cluster.frontends.sql import sessions, variables
from splitbrain.cluster.frontends.sql.errors import SqlError

_SHOWN_AS_TEXT: Final = (
    "innodb_rollback_on_timeout",
    "innodb_snapshot_isolation",
    "read_only",
    "sql_require_primary_key",
)
_SWITCHES: Final = {"1": 1, "TRUE": 1, "0": 0, "FALSE": 0}


class Variables:
    """The variables of one session."""

    def __init__(self) -> None:
        self.current = variables.Variables()

    def get(self, name: str) -> Any:
        name = variables.canonical_name(name)
        return (
            dict(self.rows())[name]
            if name in _SHOWN_AS_TEXT
            else self.current.read(name).evaluate({})
        )

    def set(self, name: str, value: Any) -> None:
        name = variables.canonical_name(name)
        if isinstance(self.current[name], bool):
            value = _SWITCHES.get(str(value).upper(), value)
        self.current = self.current.changed(name, value)

    def rows(self) -> list[tuple[str, str]]:
        """Return all variables in the format of SHOW VARIABLES."""
        return self.current.rows()

    def assign(self, item: exp.SetItem) -> None:
        """Execute one assignment of a SET statement. SET TRANSACTION is not supported."""
        context = context_of(f"SET {sql_of(item)}", "", "set")
        context.variables, (part,) = self.current, context.statement.root.parts
        if part.label == "names":
            self.current = sessions.with_names(self.current, part)
        else:
            target = part.all("target")[0].tokens[0].value
            name = target.removeprefix("session.").removeprefix("local.")
            self.set(name, sessions.new_value(name, part, context))


class Session:
    """A session, which executes one statement at a time."""

    def __init__(self, client: Client, user: str, number: int) -> None:
        self._session = sessions.Session(client, user, number)
        self.user, self.database = user, ""
        self.variables, self.transactions = Variables(), self._session.transactions

    async def run(self, node: exp.Expr) -> Result:
        """Execute one statement. This raises the same errors as ``sql.sessions.Session.run``."""
        session = self._session
        session.user, session.database = self.user, self.database
        session.variables, session.transactions = self.variables.current, self.transactions
        try:
            return result_of(await session.run(context_of(sql_of(node)).statement), node)
        except SqlError:
            session.has_warnings = True
            raise
        finally:
            self.database, self.variables.current = session.database, session.variables

    async def use(self, database: str) -> None:
        """Select a database. Raise SqlError if it does not exist."""
        await self._session.use(database)
        self.database = database
