"""``kv`` for stores that compare versions, such as an ETag, a ``_rev`` or Consul's ``ModifyIndex``."""

from __future__ import annotations

from typing import Any, Final

from splitbrain.errors import Definite

OTHER_VERSION: Final = "other-version"
_TRIES: Final = 10


class Versioned:
    """Implements the vocabulary ``kv`` by the methods ``read`` and ``write`` of a blocking client.

    A version must never be reused.  If the store restarts the versions of a deleted key, let ``write``
    keep the key with a value that stands for none.
    """

    def read(self, key: str) -> tuple[Any, Any]:
        """The value, None if there is none, and its version."""
        raise NotImplementedError

    def write(self, key: str, value: Any, version: Any = None) -> None:
        """Set the value, or remove it if it is None.

        With a version only if the key still has that one; else ``Definite(OTHER_VERSION)``.
        """
        raise NotImplementedError

    def get(self, key: str) -> Any:
        return self.read(key)[0]

    def put(self, key: str, value: Any) -> None:
        self.write(key, value)

    def delete(self, key: str) -> None:
        self.write(key, None)

    def cas(self, key: str, old: Any, new: Any) -> None:
        """Another version may have the same value, so a version mismatch is retried."""
        for _ in range(_TRIES):
            value, version = self.read(key)
            if value != old:
                raise Definite("cas-mismatch", f"saw {value}", observed=value)
            try:
                return self.write(key, new, version)
            except Definite as refusal:
                if refusal.code != OTHER_VERSION:
                    raise
        raise Definite("contended", f"the version changed at each of {_TRIES} attempts")
