"""Upgrades the stored specs of tests."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

_OPTION_FIELDS: Final = ("options", "file_options")


class _Simulation(msgspec.Struct):
    simulator: int | None = None
    options: Mapping[str, Any] = {}


def simulator_of(fields: Mapping[str, Any]) -> int:
    """Return the version of the simulator that a ``spec.json`` records. It used to be an option."""
    stored = msgspec.convert(fields, _Simulation)
    return stored.simulator or msgspec.convert(stored.options.get("sim-version", 1), int)


def upgrade_spec(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a spec that any version has stored, without ``sim-version``."""
    upgraded = dict(fields)
    for field in fields.keys() & _OPTION_FIELDS:
        options = msgspec.convert(fields[field], dict[str, Any])
        upgraded[field] = {key: value for key, value in options.items() if key != "sim-version"}
    return upgraded
