"""Counts the unused fields of a history, and keeps a bounded sample of its operations.

The sample has the first operations, one operation of each kind, and those in which a field has a
value for the first time. The events may arrive in blocks.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import islice, pairwise
from typing import Any, Final

import msgspec

from splitbrain.history.edn_ops import MARK
from splitbrain.history.functions import WITH_ARGUMENT
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.history.renaming import omits_value

FIRST_EVENTS: Final = 2_000
_VALUES_MAX: Final = 32
_COLUMNS_MAX: Final = 1_000
_MEMBERS_MAX: Final = 16
"""A map with more members is data, and not a group of fields."""
_SCALARS: Final = frozenset({bool, int, float, str})


class Call(msgspec.Struct, frozen=True):
    """An operation with its unused fields, other than nil, by their dotted paths."""

    invoke: Op
    end: Op
    request: dict[str, Any]
    response: dict[str, Any]

    @property
    def f(self) -> str:
        return self.invoke.f


def flattened(fields: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return the fields that are not nil, each followed by its members.

    >>> flattened({"a": {"b": 1}, "c": None})
    {'a': {'b': 1}, 'a.b': 1}
    """
    flat = {}
    for name, value in fields.items():
        if value is not None:
            flat[f"{prefix}{name}"] = value
        if isinstance(value, dict) and len(value) <= _MEMBERS_MAX and prefix.count(".") < 2:
            flat |= flattened(value, f"{prefix}{name}.")
    return flat


class FieldSample:
    """Collects the unused fields of a history.

    Args:
        used: the fields that the model reads, or that the user declared harmless. An entry such as
            ``("fail", "observed")`` applies to one type of event or one function.
        members: for each function whose values are maps with fixed members, those members. Any
            other member is a field such as ``value.id``.

    Attributes:
        counts: the number of events with each unused field.
        valueless: whether a function that needs an argument was invoked with None.
        omitted: the first such invocation whose EDN text has no ``:value``.
    """

    def __init__(
        self,
        used: Collection[str | tuple[str, str]] = (),
        members: Mapping[str, Collection[str]] = {},
    ) -> None:
        self._used = {MARK, *used}
        self._members = members
        self.counts = Counter[str]()
        self.valueless = False
        self.omitted: Op | None = None
        self._values: dict[tuple[Any, ...], set[Any]] = {}
        self._chosen: set[int] = set()
        self._kinds: set[tuple[str, str]] = set()
        self._open: dict[int, Op] = {}
        self._pairs: list[tuple[Op, Op]] = []

    def add(self, ops: Iterable[Op], *, always: bool = False) -> None:
        """Add the next events. Unless ``always``, sampling starts with the first unused field."""
        self._count(ops)
        if self._chosen or self.counts or always:
            self._keep(ops)

    def add_table(self, history: History) -> None:
        """Add a history that creates its events on demand, without creating them all."""
        self._count(history.with_extra_fields())
        if self.counts:
            indexes = {*self._chosen, *range(min(len(history), FIRST_EVENTS))}
            partners = {*map(history.completion, indexes), *map(history.invocation, indexes)}
            indexes.update(index for index in partners if index is not None)
            self._keep(map(history.at, sorted(indexes)))

    def calls(self) -> list[Call]:
        """Return the sample. An operation without a completion gets one of the type info."""
        unfinished = [
            (op, msgspec.structs.replace(op, type="info", ext=None))
            for op in self._open.values()
        ]
        return [
            Call(invoke, end, self._unused(invoke), self._unused(end))
            for invoke, end in self._pairs + unfinished
        ]

    def _is_used(self, op: Op, name: str) -> bool:
        return not self._used.isdisjoint((name, (op.type, name), (op.f, name)))

    def _unused(self, op: Op) -> dict[str, Any]:
        fields = {k: v for k, v in self._fields(op).items() if not self._is_used(op, k)}
        return {k: v for k, v in flattened(fields).items() if k not in self._used}

    def _fields(self, op: Op) -> Mapping[str, Any]:
        fields = op.ext or {}
        if op.error is not None and op.type != "info":
            fields = {**fields, "error": op.error}
        if op.f in self._members and isinstance(op.value, dict):
            known = self._members[op.f]
            others = {f"value.{k}": v for k, v in op.value.items() if k not in known}
            fields = {**fields, **others}
        return fields

    def _count(self, ops: Iterable[Op]) -> None:
        members = self._members
        notable = [
            op
            for op in ops
            if op.ext is not None
            or op.error is not None
            or (op.value is None and op.f in WITH_ARGUMENT)
            or (members and op.f in members)
        ]
        groups: dict[Any, list[Op]] = defaultdict(list)
        for op in notable:
            if op.value is None and op.type == "invoke" and op.f in WITH_ARGUMENT:
                self.valueless = True
                if self.omitted is None and omits_value(op):
                    self.omitted = op
            if fields := self._fields(op):
                groups[op.f, op.type, not op.value, *fields].append(op)
        for (f, type_, is_empty, *names), events in groups.items():
            unused = [name for name in names if not self._is_used(events[0], name)]
            records = [*map(self._fields, events)] if unused else []
            for name in unused:
                if name != "error" or type_ == "ok":  # a failure is expected to have an error
                    self.counts[name] += len(events)
                self._choose((f, type_, is_empty, name), events, [r[name] for r in records])

    def _choose(self, column: tuple[Any, ...], ops: Sequence[Op], values: list[Any]) -> None:
        """Choose the events with new values, and the first two that a time would reorder."""
        if column not in self._values:
            if len(self._values) >= _COLUMNS_MAX:
                return
            self._chosen.add(ops[0].index)
        seen = self._values.setdefault(column, set())
        types = set(map(type, values))
        if len(seen) < _VALUES_MAX:
            distinct = dict.fromkeys([value for value in values if type(value) in _SCALARS])
            for value in islice((v for v in distinct if v not in seen), _VALUES_MAX):
                seen.add(value)
                self._chosen.add(ops[values.index(value)].index)
        if ops[0].time_ns == -1 and (types <= {int, float} or types == {str}):
            descents = (n for n, (one, other) in enumerate(pairwise(values)) if other < one)
            for n in islice(descents, 1):
                self._chosen |= {ops[n].index, ops[n + 1].index}
        if dict in types and column[-1].count(".") < 2:
            maps = [value if type(value) is dict else {} for value in values]
            names = {name for value in maps for name in value}
            if len(names) > _MEMBERS_MAX:
                return
            for name in sorted(names):
                member = (*column[:-1], f"{column[-1]}.{name}")
                self._choose(member, ops, [value.get(name) for value in maps])

    def _keep(self, ops: Iterable[Op]) -> None:
        chosen, kinds, pairs = self._chosen, self._kinds, self._pairs
        for op in ops:
            if op.type == "invoke":
                self._open[op.process] = op
            elif op.process != NEMESIS and (invoke := self._open.pop(op.process, None)):
                is_chosen = op.index in chosen or invoke.index in chosen
                if is_chosen or 2 * len(pairs) < FIRST_EVENTS or (op.f, op.type) not in kinds:
                    kinds.add((op.f, op.type))
                    pairs.append((invoke, op))
