"""Values are stored as JSON."""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.env.nesting import decode_json
from splitbrain.errors import Undecodable


def encoded(value: Any) -> bytes:
    """Equal values give equal bytes, so that the database can compare them.

    >>> encoded({"b": 1, "a": [2]}) == encoded({"a": [2], "b": 1})
    True
    """
    return msgspec.json.encode(value, order="deterministic")


def decoded(data: Any, key: str) -> Any:
    """The value that was read for a key; None if the key is absent.

    Raises:
        Undecodable: it is not a value that the test can have written.
    """
    try:
        return None if data is None else decode_json(data)
    except msgspec.DecodeError:
        raise Undecodable(data, key=key) from None
