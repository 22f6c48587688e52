"""Turns the ``FaultWording`` of a fault into a sentence or a count."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from splitbrain.contracts.fault_wording import FaultWording, bundled_wordings
from splitbrain.results.text import and_list, key_text, plural, span, visible

_FIELD: Final = re.compile(r"\{([\w-]+)\}")
_UNKNOWN_NODES: Final = {"nodes": "one or more nodes", "was": "were"}
"""The history has no targets for a fault whose start never completed."""


def plain_wording(fault: str) -> FaultWording:
    """Return the wording of a fault that declares none."""
    name = fault.replace("{", "(").replace("}", ")")
    sentence = f"the {name} fault was injected"
    return FaultWording(f"{name} fault", (sentence + " on {nodes}", sentence))


def wording_by_name(fault: str) -> FaultWording:
    """Return the wording of a bundled fault or group of faults, or else a plain one."""
    return bundled_wordings().get(fault) or plain_wording(fault)


def fault_count(wording: FaultWording, number: int) -> str:
    """Count the injections of a fault.

    >>> fault_count(wording_by_name("power"), 2), fault_count(wording_by_name("mine"), 1)
    ('2 power losses', '1 mine fault')
    """
    return visible(plural(number, wording.noun, wording.plural))


def fault_sentence(
    wording: FaultWording, targets: Sequence[str], parameters: Mapping[str, Any]
) -> str | None:
    """Return the first sentence of a wording whose fields are all known, or None.

    >>> fault_sentence(wording_by_name("rate"), ["n2"], {"rate_kbps": 64})
    "n2's bandwidth was limited"
    """
    fields = _fields(targets, parameters)
    for values in (fields, _UNKNOWN_NODES | fields):
        for sentence in wording.sentences:
            if all(name in values for name in _FIELD.findall(sentence)):
                return visible(_filled(sentence, values))
    return None


def _filled(sentence: str, values: Mapping[str, str]) -> str:
    return _FIELD.sub(lambda match: values[match[1]], sentence)


def _fields(targets: Sequence[str], parameters: Mapping[str, Any]) -> dict[str, str]:
    """Bundled faults also use ``calls`` (between two services) and ``jump`` (of a clock)."""
    fields = {
        name: _parameter_text(name, value)
        for name, value in parameters.items()
        if value not in (None, "", [])
    }
    fields["route"] = _route(targets, parameters)
    if targets:
        fields["nodes"] = and_list(targets)
        fields["was"] = "was" if len(targets) == 1 else "were"
    if len(targets) == 1:
        fields["node"] = targets[0]
    if any("/" in target for target in targets):
        fields["calls"] = "from " + and_list(targets).replace("/", " to ")
    delta_ms = parameters.get("delta_ms")
    if isinstance(delta_ms, int | float):
        direction = "forward" if delta_ms > 0 else "backward"
        fields["jump"] = f"{direction} by {span(abs(delta_ms) * 1e6)}"
    return fields


def _parameter_text(name: object, value: object) -> str:
    if str(name).endswith("_ms") and isinstance(value, int | float):
        return span(value * 1e6)
    if isinstance(value, list | tuple):
        return and_list([key_text(item) for item in value])
    return key_text(value)


def _route(targets: Sequence[str], parameters: Mapping[str, Any]) -> str:
    if not targets:
        return "between nodes"
    direction = parameters.get("direction")
    if direction not in ("from", "to"):
        direction = "to and from"
    return f"{direction} {and_list(targets)}"
