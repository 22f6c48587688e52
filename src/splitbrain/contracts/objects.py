"""The ``objects`` vocabulary, which follows the S3 API."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Protocol

import msgspec

_REQUIRED_WRITES: Final = ("put_object", "upload_object", "copy_object")
OBJECT_WRITES: Final = (*_REQUIRED_WRITES, "upload_with_resends")
LISTING_METHODS: Final = ("put_object", "delete_object", "list_objects")
OBJECTS_METHODS: Final = (*_REQUIRED_WRITES, "get_object", "head_object", "delete_object")
"""The methods that the workloads ``listing`` and ``objects`` call."""


class StoredObject(msgspec.Struct, frozen=True, kw_only=True):
    """What an object store reports about one object.

    Attributes:
        etag: the opaque tag of this version, which conditions refer to.
        size: the length of the whole object in bytes, also after a read of a range.
        metadata: the user metadata that was written with the object. A listing omits it.
        body: the bytes that ``get_object`` received.
    """

    etag: str
    size: int
    metadata: Mapping[str, str] = {}
    body: bytes = b""


class ObjectPage(msgspec.Struct, frozen=True, kw_only=True):
    """One page of a listing, in the server's order and with any duplicates.

    Attributes:
        objects: pairs of a whole key and its object.
        prefixes: the common prefixes. Each starts with the listing's prefix, and ends with its
            delimiter.
        token: the token that requests the next page, or None if this is the last one.
        is_sorted: false if the store does not promise any order of the entries.
    """

    objects: Sequence[tuple[str, StoredObject]]
    prefixes: Sequence[str] = ()
    token: str | None = None
    is_sorted: bool = True


class Objects(Protocol):
    """One client's session with an object store.

    Each method raises ``Definite`` if the request certainly had no effect. Any other exception means
    that the outcome is unknown. These codes of ``Definite`` are results, and are checked:

    - ``precondition-failed``: ``if_match`` or ``if_absent`` did not hold.
    - ``not-modified``: the object has the ETag ``if_none_match``.
    - ``no-such-key``: a write with ``if_match`` found no object, or a copy found no source.
    - ``invalid-range``: the range starts after the object's last byte.
    - ``conflict``: the server rejected the request because of a concurrent one.
    - ``throttled``: the server rejected the request because of a rate limit.
    - ``incomplete-body``: the response ended before the length that it had announced.
    - ``unsupported``: the server does not implement the request or its condition.
    """

    async def put_object(
        self,
        key: str,
        body: bytes,
        metadata: Mapping[str, str],
        *,
        if_match: str | None = None,
        if_absent: bool = False,
    ) -> str:
        """Write an object, and return its ETag."""

    async def upload_object(
        self,
        key: str,
        parts: Sequence[bytes],
        metadata: Mapping[str, str],
        *,
        if_match: str | None = None,
        if_absent: bool = False,
    ) -> str:
        """Write an object with a multipart upload. The conditions apply to its completion."""

    async def copy_object(
        self, key: str, source: str, *, if_match: str | None = None, if_absent: bool = False
    ) -> str:
        """Copy ``source`` and its metadata to ``key``, to which the conditions apply."""

    async def get_object(
        self,
        key: str,
        *,
        if_match: str | None = None,
        if_none_match: str | None = None,
        byte_range: tuple[int, int] | None = None,
    ) -> StoredObject | None:
        """Read an object, or return None if it is absent. The range includes both of its ends."""

    async def head_object(
        self, key: str, *, if_match: str | None = None, if_none_match: str | None = None
    ) -> StoredObject | None:
        """Read an object without its body, or return None if it is absent."""

    async def delete_object(self, key: str, *, if_match: str | None = None) -> None:
        """Delete an object. Without a condition, this also succeeds if the object is absent."""

    async def list_objects(
        self,
        prefix: str,
        *,
        delimiter: str | None = None,
        start_after: str | None = None,
        page_size: int | None = None,
        token: str | None = None,
    ) -> ObjectPage:
        """Return one page of the keys that start with ``prefix``."""

    # The remaining methods are optional. A missing one counts as ``unsupported``.

    async def put_object_partly(
        self, key: str, body: bytes, metadata: Mapping[str, str]
    ) -> None:
        """Announce the whole body, send half of it, and disconnect."""

    async def upload_and_abort(
        self, key: str, parts: Sequence[bytes], metadata: Mapping[str, str]
    ) -> None:
        """Send the parts of a multipart upload, and abort it."""

    async def upload_with_resends(
        self, key: str, parts: Sequence[bytes], metadata: Mapping[str, str]
    ) -> str:
        """Upload an object like ``upload_object``, but first send a part with other bytes."""

    async def copy_onto_itself(self, key: str, metadata: Mapping[str, str]) -> None:
        """Copy an object to its own key, and replace its metadata."""

    async def get_object_tail(self, key: str, start: int) -> StoredObject | None:
        """Read ``body[start:]``. A negative start counts from the end."""

    async def delete_object_batch(self, prefix: str, names: Sequence[str]) -> None:
        """Delete ``prefix + name`` for each name, in one request that need not be atomic."""
