"""The replicated log as one node holds it in memory, and how much of it is safe.

Indexes run from 1.  ``offset`` is the last index that was compacted away (0: none)::

    offset      applied   applying     commit     stable          last
      |  entries ...|         |           |          |              |
      v             v         v           v          v              v
     [4] 5  6  7    8    9   10   11  12  13   14   15   16  17    18

``applied``: reported by the shell.  ``applying``: handed out to be applied.  ``commit``: known to be on
a majority.  ``stable``: the prefix of *this* log that is durable here.  ``writing`` (not drawn): handed
out to be written.

A write may become durable after a part of it was truncated.  So each write in flight is recorded as
(number, last index), and *clipped* when the log is truncated below that index.  A late ``persisted``
therefore never covers an index whose entry has been replaced since, not even if a third leader restores
the same entry.  (That entry is written again.  Until this later write is durable, a crash may leave the
log of the second leader.)
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from splitbrain.cluster.raft.types import Entry, RaftPanic, SnapshotMeta

UNKNOWN = -1
"""Term of an index that is compacted or beyond the end."""


class RaftLog:
    """The entries, and the indexes above.  It sends nothing and decides nothing."""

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
                    f"stored log has entry {entry.index} in the place of {expected_index}"
                )

    def term(self, index: int) -> int:
        """Term of the entry at ``index``, or UNKNOWN."""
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
        """Remove ``first`` and all later entries, because a leader's log has another entry there."""
        self._check(
            first > self.commit,
            "conflict-below-commit",
            f"entry {first} is to be replaced, but {self.commit} is committed",
        )
        del self.entries[first - self.offset - 1 :]
        self.last = first - 1
        self._clip(self.last)
        if self.writing > self.last:
            self.writing = self.last

    def check_committed(
        self, prev_index: int, prev_term: int, entries: Sequence[Entry]
    ) -> None:
        """Check that a leader's log does not differ from the committed part of this one.

        ``truncate`` alone would not notice that: an append that begins below ``commit`` is only
        acknowledged, and one that begins at or above it does not contain earlier entries.
        """
        positions = [(prev_index, prev_term), *((entry.index, entry.term) for entry in entries)]
        for index, leader_term in positions:
            own_term = self.term(index)
            if index <= self.commit and own_term not in (leader_term, UNKNOWN):
                self._check(
                    False,
                    "conflict-below-commit",
                    f"{index} is committed with term {own_term}, a leader has term {leader_term} there",
                )

    def slice(self, first: int, max_entries: int, max_bytes: int) -> tuple[Entry, ...]:
        """Entries from ``first`` on, within both limits, but at least one."""
        start = first - self.offset - 1
        entries = self.entries[start : start + max_entries]
        size = 0
        for count, entry in enumerate(entries):
            size += len(entry.data)
            if size > max_bytes and count:
                return tuple(entries[:count])
        return tuple(entries)

    def find_conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """The largest index up to ``index`` whose term is at most ``term``, and its term.

        Both sides use it to skip a whole term of a diverged log in one exchange: the logs cannot agree
        at an index with a larger term, because terms never decrease along a log.
        """
        index = min(index, self.last)
        while index > self.offset and self.entries[index - self.offset - 1].term > term:
            index -= 1
        return index, max(self.term(index), 0)

    def commit_to(self, index: int) -> None:
        """Raise ``commit``; it never decreases."""
        if index > self.commit:
            if index > self.last:
                self._check(
                    False,
                    "commit-beyond-last",
                    f"{index} is committed, but the log ends at {self.last}: entries were lost",
                )
                index = max(self.commit, self.last)
            self.commit = index

    def take_unwritten(self, number: int) -> tuple[Entry, ...]:
        """Hand out the entries that are to be written; the write is recorded under ``number``."""
        start = self.writing
        if start == self.last:
            return ()
        self.writing = self.last
        self._writes.append([number, self.last])
        return tuple(self.entries[start - self.offset :])

    def take_committed(self, limit: int) -> tuple[Entry, ...]:
        """Hand out the next entries to apply, which are committed and durable here."""
        start = self.applying
        end = min(self.commit, self.stable, start + limit)
        if end <= start:
            return ()
        self._check(
            start >= self.offset,
            "applied-not-consecutive",
            f"{start + 1} is next to apply, but the log begins after {self.offset}",
        )
        self.applying = end
        return tuple(self.entries[start - self.offset : end - self.offset])

    def persisted(self, number: int) -> bool:
        """All writes up to ``number`` are durable; True if ``stable`` moved."""
        writes = self._writes
        old_stable = self.stable
        while writes and writes[0][0] <= number:
            last = writes.popleft()[1]
            if last > self.stable:
                self.stable = last
        return self.stable > old_stable

    def note_applied(self, index: int) -> None:
        """The shell has applied everything up to ``index``."""
        self._check(
            self.applied <= index <= self.applying,
            "applied-not-consecutive",
            f"{index} is applied after {self.applied}, {self.applying} was handed out",
        )
        self.applied = index

    def restore(self, meta: SnapshotMeta, number: int) -> None:
        """Replace the whole log by a snapshot, which Ready ``number`` writes.

        The snapshot contains only the committed prefix of the old log, so later entries no longer count
        as durable.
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
        """Completed writes, and those in flight, no longer cover indexes after ``last``."""
        if self.stable > last:
            self.stable = last
        for write in self._writes:
            if write[1] > last:
                write[1] = last

    def _check(self, holds: bool, name: str, detail: str) -> None:
        if not holds and name not in self._assertions_off:
            raise RaftPanic(name, detail)
