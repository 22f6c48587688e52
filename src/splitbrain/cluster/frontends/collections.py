"""MongoDB's document and collection commands, which run on the tables of one transaction."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, TypeAlias

import bson

from splitbrain.cluster.frontends.documents import (
    document_of,
    equal_ids,
    key_of,
    keys_of,
    row_of,
    run_query,
    with_id,
)
from splitbrain.cluster.frontends.mongo_fields import WRITES, Command
from splitbrain.cluster.frontends.mql.errors import (
    BAD_VALUE,
    FAILED_TO_PARSE,
    INVALID_DOCUMENT,
    INVALID_OPTIONS,
    MongoError,
    Unsupported,
)
from splitbrain.cluster.frontends.mql.pipelines import compile_pipeline
from splitbrain.cluster.frontends.mql.queries import Predicate, compile_query
from splitbrain.cluster.frontends.mql.updates import Update
from splitbrain.cluster.frontends.mql.values import (
    DOCUMENT_BYTES_MAX,
    Document,
    encoded,
    sort_key,
)
from splitbrain.cluster.frontends.sql.errors import SqlError
from splitbrain.cluster.frontends.tables import Name, Row, Span, Table, Tables

Reply: TypeAlias = dict[str, Any]

_SCAN_BATCH: Final = 1000
_FIRST_BATCH: Final = 101
"""The number of documents that MongoDB returns for ``singleBatch`` without ``batchSize``."""
_REPLY_BYTES_MAX: Final = 40_000_000
_NAMESPACE_EXISTS, _DUPLICATE, _DATABASE_DIFFERS_IN_CASE = 48, 11000, 13297


async def _matching_documents(
    name: Name, tables: Tables, query: Document, *, lock: bool = False, limit: int = 0
) -> dict[bytes, Document]:
    """Return the matching documents by key. With ``lock``, lock them and match them again."""
    matches = compile_query(query)
    table = await tables.table(name)
    if table is None:
        return {}
    documents: dict[bytes, Document] = {}
    if (ids := equal_ids(query)) is not None:
        keys = keys_of(table, ids)
        if lock and len(keys) == 1:
            return _matching_rows(table, await tables.lock(keys), matches)
        documents = _matching_rows(table, await tables.get(keys), matches)
    remaining: Span | None = Span.below(table.start()) if ids is None else None
    while remaining is not None and not (limit and len(documents) >= limit):
        pairs, remaining = await tables.scan(remaining, _SCAN_BATCH)
        documents.update(_matching_rows(table, dict(pairs), matches))
    if limit:
        documents = dict([*documents.items()][:limit])
    if lock:
        return _matching_rows(table, await tables.lock([*documents]), matches)
    return documents


def _matching_rows(
    table: Table, rows: Mapping[bytes, Row], matches: Predicate
) -> dict[bytes, Document]:
    documents = ((key, document_of(table, row)) for key, row in rows.items())
    return {key: document for key, document in documents if matches(document)}


def _collection_name(command: Command) -> Name:
    return command["$db"], str(next(iter(command.values())))


# -- reads -------------------------------------------------------------------------------------


def _cursor(
    command: Command, tables: Tables, documents: Sequence[Document], collection: str = ""
) -> Reply:
    """Build a cursor that returns all documents in its first batch."""
    sizes = [len(bson.encode(document)) for document in documents]
    size_max = DOCUMENT_BYTES_MAX if command.get("singleBatch") else _REPLY_BYTES_MAX
    if sum(sizes) > size_max:
        raise Unsupported(
            f"a result of more than {size_max:,} bytes",
            "add a limit to the query so that it returns fewer documents",
            BAD_VALUE,
        )
    if max(sizes, default=0) > DOCUMENT_BYTES_MAX:
        raise Unsupported("a result document of more than 16 MiB")
    namespace = f"{command['$db']}.{collection or _collection_name(command)[1]}"
    cursor: Reply = {"firstBatch": list(documents), "id": bson.Int64(0), "ns": namespace}
    if command.get("readConcern") == {"level": "snapshot"} and "autocommit" not in command:
        # A snapshot session sends this time with its next read, which is then rejected.
        cursor["atClusterTime"] = bson.Timestamp(*divmod(tables.txn.facts.start_ts, 2**32))
    return {"cursor": cursor}


async def _documents(
    command: Command, tables: Tables, query: Document, limit: int = 0
) -> list[Document]:
    name = _collection_name(command)
    return [*(await _matching_documents(name, tables, query, limit=limit)).values()]


async def _find(command: Command, tables: Tables, _in_transaction: bool) -> Reply:
    query, sort = command.get("filter", {}), command.get("sort")
    skip, limit = int(command.get("skip", 0)), int(command.get("limit", 0))
    documents_needed = 0 if sort or not limit else skip + limit
    documents = await _documents(command, tables, query, documents_needed)
    projection = command.get("projection")
    documents = run_query(
        documents, {}, projection=projection, sort=sort, skip=skip, limit=limit
    )
    if command.get("singleBatch"):
        documents = documents[: int(command.get("batchSize", _FIRST_BATCH))]
    return _cursor(command, tables, documents)


async def _aggregate(command: Command, tables: Tables, _in_transaction: bool) -> Reply:
    pipeline = command["pipeline"]
    run = compile_pipeline(pipeline)
    query = pipeline[0].get("$match", {}) if pipeline else {}
    return _cursor(command, tables, run(await _documents(command, tables, query)))


async def _count(command: Command, tables: Tables, _in_transaction: bool) -> Reply:
    return {"n": len(await _documents(command, tables, command.get("query") or {}))}


async def _list_collections(command: Command, tables: Tables, _in_transaction: bool) -> Reply:
    query = command.get("filter", {})
    entries = [_catalog_entry(table) for table in await tables.tables_of(command["$db"])]
    if command.get("nameOnly"):
        entries = run_query(entries, {}, projection={"name": 1, "type": 1})
    return _cursor(command, tables, run_query(entries, query), "$cmd.listCollections")


def _catalog_entry(table: Table) -> Document:
    uuid = hashlib.sha256(encoded([str(table.id), *table.name])).digest()[:16]
    return {
        "name": table.name[1],
        "type": "collection",
        "options": {},
        "info": {"readOnly": False, "uuid": bson.Binary(uuid, bson.UUID_SUBTYPE)},
        "idIndex": {"v": 2, "key": {"_id": 1}, "name": "_id_"},
    }


async def _list_databases(command: Command, tables: Tables, _in_transaction: bool) -> Reply:
    query = command.get("filter", {})
    if set(query) - {"name"}:
        raise Unsupported("a listDatabases filter on any field other than 'name'")
    entries = run_query(({"name": name} for name in await tables.databases()), query)
    if command.get("nameOnly"):
        return {"databases": entries}
    zero = bson.Int64(0)
    databases = [{**entry, "sizeOnDisk": zero, "empty": False} for entry in entries]
    return {"databases": databases, "totalSize": zero, "totalSizeMb": zero}


# -- writes ------------------------------------------------------------------------------------


async def _create(command: Command, tables: Tables, in_transaction: bool) -> Reply:
    name = _collection_name(command)
    table = await tables.table(name)
    if table is None:
        await _create_collection(name, tables)
    elif table.columns or (in_transaction and table.id != tables.txn.facts.start_ts):
        raise MongoError(
            _NAMESPACE_EXISTS,
            f"cannot create the collection {'.'.join(name)}, because it already exists",
        )
    return {}


async def _create_collection(name: Name, tables: Tables) -> Table:
    databases = await tables.databases()
    if name[0] not in databases:
        for database in databases:
            if database.encode().lower() == name[0].encode().lower():
                raise Unsupported(
                    f"the database name {name[0]!r}",
                    f"it differs only in case from the name of the existing database {database!r}",
                    _DATABASE_DIFFERS_IN_CASE,
                )
    return await tables.create(name, ("_id",))


_Change: TypeAlias = Callable[[Command, Tables, Document], Awaitable[Reply]]
"""Applies one item of a write, and returns its counts and any upserted ``_id``."""


async def _write(command: Command, tables: Tables, in_transaction: bool) -> Reply:
    """Apply the items of a write command, each of which succeeds or fails independently."""
    name = next(iter(command))
    counts = {"n": 0, "nModified": 0} if name == "update" else {"n": 0}
    upserted, errors = [], []
    for index, item in enumerate(command[WRITES[name]]):
        try:
            result = await _CHANGES[name](command, tables, item)
        except Unsupported:
            raise
        except (MongoError, SqlError) as error:
            code, details = INVALID_DOCUMENT, {}
            if isinstance(error, MongoError):
                code, details = error.code, error.details
            errors.append({"index": index, "code": code, "errmsg": error.message, **details})
        else:
            counts = {field: count + result[field] for field, count in counts.items()}
            if "_id" in result:
                upserted.append({"index": index, "_id": result["_id"]})
        # As in MongoDB, an update that fails on one document keeps its earlier changes.
        await tables.flush()
        if errors and (in_transaction or command.get("ordered", True)):
            break
    lists = {"upserted": upserted, "writeErrors": errors}
    return {**counts, **{field: entries for field, entries in lists.items() if entries}}


async def _insert(command: Command, tables: Tables, document: Document) -> Reply:
    name, document = _collection_name(command), with_id(document)
    table = await tables.table(name)
    row = row_of(table or Table(name=name, id=0, key=("_id",)), document)
    table = table or await _create_collection(name, tables)
    if isinstance(document["_id"], bson.Code):
        raise Unsupported("using JavaScript code as a document's _id", code=BAD_VALUE)
    key = key_of(table, [row[column] for column in table.key])
    for existing in (await tables.lock([key])).values():
        if sort_key(document_of(table, existing)["_id"]) != sort_key(document["_id"]):
            raise Unsupported(
                "inserting an _id that differs from an existing _id only in its BSON subtype"
            )
        raise MongoError(
            _DUPLICATE,
            f"E11000 duplicate key error collection: {'.'.join(name)} index: _id_ dup key: "
            f"{{ _id: {document['_id']!r:.60} }}",
            keyPattern={"_id": 1},
            keyValue={"_id": document["_id"]},
        )
    tables.put(table, row)
    return {"n": 1}


def _check_retryable(command: Command, *, is_multi: bool) -> None:
    if is_multi and "txnNumber" in command and "autocommit" not in command:
        raise MongoError(
            INVALID_OPTIONS,
            "an update or delete that affects multiple documents cannot be sent as a "
            "retryable write",
        )


async def _update(command: Command, tables: Tables, item: Document) -> Reply:
    name, query, is_multi = _collection_name(command), item["q"], item.get("multi", False)
    _check_retryable(command, is_multi=is_multi)
    if item.get("upsert") and await tables.table(name) is None:
        await _create_collection(name, tables)
    update = Update(item["u"], query)
    if is_multi and update.is_replacement:
        raise MongoError(
            FAILED_TO_PARSE,
            "an update that replaces the whole document cannot be combined with multi: true",
        )
    compile_query(query, allow_expr=not item.get("upsert"))
    documents = await _matching_documents(
        name, tables, query, lock=True, limit=int(not is_multi)
    )
    if not documents and item.get("upsert"):
        document = with_id(update.insert())
        await _insert(command, tables, document)
        return {"n": 1, "nModified": 0, "_id": document["_id"]}
    table, modified = await tables.table(name), 0
    for document in documents.values():
        assert table is not None
        new = update.apply(document)
        if new is not document:
            tables.put(table, row_of(table, new, document))
            modified += 1
    return {"n": len(documents), "nModified": modified}


async def _delete(command: Command, tables: Tables, item: Document) -> Reply:
    name, limit = _collection_name(command), int(item["limit"])
    _check_retryable(command, is_multi=not limit)
    keys = await _matching_documents(name, tables, item["q"], lock=True, limit=limit)
    for key in keys:
        tables.delete(key)
    return {"n": len(keys)}


_CHANGES: Final[Mapping[str, _Change]] = {
    "insert": _insert,
    "update": _update,
    "delete": _delete,
}

COMMANDS: Final[Mapping[str, Callable[[Command, Tables, bool], Awaitable[Reply]]]] = {
    "find": _find,
    "aggregate": _aggregate,
    "count": _count,
    **dict.fromkeys(WRITES, _write),
    "create": _create,
    "listCollections": _list_collections,
    "listDatabases": _list_databases,
}
"""Handlers by name. Each takes a validated command, the tables and an in-transaction flag."""
