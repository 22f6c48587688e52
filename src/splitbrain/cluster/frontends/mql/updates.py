"""Updates by operators, replacements, and the documents that upserts insert."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import bson

from splitbrain.cluster.frontends.mql.errors import (
    BAD_VALUE,
    CONFLICTING_UPDATE,
    FAILED_TO_PARSE,
    IMMUTABLE_FIELD,
    INVALID_ID,
    PATH_NOT_VIABLE,
    MongoError,
    Unsupported,
    bad_operand,
    not_among,
)
from splitbrain.cluster.frontends.mql.modifiers import MODIFIERS, Modifier
from splitbrain.cluster.frontends.mql.queries import compile_query, conjuncts, has_operators
from splitbrain.cluster.frontends.mql.values import (
    MISSING,
    Document,
    Path,
    array_index,
    distinct,
    encoded,
    overlap,
    parse_path,
    plain,
    sort_key,
    type_of,
    walk,
)

_PADDING_MAX: Final = 100_000
"""How many nulls an update may append to an array to reach an index."""
_POSITIONAL_OPERATORS: Final = (
    "$eq",
    "$gt",
    "$gte",
    "$lt",
    "$lte",
    "$in",
    "$regex",
    "$elemMatch",
    "$exists",
)


class _Change(NamedTuple):
    """One field of one operator; ``$rename`` has its target as ``path`` and no modifier."""

    path: Path
    operator: str
    modify: Modifier | None = None
    source: Path = ()


class Update:
    """A validated update, and the valid query that selects its documents.

    >>> Update({"$inc": {"a.$": 1}}, {"a": 5}).apply({"_id": 1, "a": [4, 5]})
    {'_id': 1, 'a': [4, 6]}

    Attributes:
        is_replacement: the update is a whole document instead of operators.
    """

    def __init__(self, update: Any, query: Document) -> None:
        if not isinstance(update, dict):
            raise Unsupported("an update by a pipeline", "use operators")
        self._update, self._query = update, query
        self.is_replacement = not next(iter(update), "").startswith("$")
        self._changes = [] if self.is_replacement else _parse(update)

    def apply(self, document: Document) -> Document:
        """The document after the update; the same object if MongoDB reports no modification."""
        if self.is_replacement:
            return self._replace(document)
        changes = [
            change._replace(path=_resolve_position(change.path, self._query, document))
            for change in self._changes
        ]
        if any("$" in change.path for change in self._changes):
            _check_conflicts(change.path for change in changes)
        return _modify(document, changes, inserting=False)

    def insert(self) -> Document:
        """The document that an upsert inserts when nothing matches."""
        fields = _equalities(self._query)
        if self.is_replacement:
            fields = [(path, value) for path, value in fields if path[0] == "_id"]
        for path, value in (*fields, (("_id",), self._update.get("_id"))):
            if path[0] == "_id" and (len(path) > 1 or isinstance(value, list | bson.Regex)):
                raise bad_operand("an upsert", {".".join(path): value}, "a scalar _id")
        document: dict[str, Any] = {}
        for path, value in fields:
            _store(document, path, plain(value))
        if self.is_replacement:
            return self._replace(document)
        if any("$" in change.path for change in self._changes):
            raise Unsupported("the positional operator $ in an upsert that inserts")
        return _modify(document, self._changes, inserting=True)

    def _replace(self, document: Document) -> Document:
        for name in self._update:
            if name.startswith("$"):
                raise Unsupported(f"the field {name!r:.40} in a replacement")
        if "_id" not in document:
            return self._update
        result = {"_id": document["_id"], **self._update}
        check_id_type(result["_id"])
        _check_id(document, result)
        return document if encoded(result) == encoded(document) else result


def _parse(update: Document) -> list[_Change]:
    changes: list[_Change] = []
    try:
        for operator, fields in update.items():
            if operator not in MODIFIERS and operator != "$rename":
                raise not_among(f"the update operator {operator:.40}", (*MODIFIERS, "$rename"))
            if not isinstance(fields, dict):
                raise MongoError(FAILED_TO_PARSE, f"{operator} needs a document of fields")
            for name, operand in fields.items():
                changes += _parse_field(operator, name, operand)
    finally:  # a conflict among the earlier fields is reported before an error in a later one
        _check_conflicts(change.path for change in changes)
    return changes


def _parse_field(operator: str, name: str, operand: Any) -> list[_Change]:
    if operator != "$rename":
        path = parse_path(name, special=("$",))
        if path.count("$") > 1:
            raise Unsupported(f"more than one positional operator in {name!r:.80}")
        return [_Change(path, operator, MODIFIERS[operator](operand))]
    if type(operand) is not str:
        raise bad_operand(operator, operand, "a field path")
    source, target = parse_path(name, special=()), parse_path(operand, special=())
    if target[0] == "_id":
        raise Unsupported("$rename to _id", code=IMMUTABLE_FIELD)
    if overlap(source, target):
        raise Unsupported("$rename with overlapping source and target", code=BAD_VALUE)
    return [_Change(target, operator, source=source), _Change(source, operator)]


def _check_conflicts(paths: Iterable[Path]) -> None:
    for one, other in itertools.pairwise(sorted(paths)):
        if overlap(one, other):
            raise MongoError(
                CONFLICTING_UPDATE,
                f"Updating the path '{'.'.join(other)}' would create a conflict at '{'.'.join(one)}'",
            )


def _compare_paths(one: _Change, other: _Change) -> int:
    """MongoDB applies changes by field name, comparing two numbers numerically."""
    for left, right in zip(one.path, other.path, strict=False):
        if left != right:
            numeric = all(n.isascii() and n.isdigit() and n[0] != "0" for n in (left, right))
            if numeric and len(left) != len(right):
                return len(left) - len(right)
            return -1 if left < right else 1
    return 0


def _modify(document: Document, changes: Sequence[_Change], *, inserting: bool) -> Document:
    result: dict[str, Any] = plain(document)
    is_modified = False
    for change in sorted(changes, key=functools.cmp_to_key(_compare_paths)):
        if change.source:
            is_modified |= _rename(result, change.source, change.path)
        elif change.modify and (inserting or change.operator != "$setOnInsert"):
            old = _load(result, change.path)
            new = change.modify(old)
            if new is not old:
                _store(result, change.path, new)
                is_modified = True
            elif old is MISSING and change.operator != "$unset":
                _check_viable(result, change.path)
        if "_id" in document:
            _check_id(document, result)
    return result if is_modified else document


def check_id_type(value: Any) -> None:
    """Raise if no document can have this ``_id`` in MongoDB."""
    if type_of(value) in ("array", "regex"):
        raise MongoError(INVALID_ID, f"_id cannot be of type {type_of(value)}")


def _check_id(old: Document, new: Document) -> None:
    if "_id" not in new or sort_key(old["_id"]) != sort_key(new["_id"]):
        raise MongoError(IMMUTABLE_FIELD, "the update would modify the immutable field '_id'")
    if encoded(old["_id"]) != encoded(new["_id"]):
        raise Unsupported("an update that changes the numeric type of _id")


def _rename(document: dict[str, Any], source: Path, target: Path) -> bool:
    """Move a field, and return whether it existed."""
    value, rest = walk(document, source)
    if rest or (value is not MISSING and walk(document, target)[1]):
        raise Unsupported("$rename of a field inside an array")
    if value is MISSING:
        _check_viable(document, source)
        return False
    _store(document, target, value)
    _store(document, source, MISSING)
    return True


def _load(value: Any, path: Path) -> Any:
    for name in path:
        if isinstance(value, list):
            index = array_index(name)
            value = value[index] if index is not None and index < len(value) else MISSING
        else:
            value = value.get(name, MISSING) if isinstance(value, dict) else MISSING
    return value


def _store(container: Any, path: Path, value: Any) -> None:
    """Set a field and create its parents, or remove an existing one if the value is ``MISSING``."""
    name, rest = path[0], path[1:]
    if rest:
        if _load(container, (name,)) is MISSING:
            _store(container, (name,), {})
        _store(_load(container, (name,)), rest, value)
    elif isinstance(container, dict):
        if value is MISSING:
            del container[name]
        else:
            container[name] = value
    elif isinstance(container, list) and (index := array_index(name)) is not None:
        if index - len(container) > _PADDING_MAX:
            raise Unsupported(f"padding an array with more than {_PADDING_MAX:,} nulls")
        container += [None] * (index + 1 - len(container))
        container[index] = None if value is MISSING else value
    else:
        raise _not_viable(name, container)


def _check_viable(value: Any, path: Path) -> None:
    """Raise if a field that does not exist could not be created."""
    for name in path:
        is_index = isinstance(value, list) and array_index(name) is not None
        if not (value is MISSING or isinstance(value, dict) or is_index):
            raise _not_viable(name, value)
        value = _load(value, (name,))


def _not_viable(name: str, parent: Any) -> MongoError:
    return MongoError(PATH_NOT_VIABLE, f"the field {name!r:.60} cannot be in {parent!r:.60}")


def _resolve_position(path: Path, query: Document, document: Document) -> Path:
    """Replace ``$`` by the index of the first array item that the query matches.

    MongoDB's choice is unspecified if conditions match different items or different arrays.
    """
    if "$" not in path:
        return path
    prefix = path[: path.index("$")]
    array, rest = walk(document, prefix)
    indexes: set[int | None] = set()
    for name, operator, operand in conjuncts(query):
        if not _reads_array(name, operator, operand, document):
            continue
        field = tuple(name.split("."))
        inner = field[len(prefix) :]
        if (
            rest
            or field[: len(prefix)] != prefix
            or operator not in _POSITIONAL_OPERATORS
            or any(part.isdigit() for part in inner)
        ):
            indexes.add(None)
            continue
        matches = compile_query({".".join(("array", *inner)): {operator: operand}})
        positions = (index for index, item in enumerate(array) if matches({"array": [item]}))
        compares_arrays = not inner and operator != "$elemMatch" and matches({"array": []})
        has_array = isinstance(operand, list) and (
            operator != "$in" or any(isinstance(each, list) for each in operand)
        )
        indexes.add(None if compares_arrays or has_array else next(positions, None))
    if len(indexes) != 1 or None in indexes:
        raise Unsupported(
            f"the positional operator in {'.'.join(path)!r:.80} with this query",
            "the query must match one item of that array, for example with $elemMatch",
        )
    return (*prefix, str(indexes.pop()), *path[len(prefix) + 1 :])


def _reads_array(name: str, operator: str, operand: Any, document: Document) -> bool:
    if name:
        return isinstance(walk(document, tuple(name.split(".")))[0], list)
    return operator == "$expr" or any(
        _reads_array(*condition, document)
        for branch in operand
        for condition in conjuncts(branch)
    )


def _equalities(query: Document) -> list[tuple[Path, Any]]:
    """The fields that an upsert copies from its query.

    MongoDB takes them from the optimized query, so queries that it may simplify are rejected.
    """
    conditions = [*conjuncts(query)]
    fields = []
    for position, (name, operator, operand) in enumerate(conditions):
        if not name:
            _check_alternatives(operator, operand, {other for other, _, _ in conditions})
        for value in _required_values(operator, operand):
            path = parse_path(name, special=())
            others = conditions[:position] + conditions[position + 1 :]
            if any(overlap(path, tuple(other.split("."))) for other, _, _ in others):
                raise Unsupported(
                    f"an upsert whose query has several conditions on {name!r:.80}"
                )
            fields.append((path, value))
    return fields


def _required_values(operator: str, operand: Any) -> Iterator[Any]:
    if operator == "$eq":
        yield operand
    elif operator == "$in" and len(operand) == 1:
        yield from (value for value in operand if not isinstance(value, bson.Regex))
    elif _may_be_simplified(operator, operand):
        raise bad_operand(f"an upsert whose query has {operator}", operand)


def _may_be_simplified(operator: str, operand: Any) -> bool:
    """Whether MongoDB may turn the condition into an equality, or into a constant."""
    if operator == "$in":
        return len(distinct(operand)) < 2
    if operator not in ("$not", "$elemMatch") or not isinstance(operand, dict):
        return operator == "$all"
    for name, inner in operand.items():
        conditions = (
            inner.items() if has_operators(inner) and name[0] != "$" else [(name, inner)]
        )
        if name in ("$and", "$or", "$nor") or any(_may_be_simplified(*c) for c in conditions):
            return True
    return operator == "$not" and bool({"$not", "$ne", "$nin"} & {*operand})


def _check_alternatives(operator: str, branches: Any, required_names: set[str]) -> None:
    """Accept an ``$or`` of distinct equalities, from which MongoDB copies no field."""
    conditions = [each for branch in branches for each in conjuncts(branch)]
    if (
        operator != "$or"
        or any(op != "$eq" or name in required_names for name, op, _ in conditions)
        or len({(name, sort_key(value)) for name, _, value in conditions}) < len(conditions)
    ):
        raise bad_operand(f"an upsert whose query has {operator}", branches)
