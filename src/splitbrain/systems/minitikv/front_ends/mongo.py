"""A session with the MongoDB front end, which retries writes and commits as drivers do.

Each key is a document ``{_id: key, v: value}``. A retry sometimes goes to a new server, which has no
state in memory, while the previous server may still be executing the first attempt.
"""

from __future__ import annotations

import contextlib
import functools
import struct
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, TypeVar

import bson

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.cluster.frontends.mongo import MongoServer
from splitbrain.contracts.workload import Body, TxnOptions
from splitbrain.errors import Definite, HarnessError, Undetermined
from splitbrain.systems.common.sessions import undetermined_after_retry
from splitbrain.systems.minitikv.front_ends.base import FrontEndSession, Pipe

T = TypeVar("T")
Document = Mapping[str, Any]

_COLLECTION: Final = "kv"
_OP_MSG: Final = 2013
_RETRIES: Final = 2
_NEW_SERVER_SHARE: Final = 0.5
_SESSION_LIFE: Final = 10
"""The number of transactions and retryable writes after which a session is replaced."""

_CODES: Final = {6: "no-server", 112: "write-conflict", 251: "aborted", 11000: "already-exists"}
"""The error codes that a correct front end can return for this client's commands."""


class _Transient(Definite):
    """An error after which drivers run the whole transaction again."""


class MongoSession(FrontEndSession):
    """Runs snapshot transactions, and sends single writes as retryable writes."""

    system = "the MongoDB front end"

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._server = MongoServer(self)
        self._pipe: Pipe | None = None
        self._lsid: Document = {}
        self._number = 0
        self._has_changed_server = False

    async def create_tables(self) -> None:
        """Do nothing, so that the first writes compete to create the collection."""

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        fields = {**await self._next_number(), "autocommit": False}
        start = {"startTransaction": True, "readConcern": {"level": "snapshot"}}
        has_started = False

        async def run(command: Document) -> Document:
            nonlocal has_started
            extra, has_started = {} if has_started else start, True
            return await self._command({**command, **fields, **extra})

        try:
            result = await body(_Txn(run, run))
        except (Definite, Undetermined) as error:
            with contextlib.suppress(Definite, Undetermined):
                await self._command({"abortTransaction": 1, **fields}, "admin")
            if isinstance(error, Undetermined):  # the commit is never sent
                raise Definite(error.code, error.detail) from error
            raise
        if has_started:
            await self._retried({"commitTransaction": 1, **fields}, "admin")
        return result

    async def _autocommit(self, body: Body[T]) -> T:
        async def write(command: Document) -> Document:
            return await self._retried({**command, **await self._next_number()})

        return await body(_Txn(self._command, write))

    async def _next_number(self) -> Document:
        """Return the fields that identify a new transaction or retryable write."""
        if self._number % _SESSION_LIFE == 0:
            # Ending a session deletes the record that stops a previous server's late attempt.
            if self._lsid and not self._has_changed_server:
                with contextlib.suppress(Definite, Undetermined):
                    await self._command({"endSessions": [self._lsid]}, "admin")
            uuid = self._stream.randrange(2**53).to_bytes(16, "big")
            self._lsid = {"id": bson.Binary(uuid, bson.UUID_SUBTYPE)}
            self._has_changed_server = False
        self._number += 1
        return {"lsid": self._lsid, "txnNumber": bson.Int64(self._number)}

    async def _retried(self, command: Document, database: str = "test") -> Document:
        """Send a write or a commit, and repeat it while its outcome is unknown."""
        is_retry, retries_left = False, _RETRIES
        while True:
            try:
                return await self._command(command, database)
            except Definite as error:
                if not is_retry or isinstance(error, _Transient):
                    raise
                if not retries_left:
                    raise undetermined_after_retry(error) from error
            except Undetermined:
                if not retries_left:
                    raise
                if self._stream.random() < _NEW_SERVER_SHARE:
                    self._server, self._has_changed_server = MongoServer(self), True
            is_retry, retries_left = True, retries_left - 1

    async def _command(self, command: Document, database: str = "test") -> Document:
        """Send a command once, and return its successful reply."""
        if self._pipe is None or self._pipe.is_closing():
            serve = functools.partial(self._server.serve_streams, address="minitikv:27017")
            self._pipe = self._connect(serve)
        responses = self._pipe.responses

        async def receive() -> Document:
            size = int.from_bytes((await responses.readexactly(16))[:4], "little")
            return bson.decode((await responses.readexactly(size - 16))[5:])

        body = bytes(5) + bson.encode({**command, "$db": database})
        header = struct.pack("<iiii", 16 + len(body), 0, 0, _OP_MSG)
        reply = await self._pipe.exchange(header + body, receive)
        if not reply["ok"] or "writeErrors" in reply:
            raise _failure(reply["writeErrors"][0] if reply["ok"] else reply)
        return reply


def _failure(error: Document) -> Exception:
    """Convert an error. After a network error code, drivers ignore the label of a failed commit."""
    code = _CODES.get(error["code"])
    if code is None:
        return HarnessError(f"the MongoDB front end rejected a valid command: {error}")
    has_label = "TransientTransactionError" in error.get("errorLabels", ())
    kind = _Transient if has_label and code != "no-server" else Definite
    return kind(code, error["errmsg"])


Run = Callable[[Document], Awaitable[Document]]


class _Txn:
    """Implements ``contracts.workload.Txn``, with one function for reads and one for writes."""

    def __init__(self, read: Run, write: Run) -> None:
        self._read, self._write = read, write

    async def get(self, key: str) -> Any:
        pairs = await self._find({"filter": {"_id": key}})
        return pairs[0][1] if pairs else None

    async def get_for_update(self, key: str) -> Any:
        """Increment a counter in the document, so that concurrent writers conflict."""
        await self._update(key, {"$inc": {"locks": 1}}, upsert=False)
        return await self.get(key)

    async def scan(self, start: str, end: str, limit: int = 0) -> list[tuple[str, Any]]:
        keys = {"$gte": start, "$lt": end} if end else {"$gte": start}
        return await self._find({"filter": {"_id": keys}, "sort": {"_id": 1}, "limit": limit})

    async def put(self, key: str, value: Any) -> None:
        await self._update(key, {"$set": {"v": value}})

    async def append(self, key: str, element: Any) -> None:
        await self._update(key, {"$push": {"v": element}})

    async def insert(self, key: str, value: Any) -> None:
        await self._write({"insert": _COLLECTION, "documents": [{"_id": key, "v": value}]})

    async def delete(self, key: str) -> None:
        await self._write({"delete": _COLLECTION, "deletes": [{"q": {"_id": key}, "limit": 1}]})

    async def _find(self, fields: Document) -> list[tuple[str, Any]]:
        reply = await self._read({"find": _COLLECTION, **fields})
        return [(each["_id"], each.get("v")) for each in reply["cursor"]["firstBatch"]]

    async def _update(self, key: str, update: Document, *, upsert: bool = True) -> None:
        item = {"q": {"_id": key}, "u": update, "upsert": upsert}
        await self._write({"update": _COLLECTION, "updates": [item]})
