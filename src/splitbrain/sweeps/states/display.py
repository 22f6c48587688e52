"""Writes the application's values for a verdict, and hides those that may be private.

Reports are uploaded and shared, so they show only what cannot identify a person or grant access.
This decides what is shown, and never what is compared.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from typing import Final

from splitbrain.results.text import plural, shorten_middle
from splitbrain.substrates.proxy.protocols.signatures import mask_path
from splitbrain.sweeps.states.values import MISSING, FieldPath, Opaque, Tree

ABSENT: Final = "-"
_VALUE_LENGTH_MAX: Final = 60
_SHORT_NUMBER: Final = re.compile(r"-?\d{1,7}(?:\.\d{1,4})?")
_IDENTIFIER: Final = re.compile(r"[A-Za-z]{1,16}(?:[_-][A-Za-z]{1,16})?")
_SENSITIVE: Final = re.compile(
    r"pass|secret|token|credential|(?:api|access|private|session).?key|salt|hash|name|mail|phone"
    r"|login|auth(?!or)|(?<!status_)code|address|street|zip|postal|birth|card|iban|salary|(?<![a-z])(?:pwd?|pin|otp|cv[cv]|ssn)(?![a-z])",
    re.IGNORECASE,
)
_ENUMERATION: Final = re.compile(r"(?:state|status|type|kind)$", re.IGNORECASE)


def field_name(path: FieldPath) -> str:
    """Name a field. The keys within a value are masked like the parts of a path.

    >>> field_name(("body", "users", "ann@example.com", 0)), field_name(("", "cents"))
    ('body.users.?.0', 'cents')
    """
    column, *steps = path or ("",)
    parts = [str(step) if isinstance(step, int) else mask_path(step) for step in steps]
    return ".".join(filter(None, [str(column), *parts]))


def is_public(value: Tree, label: str) -> bool:
    """Whether a value is a short number or an identifier, in a place that suggests no secret.

    >>> [is_public(value, "status") for value in (25000, "open", "Open", "a@b.org", "k3Tq")]
    [True, True, True, False, False]
    >>> is_public("Ann", "owner"), is_public("hunter", "password")
    (False, False)
    """
    if value is None or value == "":
        return True
    if not isinstance(value, str | int | float) or _SENSITIVE.search(label):
        return False
    text = str(value)
    if label.split()[-1:] == ["key"] and ":" in text:  # the name of a key in Redis
        return all(is_public(part, "") for part in text.split(":"))
    if _SHORT_NUMBER.fullmatch(text):
        return True
    is_name = not (text.islower() or text.isupper() or _ENUMERATION.search(label))
    lowered = text.lower()
    return bool(_IDENTIFIER.fullmatch(text)) and not is_name and mask_path(lowered) == lowered


def value_text(value: Tree, label: str, *, shows_all: bool = False) -> str:
    """Write a value, or only its kind and size.

    >>> value_text("open", "status"), value_text("Ann Lee", "owner"), value_text([1, 2], "items")
    ('"open"', '<7 characters>', '<2 items>')
    """
    if isinstance(value, Opaque):
        return ABSENT if value == MISSING else f"<{value.kind}>"
    if shows_all or is_public(value, label):
        text = json.dumps(value, ensure_ascii=False, default=lambda each: f"<{each.kind}>")
        return shorten_middle(text, _VALUE_LENGTH_MAX)
    if isinstance(value, str):
        return f"<{plural(len(value), 'character')}>"
    if isinstance(value, list | dict):
        return f"<{plural(len(value), 'item' if isinstance(value, list) else 'field')}>"
    return "<number>"


def is_hidden(texts: Iterable[str]) -> bool:
    """Whether ``shows_all`` would reveal one of these results of ``value_text``."""
    return any(re.fullmatch(r"<(?:number|[\d,]+ \w+)>", text) for text in texts)
