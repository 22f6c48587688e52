"""Measures whether an unused field behaves like a time, a key or a process, for ``stand_ins``.

Only the operations without the standard field are measured, so most histories skip this module.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final

from splitbrain.history.foreign_json import date_ns
from splitbrain.history.functions import READS
from splitbrain.history.op import Op

_FIELDS_MAX: Final = 32
"""The number of fields of one event that are measured."""
_CLOCKS_MAX: Final = 6
_SAMPLE_MAX: Final = 2_000


def scalars_in(value: Any) -> Iterator[Any]:
    """Yield the numbers and strings in a value."""
    if type(value) in (int, float, str):
        yield value
    elif isinstance(value, list | dict):
        items = value.values() if isinstance(value, dict) else value
        for item in items:
            yield from scalars_in(item)


class ClockCandidate:
    """Measures two fields, which may be the same, as the call and return times of operations.

    Attributes:
        forward: the operations that began after their predecessor ended, and ended later.
        backward: the operations that ended before they began, or began before their predecessor.
        successors: the operations that began later than the previous one of their process ended.
        reordered: an event that these times would move before an event earlier in the file.
    """

    def __init__(self) -> None:
        self.forward = self.backward = self.successors = 0
        self.reordered: Op | None = None
        self._ends: dict[int, float] = {}
        self._starts: list[float] = []
        self._steps_by_one = self._numbers_operations = True
        self._count = 0
        self._last_end: tuple[int, float] | None = None

    def add(self, invoke: Op, end: Op, start: float, finish: float) -> None:
        previous = self._ends.get(invoke.process)
        if previous is None:
            self._starts.append(start)
        elif start > previous:
            self.successors += 1
        self._ends[invoke.process] = finish
        self._numbers_operations &= start == self._starts[0] + self._count
        self._count += 1
        self._steps_by_one &= finish - start == 1 and previous in (None, start - 1)
        if finish < start or (previous is not None and start < previous):
            self.backward += 1
        elif finish > start:
            self.forward += 1
        if self._last_end is not None and self.reordered is None:
            index, last = self._last_end
            if finish < last or (index < invoke.index and start < last):
                self.reordered = invoke
        self._last_end = end.index, finish

    @property
    def numbers_events(self) -> bool:
        """Whether the field only counts the events of each process, or all operations."""
        counts_own_events = self._steps_by_one and len(set(self._starts)) == 1
        return counts_own_events or (self._numbers_operations and self._count > 2)


class GroupingCandidate:
    """Measures a field as the key or the process of operations.

    Attributes:
        values: the first distinct values of the field.
        follows_process, follows_function: whether the process, or the function, determines it.
        changes: whether some response has another value than its request, which a key cannot.
        within: the reads that saw the last write with their value of the field, not the last write.
        across: the reads that saw the last write, although it had another value of the field.
    """

    def __init__(self, first: Op) -> None:
        self.first = first
        self.count = self.within = self.across = 0
        self.values: set[Any] = set()
        self.follows_process = self.follows_function = True
        self.changes = False
        self.functions: dict[str, Any] = {}
        self.processes: dict[int, Any] = {}
        self._last_writes: dict[Any, Any] = {}
        self._last_write: Any = None

    @property
    def is_complete(self) -> bool:
        """Whether later operations are no longer measured."""
        return self.count >= _SAMPLE_MAX

    def add(self, invoke: Op, end: Op, value: Any) -> None:
        if not self.is_complete:
            self.count += 1
            self.values.add(value)
            self.follows_process &= self.processes.setdefault(invoke.process, value) == value
            self.follows_function &= self.functions.setdefault(invoke.f, value) == value
            if end.type == "ok":
                self._add_access(invoke, end, value)

    def _add_access(self, invoke: Op, end: Op, value: Any) -> None:
        if invoke.f not in READS:
            is_cas = invoke.f == "cas" and isinstance(invoke.value, list) and invoke.value
            self._last_write = invoke.value[-1] if is_cas else invoke.value
            self._last_writes[value] = self._last_write
            return
        own = self._last_writes.get(value)
        last = self._last_write
        returned = [end.value, *end.value] if isinstance(end.value, list) else [end.value]
        if own != last and last in returned:
            self.across += 1
        elif own != last and own in returned:
            self.within += 1


class FieldSequences:
    """Follows the unused fields of the operations without a time, and of those without a key."""

    def __init__(self) -> None:
        self.clocks: dict[tuple[str, str], ClockCandidate] = defaultdict(ClockCandidate)
        self.partitions: dict[str, GroupingCandidate] = {}
        self._sampled = Counter[Any]()
        self._open: dict[int, tuple[Op, Mapping[str, Any]]] = {}

    def add(
        self,
        ops: Sequence[Op],
        groups: Mapping[Any, Sequence[Op]],
        used: Collection[str],
    ) -> None:
        """Add client events. ``groups`` has those with unused fields, by kind and field names.

        Every event is measured as a time, but only the first of each group as a key.
        """
        fields_at: dict[int, Mapping[str, Any]] = {}
        for name, group in groups.items():
            sample = group[: max(0, _SAMPLE_MAX - self._sampled[name])]
            self._sampled[name] += len(sample)
            wanted = [op for op in sample if op.key is None]
            wanted += [op for op in group if op.time_ns == -1]
            fields_at |= {op.index: op.ext or {} for op in wanted}
        if fields_at:
            for op in ops:
                if op.type == "invoke":
                    self._open[op.process] = op, fields_at.get(op.index, {})
                elif op.process in self._open:
                    invoke, request = self._open.pop(op.process)
                    response = fields_at.get(op.index, {})
                    if request or response:
                        self._add_operation(
                            invoke, op, _flat(request, used), _flat(response, used)
                        )

    def _add_operation(
        self, invoke: Op, end: Op, request: Mapping[str, Any], response: Mapping[str, Any]
    ) -> None:
        if invoke.time_ns == -1:
            ends = _times(response)
            for first, start in (ends | _times(request)).items():
                for second, finish in ends.items():
                    self.clocks[first, second].add(invoke, end, start, finish)
        if invoke.key is None:
            for name, value in {**response, **request}.items():
                if type(value) not in (int, str):
                    continue
                if name not in self.partitions:
                    if len(self.partitions) >= _FIELDS_MAX:
                        continue
                    self.partitions[name] = GroupingCandidate(
                        invoke if name in request else end
                    )
                if response.get(name, value) == value:
                    self.partitions[name].add(invoke, end, value)
                else:
                    self.partitions[name].changes = True


def _flat(fields: Mapping[str, Any], used: Collection[str]) -> dict[str, Any]:
    flat = {}
    for name, value in islice(fields.items(), _FIELDS_MAX):
        if name in used:
            continue
        if type(value) is not dict:
            flat[name] = value
            continue
        for member, item in islice(value.items(), _FIELDS_MAX):
            if f"{name}.{member}" not in used:
                flat[f"{name}.{member}"] = item
    return flat


def _times(fields: Mapping[str, Any]) -> dict[str, float]:
    times: dict[str, float] = {}
    for name, value in fields.items():
        time = date_ns(value) if type(value) is str else value
        if time is not None and type(time) in (int, float) and len(times) < _CLOCKS_MAX:
            times[name] = time
    return times
