"""The settings of a sweep, which are arguments of the pytest marker and flags of the command."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from typing import Any, Final, Literal

import msgspec

from splitbrain.contracts.durations import Unit, duration_as_number
from splitbrain.errors import RequestError, UnknownName
from splitbrain.nemesis.triggers.call_patterns import split_call
from splitbrain.results.sweeps import DEPTHS, Depth
from splitbrain.sweeps.calls import DEFAULT_FAULTS, FAULT_SIDES

PERIOD_S: Final = 5.0
"""The time in which an application is expected to react, unless ``recovery_s`` is set."""
PATIENCE: Final = 4
"""A reaction that is overdue gets this many periods."""
ENDLESS: Final = 12
"""Writes that recur for this many periods are assumed to be heartbeats."""
AUTO: Final = "auto"
READY_S: Final = 60.0
"""The default of ``ready_s``."""
LONG_START: Final = 10
"""A start that involves work, such as a migration, may take this many times ``ready_s``."""
MORE_TIME: Final = "If it is only slow, raise the sweep's setting ready_s (--ready-s)"
BLIND_CHECK, LEADS, DOUBLE = FAIL_ON = ("blind-check", "leads", "double")
"""The values of the setting ``fail_on``. A double submission can also fail a test without it."""
_JOBS_MAX: Final = 256
_LOCK_PERIODS: Final = 7
_PERIOD_MAX_S: Final = 30.0
_STALL_S: Final = 3.0
_DURATION_UNITS: Final[Mapping[str, Unit]] = {
    "minutes": "m",
    "recovery_s": "s",
    "quiet_s": "s",
    "stall_s": "s",
    "ready_s": "s",
}


class SweepSettings(msgspec.Struct, frozen=True, kw_only=True):
    """See docs/reference/sweeps.md.

    Attributes:
        named_faults: those that were chosen by name, instead of through ``all``. It is no setting.
    """

    faults: tuple[str, ...] = DEFAULT_FAULTS
    named_faults: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    depth: Depth = "full"
    jobs: int | Literal["auto"] = 1
    minutes: float = 60.0
    recovery_s: float | None = None
    quiet_s: float = 1.5
    stall_s: float | None = None
    ready_s: float | None = None
    preemptions: int = 2
    max_faults: int = 2
    occurrences: int = 5
    startup: bool = True
    preload: bool = True
    controls: bool = True
    compare: bool = True
    double: bool = True
    dismiss: tuple[str, ...] = ()
    show_values: bool = False
    fail_on: tuple[str, ...] = ()

    @classmethod
    def of(cls, given: Mapping[str, Any]) -> SweepSettings:
        """Validate the user's values, or raise RequestError.

        >>> SweepSettings.of({"faults": "kill, pause"}).faults
        ('kill', 'pause')
        >>> set(SweepSettings.of({"faults": "all,power"}).faults) - set(SweepSettings().faults)
        {'power'}
        """
        if "nemesis" in given and "faults" in given:
            raise RequestError(
                "'faults' is another name for 'nemesis', and both were given; remove 'faults'"
            )
        known_names = ["nemesis", *cls.__struct_fields__]
        known_names.remove("named_faults")
        values: dict[str, Any] = {}
        for name, value in given.items():
            if name not in known_names:
                raise UnknownName("setting of a sweep", name, known_names)
            if name in ("nemesis", "faults"):
                values["faults"], values["named_faults"] = _faults(name, value)
            elif name in _DURATION_UNITS:
                values[name] = _duration(name, value)
            elif name == "exclude":
                values[name] = _patterns(value)
            elif name == "dismiss":
                values[name] = _texts(name, value)
            elif name == "fail_on":
                values[name] = _fail_on(value)
            elif name == "jobs":
                values[name] = _jobs(value)
            elif expected := _expectation(name, value):
                raise RequestError(f"invalid value {value!r} for {name}: expected {expected}")
            else:
                values[name] = value
        settings = cls(**values)
        settings._reject_conflicts()
        return settings

    @property
    def period_s(self) -> float:
        """The unit of the waits that take real time."""
        return min(self.recovery_s or PERIOD_S, _PERIOD_MAX_S)

    @property
    def short_stall_s(self) -> float:
        """The duration of a stall that is not extended."""
        return self.stall_s or _STALL_S

    @property
    def longest_lock_s(self) -> float:
        """The limit of ``sqlite-busy``. It exceeds the common busy timeouts of up to 30 s."""
        return _LOCK_PERIODS * max(self.recovery_s or 0, PERIOD_S)

    def _reject_conflicts(self) -> None:
        if BLIND_CHECK in self.fail_on and not self.controls:
            raise RequestError(
                f"fail_on has {BLIND_CHECK}, which requires the setting controls"
            )
        if DOUBLE in self.fail_on and not self.double:
            raise RequestError(f"fail_on has {DOUBLE}, which requires the setting double")
        if not self.compare and (self.dismiss or LEADS in self.fail_on):
            raise RequestError(
                f"dismiss and fail_on={LEADS} require the setting compare, which is off"
            )
        if self.show_values and not self.compare:
            raise RequestError("show_values requires the setting compare, which is off")


def _duration(name: str, value: object) -> float:
    number = duration_as_number(value, _DURATION_UNITS[name])
    is_number = isinstance(number, int | float) and not isinstance(number, bool)
    if not is_number or not 0 < number < math.inf:
        raise RequestError(
            f"invalid value {value!r} for {name}: expected a number greater than 0, or a "
            "duration such as '90s'"
        )
    return float(number)


def _faults(setting: str, value: object) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return all chosen faults, and those that are named."""
    if isinstance(value, str):
        value = [] if value == "none" else [name.strip() for name in value.split(",")]
    if not isinstance(value, list | tuple | set | frozenset):
        raise RequestError(f"invalid value {value!r} for {setting}: expected a list of names")
    named = tuple(name for name in value if name != "all")
    for name in named:
        if name not in FAULT_SIDES:
            raise UnknownName("fault of a sweep", str(name), FAULT_SIDES)
    chosen = (*DEFAULT_FAULTS, *named) if "all" in value else named
    return tuple(name for name in FAULT_SIDES if name in chosen), named


