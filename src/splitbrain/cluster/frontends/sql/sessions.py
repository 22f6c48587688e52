"""One SQL session: its variables, its transactions, and the statements that change them."""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from typing import Any, Final

from pymysql.constants import ER
from sqlglot import exp

from splitbrain.cluster.client.options import TxnOptions
from splitbrain.cluster.frontends.sql import schema
from splitbrain.cluster.frontends.sql.conditions import existing_table
from splitbrain.cluster.frontends.sql.errors import (
    READ_ONLY_TRANSACTION,
    TRANSACTION_IN_PROGRESS,
    SqlError,
    unsupported,
)
from splitbrain.cluster.frontends.sql.expressions import compiled
from splitbrain.cluster.frontends.sql.matching import Part
from splitbrain.cluster.frontends.sql.queries import Query
from splitbrain.cluster.frontends.sql.schema import show_schema, show_variables
from splitbrain.cluster.frontends.sql.scope import Context, Result, Scope
from splitbrain.cluster.frontends.sql.statements import Delete, Insert, Update
from splitbrain.cluster.frontends.sql.syntax import Statement, tree_of
from splitbrain.cluster.frontends.sql.values import (
    INTEGER,
    SYSTEM_TEXT,
    UNSIGNED,
    Expression,
    Type,
    constant,
    is_utf8,
)
from splitbrain.cluster.frontends.sql.variables import (
    CHARACTERISTICS,
    VERSION,
    Variables,
    canonical_name,
)
from splitbrain.cluster.frontends.tables import (
    READ_COMMITTED,
    SERIALIZABLE,
    SNAPSHOT,
    Backend,
    Name,
    Tables,
    Transactions,
    purge,
)

LEVELS: Final[Mapping[str, TxnOptions]] = {
    "READ-UNCOMMITTED": READ_COMMITTED,
    "READ-COMMITTED": READ_COMMITTED,
    "REPEATABLE-READ": SNAPSHOT,
    "SERIALIZABLE": SERIALIZABLE,
}
PLANS: Final[Mapping[type[exp.Expr], type[Query | Insert | Update | Delete]]] = {
    exp.Select: Query,
    exp.Insert: Insert,
    exp.Update: Update,
    exp.Delete: Delete,
}
_ISOLATION, _READ_ONLY = CHARACTERISTICS


