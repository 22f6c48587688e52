"""Runs MongoDB queries on in-memory documents, and converts between documents and rows.

Every SQL table is also a collection. Its documents have the table's columns as fields and the
primary key as ``_id``. A composite primary key becomes a subdocument.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import bson

from splitbrain.cluster.frontends.mql.errors import (
    BAD_VALUE,
    INVALID_DOCUMENT,
    MongoError,
    Unsupported,
)
from splitbrain.cluster.frontends.mql.pipelines import compile_projection
from splitbrain.cluster.frontends.mql.queries import compile_query, conjuncts
from splitbrain.cluster.frontends.mql.updates import check_id_type
from splitbrain.cluster.frontends.mql.values import (
    DOCUMENT_BYTES_MAX,
    Document,
    as_integer,
    compile_sort,
    depth_of,
    encoded,
    plain,
    sort_key,
    type_of,
)
from splitbrain.cluster.frontends.sql.columns import is_plain_key, stored
from splitbrain.cluster.frontends.tables import Column, Row, Table

# -- queries -----------------------------------------------------------------------------------


def run_query(
    documents: Iterable[Document],
    query: Document,
    *,
    projection: Any = None,
    sort: Document | None = None,
    skip: int = 0,
    limit: int = 0,
) -> list[Document]:
    """Return the documents that match a query, after sorting, paging and projection.

    >>> run_query([{"_id": 1, "a": 5}, {"_id": 2, "a": 7}], {"a": {"$gt": 5}}, projection={"_id": 0})
    [{'a': 7}]

    Raises:
        MongoError: the query is invalid or not supported.
    """
    matches = [*filter(compile_query(query), documents)]
    if sort:
        matches = compile_sort(sort)(matches)
    matches = matches[skip:][: abs(limit) or None]
    if projection:
        return [*map(compile_projection(projection, in_find=True), matches)]
    return matches


def ordered(document: Document) -> Document:
    """Return the document with ``_id`` as its first field."""
    return {"_id": document["_id"], **document} if "_id" in document else document


def with_id(document: Document) -> Document:
    """Return the document with ``_id`` first, generating an ObjectId if it has none."""
    return ordered(document) if "_id" in document else {"_id": bson.ObjectId(), **document}


def equal_ids(query: Document) -> list[Any] | None:
    """Return the ``_id`` values that a valid query allows, or None if it allows any."""
    for name, operator, operand in conjuncts(query):
        if name == "_id" and operator in ("$eq", "$in"):
            values = operand if operator == "$in" else [operand]
            if not any(isinstance(value, bson.Regex) for value in values):
                return list(values)
    return None


# -- documents as rows -------------------------------------------------------------------------


_TYPES: Final[Mapping[str, tuple[str, ...]]] = {
    "integer": ("int", "long"),
    "double": ("int", "long", "double"),
    "text": ("string",),
    "bytes": ("binData",),
}
_DEPTH_MAX: Final = 180
_TOO_DEEP, _TOO_LARGE = 15, 10334


def document_of(table: Table, row: Row) -> Document:
    if not table.columns:
        document: Document = plain(row)
        return document
    key = {name: row[name] for name in table.key}
    other_fields = {name: value for name, value in row.items() if name not in key}
    return {"_id": key if len(key) > 1 else next(iter(key.values())), **other_fields}


def row_of(table: Table, document: Document, previous: Document | None = None) -> Row:
    """Convert a document to a row. Values unchanged since ``previous`` are not revalidated.

    Raises:
        MongoError: the document cannot be stored, or has a field that is not a column.
        SqlError: a value does not fit its column.
    """
    if not table.columns:
        _check_storable(document)
        return document
    key = document["_id"] if len(table.key) > 1 else {table.key[0]: document["_id"]}
    if not isinstance(key, dict) or tuple(key) != table.key:
        raise MongoError(
            INVALID_DOCUMENT,
            "invalid _id: it must be a document with the table's primary key fields, in "
            f"this order: {', '.join(table.key)}",
        )
    names = [column.name for column in table.columns if column.name not in key]
    for name in document:
        if name not in names and name != "_id":
            raise MongoError(
                INVALID_DOCUMENT,
                f"the table has no column {name!r:.60}; expected one of "
                f"{', '.join(('_id', *names))}",
            )
    fields = {**document, **key}
    old_fields = {} if previous is None else {**previous, **key}
    row = {}
    for column in table.columns:
        value = fields.get(column.name, column.default)
        is_valid = value is not None and encoded(value) in (
            encoded(old_fields.get(column.name)),
            encoded(column.default),
        )
        row[column.name] = value if is_valid else _stored_value(column, value)
        if previous is None and column.name in key and not is_plain_key(column, value or ""):
            raise Unsupported(
                f"the key {value!r:.60}",
                "a key in a column with a PAD SPACE collation cannot end with a space or "
                "contain control characters",
            )
    return row


def _check_storable(document: Document) -> None:
    check_id_type(document["_id"])
    if depth_of(document) > _DEPTH_MAX:
        raise MongoError(_TOO_DEEP, f"the document exceeds {_DEPTH_MAX} levels of nesting")
    if len(bson.encode(document)) > DOCUMENT_BYTES_MAX:
        raise Unsupported("a document of more than 16 MiB", code=_TOO_LARGE)
    if bson.Timestamp(0, 0) in document.values():
        raise Unsupported(
            "storing an empty timestamp (which MongoDB would replace with the current time)"
        )


def _stored_value(column: Column, value: Any) -> Any:
    """Convert a value to its SQL representation, or raise an error if that would change it."""
    if value is None or type_of(value) in _TYPES.get(column.kind, ()):
        result = stored(column, bytes(value) if isinstance(value, bytes) else value)
        if sort_key(result) == sort_key(value):
            return result
    raise MongoError(
        INVALID_DOCUMENT,
        f"invalid value {value!r:.60} for column {column.name!r}: expected {column.sql_type}",
    )


def keys_of(table: Table, ids: Sequence[Any]) -> list[bytes]:
    """Return the sorted keys under which documents with these ``_id`` values would be stored."""
    keys = set()
    for value in ids:
        is_compound = len(table.key) > 1 and isinstance(value, dict)
        parts = [value.get(name) for name in table.key] if is_compound else [value]
        integers = map(as_integer, parts)
        # The value cannot be a key, so no document matches
        with contextlib.suppress(ValueError):
            keys.add(
                table.start(p if n is None else n for p, n in zip(parts, integers, strict=True))
            )
    return sorted(keys)


def key_of(table: Table, values: Sequence[Any]) -> bytes:
    """Return the row key for these primary key values. Raise MongoError if they are invalid."""
    try:
        return table.start(values)
    except ValueError as error:
        raise Unsupported("this _id", str(error), BAD_VALUE) from None
