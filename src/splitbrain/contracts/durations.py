"""Durations with units, such as ``500ms``, ``90s`` or ``1h30m``.

Each flag, key and option has a fixed unit, in which it reads a bare number. A duration is
converted to that unit where it is read. Specs and repeat commands therefore hold only numbers, and a
test is the same however its durations were written.
"""

from __future__ import annotations

import re
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final, Literal

Unit = Literal["ms", "s", "m", "h", "d"]

UNIT_NAMES: Final = {
    "ms": "milliseconds",
    "s": "seconds",
    "m": "minutes",
    "h": "hours",
    "d": "days",
}
_MILLISECONDS: Final = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_PART: Final = re.compile(r"(\d+(?:\.\d+)?)(ms|[smhd]|)")

_OPTION_SUFFIXES: Final[dict[str, Unit]] = {"ms": "ms", "s": "s", "seconds": "s"}
_OTHER_OPTIONS_IN_SECONDS: Final = ("call-timeout", "op-timeout", "quiet", "staleness-bound")


def parse_duration(text: str, unit: Unit = "s") -> float:
    """Convert a duration to a number of ``unit``, or raise ValueError with a message for users.

    The last part may omit its unit only if ``unit`` is seconds, as in ``1m30``.

    >>> parse_duration("500ms"), parse_duration("1h30m", "m"), parse_duration("1.001s", "ms")
    (0.5, 90.0, 1001.0)
    """
    parts = _PART.findall(text)
    is_well_formed = bool(parts) and not _PART.sub("", text)
    if not is_well_formed or (unit != "s" and text[-1].isdigit()):
        raise ValueError(
            f"expected a number of {UNIT_NAMES[unit]}, or a duration such as 500ms, 90s or 1h30m"
        )
    # With floats, 1.001s would not be a whole number of milliseconds.
    total_ms = sum(Decimal(number) * _MILLISECONDS[suffix or "s"] for number, suffix in parts)
    return float(total_ms / _MILLISECONDS[unit])


def duration_as_number(value: Any, unit: Unit = "s") -> Any:
    """Convert a duration with units, and return any other value for the caller to validate.

    >>> duration_as_number("5m"), duration_as_number(5), duration_as_number("soon")
    (300.0, 5, 'soon')
    """
    if isinstance(value, str) and value[-1:].isalpha():
        with suppress(ValueError):
            return parse_duration(value, unit)
    return value


def unit_of_option(name: str) -> Unit | None:
    """Return the unit of a built-in option, or None if it is not one of splitbrain's durations.

    A name with a dot belongs to a server or a plugin, which has its own syntax for durations.

    >>> unit_of_option("sim-delay-ms"), unit_of_option("op-timeout"), unit_of_option("shop.ttl-s")
    ('ms', 's', None)
    """
    if "." in name:
        return None
    if name in _OTHER_OPTIONS_IN_SECONDS:
        return "s"
    _, _, suffix = name.rpartition("-")
    return _OPTION_SUFFIXES.get(suffix)
