"""Turns SQL statements into calls, and names each commit after its transaction's writes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from splitbrain.substrates.proxy.protocols.base import Call
from splitbrain.substrates.proxy.protocols.shapes import group, shorten
from splitbrain.substrates.proxy.protocols.sql import UNKNOWN, Statement

_WRITES_MAX = 100
_PREPARED_MAX = 20_000
Name = TypeVar("Name")


class Prepared(Generic[Name]):
    """A connection's prepared statements or portals. The least recently used are forgotten."""

    def __init__(self) -> None:
        self._statements: dict[Name, Sequence[Statement]] = {}

    def put(self, name: Name, statements: Sequence[Statement]) -> None:
        self.forget(name)
        self._statements[name] = statements
        if len(self._statements) > _PREPARED_MAX:
            self._statements = dict(list(self._statements.items())[_PREPARED_MAX // 2 :])

    def get(self, name: Name) -> Sequence[Statement]:
        statements = self._statements.get(name, UNKNOWN)
        self.put(name, statements)
        return statements

    def forget(self, name: Name) -> None:
        self._statements.pop(name, None)


@dataclass(slots=True)
class Transaction:
    """The effects of one transaction.

    Attributes:
        writes: the requested writes, in order and without repetitions.
        changed: whether any of the writes may have changed a row.
        is_explicit: whether the transaction lasts until a COMMIT or a ROLLBACK.
    """

    writes: dict[str, None] = field(default_factory=dict)
    changed: bool = False
    is_explicit: bool = False


@dataclass(slots=True)
class Execution:
    """A call that consists of SQL statements, and what its reply has shown so far.

    Attributes:
        writes: whether the statements may write.
        commits: whether the statements include a commit.
        only_commits: whether the call is nothing but a commit.
        counts_rows: whether a row count of zero proves that nothing was written.
        found: whether a row was returned or affected, or the reply has no row count.
        error: the code of the error in the reply.
    """

    call: Call
    transaction: Transaction
    writes: bool
    commits: bool
    only_commits: bool
    counts_rows: bool
    found: bool = False
    error: str = ""

    def complete(self) -> None:
        """Record the call's effect on its transaction. Later commits depend on it."""
        if self.writes and not self.error and (self.found or not self.counts_rows):
            self.transaction.changed = True

    def finish(self, *, is_committed: bool) -> Call:
        """Set the call's result.

        Args:
            is_committed: whether the server has committed the statements, if they succeeded.
        """
        call, changed = self.call, self.transaction.changed
        wrote = self.writes and (self.found or not self.counts_rows)
        if self.error:
            call.outcome, call.status = "error", self.error
            call.writes &= (
                self.commits and not self.only_commits
            )  # the error may follow the commit
            return call
        call.writes = (self.commits and changed) or (is_committed and wrote)
        call.outcome = "data" if (changed if self.only_commits else self.found) else "empty"
        return call


class Session:
    """The transaction state of a connection, as it will be after the requests sent so far.

    Attributes:
        is_open: whether an explicit transaction is open.
        autocommit: whether a statement outside of a transaction commits, rather than opening one.
    """

    def __init__(self, protocol: str) -> None:
        self._protocol = protocol
        self.is_open = False
        self.autocommit = True
        self.transaction = Transaction()

    def end_transaction(self) -> None:
        self.is_open = False
        self.transaction = Transaction()

    def execute(self, statements: Sequence[Statement]) -> Execution | None:
        """Apply the statements of one request. Return None if they are only session plumbing."""
        shapes: dict[str, None] = {}
        committed: Transaction | None = None
        for statement in statements:
            if statement.kind == "call":
                shapes[statement.shape] = None
                self.is_open |= not self.autocommit
                self.transaction.is_explicit = self.is_open
                if len(self.transaction.writes) < _WRITES_MAX:
                    self.transaction.writes.update(dict.fromkeys(statement.writes))
            elif statement.kind == "commit" or self._commits_implicitly(statement):
                shapes[group("COMMIT", self.transaction.writes)] = None
                committed = self.transaction
                self.end_transaction()
            elif statement.kind == "rollback":
                self.end_transaction()
            self.is_open |= statement.kind == "begin" or statement.chains
        if not shapes:
            return None
        calls = [statement for statement in statements if statement.kind == "call"]
        writes = any(statement.writes for statement in calls)
        is_lasting = bool(committed and committed.writes) or (writes and not self.is_open)
        return Execution(
            Call(self._protocol, shorten("; ".join(shapes)), is_lasting),
            committed or self.transaction,
            writes=writes,
            commits=committed is not None,
            only_commits=not calls,
            counts_rows=all(statement.counts_rows for statement in calls if statement.writes),
        )

    def _commits_implicitly(self, statement: Statement) -> bool:
        """Return whether this is a MySQL statement that commits the open transaction's writes."""
        is_boundary = statement.kind == "begin" or (
            statement.kind == "autocommit" and not self.autocommit
        )
        return self._protocol == "mysql" and is_boundary and bool(self.transaction.writes)
