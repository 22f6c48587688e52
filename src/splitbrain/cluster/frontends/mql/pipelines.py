"""Aggregation pipelines over one collection."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeAlias

from bson import Int64

from splitbrain.cluster.frontends.mql.errors import Unsupported, bad_operand, not_among
from splitbrain.cluster.frontends.mql.expressions import (
    compile_expression,
    field_name,
    named_arguments,
    or_null,
)
from splitbrain.cluster.frontends.mql.functions import SUMMARIES
from splitbrain.cluster.frontends.mql.projections import compile_projection
from splitbrain.cluster.frontends.mql.queries import compile_query
from splitbrain.cluster.frontends.mql.values import (
    MISSING,
    Document,
    Path,
    SortKey,
    compile_sort,
    distinct,
    encoded,
    integer_operand,
    is_null,
    is_number,
    parse_path,
    sort_key,
    walk,
)

Stage: TypeAlias = Callable[[list[Document]], list[Document]]

_STAGES_MAX: Final = 1000
_UNWOUND_MAX: Final = 2_000_000


def compile_pipeline(pipeline: Sequence[Any]) -> Stage:
    """A function from the documents of a collection to the pipeline's result.

    >>> compile_pipeline([{"$group": {"_id": None, "n": {"$sum": "$a"}}}])([{"a": 1}, {"a": True}])
    [{'_id': None, 'n': 1}]
    """
    if len(pipeline) > _STAGES_MAX:
        raise Unsupported(f"a pipeline with more than {_STAGES_MAX} stages")
    for stage in pipeline:
        if not isinstance(stage, dict) or len(stage) != 1:
            raise bad_operand("a pipeline", stage, "documents with one field each")
        [name] = stage
        if name not in _STAGES:
            raise not_among(f"{name:.40}", _STAGES)
    stages = [_STAGES[name](operand) for stage in pipeline for name, operand in stage.items()]
    _check_index_names(pipeline)

    def run(documents: list[Document]) -> list[Document]:
        for stage in stages:
            documents = stage(documents)
        return documents

    return run


def _check_index_names(pipeline: Sequence[Document]) -> None:
    """MongoDB may restore a removed field at its old position, which is not tracked here."""
    names: set[str] = set()
    for stage in pipeline:
        names.update(stage.get("$project", ()))
        if unwind := stage.get("$unwind"):
            options = unwind if isinstance(unwind, dict) else {"path": unwind}
            names.add(options["path"][1:])
            if options.get("includeArrayIndex") in {name.partition(".")[0] for name in names}:
                raise Unsupported(
                    "includeArrayIndex with the name of a projected or unwound field"
                )


def _match(query: Any) -> Stage:
    matches = compile_query(query)
    return lambda documents: [*filter(matches, documents)]


def _project(specification: Any) -> Stage:
    project = compile_projection(specification, in_find=False)
    return lambda documents: [*map(project, documents)]


def _skip(operand: Any) -> Stage:
    count = integer_operand("$skip", operand, range(2**63))
    return lambda documents: documents[count:]


def _limit(operand: Any) -> Stage:
    count = integer_operand("$limit", operand, range(1, 2**63))
    return lambda documents: documents[:count]


def _count(operand: Any) -> Stage:
    if field_name(operand) == "_id":
        raise bad_operand("$count", operand, "another field name")
    return lambda documents: [{operand: len(documents)}] if documents else []


def _merged(values: Sequence[Any]) -> Document:
    result: dict[str, Any] = {}
    for value in values:
        if isinstance(value, dict):
            result.update(value)
        elif not is_null(value):
            raise bad_operand("$mergeObjects", value, "documents")
    return result


def _extreme(name: str, values: Sequence[Any]) -> Any:
    """Of equal values such as 1 and 1.0, MongoDB returns either one, depending on its query plan."""
    result = SUMMARIES[name](values)
    key, data = sort_key(result), encoded(result)
    for value in values:
        if not is_null(value) and sort_key(value) == key and encoded(value) != data:
            raise bad_operand(f"a tie between types in {name}", [result, value])
    return result


_ACCUMULATORS: Final[Mapping[str, Callable[[Sequence[Any]], Any]]] = {
    **SUMMARIES,
    **{name: functools.partial(_extreme, name) for name in ("$min", "$max")},
    "$first": lambda values: or_null(values[0]),
    "$last": lambda values: or_null(values[-1]),
    "$push": lambda values: [value for value in values if value is not MISSING],
    "$addToSet": lambda values: distinct(value for value in values if value is not MISSING),
    "$mergeObjects": _merged,
}


def _group(specification: Any) -> Stage:
    if not isinstance(specification, dict) or "_id" not in specification:
        raise bad_operand("$group", specification, "a document with _id")
    group_id = compile_expression(specification["_id"])
    fields = {
        field_name(name): _accumulator(operand)
        for name, operand in specification.items()
        if name != "_id"
    }
    if isinstance(specification["_id"], dict):
        group_id = _compound_id(specification["_id"], group_id)

    def run(documents: list[Document]) -> list[Document]:
        groups: dict[SortKey, tuple[Any, list[Document]]] = {}
        for document in documents:
            value = or_null(group_id(document))
            groups.setdefault(sort_key(value), (value, []))[1].append(document)
        return [
            {"_id": value, **{name: field(members) for name, field in fields.items()}}
            for value, members in groups.values()
        ]

    return run


def _compound_id(
    fields: Document, evaluate: Callable[[Document], Any]
) -> Callable[[Document], Any]:
    """A group key of one field treats a missing value as null; a key of several fields does not."""
    for name, value in fields.items():
        if not name.startswith("$") and (is_number(value) or isinstance(value, bool)):
            raise bad_operand("_id of $group", fields, "expressions; use $literal for a number")
    if len(fields) != 1 or (name := next(iter(fields))).startswith("$"):
        return evaluate
    return lambda document: {name: evaluate(document).get(name)}


def _accumulator(operand: Any) -> Callable[[list[Document]], Any]:
    if not isinstance(operand, dict) or len(operand) != 1:
        raise bad_operand("a field of $group", operand, "one accumulator")
    [(name, argument)] = operand.items()
    if name not in _ACCUMULATORS:
        raise not_among(f"the accumulator {name:.40}", _ACCUMULATORS)
    if isinstance(argument, list):
        raise bad_operand(f"the accumulator {name}", argument, "one expression")
    evaluate = compile_expression(argument)
    return lambda documents: _ACCUMULATORS[name]([*map(evaluate, documents)])


def _unwind(operand: Any) -> Stage:
    options = named_arguments(
        "$unwind",
        operand if isinstance(operand, dict) else {"path": operand},
        ("path",),
        ("preserveNullAndEmptyArrays", "includeArrayIndex"),
    )
    text, preserves = options["path"], options.get("preserveNullAndEmptyArrays", False)
    if type(text) is not str or not text.startswith("$") or not isinstance(preserves, bool):
        raise bad_operand("$unwind", operand, "a path that begins with $, and a boolean option")
    path = parse_path(text[1:])
    index_name = "includeArrayIndex" in options and field_name(options["includeArrayIndex"])

    def run(documents: list[Document]) -> list[Document]:
        results: list[Document] = []
        for document in documents:
            for result, index in _unwound(document, path, preserves):
                results.append({**result, index_name: index} if index_name else result)
            if len(results) > _UNWOUND_MAX:
                raise Unsupported(f"$unwind into more than {_UNWOUND_MAX:,} documents")
        return results

    return run


def _unwound(
    document: Document, path: Path, preserves: bool
) -> Iterator[tuple[Document, Int64 | None]]:
    """The results for one document, each with its index in the array."""
    value, rest = walk(document, path)
    if rest or is_null(value):
        if preserves:
            yield document, None
    elif not isinstance(value, list):
        yield document, None
    elif value:
        for index, item in enumerate(value):
            yield _with_field(document, path, item), Int64(index)
    elif preserves:
        yield _with_field(document, path, MISSING), None


def _with_field(document: Document, path: Path, value: Any) -> Document:
    name, rest = path[0], path[1:]
    result = {**document, name: _with_field(document[name], rest, value) if rest else value}
    if result[name] is MISSING:
        del result[name]
    return result


_STAGES: Final[Mapping[str, Callable[[Any], Stage]]] = {
    "$match": _match,
    "$group": _group,
    "$sort": compile_sort,
    "$skip": _skip,
    "$limit": _limit,
    "$project": _project,
    "$count": _count,
    "$unwind": _unwind,
}
