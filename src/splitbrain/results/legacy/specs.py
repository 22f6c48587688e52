"""Upgrades the stored specs of tests."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from splitbrain.contracts.discovery import Table

CURRENT_NAMES: Final = "has_current_option_names"
"""The key that marks a file whose specs need no upgrade. A plugin may own an old name in them."""

RENAMED_OPTIONS: Final[Mapping[str, str]] = {
    "answered-share": "min-response-fraction",
    "moments": "trigger-points",
    "promise": "guarantee",
    "retry-tries": "retry-attempts",
    "tries": "attempts",
}
_OPTION_FIELDS: Final = ("options", "file_options")


class _OldSpec(msgspec.Struct):
    """``shadowed_options`` are the names of built-in options that a plugin used for its own."""

    workload: str
    system: str = "minitikv"
    load: tuple[str, ...] = ()
    options: Mapping[str, Any] = {}
    file_options: Mapping[str, Any] = {}
    shadowed_options: tuple[str, ...] = ()


class _Simulation(msgspec.Struct):
    simulator: int | None = None
    options: Mapping[str, Any] = {}


def simulator_of(fields: Mapping[str, Any]) -> int:
    """Return the version of the simulator that a ``spec.json`` records. It used to be an option."""
    stored = msgspec.convert(fields, _Simulation)
    return stored.simulator or msgspec.convert(stored.options.get("sim-version", 1), int)


def upgrade_spec(fields: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the fields of a spec that any version has stored, with the current option names."""
    if fields.get(CURRENT_NAMES):
        return fields
    spec = msgspec.convert(fields, _OldSpec)
    return {
        name: _upgrade_options(getattr(spec, name), spec) if name in _OPTION_FIELDS else value
        for name, value in fields.items()
    }


def _upgrade_options(options: Mapping[str, Any], spec: _OldSpec) -> dict[str, Any]:
    upgraded = {}
    for name, value in options.items():
        if name in RENAMED_OPTIONS:
            upgraded[name if _belongs_to_plugin(name, spec) else RENAMED_OPTIONS[name]] = value
        # Built-in code must not receive the value of a plugin's option with the same name.
        elif name != "sim-version" and name not in spec.shadowed_options:
            upgraded[name] = value
    return upgraded


def _belongs_to_plugin(name: str, spec: _OldSpec) -> bool:
    """A spec did not record that a plugin's workload or system had a bundled one's option."""
    if name in spec.shadowed_options:
        return True
    if spec.load and name == "tries":
        return spec.workload not in Table("WORKLOADS", "workloads")
    return bool(spec.load) and name == "retry-tries" and spec.system != "minitikv"
