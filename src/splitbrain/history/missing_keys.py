"""Finds an operation without a key in a history whose other operations have one.

A model would check such an operation against a separate object. A read would then miss every
write, and a write would be hidden from every read.
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from typing import Any, Final

from splitbrain.history.contradictions import Contradiction
from splitbrain.history.field_map import FieldMap
from splitbrain.history.functions import READS, WITH_ARGUMENT, WITHOUT_VALUE
from splitbrain.history.op import Op

_NO_KEY: Final = (None, "")
_ON_ONE_KEY: Final = (READS | WITH_ARGUMENT | WITHOUT_VALUE) - {"txn", "crash"}
"""Any other function needs a key only if it has one elsewhere. It may concern the whole store."""


class MissingKeys:
    """Follows the invocations of a history, which may arrive in blocks."""

    def __init__(self, fields: FieldMap) -> None:
        self._has_parts = any("+" in text for text in fields.sources.get("key", ()))
        self._keyed: set[str] = set()
        self._first_keyless: dict[str, Op] = {}

    def add(self, invocations: Sequence[Op], functions: Set[str]) -> None:
        """Add the next invocations, which have these functions.

        Raises:
            Contradiction: an operation has no key, although it needs one.
        """
        if self._has_parts:
            keyless = [op for op in invocations if op.key in _NO_KEY or _lacks_part(op.key)]
        else:
            keyless = [op for op in invocations if op.key in _NO_KEY]
        if not keyless:
            self._keyed |= functions
        elif len(keyless) < len(invocations):
            indexes = {op.index for op in keyless}
            self._keyed |= {op.f for op in invocations if op.index not in indexes}
        for op in keyless:
            if op.f not in self._first_keyless:
                self._first_keyless[op.f] = op
        for f, op in self._first_keyless.items():
            if f in self._keyed or (self._keyed and f in _ON_ONE_KEY):
                problem = "no key" if op.key is None else "an empty key"
                if isinstance(op.key, list):
                    problem = "null in a part of its key"
                raise Contradiction(
                    op,
                    f"this {f} has {problem}, although other operations have a key. Record the "
                    "key of every operation, even if it is 0",
                )


def _lacks_part(key: Any) -> bool:
    return isinstance(key, list) and None in key
