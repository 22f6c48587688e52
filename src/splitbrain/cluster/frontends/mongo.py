"""The MongoDB front end: connections, authentication and command dispatch.

The server presents itself as the primary of a one-member replica set, because drivers do not
support transactions on a standalone server.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final

from splitbrain.cluster.frontends import messages
from splitbrain.cluster.frontends.collections import COMMANDS, Reply
from splitbrain.cluster.frontends.messages import Login, Password
from splitbrain.cluster.frontends.mongo_fields import (
    WRITE_BATCH_MAX,
    WRITES,
    Command,
    collection_of,
    name_error,
    validated,
)
from splitbrain.cluster.frontends.mongo_sessions import (
    IDLE_MINUTES_MAX,
    TRANSIENT,
    Sessions,
    Statement,
)
from splitbrain.cluster.frontends.mql.errors import (
    BAD_VALUE,
    INVALID_DOCUMENT,
    MongoError,
    Unsupported,
)
from splitbrain.cluster.frontends.mql.patterns import restart_time_limit
from splitbrain.cluster.frontends.mql.values import DOCUMENT_BYTES_MAX
from splitbrain.cluster.frontends.sockets import streams
from splitbrain.cluster.frontends.sql.errors import CONFLICTS, MALFORMED, SqlError
from splitbrain.cluster.frontends.tables import (
    Backend,
    Table,
    Tables,
    Transactions,
    now_s,
    purge,
)
from splitbrain.errors import Definite, Undetermined

_MECHANISM: Final = "SCRAM-SHA-256"

_HOST_UNREACHABLE, _UNAUTHORIZED, _AUTHENTICATION_FAILED = 6, 13, 18
_TIME_EXPIRED, _WRITE_CONFLICT, _TOO_LARGE = 50, 112, 10334


class MongoServer:
    """Serves MongoDB drivers. One session can span several connections.

    Args:
        password: the password for all users (empty: no authentication).
        tls: the TLS context that all clients must use (None: no TLS).
    """

    def __init__(
        self, client: Backend, *, password: str = "", tls: ssl.SSLContext | None = None
    ) -> None:
        self._client = client
        self._password = Password(password) if password else None
        self._tls = tls
        self._sessions = Sessions(client)

    async def serve(self, connection: socket.socket) -> None:
        """Serve one connection until it closes."""
        host, port, *_ = connection.getsockname()
        address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        with contextlib.suppress(OSError, EOFError, ValueError):
            await self.serve_streams(*await streams(connection, self._tls), address)

    async def serve_streams(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, address: str
    ) -> None:
        """Serve an established connection. ``address`` is the server's own HOST:PORT."""
        # An unknown outcome also closes the connection, which makes the driver retry.
        with contextlib.suppress(OSError, EOFError, ValueError, Undetermined):
            login = None if self._password is None else Login(self._password)
            try:
                while True:
                    header = await reader.readexactly(messages.HEADER)
                    body = await reader.readexactly(messages.size_of(header))
                    request = messages.request(header, body)
                    reply = await self._reply(request, address, login)
                    if request.wants_reply:
                        writer.write(messages.reply(request, reply))
                        await writer.drain()
            finally:
                writer.close()

    async def _reply(
        self, request: messages.Request, address: str, login: Login | None
    ) -> Reply:
        try:
            return {**await self._handle_request(request, address, login), "ok": 1.0}
        except MongoError as error:
            failure = error
        except SqlError as error:  # a value does not fit an SQL column
            failure = MongoError(INVALID_DOCUMENT, error.message)
        except MALFORMED as error:
            failure = MongoError(
                BAD_VALUE,
                f"the command has a missing field, or a field of the wrong type: {error!r}",
            )
        except Definite as error:
            failure = _mongo_error(error, in_transaction="autocommit" in request.command)
        reply: Reply = {"ok": 0.0, "errmsg": failure.message, "code": failure.code}
        return {**reply, "errorLabels": list(failure.labels)} if failure.labels else reply

    async def _handle_request(
        self, request: messages.Request, address: str, login: Login | None
    ) -> Reply:
        name = next(iter(request.command), "")
        if name.lower() in ("hello", "ismaster"):
            return {**_hello(address), "saslSupportedMechs": [_MECHANISM]}
        if login is not None and name in ("saslStart", "saslContinue"):
            return _log_in(request.command, login)
        if login is not None and not login.is_proven:
            raise MongoError(
                _UNAUTHORIZED,
                f"command {name!r:.40} requires authentication; connect with a user name and "
                "password",
            )
        if not request.is_exact:
            raise Unsupported(
                "the BSON in this command",
                "it contains a duplicate field name, a date outside the years 1 to 9999, "
                "invalid UTF-8, a deprecated type or a noncanonical encoding",
            )
        restart_time_limit()
        return await self._dispatch(validated(request.command), name)

    async def _dispatch(self, command: Command, name: str) -> Reply:
        if name in COMMANDS:
            return await self._run(command, name)
        if name in ("drop", "dropDatabase"):
            return await self._drop(command, name)
        if name == "commitTransaction":
            await self._sessions.commit(command)
        elif name == "abortTransaction":
            await self._sessions.abort(command)
        elif name == "endSessions":
            await self._sessions.end([session["id"] for session in command[name]])
        return _FIXED_REPLIES.get(name, {})

    async def _run(self, command: Command, name: str) -> Reply:
        statement = _statement(command, name)
        if "autocommit" in command:
            return await self._sessions.run_in_transaction(command, statement)
        if "txnNumber" in command:
            return await self._sessions.run_once(command, statement)
        reply = await self._sessions.run_alone(command, statement)
        concern = command.get("writeConcern", {})
        is_acknowledged = concern.get("w") != 0 or concern.get("j") or concern.get("fsync")
        if name in WRITES and not is_acknowledged:
            return {"n": 0, "nModified": 0} if name == "update" else {"n": 0}
        return reply

    async def _drop(self, command: Command, name: str) -> Reply:
        database = command["$db"]

        async def statement(tables: Tables) -> list[Table]:
            await _check_names(command, tables)
            dropped = [
                table
                for table in await tables.tables_of(database)
                if name == "dropDatabase" or table.name[1] == command[name]
            ]
            for table in dropped:
                await tables.drop(table)
            if name == "dropDatabase":
                await tables.set_database(database, exists=False)
            return dropped

        transactions = Transactions(self._client)
        dropped = await transactions.run(statement)
        for table in dropped:
            # The drop has committed, so a failure to purge must not be reported as a failed drop.
            with contextlib.suppress(Definite, Undetermined):
                await purge(transactions, table)
        if name == "drop" and dropped:
            return {"nIndexesWas": 1, "ns": ".".join(dropped[0].name)}
        return {}


