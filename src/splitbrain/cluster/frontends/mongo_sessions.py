"""MongoDB sessions: transactions and retryable writes.

**Exactly once.** When a write or commit gets no response, a driver retries it with the same session
and transaction number. The server therefore stores that number in the same transaction as the
write. If a retry finds the number, the first attempt succeeded. If not, the retry writes the
number, which prevents the first attempt from committing later because both write the same key.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Final, Literal, TypeAlias

from msgspec.structs import replace

from splitbrain.cluster.frontends.collections import Reply
from splitbrain.cluster.frontends.mongo_fields import WRITES, Command
from splitbrain.cluster.frontends.mql.errors import INVALID_OPTIONS, MongoError, Unsupported
from splitbrain.cluster.frontends.mql.values import encoded
from splitbrain.cluster.frontends.tables import (
    SNAPSHOT,
    Backend,
    Row,
    Tables,
    Transactions,
    now_s,
)
from splitbrain.errors import Definite, Undetermined

Statement: TypeAlias = Callable[[Tables], Awaitable[Reply]]

TRANSIENT: Final = "TransientTransactionError"
IDLE_MINUTES_MAX: Final = 30
"""How long an unused session is kept in memory."""

_LIFETIME_S: Final = 60.0
"""The time limit for a transaction, in case its driver has crashed."""
_NUMBER_IN_USE, _TOO_OLD, _NO_SUCH_TRANSACTION, _COMMITTED = 117, 225, 251, 256


class _Session:
    """The latest transaction or retryable write of a session.

    Attributes:
        state: ``write`` means a retryable write, and ``unknown`` a commit with an unknown outcome.
        lock: serializes the session's commands, even across connections.
    """

    def __init__(self, client: Backend) -> None:
        self.number = -1
        self.state: Literal["write", "open", "committed", "aborted", "unknown"] = "aborted"
        self.transactions = Transactions(client)
        self.has_written = False
        self.read_level = "local"
        self.api_fields: Command = {}
        self.lock = asyncio.Lock()
        self.used_s = now_s()

    async def abort(self) -> None:
        if self.state == "open":
            self.state = "aborted"
            await self.transactions.roll_back()

    def require_open(self, number: int) -> None:
        if (self.number, self.state) == (number, "committed"):
            raise MongoError(
                _COMMITTED,
                f"transaction {number} has already been committed, so it cannot accept this "
                "command",
            )
        if (self.number, self.state) != (number, "open"):
            raise _no_such_transaction(number)


class Sessions:
    """All sessions on one server. The methods take validated commands."""

    def __init__(self, client: Backend) -> None:
        self._client = client
        self._sessions: OrderedDict[bytes, _Session] = OrderedDict()
        """The least recently used session comes first."""

    @contextlib.asynccontextmanager
    async def _checked_out(self, command: Command) -> AsyncIterator[tuple[_Session, int]]:
        session_id, number = command["lsid"]["id"], command["txnNumber"]
        session = self._sessions.pop(session_id, None) or _Session(self._client)
        self._sessions[session_id], session.used_s = session, now_s()
        expired_s = session.used_s - IDLE_MINUTES_MAX * 60
        while next(iter(self._sessions.values())).used_s < expired_s:
            await self._sessions.popitem(last=False)[1].abort()
        async with session.lock:
            _check_not_older(number, session.number)
            continues = number == session.number and session.state != "write"
            if continues and _api_fields(command) != session.api_fields:
                raise Unsupported("changing apiVersion during a transaction")
            yield session, number

    async def run_alone(self, command: Command, statement: Statement) -> Reply:
        """Run a command in a separate transaction."""
        transactions = Transactions(self._client)
        if not command.get("maxTimeMS"):
            return await transactions.run(statement)
        # A commit cannot be interrupted, so any wait for a lock must happen in the statement.
        transactions.begin(SNAPSHOT)
        try:
            reply = await transactions.run(statement)
            await transactions.commit()
        finally:
            await transactions.roll_back()
        return reply

    async def run_once(self, command: Command, statement: Statement) -> Reply:
        """Run a retryable write, or return the stored reply if an earlier attempt succeeded."""
        session_id, name = command["lsid"]["id"], next(iter(command))
        write = encoded([command["$db"], name, command[name], command[WRITES[name]]])
        digest = hashlib.sha256(write).digest()[:8]

        async def run(tables: Tables) -> Reply:
            note = await _last_write(tables, command)
            if note.get("number") != number:
                note = {"number": number, "reply": await statement(tables), "digest": digest}
                tables.note_write(session_id, note)
            elif not note.get("reply") or note.get("digest", digest) != digest:
                raise _reused(number)
            reply: Reply = note["reply"]
            return reply

        async with self._checked_out(command) as (session, number):
            if number == session.number and session.state != "write":
                raise _reused(number)
            await session.abort()
            session.number, session.state = number, "write"
            return await self.run_alone(command, run)

    async def run_in_transaction(self, command: Command, statement: Statement) -> Reply:
        """Run a command within a transaction. Any error aborts the transaction."""
        name = next(iter(command))
        async with self._checked_out(command) as (session, number):
            if "startTransaction" in command:
                if number == session.number:
                    raise _reused(number)
                await session.abort()
                session.number, session.state, session.has_written = number, "open", False
                session.read_level = command.get("readConcern", {}).get("level", "local")
                session.api_fields = _api_fields(command)
                session.transactions.begin(replace(SNAPSHOT, limit_s=_LIFETIME_S))
            session.require_open(number)
            session.has_written |= name not in ("find", "aggregate")
            try:
                if name == "create" and (level := session.read_level) != "local":
                    subject = (
                        f"creating a collection in a transaction with read concern {level!r}"
                    )
                    raise Unsupported(subject, code=INVALID_OPTIONS)
                reply = await session.transactions.run(statement)
            except BaseException:
                await session.abort()
                raise
            if "writeErrors" in reply:
                await session.abort()
            return reply

    async def abort(self, command: Command) -> None:
        async with self._checked_out(command) as (session, number):
            session.require_open(number)
            await session.abort()

    async def commit(self, command: Command) -> None:
        """Commit a transaction, or determine whether an earlier attempt committed it."""

        async def record_commit(tables: Tables) -> None:
            if (await _last_write(tables, command)).get("number") == number:
                raise _no_such_transaction(number)
            tables.note_write(command["lsid"]["id"], {"number": number, "reply": {}})

        async with self._checked_out(command) as (session, number):
            if session.number != number or session.state == "unknown":
                await session.abort()
                await self._find_commit(command)
            elif session.state != "committed":
                session.require_open(number)
                try:
                    if session.has_written:
                        await session.transactions.run(record_commit)
                    session.state = "unknown"
                    await session.transactions.commit()
                except (Definite, MongoError):
                    session.state = "aborted"
                    await session.transactions.roll_back()
                    raise
            session.number, session.state = number, "committed"

    async def _find_commit(self, command: Command) -> None:
        """Return if the transaction committed. Otherwise prevent it from committing and raise.

        Raises:
            MongoError: the transaction did not commit, and never will.
            Undetermined: the last-write record is inaccessible, so an earlier attempt may commit.
        """
        number = command["txnNumber"]

        async def decide(tables: Tables) -> bool:
            note = await _last_write(tables, command)
            if note.get("number") == number:
                return note.get("reply") == {}
            tables.note_write(command["lsid"]["id"], {"number": number})
            return False

        try:
            has_committed = await Transactions(self._client).run(decide)
        except Definite as error:
            raise Undetermined(error.code, error.detail) from error
        if not has_committed:
            raise _no_such_transaction(number)

    async def end(self, session_ids: Sequence[bytes]) -> None:
        """Abort these sessions' transactions and delete their last-write records."""

        async def forget(tables: Tables) -> None:
            for session_id in session_ids:
                if await tables.last_write(session_id):
                    tables.note_write(session_id, None)

        for session_id in session_ids:
            if session := self._sessions.pop(session_id, None):
                async with session.lock:
                    await session.abort()
        await Transactions(self._client).run(forget)


async def _last_write(tables: Tables, command: Command) -> Row:
    """Lock and return the session's last-write record, which must not be newer than the command."""
    note = await tables.last_write(command["lsid"]["id"])
    _check_not_older(command["txnNumber"], note.get("number", -1))
    return note


def _api_fields(command: Command) -> Command:
    return {name: value for name, value in command.items() if name.startswith("api")}


def _check_not_older(number: int, latest: int) -> None:
    if number < latest:
        raise MongoError(
            _TOO_OLD,
            f"txnNumber {number} is too old, because the session has already used {latest}",
        )


def _reused(number: int) -> MongoError:
    return Unsupported(f"reusing txnNumber {number} for another operation", code=_NUMBER_IN_USE)


def _no_such_transaction(number: int) -> MongoError:
    return MongoError(
        _NO_SUCH_TRANSACTION, f"transaction {number} was rolled back; retry it", TRANSIENT
    )
