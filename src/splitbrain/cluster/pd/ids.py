"""Unique ids: blocks are reserved in the log, and allocated from memory.

A block belongs to the leader in whose term it was reserved.  When that leader ends, the remaining ids
of the block are never used.  So no majority has to confirm the leader when it allocates ids.

    >>> ids = IdAllocator(block=10)
    >>> ids.take(2), ids.reservation_size(2)
    (None, 10)
    >>> ids.add_block(1000, 1010)
    >>> ids.take(2), ids.take(3), ids.reservation_size(5), ids.reservation_size(6)
    (1001, 1004, None, 10)
"""

from __future__ import annotations


class IdAllocator:
    """The reserved ids of one leader."""

    def __init__(self, block: int) -> None:
        self._block = block
        self.drop()

    def drop(self) -> None:
        """Drop the block: this member no longer leads."""
        self._next = self._end = 0
        self._reserving = False

    def take(self, count: int) -> int | None:
        """Allocate ``count`` consecutive ids; returns the LAST, or None if the block is too small."""
        if self._next + count > self._end:
            return None
        self._next += count
        return self._next - 1

    def reservation_size(self, count: int) -> int | None:
        """How many ids to reserve now so that ``count`` can be taken.

        None if there are enough, or if a reservation is in progress.
        """
        if self._reserving or self._next + count <= self._end:
            return None
        self._reserving = True
        return max(self._block, count)

    def on_reservation_refused(self) -> None:
        """The reservation could not be proposed."""
        self._reserving = False

    def add_block(self, start: int, end: int) -> None:
        """The ids [start, end) are reserved for this leader."""
        self._reserving = False
        if start != self._end:
            self._next = start
        self._end = end
