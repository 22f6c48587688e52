"""Saves a server's collections, users and parameters in memory, and restores them.

Documents and definitions stay raw BSON, so that no value is converted. A restore compares each
collection with its copy, and changes only those that differ. A save first recreates every collection
in a scratch database, which shows whether the server reproduces it exactly.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from bson import CodecOptions
from bson.raw_bson import RawBSONDocument
from pymongo import errors

from splitbrain import HostError, Unsupported
from splitbrain.systems.mongodb.driver import Client, client_of, close

T = TypeVar("T")

_TIMEOUT_S: Final = 60
_TOTAL_S: Final = 300
_POLL_S: Final = 0.005
_BATCH: Final = 10_000
_BATCH_BYTES: Final = 8 << 20
_RAW: Final = CodecOptions(document_class=RawBSONDocument)
_APPLICATION: Final = "splitbrain-saved"
_SCRATCH: Final = "splitbrain_saved"
_NOT_SAVED: Final = ("config", "local")
_ACCOUNTS: Final = ("system.users", "system.roles")
"""The collections of ``admin`` that define users and roles."""
_INTERRUPTED: Final = 11601
_NO_WAIT: Final = {"w": 1}
_CLIENT_OPERATIONS: Final = {
    "client": {"$exists": True},
    "appName": {"$ne": _APPLICATION},
    **{f"command.{name}": {"$exists": False} for name in ("hello", "isMaster", "ismaster")},
}
"""Matches what other clients are running, except for their drivers' monitoring."""

_Name = tuple[str, str]
"""A database, and a collection or view in it."""


@dataclass(frozen=True)
class _Collection:
    """A collection or view. The documents of a time series are its buckets."""

    options: RawBSONDocument
    indexes: Sequence[RawBSONDocument]
    documents: Sequence[RawBSONDocument]


