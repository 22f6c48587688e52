"""The formats of a transaction's record in a history, and of a store's final dump.

**A footprint** is the ``ext`` of a transaction's completion, whatever the outcome. The client's
session fills it in while the transaction runs, so even a transaction with an unknown outcome has a
start timestamp:

    {"start_ts": 7, "commit_ts": 12, "mode": "pessimistic", "primary": "a", "path": "2pc",
     "for_update_ts": {"a": 9},
     "steps": [["lock", "a", 1, 9, 4], ["get", "b", 2, 0, 3], ["put", "a", 5]]}

The members of a **group** are committed as a single transaction in the store. Each member reads at
its own start_ts, but their records carry the group's start_ts (``group_ts``), and they share a
primary and a commit_ts.

**Steps** are the requests sent to the system, in order, with the keys and values that it stores:

    get     key, value, at, commit_ts        a plain read; ``at`` 0 means the start timestamp
    lock    key, value, at, commit_ts        a locking read, as of its for_update_ts
    guard   key, -, at                       a lock whose response had no value
    scan    [start, end, limit], [[key, value], ...], at     end "" and limit 0: unbounded
    put     key, value                       for an append, the whole new value
    insert  key, value                       a put that requires the key to be absent
    delete  key

``commit_ts`` is the commit timestamp of the version that was read, or 0 if it is unknown. A value
of None means that the key is absent.

**A dump** is the value of a successful ``dump`` operation, and holds the final contents of one
node. A stored value that cannot be decoded appears as {"undecodable": ...}, which no client writes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Literal

import msgspec

from splitbrain.history.history import History

WRITES = ("put", "insert", "delete")

Mode = Literal["optimistic", "pessimistic"]
Isolation = Literal["snapshot", "read-committed", "serializable"]


def within(key: str, start: str, end: str) -> bool:
    """Return whether a key is in [start, end). An empty ``end`` is unbounded."""
    return start <= key and (not end or key < end)


class TxnStep(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """One request of a transaction and its response, as described in the module docstring."""

    kind: Literal["get", "lock", "guard", "scan", "put", "insert", "delete"]
    key: Any
    value: Any = None
    at: int = 0
    commit_ts: int = 0

    @property
    def scanned(self) -> tuple[str, str]:
        """The range that a scan covered. If it reached its limit, the range ends at its last key."""
        start, end, limit = self.key
        keys = [key for key, _ in self.value or ()]
        return start, max(keys) + "\0" if limit and len(keys) >= limit else end


class Footprint(msgspec.Struct, omit_defaults=True, kw_only=True):
    """What is known about one transaction. The session fills it in while the transaction runs.

    Attributes:
        start_ts: the start timestamp, or 0 until one is assigned.
        commit_ts: the commit timestamp, or 0 if the transaction did not commit or neither wrote nor
            locked. It is meaningless if the outcome is unknown.
        mode: whether the transaction locks keys before it writes them.
        isolation: the isolation level of its reads.
        path: the commit protocol (``2pc``, ``by-region``, ``parallel``, ``async``, ``1pc`` or
            ``group``), or "" if unknown.
        version: if nonzero, the transaction is read-only and read at this older timestamp.
        read_from: ``stale`` if any replica could serve its reads, or "" if not specified.
        primary: the key whose record decides whether the transaction committed.
        for_update_ts: the lock timestamp of each key that stayed locked until the commit. The
            commit leaves a record on each such key, of kind lock if the key was not written.
        steps: the requests, in order.
        prewritten_ns: when the response to the last prewrite arrived, by the client's clock.
        commit_asked_ns: when the commit timestamp was requested, by the same clock.
        group_ts: if nonzero, the start_ts of the group in which the transaction was to be
            committed. The members share a primary and a commit_ts.
    """

    start_ts: int = 0
    commit_ts: int = 0
    mode: Mode = "optimistic"
    isolation: Isolation = "snapshot"
    path: str = ""
    version: int = 0
    read_from: str = ""
    primary: str | None = None
    for_update_ts: dict[str, int] = {}
    steps: list[TxnStep] = []
    prewritten_ns: int = 0
    commit_asked_ns: int = 0
    group_ts: int = 0

    def ext(self) -> dict[str, Any]:
        """Return the footprint in the form that is stored in a history."""
        return dict(msgspec.to_builtins(self))

    @property
    def read_ts(self) -> int:
        """The timestamp of plain reads whose step does not specify one."""
        return self.version or self.start_ts

    @property
    def record_ts(self) -> int:
        """The start_ts stored in the transaction's locks and records."""
        return self.group_ts or self.start_ts


class LockRecord(msgspec.Struct, frozen=True, array_like=True):
    """A lock that existed at the time of the dump.

    Attributes:
        value: the value of a put, or None if it is missing.
        secondaries: for the primary of an async commit, the other keys that must be locked for the
            transaction to count as committed. None if unknown.
    """

    key: str
    kind: Literal["put", "delete", "lock", "pessimistic", "shared"]
    start_ts: int
    primary: str
    for_update_ts: int = 0
    min_commit_ts: int = 0
    async_commit: bool = False
    value: Any = None
    secondaries: tuple[str, ...] | None = None


class WriteRecord(msgspec.Struct, frozen=True, array_like=True):
    """A commit or rollback record. A rollback's ``commit_ts`` equals its start_ts.

    Attributes:
        value: the value of a put, or None if it is missing.
        overlapped_rollback: whether the record also stands for another transaction's rollback at
            the same key and timestamp.
    """

    key: str
    commit_ts: int
    start_ts: int
    kind: Literal["put", "delete", "lock", "rollback"]
    value: Any = None
    overlapped_rollback: bool = False


class Part(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One replica of one key range.

    Attributes:
        region: the ID of the range [start, end). An empty ``end`` is unbounded.
        applied: the replica's applied index.
        fresh: whether it had applied all committed entries when it was dumped, which it knew by
            being the leader or by querying the leader.
        safe_point: versions older than this may have been garbage-collected.
        archive: all commit records up to the safe point, copied before garbage collection removed
            them. None if no copy was made.
        resolved_ts: if nonzero, the locks of all transactions that started at or before this
            timestamp were resolved before the dump.
    """

    region: int = 1
    start: str = ""
    end: str = ""
    applied: int = 0
    fresh: bool = False
    safe_point: int = 0
    resolved_ts: int = 0
    locks: tuple[LockRecord, ...] = ()
    writes: tuple[WriteRecord, ...] = ()
    archive: tuple[WriteRecord, ...] | None = None

    @property
    def known_from(self) -> int:
        """The timestamp above which the dump contains every commit record."""
        return self.safe_point if self.archive is None else 0

    def holds(self, key: str) -> bool:
        return within(key, self.start, self.end)


class Dump(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The contents of one node."""

    node: str
    parts: tuple[Part, ...] = ()

    def plain(self) -> Mapping[str, Any]:
        """Return the dump in the form that is stored in a history."""
        return dict(msgspec.to_builtins(self))


def dumps_of(history: History) -> Iterator[tuple[int, Dump]]:
    """Yield the last dump of each node, with the index of its completion.

    Raises:
        ValueError: a dump is malformed.
    """
    last: dict[str, tuple[int, Dump]] = {}
    for op in history:
        if op.f == "dump" and op.type == "ok":
            try:
                dump = msgspec.convert(op.value, Dump)
            except msgspec.ValidationError as error:
                raise ValueError(
                    f"event {op.index}: invalid dump of the stored transaction records: {error}"
                ) from error
            last[dump.node] = (op.index, dump)
    yield from last.values()
