"""MongoDB's queries, aggregations and updates as single calls on documents in memory."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import bson

from splitbrain.cluster.frontends.mql.errors import (
    Unsupported,
)
from splitbrain.cluster.frontends.mql.paths import compile_sort
from splitbrain.cluster.frontends.mql.pipelines import compile_pipeline
from splitbrain.cluster.frontends.mql.projections import compile_projection
from splitbrain.cluster.frontends.mql.queries import compile_query, conjuncts
from splitbrain.cluster.frontends.mql.updates import Update
from splitbrain.cluster.frontends.mql.values import Document


def chosen(
    documents: Iterable[Document],
    query: Document,
    *,
    projection: Any = None,
    sort: Document | None = None,
    skip: int = 0,
    limit: int = 0,
) -> list[Document]:
    """The documents that a query finds.

    >>> chosen([{"_id": 1, "a": 5}, {"_id": 2, "a": 7}], {"a": {"$gt": 5}}, projection={"_id": 0})
    [{'a': 7}]

    Raises:
        MongoError: the query is invalid, or not supported.
    """
    matches = [*filter(compile_query(query), documents)]
    if sort:
        matches = compile_sort(sort)(matches)
    matches = matches[skip:][: abs(limit) or None]
    if projection:
        return [*map(compile_projection(projection, in_find=True), matches)]
    return matches


def aggregated(documents: Iterable[Document], pipeline: Sequence[Document]) -> list[Document]:
    """The result of an aggregation over one collection; raises ``MongoError`` like ``chosen``."""
    return compile_pipeline(pipeline)([*documents])


def changed(
    document: Document | None, query: Document, update: Any, array_filters: Any = None
) -> Document:
    """The document after an update or a replacement; for None, the one that an upsert inserts.

    >>> changed({"_id": 1, "a": 5}, {"a": 5}, {"$inc": {"a": 2}})
    {'_id': 1, 'a': 7}
    """
    if array_filters:
        raise Unsupported("arrayFilters")
    change = Update(update, query)
    return with_id(change.insert()) if document is None else change.apply(document)


def ordered(document: Document) -> Document:
    """The document with ``_id`` as its first field."""
    return {"_id": document["_id"], **document} if "_id" in document else document


def with_id(document: Document) -> Document:
    """The document with ``_id`` as its first field; a new ObjectId if it has none."""
    return ordered(document) if "_id" in document else {"_id": bson.ObjectId(), **document}


def equal_ids(query: Document) -> list[Any] | None:
    """The values of ``_id`` that a valid query allows; None: any."""
    for name, operator, operand in conjuncts(query):
        if name == "_id" and operator in ("$eq", "$in"):
            values = operand if operator == "$in" else [operand]
            if not any(isinstance(value, bson.Regex) for value in values):
                return list(values)
    return None