async def _check_names(command: Command, tables: Tables) -> None:
    """Reject a name that MongoDB forbids, unless SQL or an older version already created it."""
    database, collection = command["$db"], collection_of(command)
    if error := name_error(database, collection):
        if collection is None:
            exists = await tables.has_database(database)
        else:
            exists = await tables.table((database, collection)) is not None
        if not exists:
            raise error


def _statement(command: Command, name: str) -> Statement:
    """Wrap a command as a statement that fails before committing if it exceeds ``maxTimeMS``."""
    limit_ms = command.get("maxTimeMS")
    deadline_s = now_s() + limit_ms / 1000 if limit_ms else None

    async def statement(tables: Tables) -> Reply:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(deadline_s and deadline_s - now_s()):
                await _check_names(command, tables)
                reply = await COMMANDS[name](command, tables, "autocommit" in command)
            if deadline_s is None or now_s() <= deadline_s:
                return reply
        raise MongoError(_TIME_EXPIRED, "operation exceeded time limit")

    return statement


def _log_in(command: Command, login: Login) -> Reply:
    """Handle one message of the SASL exchange. Some drivers finish with an empty message."""
    payload = bytes(command["payload"])
    try:
        if "saslStart" in command:
            if command["mechanism"] != _MECHANISM:
                raise ValueError(
                    "the client requested an unsupported authentication mechanism; use "
                    f"{_MECHANISM}"
                )
            response = login.start(payload)
        else:
            response = login.finish(payload) if payload else b""
    except (ValueError, KeyError) as error:
        raise MongoError(_AUTHENTICATION_FAILED, f"Authentication failed: {error}") from None
    return {"conversationId": 1, "done": login.is_proven, "payload": response}


def _mongo_error(error: Definite, *, in_transaction: bool) -> MongoError:
    if error.code == "too-large":
        subject = "a write that exceeds the cluster's size limit (option max-entry-bytes)"
        return Unsupported(subject, "nothing was written", _TOO_LARGE)
    is_conflict = error.code in CONFLICTS or error.code == "lock-timeout"
    return MongoError(
        _WRITE_CONFLICT if is_conflict else _HOST_UNREACHABLE,
        f"the operation failed ({error.code}) and nothing was written; retry it",
        TRANSIENT if in_transaction else "RetryableWriteError",
    )


def _hello(address: str) -> Reply:
    return {
        "helloOk": True,
        "isWritablePrimary": True,
        "ismaster": True,
        "setName": "splitbrain",
        "setVersion": 1,
        "hosts": [address],
        "primary": address,
        "me": address,
        "maxBsonObjectSize": DOCUMENT_BYTES_MAX,
        "maxMessageSizeBytes": messages.MESSAGE_BYTES_MAX,
        "maxWriteBatchSize": WRITE_BATCH_MAX,
        "localTime": datetime.now(UTC),
        "logicalSessionTimeoutMinutes": IDLE_MINUTES_MAX,
        "minWireVersion": 0,
        "maxWireVersion": 21,
        "readOnly": False,
    }


_BUILD_INFO: Final[Reply] = {
    "version": "7.0.0",
    "versionArray": [7, 0, 0, 0],
    "gitVersion": "splitbrain",
}
_FIXED_REPLIES: Final[Mapping[str, Reply]] = {
    "buildInfo": _BUILD_INFO,
    "buildinfo": _BUILD_INFO,
}