class Session:
    """An SQL session, which runs one statement at a time.

    Attributes:
        user: the login name.
        database: the selected database, which may be empty.
    """

    def __init__(self, client: Backend, user: str, number: int, database: str = "") -> None:
        self._client = client
        self.user, self._connection_id = user, number
        self.variables = Variables()
        self.transactions = Transactions(client)
        self.database = database
        self._overrides: dict[str, Any] = {}
        """Characteristics of the open or next transaction that override the session's."""
        self.has_warnings = False
        """Whether MariaDB might list anything in SHOW WARNINGS."""

    async def run(
        self,
        statement: Statement,
        parameters: Sequence[Expression] = (),
        database: str | None = None,
    ) -> Result:
        """Execute one statement. ``database`` is the one that was selected at prepare time.

        Raises:
            SqlError: the statement failed or is not supported.
            Definite: the statement had no effect, and the transaction was rolled back.
            Undetermined: it is unknown whether the transaction committed.
        """
        if len(parameters) != len(statement.parameters):
            raise SqlError(
                ER.PARSE_ERROR, "Syntax error: ? is only valid in a prepared statement"
            )
        context = self._context(statement, self.database if database is None else database)
        context.parameters = dict(zip(statement.parameters, parameters, strict=True))
        for text in (statement.sql, *(parameter.evaluate({}) for parameter in parameters)):
            if isinstance(text, str):
                self.variables.check_characters(text, "client", "connection")
        result = await self._dispatch(statement.root, context)
        self.has_warnings = context.has_warnings or (
            self.has_warnings and not context.uses_table
        )
        return result

    async def describe(self, statement: Statement) -> Sequence[tuple[str, Type]]:
        """Check a statement that is being prepared, and return the columns of its result."""
        context, node = self._context(statement, self.database), statement.tree
        if statement.root.label == "show" and not statement.parameters:
            return (await self._show(statement.root, context)).columns or ()
        if statement.root.label == "create_table":
            schema.check(context)
            self._check_writable()
        if node is None:
            return ()
        name = _table_name(node, context)
        if name is None:
            return Query(node, None, context).columns or ()
        if _writes(node):
            self._check_writable()
        table = await Transactions(self._client).run(
            functools.partial(existing_table, name=name)
        )
        plan = PLANS[type(node)](node, table, context)
        return (plan.columns or ()) if isinstance(plan, Query) else ()

    async def use(self, database: str) -> None:
        """Select a database. Raise SqlError if it does not exist."""
        exists = functools.partial(schema.has_database, name=database)
        if not await Transactions(self._client).run(exists):
            schema.check_name(database)
            raise SqlError(ER.BAD_DB_ERROR, f"Unknown database '{database}'")
        self.database = database

    def _context(self, statement: Statement, database: str) -> Context:
        functions = {
            "session_database": constant(SYSTEM_TEXT, database or None),
            "session_account": constant(SYSTEM_TEXT, f"{self.user}@%"),
            "session_version": constant(SYSTEM_TEXT, VERSION),
            "session_id": constant(UNSIGNED, self._connection_id),
        }
        return Context(
            statement=statement,
            variables=self.variables,
            database=database,
            functions=functions,
        )

    async def _dispatch(self, root: Part, context: Context) -> Result:
        match root.label:
            case "rows":
                return await self._execute(context)
            case "show":
                return await self._show(root, context)
            case "use":
                await self.use(root.text("database"))
            case "set":
                await self._set(root, context)
            case "set_transaction":
                self._set_transaction(root)
            case "begin":
                await self._begin(root)
            case "end":
                await self._end(root)
            case _:
                return await self._define(root, context)
        return Result()

    # -- rows -------------------------------------------------------------------------------

    async def _execute(self, context: Context) -> Result:
        node = context.statement.tree
        assert node is not None
        name = _table_name(node, context)
        if name is None:
            return self._sendable(Query(node, None, context).run_without_table())
        if _writes(node):
            self._check_writable()

        async def statement(tables: Tables) -> Result:
            plan = PLANS[type(node)](node, await existing_table(tables, name), context)
            return self._sendable(await plan.run(tables))

        was_open, overrides = self.transactions.is_open, self._overrides
        options = LEVELS[self._characteristic(_ISOLATION)]
        if not was_open and not self.variables["autocommit"]:
            self._open_transaction()
        is_undone = False
        try:
            return await self.transactions.run(statement, options)
        except SqlError as error:
            is_undone = not was_open and (error.is_rejection or not context.uses_table)
            raise
        finally:
            if is_undone:
                self._overrides = overrides
                await self.transactions.roll_back()
            elif not self.transactions.is_open:
                self._overrides = {}

    def _sendable(self, result: Result) -> Result:
        """Reject text that MariaDB would alter when sending it to the client."""
        for row in result.rows:
            for value in row:
                if isinstance(value, str) and not value.isascii():
                    if not is_utf8(value):
                        raise unsupported(
                            "returning text that is not valid UTF-8",
                            "prefix the string literal with _binary to treat it as bytes",
                        )
                    self.variables.check_characters(value, "results")
        return result

    # -- transactions -----------------------------------------------------------------------

    def _characteristic(self, name: str) -> Any:
        return self._overrides.get(name, self.variables[name])

    def _check_writable(self) -> None:
        if self._characteristic(_READ_ONLY):
            raise SqlError(
                READ_ONLY_TRANSACTION, "Cannot execute statement in a READ ONLY transaction"
            )

    def _open_transaction(self) -> None:
        self._overrides = {name: self._characteristic(name) for name in CHARACTERISTICS}
        self.transactions.begin(LEVELS[self._overrides[_ISOLATION]])

    async def _commit(self) -> None:
        self._overrides = {}
        await self.transactions.commit()

    async def _end(self, root: Part) -> None:
        """Execute COMMIT or ROLLBACK. AND CHAIN begins a transaction with the same settings."""
        overrides, self._overrides = self._overrides, {}
        await (
            self.transactions.commit() if root.get("commit") else self.transactions.roll_back()
        )
        if root.get("chain"):
            self._overrides = overrides
            self._open_transaction()

    async def _begin(self, root: Part) -> None:
        if self.transactions.is_open:
            await self._commit()
        self._overrides = {**self._overrides, **_characteristics(root)}
        self._open_transaction()

    def _set_transaction(self, root: Part) -> None:
        for name, value in _characteristics(root).items():
            self.variables, self._overrides = self._assigned(
                self.variables, self._overrides, name, value, for_next=not root.get("scope")
            )

    # -- variables --------------------------------------------------------------------------

    async def _set(self, root: Part, context: Context) -> None:
        variables, overrides, commits = self.variables, self._overrides, False
        for part in root.parts:
            if part.label == "names":
                variables = with_names(variables, part)
                continue
            target = part.all("target")[0].tokens[0]
            scope, _, name = target.value.rpartition(".")
            if scope not in ("", "session", "local"):
                raise unsupported(f"SET @@{target.value}", "only session variables can be set")
            name = canonical_name(name)
            for_next = target.kind == "variable" and not scope and name in CHARACTERISTICS
            had_autocommit = variables["autocommit"]
            variables, overrides = self._assigned(
                variables, overrides, name, new_value(name, part, context), for_next=for_next
            )
            commits |= variables["autocommit"] and not had_autocommit
        if commits and overrides != self._overrides:
            raise unsupported(
                "setting autocommit and transaction characteristics in one statement",
                "use a separate SET statement for each",
            )
        self.variables, self._overrides = variables, overrides
        if commits:  # as in MariaDB, the characteristics remain for one more transaction
            await self.transactions.commit()

    def _assigned(
        self,
        variables: Variables,
        overrides: dict[str, Any],
        name: str,
        value: Any,
        *,
        for_next: bool,
    ) -> tuple[Variables, dict[str, Any]]:
        """Return the variables and overrides after one assignment.

        With ``for_next``, the assignment applies only to the next transaction.
        """
        changed = variables.changed(name, value)
        if not for_next:
            if not self.transactions.is_open:
                overrides = {key: value for key, value in overrides.items() if key != name}
            return changed, overrides
        if self.transactions.is_open:
            raise SqlError(
                TRANSACTION_IN_PROGRESS,
                "Transaction characteristics can't be changed while a transaction is in progress",
            )
        return variables, {**overrides, name: changed[name]}

    # -- databases and tables ---------------------------------------------------------------

    async def _define(self, root: Part, context: Context) -> Result:
        schema.check(context)
        await self._commit()
        self._check_writable()
        outcome = await self.transactions.run(functools.partial(schema.define, context))
        for table in outcome.dropped:
            await purge(self.transactions, table)
        if outcome.error is not None:
            raise outcome.error
        if root.label == "drop_database" and root.text("database") == self.database:
            self.database = ""
        context.uses_table = root.label.endswith("table")
        return Result(changed=outcome.changed)

    async def _show(self, root: Part, context: Context) -> Result:
        if root.get("variables") or root.get("status"):
            return show_variables(context)
        if not root.get("warnings"):
            show = functools.partial(show_schema, context)
            return self._sendable(await Transactions(self._client).run(show))
        if self.has_warnings:
            raise unsupported(
                "listing warnings and errors",
                "this server does not keep a list of past warnings and errors",
            )
        return Result(
            columns=[("Level", SYSTEM_TEXT), ("Code", INTEGER), ("Message", SYSTEM_TEXT)]
        )


