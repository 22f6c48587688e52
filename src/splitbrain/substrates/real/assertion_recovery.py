"""Recovers the fields of an assertion from a record that is not valid JSON.

Only the details come from the program's data, so they are the only part that can be damaged. The
other fields are therefore read from the outside inward: from the start of the record up to the
details, and from its end back to the last field that is still missing. The SDKs put the details
first (Go), last (Java, Python) or directly after the condition (C++, Rust).
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

REQUIRED: Final = frozenset(("message", "assert_type", "hit", "must_hit", "condition"))
START: Final = re.compile(r'\{\s*"antithesis_assert"\s*:\s*\{')
END: Final = re.compile(r"\}\s*\}\s*\Z")

_KEY: Final = re.compile(r'\s*,?\s*"(\w+)"\s*:\s*')
_OUTER_KEY: Final = re.compile(rf',\s*(?="(?:{"|".join(sorted(REQUIRED))}|location)"\s*:)')
_DISPLAY_TYPE: Final = re.compile(r',\s*"display_type"\s*:\s*"\w+"\Z')
_SUFFIXES_MAX: Final = 16
_DECODER: Final = json.JSONDecoder(strict=False)
_EMPTY_DETAILS: Final = ("{}", "null")
_DISPLAY_TYPES: Final = {
    "Always": ("always", True),
    "AlwaysOrUnreachable": ("always", False),
    "Sometimes": ("sometimes", True),
    "Reachable": ("reachability", True),
    "Unreachable": ("reachability", False),
}


class RawDetails(str):
    """Details that could not be decoded, as the program has written them."""

    __slots__ = ()


def whole_record(text: str) -> dict[str, Any] | None:
    """Return the fields of a record, or None unless it has its end and all required fields."""
    if not END.search(text):
        return None
    fields, rest = _leading_fields(text, stop_at_details=True)
    details = END.sub("", rest)
    if not fields.keys() >= REQUIRED:
        for match in reversed(list(_OUTER_KEY.finditer(rest))[-_SUFFIXES_MAX:]):
            try:
                suffix, _ = _DECODER.raw_decode("{" + rest[match.end() :])
            except (ValueError, RecursionError):
                continue
            if fields.keys() | suffix.keys() >= REQUIRED:
                fields, details = {**suffix, **fields}, rest[: match.start()]
                break
        else:
            return None
    return {**fields, "details": RawDetails(_DISPLAY_TYPE.sub("", details))}


def partial_record(text: str) -> dict[str, Any] | None:
    """Return the fields of a record that was cut off, or None unless they prove an evaluation.

    A declaration also has a false condition, but it never has details. Other missing fields get the
    values with which the assertion has not failed.
    """
    fields, rest = _leading_fields(text)
    has_details = bool(fields.get("details"))
    if rest and "details" not in fields:
        details = "".join(rest.split())
        has_details = not any(empty.startswith(details) for empty in _EMPTY_DETAILS)
        fields["details"] = RawDetails(rest.strip())
    if not fields.get("hit", has_details):
        return None
    kind, must_hit = _DISPLAY_TYPES.get(str(fields.get("display_type")), ("sometimes", True))
    name = fields.get("id", "unnamed assertion")
    defaults = {"message": name, "assert_type": kind, "must_hit": must_hit, "condition": True}
    return {**defaults, "hit": True, **fields}


def _leading_fields(text: str, *, stop_at_details: bool = False) -> tuple[dict[str, Any], str]:
    """Decode fields up to the first damaged one. If that is the details, also return the rest."""
    fields: dict[str, Any] = {}
    start = START.match(text)
    position = start.end() if start else len(text)
    while key := _KEY.match(text, position):
        is_details = key[1] == "details"
        if is_details and stop_at_details:
            return fields, text[key.end() :]
        try:
            value, position = _DECODER.raw_decode(text, key.end())
        except (ValueError, RecursionError):
            return fields, text[key.end() :] if is_details else ""
        fields.setdefault(key[1], value)
    return fields, ""
