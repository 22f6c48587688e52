"""Validation of the arguments in requests to the agent."""

from __future__ import annotations

import ipaddress
import math
from collections.abc import Mapping
from typing import Any

_REQUIRED = object()


class Rejected(Exception):
    """The agent rejects a request. The message is sent as the error response."""


def _argument(arguments: Mapping[str, Any], name: str, default: Any) -> Any:
    value = arguments.get(name, default)
    if value is _REQUIRED:
        raise Rejected(f"{name} is missing")
    return value


def string(arguments: Mapping[str, Any], name: str) -> str:
    value = _argument(arguments, name, _REQUIRED)
    if not isinstance(value, str):
        raise Rejected(f"{name} must be a string, not {value!r}")
    return value


def number(
    arguments: Mapping[str, Any],
    name: str,
    default: Any = _REQUIRED,
    *,
    low: float = 0.0,
    high: float = math.inf,
) -> float:
    value = _argument(arguments, name, default)
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise Rejected(f"{name} must be a number, not {value!r}")
    if not low <= value <= high or math.isinf(value):
        raise Rejected(f"{name} must be in [{low:g}, {high:g}], not {value!r}")
    return float(value)


def integer(
    arguments: Mapping[str, Any], name: str, default: Any = _REQUIRED, *, low: int, high: int
) -> int:
    """Return an integer argument in the range [low, high]."""
    value = _argument(arguments, name, default)
    if isinstance(value, bool) or not isinstance(value, int):
        raise Rejected(f"{name} must be an integer, not {value!r}")
    if not low <= value <= high:
        raise Rejected(f"{name} must be in [{low}, {high}], not {value!r}")
    return value


def address(value: Any, name: str) -> str:
    """Validate and normalize an IPv4 address."""
    try:
        if not isinstance(value, str):
            raise ValueError
        return str(ipaddress.IPv4Address(value))
    except ValueError:
        raise Rejected(f"{name} must be an IPv4 address, not {value!r}") from None


def addresses(arguments: Mapping[str, Any], name: str) -> tuple[str, ...]:
    """Return a list argument of IPv4 addresses, sorted and without duplicates."""
    value = _argument(arguments, name, [])
    if not isinstance(value, list):
        raise Rejected(f"{name} must be a list of IPv4 addresses, not {value!r}")
    return tuple(sorted({address(item, name) for item in value}))


def servers(arguments: Mapping[str, Any], name: str) -> tuple[tuple[str, int], ...]:
    """Return a list argument of TCP servers, sorted and without duplicates."""
    value = _argument(arguments, name, [])
    if not isinstance(value, list) or any(
        not isinstance(v, list) or len(v) != 2 for v in value
    ):
        raise Rejected(f"{name} must be a list of [address, port] pairs, not {value!r}")
    pairs = {
        (address(ip, name), integer({name: port}, name, low=1, high=65_535))
        for ip, port in value
    }
    return tuple(sorted(pairs))


def json_object(
    arguments: Mapping[str, Any], name: str, default: Any = _REQUIRED
) -> Mapping[str, Any]:
    value = _argument(arguments, name, default)
    if not isinstance(value, dict):
        raise Rejected(f"{name} must be a JSON object, not {value!r}")
    return value
