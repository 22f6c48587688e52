"""Validates the methods and results of a plugin's session."""

from __future__ import annotations

from typing import TypeVar

from splitbrain.checkers.object_store.requests import UNSUPPORTED
from splitbrain.errors import Definite, HarnessError

T = TypeVar("T")


def returned(method: str, result: object, kind: type[T]) -> T:
    """Return the result of a session's method, or raise HarnessError if it has another type."""
    if not isinstance(result, kind):
        raise HarnessError(
            f"the client's {method} returned {type(result).__name__} where {kind.__name__} is "
            "required. See docs/reference/object-stores.md"
        )
    return result


def require_method(session: object, method: str) -> None:
    """Fail the request as unsupported if the session does not have an optional method."""
    if not hasattr(session, method):
        raise Definite(UNSUPPORTED, f"the client has no method {method}")
