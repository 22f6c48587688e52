"""Encodes results as JSON without secrets, even if they quote text that UTF-8 cannot represent."""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.masking import mask
from splitbrain.results.text import visible


def encode_json(value: Any) -> bytes:
    """An unpaired surrogate, as in a file name or another program's error, becomes a symbol."""
    try:
        content = msgspec.json.encode(value)
        if mask(content) is content:
            return content
    except UnicodeEncodeError:
        value = _made_visible(msgspec.to_builtins(value))
    return msgspec.json.encode(mask(value, restorable=True))


def _made_visible(value: Any) -> Any:
    """Apply ``visible`` to all strings in a nested value."""
    if isinstance(value, str):
        return visible(value)
    if isinstance(value, dict):
        return {_made_visible(key): _made_visible(inner) for key, inner in value.items()}
    if isinstance(value, list | tuple):
        return [_made_visible(inner) for inner in value]
    return value
