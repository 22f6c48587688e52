"""Small histories, and every way to damage one position of them.

In a value, a list is a sequence, whose items are dropped, repeated, swapped, replaced and invented.
A string is a sequence of characters. A tuple or a dictionary is a record, which keeps its shape, so
that the damage reaches the checker instead of its input validation.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import combinations
from random import Random
from typing import Any

ECHO = ...
"""The result of an operation whose response repeats its value."""
CLIENTS = 3
STATUSES = ("ok", "fail", "info")
REPLACEMENTS = 3


@dataclass(frozen=True, eq=False)
class Operation:
    """An operation that overlaps the next ``overlap`` ones. ``scheduled`` sets its times."""

    f: str
    value: Any = None
    result: Any = ECHO
    status: str = "ok"
    client: int = 0
    overlap: int = 0
    key: Any = None
    ext: Any = None
    process: int = 0
    begin: float = 0
    end: float = 0

    def precedes(self, other: Operation) -> bool:
        return self.status == "ok" and self.end < other.begin


class Malformed(Exception):
    """The history breaks a documented requirement of its model, so it must be rejected."""


@dataclass(frozen=True)
class Subject:
    """How to test one model.

    Attributes:
        generate: returns the operations of a correct system.
        oracle: returns whether a history is valid, or None if the documentation allows both verdicts.
            With ``option``, it returns this for each value of that option.
        request: returns the value of an invocation, given that of its operation.
    """

    generate: Callable[[Random], list[Operation]]
    oracle: Callable[[list[Operation]], Any]
    option: str | None = None
    fixed_options: Mapping[str, Any] = field(default_factory=dict)
    request: Callable[[Any], Any] = lambda value: value


def draw(
    random: Random, f: str, value: Any = None, result: Any = ECHO, **fields: Any
) -> Operation:
    """Return an operation with a random client and duration."""
    drawn = {"client": random.randrange(CLIENTS), "overlap": random.choice([0, 0, 1, 2])}
    return Operation(f, value, result, **drawn | fields)


def draw_status(random: Random) -> tuple[str, bool]:
    """Return the status of an operation, and whether it takes effect."""
    status = random.choices(STATUSES, [10, 1, 2])[0]
    return status, status == "ok" or (status == "info" and random.random() < 0.5)


def succeeded(operations: Sequence[Operation], f: str) -> list[Operation]:
    return [op for op in operations if op.f == f and op.status == "ok"]


def attempted(operations: Sequence[Operation], f: str) -> list[Operation]:
    return [op for op in operations if op.f == f and op.status != "fail"]


def scheduled(operations: Sequence[Operation]) -> list[Operation]:
    """Assign times and processes. A client gets a new process after an unknown outcome."""
    processes, timed = list(range(CLIENTS)), []
    for begin, op in enumerate(operations):
        following = [other.client for other in operations[begin + 1 :]]
        overlap = min(op.overlap, [*following, op.client].index(op.client))
        end = begin + overlap + 0.5 + begin / 100
        timed.append(replace(op, process=processes[op.client], begin=begin, end=end))
        processes[op.client] += CLIENTS * (op.status == "info")
    return timed


def events_of(operations: Sequence[Operation], request: Callable[[Any], Any]) -> list[dict]:
    events = {}
    for op in operations:
        event = {"process": op.process, "f": op.f, "value": request(op.value)}
        if op.key is not None:
            event["key"] = op.key
        events[op.begin], events[op.end] = (
            event | {"type": "invoke"},
            event | {"type": op.status},
        )
        if op.status == "ok":
            events[op.end]["value"] = op.value if op.result is ECHO else op.result
            if op.ext:
                events[op.end]["ext"] = op.ext
    return [events[time] for time in sorted(events)]


class Damage:
    """Damages a history with its own parts, those of a second history, and values from neither.

    A *role* identifies the positions whose values can replace each other.
    """

    def __init__(
        self, random: Random, history: list[Operation], other: list[Operation]
    ) -> None:
        self._random, self._history = random, history
        self._by_role: dict[tuple, dict[str, Any]] = defaultdict(dict)
        self._collect(history + other, ())

    def __iter__(self) -> Iterator[list[Operation]]:
        return self._of_sequence(self._history, ())

    def _collect(self, value: Any, role: tuple) -> None:
        self._by_role[role][repr(value)] = value
        if isinstance(value, str):
            self._by_role[*role, "item"].update({repr(letter): letter for letter in value})
        for _, part, part_role in _parts(value, role):
            self._collect(part, part_role)

    def _others(self, value: Any, role: tuple) -> list[Any]:
        others = [other for text, other in self._by_role[role].items() if text != repr(value)]
        return self._random.sample(others, min(len(others), REPLACEMENTS))

    def _of_value(self, value: Any, role: tuple) -> Iterator[Any]:
        yield from self._others(value, role)
        if isinstance(value, list):
            yield from self._of_sequence(value, role)
        elif type(value) is str:
            yield value + "?"
            if role[-1] != "item":
                yield from map("".join, self._of_sequence(list(value), role))
        elif type(value) is int:
            yield from (value + 1, 99)
        else:
            yield from self._of_parts(value, role)
        if isinstance(value, Operation):
            yield from (
                replace(value, status=other) for other in STATUSES if other != value.status
            )
            yield replace(value, client=(value.client + 1) % CLIENTS)

    def _of_sequence(self, items: list[Any], role: tuple) -> Iterator[list[Any]]:
        for position, item in enumerate(items):
            yield items[:position] + items[position + 1 :]
            for copy_at in {0, position, len(items)}:
                yield [*items[:copy_at], item, *items[copy_at:]]
        for first, second in combinations(range(len(items)), 2):
            swapped = items.copy()
            swapped[first], swapped[second] = items[second], items[first]
            yield swapped
        for position in range(len(items) + 1):
            others = self._others(None, (*role, "item"))
            for item in others + [99] * any(type(other) is int for other in others):
                yield [*items[:position], item, *items[position:]]
        yield from self._of_parts(items, role)

    def _of_parts(self, value: Any, role: tuple) -> Iterator[Any]:
        for name, part, part_role in _parts(value, role):
            for damaged in self._of_value(part, part_role):
                if isinstance(value, Operation):
                    yield replace(value, **{name: damaged})
                elif isinstance(value, dict):
                    yield value | {name: damaged}
                else:
                    yield type(value)([*value[:name], damaged, *value[name + 1 :]])


def _parts(value: Any, role: tuple) -> list[tuple[Any, Any, tuple]]:
    """Return the name, value and role of each part. A string in a tuple names a function."""
    match value:
        case Operation():
            names = (
                ("key", "value", "result", "ext") if value.status == "ok" else ("key", "value")
            )
            return [(name, getattr(value, name), (value.f, name)) for name in names]
        case list():
            return [(at, item, (*role, "item")) for at, item in enumerate(value)]
        case dict():
            return [(name, item, (*role, name)) for name, item in value.items()]
        case tuple():
            functions = [item for item in value if isinstance(item, str)]
            fields = [(at, item) for at, item in enumerate(value) if item not in functions]
            return [(at, item, (*role, *functions, at)) for at, item in fields]
    return []
