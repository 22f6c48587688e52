"""Update operators, replacement updates and upserts.

Each update operator is compiled into a function from a field's old value to its new value.
"""

from __future__ import annotations

import functools
import itertools
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple, TypeAlias

import bson

from splitbrain.cluster.frontends.mql import arithmetic
from splitbrain.cluster.frontends.mql.errors import (
    BAD_VALUE,
    CONFLICTING_UPDATE,
    FAILED_TO_PARSE,
    IMMUTABLE_FIELD,
    INVALID_ID,
    PATH_NOT_VIABLE,
    TYPE_MISMATCH,
    MongoError,
    Unsupported,
    bad_operand,
    not_among,
)
from splitbrain.cluster.frontends.mql.expressions import named_arguments, or_null
from splitbrain.cluster.frontends.mql.queries import (
    Predicate,
    compile_query,
    conjuncts,
    has_operators,
)
from splitbrain.cluster.frontends.mql.values import (
    MISSING,
    Document,
    Path,
    SortKey,
    array_index,
    as_integer,
    distinct,
    encoded,
    integer_operand,
    is_number,
    overlap,
    parse_path,
    parse_sort,
    plain,
    sort_key,
    type_of,
    walk,
)

# -- update operators --------------------------------------------------------------------------


Modifier: TypeAlias = Callable[[Any], Any]
"""Maps a value or ``MISSING`` to a new one, without mutating its argument.

A modifier returns the argument itself if MongoDB would not count the document as modified. MongoDB
does count some no-op changes, such as sorting an array that is already sorted.
"""


def _set(operand: Any) -> Modifier:
    return lambda value: (
        value if value is not MISSING and encoded(value) == encoded(operand) else operand
    )


def _increment(amount: Any) -> Modifier:
    if not is_number(amount):
        raise MongoError(
            TYPE_MISMATCH, f"invalid amount {amount!r:.60} for $inc: expected a number"
        )

    def modify(value: Any) -> Any:
        if value is MISSING:
            return amount
        if not is_number(value):
            raise MongoError(
                TYPE_MISMATCH, f"cannot apply $inc to a field of type {type_of(value)}"
            )
        result = arithmetic.add(value, amount)
        if isinstance(result, float) and arithmetic.widest_type((value, amount)) != "double":
            raise MongoError(
                BAD_VALUE,
                f"cannot increment {value} by {amount} with $inc: the result does not fit in "
                "a 64-bit integer",
            )
        if type_of(result) != type_of(value):
            return result
        if isinstance(value, float) and math.isnan(value):
            raise Unsupported("applying $inc to a field whose value is NaN")
        is_same = result == value or (
            isinstance(value, bson.Decimal128) and sort_key(result) == sort_key(value)
        )
        return value if is_same else result

    return modify


def _extreme(choose: Callable[..., Any], operand: Any) -> Modifier:
    return lambda value: operand if value is MISSING else choose(value, operand, key=sort_key)


def _timestamps() -> Iterator[bson.Timestamp]:
    """Yield current timestamps, which increase even if the clock is set back."""
    last = (0, 0)
    while True:
        last = max((int(datetime.now(UTC).timestamp()), 1), (last[0], last[1] + 1))
        yield bson.Timestamp(*last)


_TIMESTAMPS: Final = _timestamps()


