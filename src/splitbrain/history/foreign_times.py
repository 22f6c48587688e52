"""Reads the times of events under the names and in the units of other programs.

    {"time_ms": 12, ...}   {"timestamp": 1734757805.25, ...}   {"ts": "2024-12-21T05:10:05.25Z", ...}

The unit follows from the name, or from numbers that are seconds, milliseconds ... since 1970.  If it
is unknown, the order of the events is still right, and a note says so.  Times are ignored, also with
a note, if some events have none.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final

import msgspec

from splitbrain.history.op import Op

_TIME_FIELD: Final = re.compile(
    r"@?(?:time|timestamp|ts|date|datetime)(?:[_-]?(ns|nanos|us|micros|ms|millis|s|secs?|seconds))?"
    r"|t[_-](ns|us|ms|s)",
    re.IGNORECASE,
)
_UNIT_NS: Final = {
    **dict.fromkeys(("ns", "nanos"), 1),
    **dict.fromkeys(("us", "micros"), 10**3),
    **dict.fromkeys(("ms", "millis"), 10**6),
    **dict.fromkeys(("s", "sec", "secs", "seconds"), 10**9),
}
_UNIT_NAMES: Final = {
    1: "nanoseconds",
    10**3: "microseconds",
    10**6: "milliseconds",
    10**9: "seconds",
}
_EPOCH_RANGE_NS: Final = (10**18, 4 * 10**18)
"""The years 2001 to 2096 in nanoseconds since 1970."""
_DATE: Final = re.compile(
    r"\s*(\d{4}-?\d\d-?\d\d[Tt ]\d\d:?\d\d:?\d\d)(?:[.,](\d+))?\s*([Zz]|[+-]\d\d:?\d\d)?\s*"
)


def find_time_field(event: Mapping[str, Any]) -> str | None:
    """The field of an event with its time, unless that is a field of ops."""
    field = next(
        (name for name in ("time_ns", "time") if event.get(name) not in (None, "")), None
    )
    if field is not None:
        return (
            field if isinstance(event[field], str) and _DATE.fullmatch(event[field]) else None
        )
    return next((name for name in event if _TIME_FIELD.fullmatch(name)), None)


def set_times(ops: Sequence[Op], name: str, values: Sequence[Any]) -> tuple[str, ...]:
    """Set the times of ops in place, from the field of that name; returns notes."""
    try:
        times, unit = _times_and_unit(name, values)
    except ValueError as error:
        return (f'times under "{name}" are not used: {error}',)
    start_ns = min(times)
    if start_ns >= _EPOCH_RANGE_NS[0]:  # an op's time counts from the beginning of the test
        times = [time_ns - start_ns for time_ns in times]
    for op, time_ns in zip(ops, times, strict=True):
        msgspec.structs.force_setattr(op, "time_ns", time_ns)
    return () if unit is None else (f'times are read from "{name}", {unit}',)


def _times_and_unit(name: str, values: Sequence[Any]) -> tuple[Sequence[int], str | None]:
    """The times, and a note on their unit if the name does not say it.

    Raises:
        ValueError: the times cannot be compared.
    """
    if set(map(type, values)) == {str} and _DATE.fullmatch(values[0]):
        return _date_times(values), None
    numbers = [_number(value, position) for position, value in enumerate(values)]
    match = _TIME_FIELD.fullmatch(name)
    unit_suffix = None if match is None else match[1] or match[2]
    if unit_suffix is not None:
        return _in_nanoseconds(numbers, _UNIT_NS[unit_suffix.lower()]), None
    low, high = min(numbers), max(numbers)
    for unit, unit_name in _UNIT_NAMES.items():
        if _EPOCH_RANGE_NS[0] <= low * unit <= high * unit <= _EPOCH_RANGE_NS[1]:
            return _in_nanoseconds(numbers, unit), f"in {unit_name} since 1970"
    unit = 1 if all(type(number) is int for number in numbers) else 10**9
    return _in_nanoseconds(
        numbers, unit
    ), f"whose unit is not known; they are shown as {_UNIT_NAMES[unit]}"


def _in_nanoseconds(numbers: Sequence[int | float], unit: int) -> Sequence[int]:
    return [
        number * unit if type(number) is int else round(number * unit) for number in numbers
    ]


def _number(value: Any, position: int) -> int | float:
    if type(value) is str and re.fullmatch(r"\s*\d{1,19}\s*", value):
        return int(value)
    if type(value) not in (int, float) or value < 0:
        problem = "lacks it" if value is None else f"has {str(value)[:40]}, which is no time"
        raise ValueError(f"event {position} {problem}")
    return value  # type: ignore[no-any-return]


def _date_times(values: Sequence[str]) -> Sequence[int]:
    """Nanoseconds since 1970; either all dates have a time zone, or none."""
    first = _DATE.fullmatch(values[0])
    zoned = first is not None and first[3] is not None
    times = []
    for position, value in enumerate(values):
        match = _DATE.fullmatch(value)
        if match is None or (match[3] is not None) != zoned:
            raise ValueError(
                f"event {position} has {value[:40]}, but the first one has {values[0][:40]}"
            )
        date = datetime.fromisoformat(match[1] + (match[3] or "Z").upper())
        seconds = int(date.timestamp())
        times.append(seconds * 10**9 + int((match[2] or "0")[:9].ljust(9, "0")))
    return times