class _Server:
    def __init__(self, client: Client) -> None:
        self._client = client

    async def run(self, database: str, command: Mapping[str, Any], **options: Any) -> Any:
        reply = await self._client[database].command(
            dict(command), codec_options=_RAW, **options
        )
        for error in reply.get("writeErrors", ()):
            raise errors.OperationFailure(error["errmsg"], error["code"])
        return reply

    async def write(self, database: str, command: Mapping[str, Any]) -> None:
        await self.run(database, {**command, "writeConcern": _NO_WAIT})

    async def read(self, database: str, command: Mapping[str, Any]) -> list[RawBSONDocument]:
        """Run a command that returns a cursor, and return all of its documents."""
        async with self._client.start_session(causal_consistency=False) as session:
            cursor = (await self.run(database, command, session=session))["cursor"]
            documents = list(cursor["firstBatch"])
            while cursor["id"]:
                more = {"getMore": cursor["id"], "collection": cursor["ns"].partition(".")[2]}
                cursor = (await self.run(database, more, session=session))["cursor"]
                documents += cursor["nextBatch"]
        return documents

    async def quiesce(self) -> None:
        """Wait until the server accepts writes, and end the work that other clients have left."""
        while not (await self.run("admin", {"isMaster": 1}))["ismaster"]:  # noqa: ASYNC110 - polls
            await asyncio.sleep(_POLL_S)
        while (await self.run("admin", {"currentOp": 1, "opid": -1})).get("fsyncLock"):
            await self.run("admin", {"fsyncUnlock": 1})
        try:
            await self.run("admin", {"killAllSessions": []})
        except errors.OperationFailure as error:
            if error.code != _INTERRUPTED:  # the command can interrupt itself
                raise
        query = {"currentOp": 1, "active": True, **_CLIENT_OPERATIONS}
        while operations := (await self.run("admin", query))["inprog"]:
            for operation in operations:
                await self.run("admin", {"killOp": 1, "op": operation["opid"]})
            await asyncio.sleep(_POLL_S)

    async def commit(self) -> None:
        """Make all earlier writes durable, and visible at every read concern."""
        note = {"appendOplogNote": 1, "data": {"splitbrain": "restored"}}
        await self.run("admin", {**note, "writeConcern": {"w": "majority"}})

    async def parameters(self) -> dict[str, Any]:
        reply = await self.run("admin", {"getParameter": "*"})
        other = ("ok", "operationTime", "$clusterTime", "featureCompatibilityVersion")
        return {name: value for name, value in reply.items() if name not in other}

    async def may_have_had_change_streams(self) -> bool:
        metrics = (await self.run("admin", {"serverStatus": 1}))["metrics"]
        return bool(metrics.get("aggStageCounters", {}).get("$changeStream", True))

    async def databases(self) -> list[str]:
        names = await self._client.list_database_names()
        return [name for name in names if name not in _NOT_SAVED]

    async def collections(self, databases: Iterable[str]) -> dict[_Name, _Collection]:
        collections: dict[_Name, _Collection] = {}
        for database in databases:
            entries = await self.read(database, {"listCollections": 1})
            entries = [entry for entry in entries if _is_saved(database, entry["name"])]
            copies = await _all(self._collection(database, entry) for entry in entries)
            for entry, copy in zip(entries, copies, strict=True):
                collections[database, entry["name"]] = copy
        return collections

    async def _collection(self, database: str, entry: RawBSONDocument) -> _Collection:
        name, options = entry["name"], entry["options"]
        if entry["type"] == "view":
            return _Collection(options, [], [])
        find = {**await self._on_documents("find", name, options), "hint": {"$natural": 1}}
        indexes = await self.read(database, {"listIndexes": name})
        return _Collection(options, indexes, await self.read(database, find))

    async def _on_documents(
        self, verb: str, name: str, options: RawBSONDocument
    ) -> dict[str, Any]:
        """Return the beginning of a command that accesses a collection's stored documents."""
        if "timeseries" not in options:
            return {verb: name}
        if (await self.run("admin", {"buildInfo": 1}))["versionArray"] >= [8, 2]:
            return {verb: name, "rawData": True}
        return {verb: f"system.buckets.{name}"}

    async def create(self, database: str, name: str, saved: _Collection) -> None:
        await self.write(database, {"create": name, **saved.options})
        # An index that is listed without a collation would inherit that of its collection.
        simple = {"collation": {"locale": "simple"}} if "collation" in saved.options else {}
        indexes = [
            {**simple, **index}
            for index in saved.indexes
            if index["name"] != "_id_" and "clustered" not in index
        ]
        if indexes:  # they are built fastest while the collection is empty
            await self.write(database, {"createIndexes": name, "indexes": indexes})
        await self._insert(database, name, saved)

    async def _insert(self, database: str, name: str, saved: _Collection) -> None:
        insert = await self._on_documents("insert", name, saved.options)
        if "validator" in saved.options:  # the documents may be older than the validator
            insert["bypassDocumentValidation"] = True
        for batch in _batches(saved.documents):
            await self.write(database, {**insert, "documents": batch})

    async def restore(
        self, database: str, name: str, saved: _Collection | None, current: _Collection | None
    ) -> None:
        if _is_permanent(database, name) or _can_refill(current, saved):
            await self.write(database, {"delete": name, "deletes": [{"q": {}, "limit": 0}]})
            if saved:
                await self._insert(database, name, saved)
        elif current:
            # The next round creates it, when the objects that could conflict with it are gone.
            await self.write(database, {"drop": name})
        elif saved:
            await self.create(database, name, saved)


@dataclass(frozen=True)
class SavedCollections:
    """One saved state of the server at ``address``."""

    address: str
    parameters: Mapping[str, Any]
    collections: Mapping[_Name, _Collection]

    async def restore(self) -> None:
        async with _connect(self.address) as server:
            await server.quiesce()
            current = await server.parameters()
            for name, value in self.parameters.items():
                if current.get(name) != value:
                    await server.run("admin", {"setParameter": 1, name: value})
            while await self._correct(server):
                pass
            await server.commit()

    async def _correct(self, server: _Server) -> bool:
        """Change what differs from the saved state. Return whether there was anything."""
        databases = set(await server.databases())
        kept = {"admin", *(database for database, _ in self.collections)}
        for database in databases - kept:
            await server.write(database, {"dropDatabase": 1})
        current = await server.collections(databases & kept)
        different = [
            name
            for name in self.collections.keys() | current.keys()
            if not _is_same(name, self.collections.get(name), current.get(name))
        ]
        await _all(
            server.restore(*name, self.collections.get(name), current.get(name))
            for name in different
        )
        return bool(different)


