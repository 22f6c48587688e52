"""The versions of each key in commit order, with their writers.

An acknowledged transaction reports its commit timestamp. If a dump has a different one, the dump
takes precedence, and the invariant checker reports the difference. A transaction with an unknown
outcome can be resolved by a write record with its start timestamp in a dump, or by a read that
returned the commit timestamp of a value that only this transaction wrote:

    T7  start 10, put x 5, no response        unknown
    T9  get x -> 5, committed at 14           so T7 committed at 14, with all of its writes

It is also resolved if a dump has its async-commit locks on all of its keys. The transaction is then
committed at the largest ``min_commit_ts`` of those locks, before any record exists. Readers see its
values immediately but the locks are removed later, so a dump may still contain them.

A version has no known writer if it comes from a transaction that is in a dump but not in the
history. The same is true if several transactions, or one without a footprint, could have written
the value.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any

import msgspec

from splitbrain.checkers.transactions.evidence import Dump, LockRecord, WriteRecord
from splitbrain.checkers.transactions.transactions import Gathered, Transaction
from splitbrain.history.history import freeze


class Version(msgspec.Struct, frozen=True):
    """A committed value of a key, or None for a deletion. ``writer`` is -1 if unknown."""

    commit_ts: int
    writer: int
    value: Any = None


class Timelines:
    """All commits known from completions, dumps and reads, plus any that are ``supposed``.

    Attributes:
        commits: the commit timestamp of each transaction, by number.
        versions: the versions of each key, in commit order.
        writers: the sorted (commit_ts, number) pairs of the transactions that wrote or locked each
            key.
        unresolved: for each (key, value), the transactions that may have committed it at an unknown
            timestamp.
        ghosts: transactions that reported a failure, each with the record that shows its commit.
        foreign: the records of transactions that are not in the history.
        parts: the parts of all dumps, each with the index of its dump.
        locks: the locks in the dumps, by start_ts and key.
        keys: the sorted keys that have versions.
    """

    def __init__(
        self,
        gathered: Gathered,
        dumps: Iterable[tuple[int, Dump]],
        supposed: Mapping[int, int] = MappingProxyType({}),
    ) -> None:
        self._transactions = gathered.transactions
        self.commits: dict[int, int] = {}
        self._by_record = gathered.by_record()
        for txn in gathered.transactions:
            if txn.fate == "committed" and txn.foot.commit_ts:
                self.commits[txn.number] = txn.foot.commit_ts
        self.parts = [(index, part) for index, dump in dumps for part in dump.parts]
        self.locks: dict[int, dict[str, LockRecord]] = {}
        for _, part in self.parts:
            for lock in part.locks:
                self.locks.setdefault(lock.start_ts, {})[lock.key] = lock
        unattributed = self._add_records()
        has_unknown_writers = bool(gathered.untraced or gathered.bare)
        unattributed |= self._resolve_by_reads(unattributed, has_unknown_writers)
        self.commits.update(supposed)
        self.unresolved = self._unresolved()
        self.versions: dict[str, list[Version]] = {}
        self.writers: dict[str, list[tuple[int, int]]] = {}
        for number, commit_ts in self.commits.items():
            txn = gathered.transactions[number]
            for key, value in txn.writes.items():
                self.versions.setdefault(key, []).append(Version(commit_ts, number, value))
            for key in (*txn.writes, *txn.locked):
                self.writers.setdefault(key, []).append((commit_ts, number))
        for (key, _), version in unattributed.items():
            self.versions.setdefault(key, []).append(version)
        for versions in self.versions.values():
            versions.sort(key=lambda version: (version.commit_ts, version.writer))
        for commits in self.writers.values():
            commits.sort()
        self.keys = sorted(self.versions)

    def latest(self, key: str, at: int, *, before: bool = False) -> Version | None:
        """Return the latest version committed at or before ``at`` (strictly, if ``before``)."""
        versions = self.versions.get(key, ())
        bisect = bisect_left if before else bisect_right
        index = bisect(versions, at, key=lambda version: version.commit_ts)
        return versions[index - 1] if index else None

    def between(self, key: str, after: int, until: int) -> Iterator[Version]:
        """Yield the versions committed in (after, until], in commit order."""
        versions = self.versions.get(key, ())
        index = bisect_right(versions, after, key=lambda version: version.commit_ts)
        while index < len(versions) and versions[index].commit_ts <= until:
            yield versions[index]
            index += 1

    def keys_in(self, start: str, end: str) -> Sequence[str]:
        """Return the keys in [start, end) that have versions. An empty ``end`` is unbounded."""
        low = bisect_left(self.keys, start)
        return self.keys[low : bisect_left(self.keys, end) if end else None]

    def complete(self, key: str, after: int, index: int) -> bool:
        """Return whether a dump after event ``index`` has all versions of the key since ``after``."""
        return any(
            part.fresh and part.holds(key) and part.known_from <= after and dump_index > index
            for dump_index, part in self.parts
        )

    def is_stored(self, key: str, version: Version, record_ts: int) -> bool | None:
        """Return whether the dumps contain a version, or None if they are not required to.

        Garbage collection keeps the newest version at the safe point, unless it is a deletion. A
        lock whose start_ts is ``record_ts`` also counts as the version.
        """
        if key in self.locks.get(record_ts, {}):
            return True
        is_expected = False
        for _, part in self.parts:
            if not part.fresh or not part.holds(key):
                continue
            if any(r.key == key and r.commit_ts == version.commit_ts for r in part.writes):
                return True
            is_kept = version.value is not None and version == self.latest(key, part.safe_point)
            is_expected |= version.commit_ts > part.safe_point or is_kept
        return False if is_expected else None

    def undecided(self, txn: Transaction, key: str, index: int) -> bool:
        """Return whether the dumps show a transaction's lock on a key, but not its outcome.

        The outcome is determined by the primary key or, for an async commit, by all keys.
        """
        locks = self.locks.get(txn.foot.record_ts, {})
        if key not in locks or locks[key].kind not in ("put", "delete"):
            return False
        primary = locks.get(locks[key].primary)
        deciding_keys: Sequence[str] | None = (locks[key].primary,)
        if primary is not None and primary.async_commit:
            deciding_keys = primary.secondaries
        return deciding_keys is None or not all(
            self.complete(other, txn.foot.record_ts, index) for other in deciding_keys
        )

    def _add_records(self) -> dict[tuple[str, int], Version]:
        """Add the commits found in the dumps, and return the versions of unknown transactions."""
        records = [
            record
            for _, part in self.parts
            for record in (*part.writes, *(part.archive or ()))
            if record.kind != "rollback"
        ]
        self._correct_timestamps(records)
        ghosts: dict[int, WriteRecord] = {}
        foreign: dict[tuple[str, int], WriteRecord] = {}
        unattributed: dict[tuple[str, int], Version] = {}
        for record in (*records, *self._records_of_locks(records)):
            writer, version_id = self._writer(record), (record.key, record.commit_ts)
            if writer is not None:
                self.commits.setdefault(writer.number, record.commit_ts)
                if writer.fate == "aborted":
                    ghosts.setdefault(writer.number, record)
                continue
            foreign.setdefault(version_id, record)
            if record.kind != "lock":
                value = None if record.kind == "delete" else freeze(record.value)
                unattributed.setdefault(version_id, Version(record.commit_ts, -1, value))
        self.ghosts = [(number, ghosts[number]) for number in sorted(ghosts)]
        self.foreign = list(foreign.values())
        return unattributed

    def _correct_timestamps(self, records: Iterable[WriteRecord]) -> None:
        """Replace commit timestamps that no record confirms."""
        record_timestamps: dict[int, dict[str, int]] = {}
        for record in records:
            writer = self._writer(record)
            if writer is not None and writer.number in self.commits:
                record_timestamps.setdefault(writer.number, {})[record.key] = record.commit_ts
        for number, timestamps in record_timestamps.items():
            if self.commits[number] not in timestamps.values():
                primary = self._transactions[number].foot.primary or ""
                self.commits[number] = timestamps.get(primary) or min(timestamps.values())

    def _writer(self, record: WriteRecord) -> Transaction | None:
        candidates = self._by_record.get(record.start_ts, [])
        for txn in candidates:
            if record.key in txn.writes or record.key in txn.locked:
                return txn
        if record.kind != "lock" or not candidates:
            return None
        # A serializable transaction may lock keys that it only read. Group members share no keys.
        fallback = None if candidates[0].foot.group_ts else candidates[0]
        return next((txn for txn in candidates if txn.guards(record.key)), fallback)

    def _records_of_locks(self, records: Iterable[WriteRecord]) -> Iterator[WriteRecord]:
        """Yield the records that will replace the locks of already committed transactions."""
        commits = {record.start_ts: record.commit_ts for record in records}
        for start_ts, locks in self.locks.items():
            commit_ts = commits.get(start_ts) or _async_commit_ts(locks)
            if not commit_ts:
                continue
            for lock in locks.values():
                if lock.kind in ("put", "delete", "lock"):
                    yield WriteRecord(lock.key, commit_ts, start_ts, lock.kind, lock.value)

    def _resolve_by_reads(
        self, unattributed: Iterable[tuple[str, int]], has_unknown_writers: bool
    ) -> dict[tuple[str, int], Version]:
        """Find the writers of versions that were read but have no known writer.

        Return the versions whose writer is ambiguous. If ``has_unknown_writers`` is true, an
        operation without a footprint could have written any of them.
        """
        attributed = {
            (key, commit_ts)
            for number, commit_ts in self.commits.items()
            for key in self._transactions[number].writes
        }
        attributed.update(unattributed)
        candidates = self._unresolved()
        observed = {
            (step.commit_ts, step.key): freeze(step.value)
            for txn in self._transactions
            for _, step in txn.outside_reads()
            if step.kind != "scan" and step.commit_ts
        }
        ambiguous: dict[tuple[str, int], Version] = {}
        for commit_ts, key in sorted(observed):
            value = observed[commit_ts, key]
            writers = [
                number
                for number in candidates.get((key, value), ())
                if self.commits.get(number, commit_ts) == commit_ts
                and self._transactions[number].foot.start_ts < commit_ts
            ]
            if (key, commit_ts) in attributed or not writers:
                continue
            if len(writers) == 1 and not has_unknown_writers:
                self.commits[writers[0]] = commit_ts
                attributed |= {
                    (other, commit_ts) for other in self._transactions[writers[0]].writes
                }
            else:
                ambiguous[key, commit_ts] = Version(commit_ts, -1, value)
        return ambiguous

    def _unresolved(self) -> dict[tuple[str, Any], list[int]]:
        writers: dict[tuple[str, Any], list[int]] = {}
        for txn in self._transactions:
            if txn.fate != "aborted" and txn.number not in self.commits:
                for key, value in txn.writes.items():
                    writers.setdefault((key, value), []).append(txn.number)
        return writers


def _async_commit_ts(locks: Mapping[str, LockRecord]) -> int:
    """Return the commit timestamp of an async commit if all its keys are locked, or else 0.

    It is safe to combine dumps taken at different times, because a resolver that finds a key
    unlocked ensures that it can never be locked later.
    """
    primary = next((lock for key, lock in locks.items() if key == lock.primary), None)
    if primary is None or primary.secondaries is None:
        return 0
    required_locks = [locks.get(key) for key in (primary.key, *primary.secondaries)]
    async_locks = [lock for lock in required_locks if lock is not None and lock.async_commit]
    if len(async_locks) < len(required_locks):
        return 0
    return max(lock.min_commit_ts for lock in async_locks)
