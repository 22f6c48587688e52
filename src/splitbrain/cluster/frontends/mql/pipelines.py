"""Aggregation pipelines over one collection, and the projections of ``find`` and ``$project``."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from bson import Int64

from splitbrain.cluster.frontends.mql.errors import (
    MongoError,
    Unsupported,
    bad_operand,
    not_among,
)
from splitbrain.cluster.frontends.mql.expressions import (
    compile_expression,
    field_name,
    named_arguments,
    or_null,
)
from splitbrain.cluster.frontends.mql.functions import SUMMARIES
from splitbrain.cluster.frontends.mql.queries import compile_item_query, compile_query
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
    is_true,
    parse_path,
    sort_key,
    walk,
)

# -- projections -------------------------------------------------------------------------------


class _Leaf(NamedTuple):
    """The projection of one field. ``compute`` takes the array to slice, or else the document."""

    kind: Literal["include", "exclude", "slice", "match", "compute"]
    compute: Callable[[Any], Any] = lambda value: value


_Tree: TypeAlias = dict[str, "_Leaf | _Tree"]

_INCLUSION_IN_EXCLUSION, _EXCLUSION_IN_INCLUSION = 31253, 31254


def compile_projection(specification: Any, *, in_find: bool) -> Callable[[Document], Document]:
    """Compile a projection into a function of one document.

    >>> compile_projection({"a.b": 1}, in_find=True)({"_id": 1, "a": [{"b": 2, "c": 3}, 4]})
    {'_id': 1, 'a': [{'b': 2}]}
    """
    tree: _Tree = {}
    includes: bool | None = None
    for path, operand in _flatten(specification, ()):
        leaf = _leaf(path, operand, in_find)
        _insert(tree, path, leaf)
        if leaf.kind in ("slice", "match") or (path == ("_id",) and leaf.kind != "compute"):
            continue
        if includes not in (None, leaf.kind != "exclude"):
            raise _mixed(path, leaf, tree)
        includes = leaf.kind != "exclude"
    id_node = tree.get("_id")
    if includes is None:
        includes = isinstance(id_node, _Leaf) and id_node.kind == "include"
        if includes and _has(tree, "slice"):
            raise Unsupported("using $slice in a projection whose only included field is _id")
        includes = includes or (_has(tree, "match") and not _has(tree, "slice"))
    if not includes:
        return lambda document: _exclude(document, tree)
    if id_node is None:
        tree["_id"] = _Leaf("include")
    return lambda document: _compute(_include(document, tree), tree, document)


def _mixed(path: Path, leaf: _Leaf, tree: _Tree) -> MongoError:
    if _has(tree, "compute"):
        return Unsupported("a projection that both excludes and computes fields")
    code = _EXCLUSION_IN_INCLUSION if leaf.kind == "exclude" else _INCLUSION_IN_EXCLUSION
    return MongoError(
        code,
        "a projection cannot both include and exclude fields, but this one does at "
        f"{'.'.join(path)!r}",
    )


def _flatten(specification: Any, prefix: Path) -> Iterator[tuple[Path, Any]]:
    if not isinstance(specification, dict) or not specification:
        raise bad_operand("a projection", specification, "a document with at least one field")
    for name, operand in specification.items():
        path = prefix + parse_path(name)
        if prefix and "." in name:
            raise Unsupported(f"the dotted name {name!r:.80} inside a nested projection")
        if isinstance(operand, dict) and not next(iter(operand), "").startswith("$"):
            yield from _flatten(operand, path)
        else:
            yield path, operand


def _leaf(path: Path, operand: Any, in_find: bool) -> _Leaf:
    if isinstance(operand, bool) or is_number(operand):
        return _Leaf("include" if is_true(operand) else "exclude")
    if not in_find:
        return _Leaf("compute", compile_expression(operand))
    if isinstance(operand, dict) and path[0] != "_id":
        if [*operand] == ["$slice"]:
            return _Leaf("slice", _slice(operand["$slice"]))
        if [*operand] == ["$elemMatch"] and len(path) == 1:
            return _Leaf("match", _first_match(path[0], operand["$elemMatch"]))
    subject = (
        f"using {operand!r:.60} for the field {'.'.join(path)!r:.60} in the projection of a "
        "find command"
    )
    raise not_among(subject, ("0", "1", "$slice", "$elemMatch"))


def _slice(operand: Any) -> Callable[[Any], Any]:
    if isinstance(operand, list) and len(operand) == 2:
        start = integer_operand("$slice", operand[0])
        count = integer_operand("$slice", operand[1], range(1, 2**31))
    else:
        count = integer_operand("$slice", operand)
        start, count = min(count, 0), abs(count)
    return lambda value: value[start:][:count] if isinstance(value, list) else value


def _first_match(name: str, query: Any) -> Callable[[Document], Any]:
    matches = compile_item_query(query)

    def compute(document: Document) -> Any:
        items = document.get(name)
        return (isinstance(items, list) and [*filter(matches, items)][:1]) or MISSING

    return compute


def _insert(tree: _Tree, path: Path, leaf: _Leaf) -> None:
    node: _Leaf | _Tree = tree
    for name in path[:-1]:
        if isinstance(node, dict):
            node = node.setdefault(name, {})
    if not isinstance(node, dict) or path[-1] in node:
        raise Unsupported(f"a projection with overlapping paths at {'.'.join(path)!r:.80}")
    node[path[-1]] = leaf


def _has(node: _Leaf | _Tree, *kinds: str) -> bool:
    if isinstance(node, dict):
        return any(_has(child, *kinds) for child in node.values())
    return node.kind in kinds


def _computes(tree: _Tree) -> bool:
    return _has(tree, "compute", "match")


def _check_nesting(items: list[Any], tree: _Tree) -> None:
    if any(isinstance(item, list) for item in items) and _has(tree, "slice"):
        raise Unsupported("using $slice on a field path that passes through nested arrays")


def _exclude(value: Any, tree: _Tree) -> Any:
    if isinstance(value, list):
        _check_nesting(value, tree)
        return [_exclude(item, tree) for item in value]
    if not isinstance(value, dict):
        return value
    result = {}
    for name, field in value.items():
        node = tree.get(name, _Leaf("include"))
        if isinstance(node, dict):
            result[name] = _exclude(field, node)
        elif node.kind != "exclude":
            result[name] = node.compute(value if node.kind == "match" else field)
    return _without_missing(result)


def _include(value: Any, tree: _Tree) -> Any:
    """Return the included fields. A scalar where a document is expected becomes ``MISSING``."""
    if isinstance(value, list):
        _check_nesting(value, tree)
        items = [_include(item, tree) for item in value]
        return items if _computes(tree) else [item for item in items if item is not MISSING]
    if not isinstance(value, dict):
        return MISSING
    result = {}
    for name, field in value.items():
        node = tree.get(name, _Leaf("exclude"))
        if isinstance(node, dict):
            result[name] = _include(field, node)
        elif node.kind in ("include", "slice"):
            result[name] = node.compute(field)
    return result if _computes(tree) else _without_missing(result)


def _compute(value: Any, tree: _Tree, root: Document) -> Any:
    """Append the computed fields to the result of ``_include``."""
    if isinstance(value, list):
        return [_compute(item, tree, root) for item in value]
    result = {} if value is MISSING else value
    for name, node in tree.items():
        if isinstance(node, dict) and _computes(node):
            result[name] = _compute(result.get(name, MISSING), node, root)
        elif isinstance(node, _Leaf) and node.kind in ("compute", "match"):
            result[name] = node.compute(root)
    return _without_missing(result)


def _without_missing(fields: Document) -> Document:
    return {name: value for name, value in fields.items() if value is not MISSING}


# -- pipelines ---------------------------------------------------------------------------------


Stage: TypeAlias = Callable[[list[Document]], list[Document]]

_STAGES_MAX: Final = 1000
_UNWOUND_MAX: Final = 2_000_000


def compile_pipeline(pipeline: Sequence[Any]) -> Stage:
    """Compile a pipeline into a function from a collection's documents to its result.

    >>> compile_pipeline([{"$group": {"_id": None, "n": {"$sum": "$a"}}}])([{"a": 1}, {"a": True}])
    [{'_id': None, 'n': 1}]
    """
    if len(pipeline) > _STAGES_MAX:
        raise Unsupported(f"a pipeline with more than {_STAGES_MAX} stages")
    for stage in pipeline:
        if not isinstance(stage, dict) or len(stage) != 1:
            raise bad_operand(
                "a pipeline", stage, "each stage to be a document with exactly one field"
            )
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
    """Reject reused field names, because MongoDB may restore a field at its old position."""
    names: set[str] = set()
    for stage in pipeline:
        names.update(stage.get("$project", ()))
        if unwind := stage.get("$unwind"):
            arguments = unwind if isinstance(unwind, dict) else {"path": unwind}
            names.add(arguments["path"][1:])
            if arguments.get("includeArrayIndex") in {name.partition(".")[0] for name in names}:
                raise Unsupported(
                    "setting includeArrayIndex to the name of a field that is also projected "
                    "or unwound"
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
        raise bad_operand("$count", operand, "a field name other than _id")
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
    """Compute ``$min`` or ``$max``, rejecting ties like 1 and 1.0 that depend on the query plan."""
    result = SUMMARIES[name](values)
    key, data = sort_key(result), encoded(result)
    for value in values:
        if not is_null(value) and sort_key(value) == key and encoded(value) != data:
            raise Unsupported(
                f"a tie in {name} between values of different types",
                f"the tied values are {[result, value]!r:.80}",
            )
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
        raise bad_operand("$group", specification, "a document that has an _id field")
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
    """Compile a document group key. Only a single-field key treats a missing value as null."""
    for name, value in fields.items():
        if not name.startswith("$") and (is_number(value) or isinstance(value, bool)):
            raise bad_operand(
                "_id in $group",
                fields,
                "each field to be an expression; wrap a constant number or boolean in $literal",
            )
    if len(fields) != 1 or (name := next(iter(fields))).startswith("$"):
        return evaluate
    return lambda document: {name: evaluate(document).get(name)}


def _accumulator(operand: Any) -> Callable[[list[Document]], Any]:
    if not isinstance(operand, dict) or len(operand) != 1:
        raise bad_operand(
            "a field of $group",
            operand,
            "a document with exactly one accumulator, such as $sum",
        )
    [(name, argument)] = operand.items()
    if name not in _ACCUMULATORS:
        raise not_among(f"the accumulator {name:.40}", _ACCUMULATORS)
    if isinstance(argument, list):
        raise bad_operand(f"the accumulator {name}", argument, "one expression")
    evaluate = compile_expression(argument)
    return lambda documents: _ACCUMULATORS[name]([*map(evaluate, documents)])


def _unwind(operand: Any) -> Stage:
    arguments = named_arguments(
        "$unwind",
        operand if isinstance(operand, dict) else {"path": operand},
        ("path",),
        ("preserveNullAndEmptyArrays", "includeArrayIndex"),
    )
    text, preserves = arguments["path"], arguments.get("preserveNullAndEmptyArrays", False)
    if type(text) is not str or not text.startswith("$") or not isinstance(preserves, bool):
        raise bad_operand(
            "$unwind",
            operand,
            "a field path that begins with $ (and true or false for "
            "preserveNullAndEmptyArrays, if it is set)",
        )
    path = parse_path(text[1:])
    index_name = "includeArrayIndex" in arguments and field_name(arguments["includeArrayIndex"])

    def run(documents: list[Document]) -> list[Document]:
        results: list[Document] = []
        for document in documents:
            for result, index in _unwound(document, path, preserves):
                results.append({**result, index_name: index} if index_name else result)
            if len(results) > _UNWOUND_MAX:
                raise Unsupported(
                    f"an $unwind stage that produces more than {_UNWOUND_MAX:,} documents"
                )
        return results

    return run


def _unwound(
    document: Document, path: Path, preserves: bool
) -> Iterator[tuple[Document, Int64 | None]]:
    """Yield the results for one document, each with its array index."""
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
