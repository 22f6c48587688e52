"""Requests and responses of the raw (non-transactional) key-value API."""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from splitbrain.cluster.messages.region import HERE, Context, RegionError


class RawGet(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Read one key, linearizably."""

    key: bytes
    context: Context = HERE


class RawGetReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """``value`` is None if the key is absent."""

    value: bytes | None = None
    error: RegionError | None = None


class RawPut(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Set one key."""

    key: bytes
    value: bytes
    context: Context = HERE


class RawPutReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to RawPut."""

    error: RegionError | None = None


class RawDelete(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Delete one key, if it exists."""

    key: bytes
    context: Context = HERE


class RawDeleteReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to RawDelete."""

    error: RegionError | None = None


class RawCas(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Set the key to ``value`` (None: delete it) if its value is ``previous`` (None: absent)."""

    key: bytes
    previous: bytes | None
    value: bytes | None
    context: Context = HERE


class RawCasReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """``previous`` is the key's value at the time of the comparison."""

    succeed: bool = False
    previous: bytes | None = None
    error: RegionError | None = None


class RawScan(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Read up to ``limit`` keys in [start, end) in ascending order. An empty ``end`` is unbounded.

    The scan is atomic, because it reads the state machine of a single region.

    With ``reverse``, the scan runs in descending order from ``start`` (exclusive) down to ``end``
    (inclusive), as in TiKV. An empty ``start`` then matches no keys. With ``key_only``, all
    returned values are empty.
    """

    start: bytes
    end: bytes = b""
    limit: int = 256
    context: Context = HERE
    reverse: bool = False
    key_only: bool = False


class RawScanReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The scanned key-value pairs."""

    pairs: tuple[tuple[bytes, bytes], ...] = ()
    error: RegionError | None = None


# -- several keys of one region ------------------------------------------------------------------


class RawBatchGet(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Read several keys of one region atomically."""

    keys: tuple[bytes, ...]
    context: Context = HERE


class RawBatchGetReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The key-value pairs of the keys that exist, in request order."""

    pairs: tuple[tuple[bytes, bytes], ...] = ()
    error: RegionError | None = None


class RawBatchPut(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Set several keys of one region atomically. If a key is repeated, its last value is used."""

    pairs: tuple[tuple[bytes, bytes], ...]
    context: Context = HERE


class RawBatchPutReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to RawBatchPut."""

    error: RegionError | None = None


class RawBatchDelete(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Delete several keys of one region atomically."""

    keys: tuple[bytes, ...]
    context: Context = HERE


class RawBatchDeleteReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to RawBatchDelete."""

    error: RegionError | None = None


class RawDeleteRange(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Delete all keys in [start, end). The range must lie within one region."""

    start: bytes
    end: bytes
    context: Context = HERE


class RawDeleteRangeReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to RawDeleteRange."""

    error: RegionError | None = None


class RawBatchScan(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Scan several ranges of one region, reading up to ``each_limit`` keys from each."""

    ranges: tuple[tuple[bytes, bytes], ...]
    each_limit: int = 256
    context: Context = HERE
    reverse: bool = False
    key_only: bool = False


class RawBatchScanReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The key-value pairs of all ranges, concatenated in request order."""

    pairs: tuple[tuple[bytes, bytes], ...] = ()
    error: RegionError | None = None


RawRequest: TypeAlias = RawGet | RawPut | RawDelete | RawCas | RawScan
RawResponse: TypeAlias = RawGetReply | RawPutReply | RawDeleteReply | RawCasReply | RawScanReply

RawBatchRequest: TypeAlias = (
    RawBatchGet | RawBatchPut | RawBatchDelete | RawDeleteRange | RawBatchScan
)
RawBatchResponse: TypeAlias = (
    RawBatchGetReply
    | RawBatchPutReply
    | RawBatchDeleteReply
    | RawDeleteRangeReply
    | RawBatchScanReply
)