def _current_date(operand: Any) -> Modifier:
    if operand == {"$type": "timestamp"}:
        return lambda _: next(_TIMESTAMPS)
    if not isinstance(operand, bool) and operand != {"$type": "date"}:
        raise bad_operand(
            "$currentDate", operand, "true, {$type: 'date'} or {$type: 'timestamp'}"
        )
    now = datetime.now(UTC)
    return lambda _: now.replace(tzinfo=None, microsecond=now.microsecond // 1000 * 1000)


def _items(operator: str, value: Any, code: int = BAD_VALUE) -> list[Any]:
    if value is not MISSING and not isinstance(value, list):
        raise MongoError(code, f"cannot apply {operator} to a field of type {type_of(value)}")
    return [] if value is MISSING else value


def _unless_same_length(old: Any, new: list[Any]) -> Any:
    return old if old is not MISSING and len(old) == len(new) else new


def _clauses(operator: str, operand: Any, *options: str) -> Mapping[str, Any]:
    if not isinstance(operand, dict) or "$each" not in operand:
        return {"$each": [operand]}
    if not isinstance(operand["$each"], list):
        raise bad_operand("$each", operand["$each"], "an array")
    return named_arguments(operator, operand, ("$each",), options)


def _push(operand: Any) -> Modifier:
    clauses = _clauses("$push", operand, "$position", "$slice", "$sort")
    position, count = (
        integer_operand(name, clauses[name]) if name in clauses else None
        for name in ("$position", "$slice")
    )
    order = _item_order(clauses["$sort"]) if "$sort" in clauses else []

    def modify(value: Any) -> Any:
        items = [*_items("$push", value)]
        index = len(items) if position is None else position
        items[index:index] = clauses["$each"]
        for path, descending in reversed(order):
            items.sort(key=functools.partial(_item_key, path), reverse=descending)
        items = items[count:] if count is not None and count < 0 else items[:count]
        if clauses["$each"] or (order and items):
            return items
        return _unless_same_length(value, items)

    return modify


def _item_order(specification: Any) -> list[tuple[Path, bool]]:
    direction = as_integer(specification)
    return [((), direction == -1)] if direction in (1, -1) else parse_sort(specification)


def _item_key(path: Path, item: Any) -> SortKey:
    value, rest = walk(item, path)
    if rest:
        raise Unsupported("sorting in $push by a field path that passes through an array")
    return sort_key(or_null(value))


def _add_to_set(operand: Any) -> Modifier:
    additions = distinct(_clauses("$addToSet", operand)["$each"])

    def modify(value: Any) -> Any:
        items = _items("$addToSet", value)
        present = set(map(sort_key, items))
        new_items = [item for item in additions if sort_key(item) not in present]
        return _unless_same_length(value, items + new_items)

    return modify


def _pop(operand: Any) -> Modifier:
    if as_integer(operand) not in (1, -1):
        raise bad_operand("$pop", operand, "1 or -1")
    kept = slice(-1) if as_integer(operand) == 1 else slice(1, None)
    return lambda value: value[kept] if _items("$pop", value, TYPE_MISMATCH) else value


def _removing(operator: str, matches: Predicate) -> Modifier:
    def modify(value: Any) -> Any:
        kept = [item for item in _items(operator, value) if not matches(item)]
        return value if value is MISSING else _unless_same_length(value, kept)

    return modify


def _pull(operand: Any) -> Modifier:
    is_logical = has_operators(operand) and next(iter(operand)) in ("$and", "$or", "$nor")
    if isinstance(operand, bson.Regex) or (has_operators(operand) and not is_logical):
        if isinstance(operand, dict) and next(iter(operand)) in ("$not", "$expr", "$comment"):
            raise bad_operand("$pull", operand)
        matches = compile_query({"item": operand})
        return _removing("$pull", lambda item: matches({"item": item}))
    if isinstance(operand, dict):
        matches = compile_query(operand, allow_expr=False)
        return _removing("$pull", lambda item: isinstance(item, dict) and matches(item))
    return _removing("$pull", lambda item: sort_key(item) == sort_key(operand))


def _pull_all(operand: Any) -> Modifier:
    if not isinstance(operand, list):
        raise MongoError(
            BAD_VALUE, f"invalid argument {operand!r:.60} for $pullAll: expected an array"
        )
    keys = set(map(sort_key, operand))
    return _removing("$pullAll", lambda item: sort_key(item) in keys)


MODIFIERS: Final[Mapping[str, Callable[[Any], Modifier]]] = {
    "$set": _set,
    "$setOnInsert": _set,
    "$unset": lambda _: lambda _: MISSING,
    "$inc": _increment,
    "$min": functools.partial(_extreme, min),
    "$max": functools.partial(_extreme, max),
    "$currentDate": _current_date,
    "$push": _push,
    "$addToSet": _add_to_set,
    "$pop": _pop,
    "$pull": _pull,
    "$pullAll": _pull_all,
}


# -- updates -----------------------------------------------------------------------------------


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
    """One operator applied to one field. For ``$rename``, ``path`` is the target."""

    path: Path
    operator: str
    modify: Modifier | None = None
    source: Path = ()


class Update:
    """A validated update, together with the validated query that selects its documents.

    >>> Update({"$inc": {"a.$": 1}}, {"a": 5}).apply({"_id": 1, "a": [4, 5]})
    {'_id': 1, 'a': [4, 6]}

    Attributes:
        is_replacement: whether the update is a whole document rather than operators.
    """

    def __init__(self, update: Any, query: Document) -> None:
        if not isinstance(update, dict):
            raise Unsupported(
                "an update with an aggregation pipeline",
                "use update operators such as $set instead",
            )
        self._update, self._query = update, query
        self.is_replacement = not next(iter(update), "").startswith("$")
        self._changes = [] if self.is_replacement else _parse(update)

    def apply(self, document: Document) -> Document:
        """Return the updated document, or the same object if MongoDB would report no change."""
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
        """Return the document that an upsert inserts when nothing matches."""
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
            raise Unsupported(
                "using the positional operator $ in an upsert that inserts a new document"
            )
        return _modify(document, self._changes, inserting=True)

    def _replace(self, document: Document) -> Document:
        for name in self._update:
            if name.startswith("$"):
                raise Unsupported(
                    f"the field name {name!r:.40}",
                    "a field name in a replacement document cannot begin with $",
                )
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
                raise MongoError(
                    FAILED_TO_PARSE,
                    f"invalid argument for {operator}: expected a document that maps field "
                    "names to values",
                )
            for name, operand in fields.items():
                changes += _parse_field(operator, name, operand)
    finally:  # a conflict among the earlier fields is reported before an error in a later one
        _check_conflicts(change.path for change in changes)
    return changes


def _parse_field(operator: str, name: str, operand: Any) -> list[_Change]:
    if operator != "$rename":
        path = parse_path(name, special=("$",))
        if path.count("$") > 1:
            raise Unsupported(
                f"using more than one positional operator in the field path {name!r:.80}"
            )
        return [_Change(path, operator, MODIFIERS[operator](operand))]
    if type(operand) is not str:
        raise bad_operand(operator, operand, "a field path")
    source, target = parse_path(name, special=()), parse_path(operand, special=())
    if target[0] == "_id":
        raise Unsupported("renaming a field to _id with $rename", code=IMMUTABLE_FIELD)
    if overlap(source, target):
        raise Unsupported("a $rename whose source and target paths overlap", code=BAD_VALUE)
    return [_Change(target, operator, source=source), _Change(source, operator)]


def _check_conflicts(paths: Iterable[Path]) -> None:
    for one, other in itertools.pairwise(sorted(paths)):
        if overlap(one, other):
            raise MongoError(
                CONFLICTING_UPDATE,
                f"Updating the path '{'.'.join(other)}' would create a conflict at '{'.'.join(one)}'",
            )


def _compare_paths(one: _Change, other: _Change) -> int:
    """Order changes as MongoDB applies them: by field name, with numeric names by value."""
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
    """Raise an error if MongoDB does not allow this value as an ``_id``."""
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
        raise Unsupported("using $rename on a field inside an array")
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
    """Set a field, creating its parents. If the value is ``MISSING``, remove the field."""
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
            raise Unsupported(
                f"setting an element more than {_PADDING_MAX:,} positions past the end of an "
                "array"
            )
        container += [None] * (index + 1 - len(container))
        container[index] = None if value is MISSING else value
    else:
        raise _not_viable(name, container)


def _check_viable(value: Any, path: Path) -> None:
    """Raise an error if a missing field could not be created at this path."""
    for name in path:
        is_index = isinstance(value, list) and array_index(name) is not None
        if not (value is MISSING or isinstance(value, dict) or is_index):
            raise _not_viable(name, value)
        value = _load(value, (name,))


def _not_viable(name: str, parent: Any) -> MongoError:
    return MongoError(
        PATH_NOT_VIABLE,
        f"cannot create the field {name!r:.60} inside the value {parent!r:.60}, which is "
        "not a document",
    )


def _resolve_position(path: Path, query: Document, document: Document) -> Path:
    """Replace ``$`` with the index of the first array item that the query matches.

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
            f"using the positional operator in {'.'.join(path)!r:.80} with this query",
            "the query must select one element of the array that is being updated, for "
            "example with $elemMatch",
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
    """Return the fields that an upsert copies from its query.

    MongoDB takes them from the optimized query, so queries that it might simplify are rejected.
    """
    conditions = [*conjuncts(query)]
    fields = []
    for position, (name, operator, operand) in enumerate(conditions):
        if not name:
            _check_alternatives(operator, operand, [other for other, _, _ in conditions])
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
        raise bad_operand(f"{operator} in the query of an upsert", operand)


def _may_be_simplified(operator: str, operand: Any) -> bool:
    """Return whether MongoDB might simplify the condition to an equality or a constant."""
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


def _check_alternatives(operator: str, branches: Any, required_names: list[str]) -> None:
    """Allow only distinct comparisons in ``$or`` and ``$nor``, from which MongoDB copies nothing."""
    conditions = [each for branch in branches for each in conjuncts(branch)]
    allowed = ["$eq"] if operator == "$or" else []
    if required_names.count("") == 1:  # two such operators can simplify each other
        allowed += ["$eq", "$gt", "$gte", "$lt", "$lte", "$exists"]
    tests = {(name, op == "$exists" or sort_key(value)) for name, op, value in conditions}
    if (
        any(op not in allowed or name in required_names for name, op, _ in conditions)
        or len(tests) < len(conditions)
        or (operator == "$nor" and not all(any(conjuncts(branch)) for branch in branches))
    ):
        raise bad_operand(f"{operator} in the query of an upsert", branches)
