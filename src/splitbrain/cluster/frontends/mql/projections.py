"""Projections of ``find`` (with ``$slice`` and ``$elemMatch``) and ``$project`` (with expressions)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Literal, NamedTuple, TypeAlias

from splitbrain.cluster.frontends.mql.errors import (
    MongoError,
    Unsupported,
    bad_operand,
    not_among,
)
from splitbrain.cluster.frontends.mql.expressions import compile_expression
from splitbrain.cluster.frontends.mql.queries import compile_item_query
from splitbrain.cluster.frontends.mql.values import (
    MISSING,
    Document,
    Path,
    integer_operand,
    is_number,
    is_true,
    parse_path,
)


class _Leaf(NamedTuple):
    """The treatment of one field; ``compute`` takes the array to slice, or else the whole document."""

    kind: Literal["include", "exclude", "slice", "match", "compute"]
    compute: Callable[[Any], Any] = lambda value: value


_Tree: TypeAlias = dict[str, "_Leaf | _Tree"]

_INCLUSION_IN_EXCLUSION, _EXCLUSION_IN_INCLUSION = 31253, 31254


def compile_projection(specification: Any, *, in_find: bool) -> Callable[[Document], Document]:
    """A function that projects one document.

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
            raise Unsupported("a projection that includes only _id and has $slice")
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
        code, f"the projection mixes inclusion and exclusion at {'.'.join(path)!r}"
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
    subject = f"the projection {operand!r:.60} of {'.'.join(path)!r:.60} in find"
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
        raise Unsupported("$slice by a path through nested arrays")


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
    """The included fields; a scalar in place of a document becomes ``MISSING``."""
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
