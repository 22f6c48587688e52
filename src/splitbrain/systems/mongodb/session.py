"""The ``kv`` and ``txn`` sessions. Each key is a document ``{_id: key, v: value, n: writes}``.

Every write increments ``n``. MongoDB skips an update that changes nothing, so a primary that has
been replaced could acknowledge such an update without contacting a majority.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final, TypeVar

from pymongo import errors
from pymongo.asynchronous.client_session import AsyncClientSession
from pymongo.asynchronous.collection import AsyncCollection

from splitbrain import Definite, Footprint, TxnOptions, Undecodable, Undetermined, proxied
from splitbrain.systems.common.sessions import Body, WithoutTimestamps
from splitbrain.systems.mongodb import driver
from splitbrain.systems.mongodb.settings import DATABASE, Settings

T = TypeVar("T")
Collection = AsyncCollection[dict[str, Any]]

_COUNT: Final = {"$inc": {"n": 1}}
_RETRY_TIMEOUTS: Final = 2.5
"""The time limit of an operation with all its retries, in multiples of ``op-timeout``."""


def _stored(value: Any) -> Any:
    """Sort the fields of objects, because MongoDB compares them in order."""
    return json.loads(json.dumps(value, sort_keys=True))


def _value(document: Mapping[str, Any] | None) -> Any:
    """Return a document's value in plain JSON types, or None if the key is absent."""
    try:
        return None if document is None else _stored(document.get("v"))
    except TypeError:
        raise Undecodable(repr(document), key=(document or {})["_id"]) from None


def _continued(old: AsyncClientSession | None, client: driver.Client) -> AsyncClientSession:
    """Return a session of this client that sees everything that the old session has seen."""
    if old is not None and old.client is client:
        return old
    session = client.start_session()
    if old is not None and old.cluster_time and old.operation_time:
        session.advance_cluster_time(old.cluster_time)
        session.advance_operation_time(old.operation_time)
    return session


