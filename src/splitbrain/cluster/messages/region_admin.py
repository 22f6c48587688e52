"""Requests about regions: split one, and destroy a range of keys on one store."""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from splitbrain.cluster.messages.region import HERE, Context, Region, RegionError


class SplitRegion(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Split the region of the context at these user keys; the store encodes them.

    ``raw``: they are keys of a raw cluster.
    """

    keys: tuple[bytes, ...]
    raw: bool = False
    context: Context = HERE


class SplitRegionReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """What is now where the region was, from left to right."""

    regions: tuple[Region, ...] = ()
    error: RegionError | None = None


class UnsafeDestroyRange(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Delete [start, end) on this store, in all its regions, without the Raft log.

    The bounds are user keys; an empty one is unbounded.  Other replicas differ from this one until they
    get the same request.
    """

    start: bytes = b""
    end: bytes = b""
    context: Context = HERE


class UnsafeDestroyRangeReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The range is deleted on this store, unless there is an error."""

    error: RegionError | None = None


RegionalRequest: TypeAlias = SplitRegion | UnsafeDestroyRange
RegionalAnswer: TypeAlias = SplitRegionReply | UnsafeDestroyRangeReply
