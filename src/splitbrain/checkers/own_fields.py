"""Keeps a plugin's own fields apart from the fields of the same name that 0.3.0 added.

A plugin may subclass ``Result``, ``Anomaly``, ``Step`` or ``Observation``.  Its fields stay in its
objects and in the stored result, but splitbrain does not interpret them.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any, Final, TypeVar

import msgspec

from splitbrain.checkers.verdict import Anomaly, Observation, Result, Step

S = TypeVar("S", bound=msgspec.Struct)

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


def own_names(record: S, base: type[S]) -> set[str]:
    """Return the added fields of ``base`` that the class of ``record`` defines itself."""
    names: set[str] = set()
    for each in type(record).__mro__:
        if each not in base.__mro__:
            names.update(vars(each), inspect.get_annotations(each))
    return names.intersection(_ADDED[base])


def without_own_fields(record: S, base: type[S]) -> S:
    """Return the record as splitbrain reads it, with defaults in place of a plugin's fields."""
    if type(record) is base or not (own := own_names(record, base)):
        return record
    names = (name for name in base.__struct_fields__ if name not in own)
    return base(**{name: getattr(record, name) for name in names})


def standard_anomaly(anomaly: Anomaly) -> Anomaly:
    """Apply ``without_own_fields`` to an anomaly and its steps."""
    anomaly = without_own_fields(anomaly, Anomaly)
    if all(type(step) is Step for step in anomaly.steps):
        return anomaly
    steps = tuple(without_own_fields(step, Step) for step in anomaly.steps)
    return msgspec.structs.replace(anomaly, steps=steps)


def remove_own_fields(stored: Any, base: type[msgspec.Struct] = Result) -> None:
    """Remove a plugin's fields from decoded JSON, in which only their types reveal them."""
    if not isinstance(stored, dict):
        return
    for field in msgspec.structs.fields(base):
        value = stored.get(field.name)
        if field.name in _NESTED and isinstance(value, dict | list):
            for part in value.values() if isinstance(value, dict) else value:
                remove_own_fields(part, _NESTED[field.name])
        elif field.name in _ADDED[base]:
            try:
                msgspec.convert(value, field.type)
            except msgspec.ValidationError:
                stored.pop(field.name, None)