def _table_name(node: exp.Expr, context: Context) -> Name | None:
    table = node.find(exp.Table)
    return None if table is None else context.table_name(table.db, table.name)


def _writes(node: exp.Expr) -> bool:
    locks = node.args.get("locks") or ()
    return not isinstance(node, exp.Select) or any(lock.args.get("update") for lock in locks)


def _characteristics(root: Part) -> dict[str, Any]:
    """Return the isolation level and access mode that a statement specifies."""
    characteristics: dict[str, Any] = {}
    if level := root.text("level"):
        characteristics[_ISOLATION] = level.upper().replace(" ", "-")
    if access := root.text("access"):
        characteristics[_READ_ONLY] = int(access.upper() == "READ ONLY")
    return characteristics


def with_names(variables: Variables, part: Part) -> Variables:
    """Return the variables after SET NAMES or SET CHARACTER SET."""
    charset = part.text("charset")
    is_default = part.all("charset")[0].tokens[0].key == "DEFAULT"
    variables = variables.with_names(
        "utf8mb4" if is_default else charset, part.text("collation")
    )
    if part.tokens[0].key == "NAMES":
        return variables
    return variables.changed("character_set_connection", "utf8mb4")  # the database's charset


def new_value(name: str, part: Part, context: Context) -> Any:
    """Return the value that one assignment in a SET statement gives to this variable."""
    if value := part.get("value"):
        tree = tree_of(value)
        if tree.find(exp.Column):
            raise unsupported(
                f"referring to a column in the value of the variable '{name}'",
                "set the variable to a constant instead",
            )
        return compiled(tree, Scope(context=context)).evaluate({})
    if part.get("default"):
        return Variables().read(name).evaluate({})
    return part.text("word")
