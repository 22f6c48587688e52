"""Released MongoDB front-end functions that compile and run a pipeline or update in one call."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from splitbrain.cluster.frontends.documents import with_id
from splitbrain.cluster.frontends.mql.errors import Unsupported
from splitbrain.cluster.frontends.mql.pipelines import compile_pipeline
from splitbrain.cluster.frontends.mql.updates import Update
from splitbrain.cluster.frontends.mql.values import Document


def aggregated(documents: Iterable[Document], pipeline: Sequence[Document]) -> list[Document]:
    """Run an aggregation pipeline over one collection."""
    return compile_pipeline(pipeline)([*documents])


def changed(
    document: Document | None, query: Document, update: Any, array_filters: Any = None
) -> Document:
    """Apply an update or replacement. If ``document`` is None, return what an upsert would insert.

    >>> changed({"_id": 1, "a": 5}, {"a": 5}, {"$inc": {"a": 2}})
    {'_id': 1, 'a': 7}
    """
    if array_filters:
        raise Unsupported("arrayFilters")
    change = Update(update, query)
    return with_id(change.insert()) if document is None else change.apply(document)