def _texts(setting: str, value: object) -> tuple[str, ...]:
    texts = [value] if isinstance(value, str) else value
    if isinstance(texts, list | tuple):
        names = tuple(text.strip() if isinstance(text, str) else "" for text in texts)
        if all(names):
            return names
    raise RequestError(f"invalid value {value!r} for {setting}: expected a list of names")


def _fail_on(value: object) -> tuple[str, ...]:
    names = [name.strip() for text in _texts("fail_on", value) for name in text.split(",")]
    for name in names:
        if name not in FAIL_ON:
            raise UnknownName("value of fail_on", name, FAIL_ON)
    return tuple(names)


def _jobs(value: object) -> int | str:
    if isinstance(value, str) and value.isascii() and value.isdecimal():
        value = int(value)
    if value == AUTO:
        return AUTO
    if type(value) is not int or not 1 <= value <= _JOBS_MAX:
        raise RequestError(
            f"invalid value {value!r} for jobs: expected auto, or an integer from 1 to {_JOBS_MAX}"
        )
    return value


def _patterns(value: object) -> tuple[str, ...]:
    patterns = [value] if isinstance(value, str) else value
    if not isinstance(patterns, list | tuple):
        raise RequestError(f"invalid value {value!r} for exclude: expected a list of patterns")
    for pattern in patterns:
        if not _is_pattern(pattern):
            raise RequestError(
                f"invalid pattern {pattern!r} for exclude: expected a link, a signature or both, "
                "such as 'web->metrics' or 'web->db INSERT audit*'"
            )
    return tuple(re.sub(r"^(\S+) -> ", r"\1->", pattern.strip()) for pattern in patterns)


def _is_pattern(value: object) -> bool:
    """A call is excluded before its reply arrives, so a pattern cannot name an outcome."""
    if not isinstance(value, str) or not value.strip():
        return False
    *_, outcome = split_call(value)
    return not outcome


def _expectation(name: str, value: object) -> str:
    """Return what the value should have been, or "" if it is valid."""
    if name == "depth":
        return "" if value in DEPTHS else "writes, calls or full"
    if isinstance(getattr(SweepSettings(), name), bool):
        return "" if isinstance(value, bool) else "True or False"
    is_count = type(value) is int and value >= 1
    return "" if is_count else "an integer of at least 1"
