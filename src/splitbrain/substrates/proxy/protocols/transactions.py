"""Turns SQL statements into calls, and names each commit after its transaction's writes.

A write in a transaction becomes permanent only with the commit, so the commit is the call that
writes. Two accounts are kept. ``writes`` and ``changed`` are guesses, for signatures and for the order
of attempts. ``possible_writes`` and ``Exposure`` decide ``ParsedCall.may_write``, and rule a write out
only with proof, because a sweep may skip a call that cannot write.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from msgspec.structs import replace

from splitbrain.substrates.proxy.details import STATEMENT_LENGTH_MAX, CallDetails
from splitbrain.substrates.proxy.protocols import values
from splitbrain.substrates.proxy.protocols.base import ParsedCall
from splitbrain.substrates.proxy.protocols.signatures import group, shorten
from splitbrain.substrates.proxy.protocols.sql import SqlStatement
from splitbrain.substrates.proxy.protocols.sql_effects import SqlEffect

_WRITES_MAX = 100
_PREPARED_MAX = 20_000
_NUMBERS = itertools.count(1)
Value = TypeVar("Value")


class PreparedStatements(Generic[Value]):
    """A connection's prepared statements or portals. The least recently used are forgotten."""

    def __init__(self) -> None:
        self._values: dict[bytes, Value] = {}

    def put(self, name: bytes, value: Value) -> None:
        self.forget(name)
        self._values[name] = value
        if len(self._values) > _PREPARED_MAX:
            self._values = dict(list(self._values.items())[_PREPARED_MAX // 2 :])

    def get(self, name: bytes, default: Value) -> Value:
        value = self._values.get(name, default)
        self.put(name, value)
        return value

    def forget(self, name: bytes) -> None:
        self._values.pop(name, None)


@dataclass(slots=True)
class TransactionEffects:
    """The effects of one transaction.

    Attributes:
        writes: what it seems to write, in order and without repetitions.
        changed: whether any of those writes seems to have changed a row.
        is_explicit: whether the transaction lasts until a COMMIT or a ROLLBACK.
        has_end: whether the client has sent that COMMIT or ROLLBACK.
        possible_writes: the number of statements for which a change is not ruled out.
        content: the contents of the statements that can write.
    """

    writes: dict[str, None] = field(default_factory=dict)
    changed: bool = False
    is_explicit: bool = False
    has_end: bool = False
    possible_writes: int = 0
    content: bytes | None = b""
    has_partial_rollback: bool = False
    number: int = field(default_factory=lambda: next(_NUMBERS))

    def add(self, statement: SqlStatement) -> None:
        if statement.is_partial_rollback:
            self.has_partial_rollback = True
        if len(self.writes) < _WRITES_MAX:
            self.writes.update(dict.fromkeys(statement.writes))
        if statement.effect >= SqlEffect.TRANSACTIONAL:
            self.possible_writes += 1
            self.content = values.join([self.content, statement.content])


@dataclass(slots=True)
class Exposure:
    """What one request can make permanent.

    Attributes:
        is_unlimited: whether a statement can have any effect, even if it fails.
        changes: the transaction of each statement that can make a transactional change.
        counts_changes: whether a row count of zero rules out all of those changes.
        commits: the transactions that the request may commit, explicitly or not.
        is_atomic: whether no statement follows a commit, so that an error undoes everything.
        contents: the contents of the statements, and of the transactions that they commit.
    """

    is_unlimited: bool = False
    changes: list[TransactionEffects] = field(default_factory=list)
    counts_changes: bool = True
    commits: list[TransactionEffects] = field(default_factory=list)
    is_atomic: bool = True
    contents: list[bytes | None] = field(default_factory=list)

    def may_write(self) -> bool:
        return self.is_unlimited or any(
            transaction.possible_writes for transaction in self.commits
        )

    def rule_out_changes(self) -> None:
        while self.changes:
            self.changes.pop().possible_writes -= 1


@dataclass(slots=True)
class Execution:
    """A call that consists of SQL statements, and what its reply has shown so far.

    Attributes:
        writes: whether the statements seem to write.
        commits: whether the statements include a commit.
        only_commits: whether the call is nothing but a commit.
        counts_rows: whether a row count of zero suggests that nothing was written.
        is_housekeeping: whether it seems to be only that. It then affects no commit's outcome.
        has_rows: whether a row was returned or affected, or the reply has no row count.
        error: the code of the error in the reply.
        is_undone: whether that error proves that the request has committed nothing.
        first_row: the values of the reply's first row.
    """

    call: ParsedCall
    transaction: TransactionEffects
    exposure: Exposure
    writes: bool
    commits: bool
    only_commits: bool
    counts_rows: bool
    is_housekeeping: bool
    has_rows: bool = False
    error: str = ""
    is_undone: bool = False
    first_row: bytes | None = None

    def complete(self) -> None:
        """Record the call's effect on its transaction. Later commits depend on it."""
        wrote = self.writes and not self.error and (self.has_rows or not self.counts_rows)
        if wrote and not self.is_housekeeping:
            self.transaction.changed = True
        if not self.error and not self.has_rows and self.exposure.counts_changes:
            self.exposure.rule_out_changes()

    def finish(self, *, is_committed: bool, is_idle: bool) -> ParsedCall:
        """Set the call's result.

        Args:
            is_committed: whether the server seems to have committed the statements.
            is_idle: whether the server reports that no transaction is open.
        """
        call, changed, exposure = self.call, self.transaction.changed, self.exposure
        if is_idle:  # the server may have ended a transaction that was assumed to be open
            exposure.commits += [
                transaction for transaction in exposure.changes if not transaction.has_end
            ]
        call.may_write = exposure.is_unlimited or (exposure.may_write() and not self.is_undone)
        if self.error:
            call.outcome = "error"
            call.status = self.error
            may_follow_commit = self.commits and not self.only_commits
            if not may_follow_commit:
                call.writes = False
        else:
            wrote = self.writes and (self.has_rows or not self.counts_rows)
            has_changes = changed or not self.transaction.writes  # ``may_write`` then decides
            call.writes = (self.commits and has_changes) or (is_committed and wrote)
            has_data = changed if self.only_commits else self.has_rows
            call.outcome = "data" if has_data else "empty"
        if not call.may_write:
            call.writes = False
        call.result = values.join([call.status.encode(), self.first_row or b""])
        call.details = self._final_details()
        return call

    def _final_details(self) -> CallDetails:
        """Return the call's details, with the role that its reply has shown."""
        details, exposure = self.call.details, self.exposure
        if not self.call.may_write:
            if exposure.changes and not self.error:
                return replace(details, transaction=exposure.changes[-1].number, role="change")
            return replace(details, role="")
        is_whole = self.only_commits and not self.transaction.has_partial_rollback
        if is_whole and not self.error and details.transaction == self.transaction.number:
            return replace(details, role="commit")
        return details


class TransactionTracker:
    """The transaction state of a connection, as it will be after the requests sent so far.

    Attributes:
        is_open: whether an explicit transaction is open.
        autocommit: whether a statement outside of a transaction commits, rather than opening one.
        is_certain: false from a statement that may have ended the transaction, until the server
            reports its state.
    """

    def __init__(self, protocol: str) -> None:
        self._protocol = protocol
        self.is_open = False
        self.autocommit = True
        self.is_certain = True
        self.transaction = TransactionEffects()

    def end_transaction(self) -> None:
        self.is_open = False
        self.transaction = TransactionEffects()
        if not self.is_certain:  # it may continue, as after the END of a compound statement
            self.transaction = TransactionEffects(possible_writes=1, content=None)

    def execute(self, statements: Sequence[SqlStatement]) -> Execution | None:
        """Apply the statements of one request. Return None if they certainly have no effect."""
        signatures: dict[str, str] = {}  # each with its whole text
        housekeeping: dict[str, str] = {}
        committed: TransactionEffects | None = None
        exposure = Exposure(
            is_atomic=not any(statement.may_commit for statement in statements[:-1])
        )
        for statement in statements:
            if statement.kind == "call" or statement.effect > SqlEffect.NONE:
                if not self.autocommit:
                    self.is_open = True
                self.transaction.is_explicit = self.is_open
            if self._expose(statement, exposure):
                housekeeping[statement.signature] = statement.whole_text or statement.signature
            if statement.kind == "call":
                signatures[statement.signature] = statement.whole_text or statement.signature
            elif statement.kind == "commit" or self._commits_implicitly(statement):
                members = self.transaction.writes
                signatures[group("COMMIT", members)] = f"COMMIT[{', '.join(members)}]"
                committed = self.transaction
                self.transaction.has_end = True
                self.end_transaction()
            elif statement.kind == "rollback":
                self.transaction.has_end = True
                self.end_transaction()
            if statement.kind == "begin" or statement.chains:
                self.is_open = True
        if not signatures and not housekeeping:
            return None
        calls = [statement for statement in statements if statement.kind == "call"]
        may_write = exposure.may_write()
        writes = any(statement.writes for statement in calls) if signatures else may_write
        is_lasting = bool(committed and committed.writes) or (writes and not self.is_open)
        call = ParsedCall(
            self._protocol,
            shorten("; ".join(signatures or housekeeping)),
            writes=is_lasting and may_write,
            may_write=may_write,
            content=values.join(exposure.contents),
        )
        call.details = _details(
            call, "; ".join((signatures or housekeeping).values()), exposure
        )
        are_writes_counted = all(
            statement.counts_rows for statement in calls if statement.writes
        )
        return Execution(
            call,
            committed or self.transaction,
            exposure,
            writes=writes,
            commits=committed is not None,
            is_housekeeping=not signatures,
            only_commits=committed is not None and not calls,
            counts_rows=bool(signatures) and are_writes_counted,
        )

    def _expose(self, statement: SqlStatement, exposure: Exposure) -> bool:
        """Add a statement to its transaction and its request. Return whether it can matter."""
        transaction = self.transaction
        commits = statement.may_commit and transaction.possible_writes > 0
        if statement.may_commit:
            exposure.commits.append(transaction)
            if transaction.content != b"":
                exposure.contents.append(transaction.content)
        exposure.contents.append(statement.content)
        transaction.add(statement)
        if statement.effect is SqlEffect.ANY:
            exposure.is_unlimited = True
        if statement.effect is SqlEffect.TRANSACTIONAL:
            exposure.changes.append(transaction)
            if not statement.counts_changes:
                exposure.counts_changes = False
            if not self.is_open or not self.is_certain:
                exposure.commits.append(transaction)
        is_understood = (
            statement.kind in ("begin", "commit") and statement.effect is SqlEffect.NONE
        )
        if statement.may_commit and not is_understood:
            self.is_certain = False
        return commits or statement.effect > SqlEffect.NONE

    def _commits_implicitly(self, statement: SqlStatement) -> bool:
        """Return whether this is a MySQL statement that is named like a commit."""
        is_boundary = statement.kind == "begin" or (
            statement.kind == "autocommit" and not self.autocommit
        )
        return self._protocol == "mysql" and is_boundary and bool(self.transaction.writes)


def _details(call: ParsedCall, text: str, exposure: Exposure) -> CallDetails:
    if len(text) > STATEMENT_LENGTH_MAX:
        text = f"{text[:STATEMENT_LENGTH_MAX]} ..."
    details = CallDetails(statement="" if text == call.signature else text)
    if exposure.commits:
        return replace(details, transaction=exposure.commits[0].number, role="possible commit")
    return details
