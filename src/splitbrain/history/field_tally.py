"""Summarizes the fields of a history that its model does not use, for ``stand_ins``.

The events may arrive in blocks. The summary has a bounded size, and a block without such fields
costs one quick pass.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import islice
from typing import Any, Final

import msgspec

from splitbrain.history.edn_ops import MARK
from splitbrain.history.error_texts import meaning_of
from splitbrain.history.field_sequences import FieldSequences, scalars_in
from splitbrain.history.functions import NEEDS_KEY, WITH_ARGUMENT
from splitbrain.history.op import NEMESIS, Op
from splitbrain.history.renaming import is_error, omits_value

Kind = tuple[str, str, bool]
"""The function and the type of an event, and whether it has a value."""

_SAMPLE_MAX: Final = 32
_MEMBERS_MAX: Final = 16
"""A map with more members is data, and not a group of fields."""
_COLUMNS_MAX: Final = 10_000
_OUTCOME_NAME: Final = re.compile("err|status|code|outcome|reason|result", re.IGNORECASE)


class FieldValues:
    """The values, other than nil, of one field in the events of one kind.

    Attributes:
        first: the first event with the field.
        sample: some of the distinct scalar values, each with an event. It has every boolean.
        differs: whether some value differs from the event's standard value.
        written: an event without a value in which the field holds something that was written.
    """

    def __init__(self, path: str, kind: Kind, first: Op) -> None:
        self.path = path
        self.f, self.type, self.has_value = kind
        self.first = first
        self.count = 0
        self.types: set[type] = set()
        self.sample: dict[tuple[type, Any], Op] = {}
        self.differs = False
        self.written: Op | None = None

    def add(self, ops: Sequence[Op], values: Sequence[Any]) -> None:
        self.count += len(values)
        types = set(map(type, values))
        self.types |= types
        if not self.differs:
            self.differs = any(op.value != value for op, value in zip(ops, values, strict=True))
        for type_ in types & {bool, int, float, str}:
            if type_ is bool or len(self.sample) < _SAMPLE_MAX:
                distinct = dict.fromkeys([value for value in values if type(value) is type_])
                for value in islice(distinct, _SAMPLE_MAX):
                    self.sample.setdefault((type_, value), ops[values.index(value)])


class FieldTally:
    """Collects the unused fields of a history.

    Args:
        used: the fields that the model reads, or that the user declared harmless.
        members: for each function whose values are maps with fixed members, those members. Any
            other member is a field such as ``value.id``.

    Attributes:
        counts: the number of events with each unused field.
        kinds: the number of client events of each kind, in the blocks that have unused fields.
        written_types: the types of the arguments in those blocks.
        valueless: whether a function that needs an argument was invoked with None.
        omitted: the first such invocation whose EDN text has no ``:value``.
        with_error: the first successful completion that reports an error.
        absences: for each field and text that may mean that a key is absent, the first completion.
    """

    def __init__(
        self, used: Collection[str] = (), members: Mapping[str, Collection[str]] = {}
    ) -> None:
        self._used = {MARK, *used}
        self._members = members
        self.counts = Counter[str]()
        self.kinds = Counter[Kind]()
        self.columns: dict[tuple[str, Kind], FieldValues] = {}
        self.written_types: set[type] = set()
        self.valueless = False
        self.omitted: Op | None = None
        self.with_error: Op | None = None
        self.absences: dict[tuple[str, str], Op] = {}
        self.sequences = FieldSequences()

    def add(self, ops: Iterable[Op]) -> None:
        """Add the next events. ``ops`` is iterated several times."""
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
            if op.error is not None or (op.value is None and op.f in WITH_ARGUMENT):
                self._add_standard_fields(op)
            if op.type == "fail" or (op.type == "ok" and op.f in ("delete", "cas")):
                self._add_absences(op)
            if members and op.f in members:
                op = self._with_members(op)
            if op.ext:
                has_value = _has_results(op) if op.f == "txn" else op.value is not None
                groups[op.f, op.type, has_value, op.process == NEMESIS, *op.ext].append(op)
        unused = {}
        for key, group in groups.items():
            _f, _type, _has_value, _is_nemesis, *names = key
            if not self._used.issuperset(names):
                unused[key] = group
        if unused:
            self._add_groups(ops, unused)

    def _add_standard_fields(self, op: Op) -> None:
        if op.process == NEMESIS:
            return
        if op.type == "invoke" and op.value is None and op.f in WITH_ARGUMENT:
            self.valueless = True
            if self.omitted is None and omits_value(op):
                self.omitted = op
        elif op.type == "ok" and op.error is not None and "error" not in self._used:
            self.counts["error"] += 1
            if self.with_error is None and is_error(op.error, op.value):
                self.with_error = op

    def _add_absences(self, op: Op) -> None:
        ext = op.ext or {}
        if op.f not in NEEDS_KEY or "observed" in ext or len(self.absences) >= _SAMPLE_MAX:
            return
        for name, value in (("error", op.error), *ext.items()):
            if value is None or name in self._used or not _OUTCOME_NAME.search(name):
                continue
            if value in (404, "404") or (type(value) is str and meaning_of(value) == "absent"):
                self.absences.setdefault((name, str(value)), op)

    def _with_members(self, op: Op) -> Op:
        """Return the event with the other members of its value in ``ext``."""
        value = op.value if isinstance(op.value, dict) else {}
        others = {
            f"value.{name}": value[name] for name in value if name not in self._members[op.f]
        }
        return msgspec.structs.replace(op, ext={**(op.ext or {}), **others}) if others else op

    def _add_groups(self, ops: Iterable[Op], groups: Mapping[Any, Sequence[Op]]) -> None:
        """Add the events with unused fields, grouped by their kind and the names of their fields."""
        clients = [op for op in ops if op.process != NEMESIS]
        self.kinds.update(
            [
                (op.f, op.type, _has_results(op) if op.f == "txn" else op.value is not None)
                for op in clients
            ]
        )
        arguments = [op.value for op in clients if op.type == "invoke" and op.value is not None]
        self.written_types.update(map(type, arguments))
        written = _Written(arguments)
        for (f, type_, has_value, is_nemesis, *names), events in groups.items():
            for name in names:
                if name in self._used:
                    continue
                self.counts[name] += len(events)
                if type_ in ("invoke", "ok") and not is_nemesis:
                    values = [op.ext[name] for op in events]  # type: ignore[index]
                    self._add_column(name, (f, type_, has_value), events, values, written)
        self.sequences.add(clients, groups, self._used)

    def _add_column(
        self, path: str, kind: Kind, ops: Sequence[Op], values: Sequence[Any], written: _Written
    ) -> None:
        if None in values:
            ops = [op for op, value in zip(ops, values, strict=True) if value is not None]
            values = [value for value in values if value is not None]
        if not values or path in self._used:
            return
        if (path, kind) not in self.columns:
            if len(self.columns) >= _COLUMNS_MAX:
                return
            self.columns[path, kind] = FieldValues(path, kind, ops[0])
        column = self.columns[path, kind]
        column.add(ops, values)
        if column.type == "ok" and not column.has_value and column.written is None:
            pairs = zip(ops, values, strict=True)
            column.written = next((op for op, value in pairs if value in written), None)
        if dict in column.types and path.count(".") < 2:
            maps = [value if type(value) is dict else {} for value in values]
            names = dict.fromkeys(name for value in maps for name in value)
            if len(names) <= _MEMBERS_MAX:
                for name in names:
                    members = [value.get(name) for value in maps]
                    self._add_column(f"{path}.{name}", kind, ops, members, written)


def _has_results(op: Op) -> bool:
    """Return whether a transaction has a value, other than a completion whose reads are all nil."""
    if op.type != "ok" or type(op.value) is not list:
        return op.value is not None
    # The micro-operations are not validated yet, and slices tolerate those that are too short.
    reads = [micro[2:] for micro in op.value if type(micro) is list and micro[:1] == ["r"]]
    return not reads or reads.count([None]) < len(reads)


class _Written:
    """Tests whether a value consists of things that were written."""

    def __init__(self, arguments: Sequence[Any]) -> None:
        self._arguments = arguments
        self._scalars: set[Any] | None = None

    def __contains__(self, value: Any) -> bool:
        if self._scalars is None:
            self._scalars = set(scalars_in(self._arguments))
        scalars = list(islice(scalars_in(value), _SAMPLE_MAX))
        return bool(scalars) and self._scalars.issuperset(scalars)
