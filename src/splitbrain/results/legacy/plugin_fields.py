"""Removes a plugin's fields from a stored result, if 0.3.0 has added fields of the same name.

Earlier releases stored the fields of a plugin's subclass of ``Result``, ``Anomaly``, ``Step`` or
``Observation`` whatever their names.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from splitbrain.checkers.verdict import Anomaly, Observation, Result, Step

_ADDED: Final[Mapping[type[msgspec.Struct], tuple[str, ...]]] = {
    Result: ("statement",),
    Observation: ("predicate", "extent", "statement"),
    Step: ("process_phrase", "has_via", "stated_outcome"),
    Anomaly: (
        "key_noun",
        "kind_title",
        "kind_description",
        "cycle_name",
        "forbidden_by",
        "detail_lines",
        "hint_lines",
        "crash_signature",
    ),
}
_NESTED: Final[Mapping[str, type[msgspec.Struct]]] = {
    "checkers": Result,
    "observations": Observation,
    "anomalies": Anomaly,
    "steps": Step,
}


def remove_plugin_fields(stored: Any, base: type[msgspec.Struct] = Result) -> None:
    """Remove a plugin's fields from decoded JSON, in which only their types reveal them."""
    if not isinstance(stored, dict):
        return
    for field in msgspec.structs.fields(base):
        value = stored.get(field.name)
        if field.name in _NESTED and isinstance(value, dict | list):
            for part in value.values() if isinstance(value, dict) else value:
                remove_plugin_fields(part, _NESTED[field.name])
        elif field.name in _ADDED[base]:
            try:
                msgspec.convert(value, field.type)
            except msgspec.ValidationError:
                stored.pop(field.name, None)
