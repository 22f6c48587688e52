"""The ``watch`` vocabulary: a key-value store with a change feed.

A *revision* is an integer that orders the changes of a store. Revisions need not be consecutive,
and one key changes at most once in a revision.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Any, Protocol

import msgspec

from splitbrain.errors import NOT_REPORTED, Definite


class WatchStart(msgspec.Struct, frozen=True, kw_only=True):
    """Where a watch begins. At most one attribute is set. If neither is, the watch begins now.

    Attributes:
        revision: deliver every event with this revision or a higher one. The revision is at most
            one higher than a revision that the system has reported, possibly on another node.
        token: continue directly after the ``WatchBatch`` that had this token.
    """

    revision: int | None = None
    token: str | None = None


class WatchEvent(msgspec.Struct, frozen=True):
    """One change of one key, as a watch delivers it.

    Attributes:
        revision: the revision of the change.
        key: the complete key, including the prefix.
        value: the value that was written, or None if the key was deleted.
        previous: the value before the change, or None if the key was absent. Omit it if the system
            does not report it.
    """

    revision: int
    key: str
    value: Any
    previous: Any = NOT_REPORTED


class WatchBatch(msgspec.Struct, frozen=True):
    """One response of a watch. All attributes are optional.

    Attributes:
        events: the events, in the order in which the system delivered them.
        progress: the system's claim that this watch has now delivered every event up to and
            including this revision. If more events with revision ``r`` may follow, pass ``r - 1``.
        token: an opaque position from which a watch can continue after this batch. If the system
            has resume tokens, every batch that has events needs one. Without tokens, watches are
            resumed by revision.
    """

    events: Sequence[WatchEvent] = ()
    progress: int | None = None
    token: str | None = None


class Compacted(Definite):
    """Raised by a watch if the system has discarded events that the watch has yet to deliver.

    Args:
        oldest: the oldest revision at which a watch can still begin, if the system reports it.
    """

    def __init__(self, detail: str = "", *, oldest: int | None = None) -> None:
        super().__init__("compacted", detail)
        self.oldest = oldest


class Watches(Protocol):
    """The ``watch`` vocabulary: ``put`` and ``delete`` as in ``Kv``, and the method ``watch``.

    A session is used either for writes or for watches, and has at most one watch open at a time.
    Every write of the workload changes its keys: values are unique, and only existing keys are
    deleted. A write may call ``report_revision`` with the revision of its events, which lets the
    checker decide more cases.

    The system's ``consistency`` names the guarantee of the feed. Each one includes those before it:

    - ``ordered`` (the default): a watch delivers every change once, in revision order. Successive
      writes to one key have increasing revisions. Unrelated writes may share a revision.
    - ``linearizable``: every write has its own revision, which is higher than that of every write
      that was acknowledged before it began.
    - ``atomic``: the events of one revision arrive in one batch.
    """

    # An optional ``async def write_many(prefix, changes)`` changes several keys atomically, at one
    # revision. For each name and value in the mapping ``changes``, it sets the key ``prefix + name``
    # to the value, or deletes the key if the value is None.

    async def put(self, key: str, value: Any) -> None:
        """Set the value."""

    async def delete(self, key: str) -> None:
        """Remove the key."""

    def watch(self, prefix: str, start: WatchStart) -> AsyncIterator[WatchBatch]:
        """Yield the changes of all keys that begin with ``prefix``, until the generator is closed.

        This is an async generator, or an ordinary generator in a blocking client. A blocking
        generator cannot be interrupted, so it should yield an empty batch a few times per second
        while it waits.

        If the generator ends or raises an exception, the workload resumes the watch with another
        call.

        Raises:
            Compacted: the events at the watch's position have been discarded.
        """

    async def close(self) -> None:
        """Close the session."""
