"""One node's in-memory copy of the replicated log, and the indexes that track its progress.

Indexes start at 1. ``offset`` is the last index that has been compacted, or 0::

    offset      applied   applying     commit     stable          last
      |  entries ...|         |           |          |              |
      v             v         v           v          v              v
     [4] 5  6  7    8    9   10   11  12  13   14   15   16  17    18

- ``applied``: the shell has reported these entries as applied.
- ``applying``: they have been passed to the shell to be applied.
- ``commit``: they are known to be committed.
- ``stable``: this prefix of the *current* log is durable on this node.
- ``writing`` (not shown): they have been passed to the shell to be written.

A write may become durable after part of it has been truncated. Each write in flight is therefore
recorded as (number, last index), and is *clipped* when the log is truncated below that index. As a
result, a late ``persisted`` call never covers an index whose entry has since been replaced. This
holds even if a third leader restores the original entry: that entry is written again, and until the
new write is durable, a crash may leave the second leader's log on disk.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from splitbrain.cluster.raft.types import Entry, RaftPanic, SnapshotMeta

UNKNOWN = -1
"""The term reported for an index that is compacted or beyond the end of the log."""


class RaftLog:
    """The log entries and their progress indexes. This class contains no protocol logic."""

    __slots__ = (
        "_assertions_off",
        "_writes",
        "applied",
        "applying",
        "commit",
        "entries",
        "last",
        "offset",
        "offset_term",
        "stable",
        "writing",
    )

    def __init__(
        self, meta: SnapshotMeta, entries: Sequence[Entry], assertions_off: frozenset[str]
    ) -> None:
        self.entries: list[Entry] = list(entries)
        self.offset = meta.index
        self.offset_term = meta.term
        self.last = meta.index + len(self.entries)
        self.stable = self.writing = self.last
        self.commit = self.applying = self.applied = meta.index
        self._assertions_off = assertions_off
        self._writes: deque[list[int]] = deque()
        for expected_index, entry in enumerate(self.entries, meta.index + 1):
            if entry.index != expected_index:
                raise ValueError(
                    "the stored log is not contiguous: expected an entry with index "
                    f"{expected_index}, but found index {entry.index}"
                )

    def term(self, index: int) -> int:
        """Return the term of the entry at ``index``, or UNKNOWN."""
        offset = self.offset
        if index > offset:
            return self.entries[index - offset - 1].term if index <= self.last else UNKNOWN
        return self.offset_term if index == offset else UNKNOWN

    def last_term(self) -> int:
        return self.entries[-1].term if self.entries else self.offset_term

    def append(self, entry: Entry) -> None:
        """Append ``entry``, whose index is ``last + 1``."""
        self.entries.append(entry)
        self.last += 1

    def extend(self, entries: Sequence[Entry]) -> None:
        """Append entries, the first of which has index ``last + 1``."""
        self.entries.extend(entries)
        self.last += len(entries)

    def truncate(self, first: int) -> None:
        """Remove ``first`` and all later entries, because they conflict with the leader's log."""
        self._check(
            first > self.commit,
            "conflict-below-commit",
            f"cannot replace entry {first}: the log is committed up to {self.commit}",
        )
        del self.entries[first - self.offset - 1 :]
        self.last = first - 1
        self._clip(self.last)
        if self.writing > self.last:
            self.writing = self.last

    def check_committed(
        self, prev_index: int, prev_term: int, entries: Sequence[Entry]
    ) -> None:
        """Check that a leader's log matches the committed part of this one.

        ``truncate`` alone would not detect a mismatch. An append that starts below ``commit`` is
        simply acknowledged, and one that starts at or above it does not contain the earlier
        entries.
        """
        positions = [(prev_index, prev_term), *((entry.index, entry.term) for entry in entries)]
        for index, leader_term in positions:
            own_term = self.term(index)
            if index <= self.commit and own_term not in (leader_term, UNKNOWN):
                self._check(
                    False,
                    "conflict-below-commit",
                    f"entry {index} is committed with term {own_term}, but the leader's has "
                    f"term {leader_term}",
                )

    def slice(self, first: int, max_entries: int, max_bytes: int) -> tuple[Entry, ...]:
        """Return entries from ``first`` on, within both limits but always at least one."""
        start = first - self.offset - 1
        entries = self.entries[start : start + max_entries]
        size = 0
        for count, entry in enumerate(entries):
            size += len(entry.data)
            if size > max_bytes and count:
                return tuple(entries[:count])
        return tuple(entries)

    def find_conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """Return the highest index up to ``index`` whose term is at most ``term``, and its term.

        Leader and follower both use this to skip a whole term of a divergent log in one round trip.
        The logs cannot match at an index with a higher term, because terms never decrease along a
        log.
        """
        index = min(index, self.last)
        while index > self.offset and self.entries[index - self.offset - 1].term > term:
            index -= 1
        return index, max(self.term(index), 0)

    def commit_to(self, index: int) -> None:
        """Advance ``commit``, which never decreases."""
        if index > self.commit:
            if index > self.last:
                self._check(
                    False,
                    "commit-beyond-last",
                    f"entry {index} is committed, but the log ends at {self.last}: entries "
                    "were lost",
                )
                index = max(self.commit, self.last)
            self.commit = index

    def take_unwritten(self, number: int) -> tuple[Entry, ...]:
        """Return the entries that must be written, and record the write under ``number``."""
        start = self.writing
        if start == self.last:
            return ()
        self.writing = self.last
        self._writes.append([number, self.last])
        return tuple(self.entries[start - self.offset :])

    def take_committed(self, limit: int) -> tuple[Entry, ...]:
        """Return the next entries to apply, which are both committed and locally durable."""
        start = self.applying
        end = min(self.commit, self.stable, start + limit)
        if end <= start:
            return ()
        self._check(
            start >= self.offset,
            "applied-not-consecutive",
            f"the next entry to apply is {start + 1}, but the log starts after {self.offset}",
        )
        self.applying = end
        return tuple(self.entries[start - self.offset : end - self.offset])

    def persisted(self, number: int) -> bool:
        """Record that all writes up to ``number`` are durable. Return whether ``stable`` advanced."""
        writes = self._writes
        old_stable = self.stable
        while writes and writes[0][0] <= number:
            last = writes.popleft()[1]
            if last > self.stable:
                self.stable = last
        return self.stable > old_stable

    def note_applied(self, index: int) -> None:
        """Record that the shell has applied everything up to ``index``."""
        self._check(
            self.applied <= index <= self.applying,
            "applied-not-consecutive",
            f"invalid applied index {index}: expected {self.applied} to {self.applying}",
        )
        self.applied = index

    def restore(self, meta: SnapshotMeta, number: int) -> None:
        """Replace the whole log with a snapshot, which Ready ``number`` will write.

        The snapshot contains only the committed prefix of the old log, so later entries no longer
        count as durable.
        """
        self._clip(min(self.commit, meta.index))
        self.entries = []
        self.offset = self.last = self.writing = meta.index
        self.offset_term = meta.term
        self.commit = self.applying = meta.index
        self._writes.append([number, meta.index])

    def compact(self, index: int) -> None:
        """Drop entries up to and including ``index``."""
        if index > self.offset:
            self.offset_term = self.term(index)
            del self.entries[: index - self.offset]
            self.offset = index

    def _clip(self, last: int) -> None:
        """Stop counting indexes after ``last`` as covered by completed or in-flight writes."""
        if self.stable > last:
            self.stable = last
        for write in self._writes:
            if write[1] > last:
                write[1] = last

    def _check(self, holds: bool, name: str, detail: str) -> None:
        if not holds and name not in self._assertions_off:
            raise RaftPanic(name, detail)