async def save_collections(address: str) -> SavedCollections:
    """Read a server's state.

    Raises:
        Unsupported: the state cannot be restored exactly.
    """
    async with _connect(address) as server:
        await server.quiesce()
        if await server.may_have_had_change_streams():
            raise Unsupported(
                "a saved resume token would replay the changes of earlier attempts"
            )
        collections = await server.collections(await server.databases())
        for database in {database for database, _ in collections}:
            copies = {
                name: saved
                for (parent, name), saved in collections.items()
                if parent == database and not _is_permanent(database, name)
            }
            await _rehearse(server, copies)
        return SavedCollections(address, await server.parameters(), collections)


async def _rehearse(server: _Server, copies: Mapping[str, _Collection]) -> None:
    """Raise Unsupported unless recreating the collections of one database reproduces them."""
    if not copies:
        return
    try:
        await _all(server.create(_SCRATCH, name, saved) for name, saved in copies.items())
        recreated = await server.collections([_SCRATCH])
    except errors.OperationFailure as error:
        raise Unsupported(f"a collection cannot be recreated: {error}") from error
    finally:
        await server.write(_SCRATCH, {"dropDatabase": 1})
    if {name: collection for (_, name), collection in recreated.items()} != copies:
        raise Unsupported("the server changes a collection when it is recreated")


def _is_permanent(database: str, name: str) -> bool:
    """Whether this is a system collection that clients fill, but may be unable to drop."""
    return name == "system.js" or (database == "admin" and name in _ACCOUNTS)


def _is_saved(database: str, name: str) -> bool:
    """Whether clients define a collection. The server maintains the others."""
    return not name.startswith("system.") or _is_permanent(database, name)


def _is_same(name: _Name, saved: _Collection | None, current: _Collection | None) -> bool:
    if _is_permanent(*name):
        return (saved.documents if saved else []) == (current.documents if current else [])
    return saved == current


def _can_refill(current: _Collection | None, saved: _Collection | None) -> bool:
    """Whether replacing the documents is enough, which is faster than recreating the indexes."""
    if current is None or saved is None:
        return False
    if "capped" in saved.options or "timeseries" in saved.options:
        return False
    return (current.options, current.indexes) == (saved.options, saved.indexes)


def _batches(documents: Sequence[RawBSONDocument]) -> list[list[RawBSONDocument]]:
    """Split documents so that each part fits into one command."""
    batches: list[list[RawBSONDocument]] = []
    size = 0
    for document in documents:
        size += len(document.raw)
        if not batches or size > _BATCH_BYTES or len(batches[-1]) == _BATCH:
            batches.append([])
            size = len(document.raw)
        batches[-1].append(document)
    return batches


async def _all(calls: Iterable[Awaitable[T]]) -> list[T]:
    """Run calls concurrently. Raise the first error only after all of them have ended."""
    results: list[T] = []
    for outcome in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results


@contextlib.asynccontextmanager
async def _connect(address: str) -> AsyncIterator[_Server]:
    client = client_of(
        address, _TIMEOUT_S, directConnection=True, appname=_APPLICATION, maxPoolSize=4
    )
    try:
        async with asyncio.timeout(_TOTAL_S):
            yield _Server(client)
    except errors.PyMongoError as error:
        raise HostError(f"MongoDB reported: {error}") from error
    except TimeoutError:
        raise HostError(
            f"MongoDB has not finished after {_TOTAL_S} s. Check whether a client still uses it"
        ) from None
    finally:
        await close(client)