class Session(WithoutTimestamps):
    """Implements ``contracts.workload.Kv`` and ``Transactions`` with its own driver client.

    Args:
        address: ``host:port``, a comma-separated list of them, or a connection string.
        collection: the name of the run's collection.
        routes: None if the driver can connect to the addresses that the members advertise.
            Otherwise, it maps those addresses to the ones that clients must use, and the session
            finds the primary itself. pymongo cannot translate the addresses that it discovers.
    """

    system = "MongoDB"

    def __init__(
        self,
        address: str,
        collection: str,
        settings: Settings,
        timeout_s: float,
        routes: Mapping[str, str] | None = None,
    ) -> None:
        self._address, self._name, self._settings = address, collection, settings
        self._timeout_s, self._routes = timeout_s, routes
        self._client: driver.Client | None = None
        self._session: AsyncClientSession | None = None
        self._is_pinned = False

    # --- connections ------------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def _operation(self) -> AsyncIterator[Collection]:
        """Provide the run's collection, and limit the duration of the block."""
        if self._client is None:
            with driver.reading():
                await self._connect()
        assert self._client is not None
        limit_s = self._timeout_s * (_RETRY_TIMEOUTS if self._settings.retries else 1.5)
        try:
            # The outer limit interrupts the abort that follows the inner one.
            async with asyncio.timeout(limit_s + 0.5), asyncio.timeout(limit_s):
                yield self._client.get_default_database(DATABASE)[self._name]
        except (errors.ConnectionFailure, TimeoutError):  # includes "not primary"
            if self._is_pinned:  # the next operation searches for the primary
                await self.close()
            raise

    async def _connect(self) -> None:
        if self._routes is None:
            self._client = self._client_at(self._address, heartbeatFrequencyMS=500)
            return
        problems = ["no reachable server is the primary"]
        for seed in driver.hosts_of(self._address):
            try:
                hello = await self._pin(seed)
                if not hello["ismaster"] and (primary := hello.get("primary")):
                    hello = await self._pin(await proxied(self._routes.get(primary, primary)))
                if hello["ismaster"]:
                    # A mongos is kept after errors, which preserves the session's causal order.
                    self._is_pinned = "setName" in hello
                    return
            except errors.PyMongoError as error:
                code, detail = driver.describe(error)
                problems.append(detail or code)
        await self.close()
        raise Definite("no-server", "; ".join(problems))

    async def _pin(self, host: str) -> Mapping[str, Any]:
        """Connect to one server only, and return its description of itself."""
        await self.close()
        self._is_pinned = True
        # A frequent or streaming monitor would receive the faults meant for operations.
        self._client = self._client_at(
            driver.url_of(self._address, host),
            directConnection=True,
            serverMonitoringMode="poll",
        )
        return await self._client.admin.command("isMaster")

    def _client_at(self, address: str, **options: Any) -> driver.Client:
        settings = self._settings
        return driver.client_of(
            address,
            self._timeout_s,
            appname=self._name,  # identifies abandoned transactions
            w=settings.write_concern,
            readConcernLevel=settings.read_concern,
            readPreference=settings.read_preference,
            retryWrites=settings.retries,
            retryReads=settings.retries,
            **options,
        )

    async def close(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            await driver.close(client)

    # --- keys -------------------------------------------------------------------------------------

    async def get(self, key: str) -> Any:
        with driver.reading():
            async with self._operation() as collection:
                document = await collection.find_one({"_id": key})
                # On a direct connection, the driver also accepts the response of a secondary.
                must_check = self._is_pinned and self._settings.read_concern != "linearizable"
                if (
                    must_check
                    and not (await collection.database.command("isMaster"))["ismaster"]
                ):
                    raise _not_primary()
                return _value(document)

    async def put(self, key: str, value: Any) -> None:
        with driver.writing(retries=self._settings.retries):
            async with self._operation() as collection:
                update = {"$set": {"v": _stored(value)}, **_COUNT}
                await collection.update_one({"_id": key}, update, upsert=True)

    async def delete(self, key: str) -> None:
        with driver.writing(retries=self._settings.retries):
            async with self._operation() as collection:
                result = await collection.delete_one({"_id": key})
        if not result.deleted_count:  # a replaced primary may have reported this
            await self.put(key, None)

    async def cas(self, key: str, old: Any, new: Any) -> None:
        """Compare and swap in one update, which is replicated even after a mismatch."""
        current = {"$ifNull": ["$v", None]}
        matches = {"$eq": [current, {"$literal": _stored(old)}]}
        fields = {
            "v": {"$cond": [matches, {"$literal": _stored(new)}, current]},
            "n": {"$add": [{"$ifNull": ["$n", 0]}, 1]},
        }
        with driver.writing(retries=self._settings.retries):
            async with self._operation() as collection:
                before = await collection.find_one_and_update(
                    {"_id": key}, [{"$set": fields}], upsert=True
                )
        if (observed := _value(before)) != _stored(old):
            raise Definite("cas-mismatch", observed=observed)

    # --- transactions -----------------------------------------------------------------------------

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        """Run a transaction. With driver retries, ``with_transaction`` may run the body again.

        Without them, the driver still resends the commit once, as its specification requires.
        """
        if options.version:
            raise Definite("not-supported", "the MongoDB client cannot read older versions")
        has_majority = self._settings.write_concern == "majority"
        may_have_committed = False

        async def attempt(session: AsyncClientSession) -> T:
            nonlocal may_have_committed
            # The driver repeats the body only after the server has reported an abort.
            may_have_committed &= not has_majority
            txn = _Txn(collection, session)
            try:
                result = await body(txn)
            except errors.NotPrimaryError as error:
                if self._is_pinned:  # the driver would retry on the same server
                    raise _not_primary() from error
                raise
            may_have_committed |= txn.has_written
            return result

        try:
            async with self._operation() as collection:
                # One causally consistent session orders all transactions of this client.
                session = self._session = _continued(self._session, collection.database.client)
                if self._settings.retries:
                    return await session.with_transaction(attempt)
                async with await session.start_transaction():
                    return await attempt(session)
        except driver.ERRORS as error:
            # Without a majority, the member that reports the abort may itself be rolled back.
            is_aborted = has_majority and _is_transient(error)
            outcome = Undetermined if may_have_committed and not is_aborted else Definite
            raise outcome(*driver.describe(error)) from error
        except Definite as error:
            if may_have_committed:
                raise Undetermined("retried", f"a later attempt failed with {error}") from error
            raise


def _is_transient(error: BaseException) -> bool:
    """Whether the error of a commit guarantees that the transaction has aborted."""
    return (
        isinstance(error, errors.PyMongoError)
        and error.has_error_label("TransientTransactionError")
        and not error.has_error_label("UnknownTransactionCommitResult")
    )


def _not_primary() -> errors.NotPrimaryError:
    """Return a "not primary" error that has no labels, so that the driver does not retry."""
    message = "the server is no longer the primary"
    return errors.NotPrimaryError(
        message, {"codeName": "NotWritablePrimary", "errmsg": message}
    )


class _Txn:
    """Implements ``contracts.workload.Txn``. It raises the driver's errors, which have labels."""

    def __init__(self, collection: Collection, session: AsyncClientSession) -> None:
        self._collection, self._session = collection, session
        self.has_written = False

    async def get(self, key: str) -> Any:
        return _value(await self._collection.find_one({"_id": key}, session=self._session))

    async def get_for_update(self, key: str) -> Any:
        """Read a document and increment its counter, so that concurrent writers conflict."""
        return _value(
            await self._collection.find_one_and_update(
                {"_id": key}, _COUNT, upsert=True, session=self._session
            )
        )

    async def scan(self, start: str, end: str, limit: int = 0) -> list[tuple[str, Any]]:
        keys = {"$gte": start, "$lt": end} if end else {"$gte": start}
        query = {"_id": keys, "v": {"$exists": True}}
        cursor = self._collection.find(query, session=self._session).sort("_id").limit(limit)
        return [(document["_id"], _value(document)) async for document in cursor]

    async def put(self, key: str, value: Any) -> None:
        await self._update({"_id": key}, "$set", value)

    async def insert(self, key: str, value: Any) -> None:
        """If the key has a value, the upsert tries to create a duplicate of its document."""
        await self._update({"_id": key, "v": {"$exists": False}}, "$set", value)

    async def append(self, key: str, element: Any) -> None:
        await self._update({"_id": key}, "$push", element)

    async def delete(self, key: str) -> None:
        self.has_written = True
        await self._collection.delete_one({"_id": key}, session=self._session)

    async def _update(self, query: Mapping[str, Any], operator: str, value: Any) -> None:
        self.has_written = True
        update = {operator: {"v": _stored(value)}, **_COUNT}
        await self._collection.update_one(query, update, upsert=True, session=self._session)
