"""The formats of what a transaction records in a history, and of a store's final dump.

**A footprint** is the ``ext`` of a transaction's completion, whatever its type.  The client's session
fills it in while the transaction runs, so even one with an unknown outcome has its start timestamp:

    {"start_ts": 7, "commit_ts": 12, "mode": "pessimistic", "primary": "a", "path": "2pc",
     "for_update_ts": {"a": 9},
     "steps": [["lock", "a", 1, 9, 4], ["get", "b", 2, 0, 3], ["put", "a", 5]]}

Members of a **group** were committed as one transaction of the store.  Each read as of its own
start_ts; their records have the group's (``group_ts``), and they share primary and commit_ts.

**Steps** are the requests to the system, in order, with keys and values as the system has them:

    get     key, value, at, commit_ts        a plain read; ``at`` 0 means the start timestamp
    lock    key, value, at, commit_ts        a locking read, as of its for_update_ts
    guard   key, -, at                       a lock whose reply had no value
    scan    [start, end, limit], [[key, value], ...], at     end "" and limit 0: unbounded
    put     key, value                       also for an append: the whole new value
    insert  key, value                       a put that requires the key to be absent
    delete  key

``commit_ts`` is that of the version that was read, 0 if unknown.  The value None means absent.

**A dump** is the value of an ok operation ``dump``: what one node holds at the end.  A stored value
that cannot be decoded appears as {"undecodable": ...}, which nobody writes.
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
    """Whether a key lies in [start, end); end "" is unbounded."""
    return start <= key and (not end or key < end)


class Step(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """One request of a transaction, and its reply; see above."""

    kind: Literal["get", "lock", "guard", "scan", "put", "insert", "delete"]
    key: Any
    value: Any = None
    at: int = 0
    commit_ts: int = 0

    @property
    def scanned(self) -> tuple[str, str]:
        """The range that a scan covered: one that reached its limit ends with its last key."""
        start, end, limit = self.key
        keys = [key for key, _ in self.value or ()]
        return start, max(keys) + "\0" if limit and len(keys) >= limit else end


class Footprint(msgspec.Struct, omit_defaults=True, kw_only=True):
    """What is known about one transaction; filled in while it runs.

    Attributes:
        start_ts: its start timestamp; 0 until it has one.
        commit_ts: its commit timestamp; 0 if it neither wrote nor locked, or did not commit.  It means
            nothing if the outcome is unknown.
        mode: whether it locks keys before it writes them.
        isolation: the isolation level of its reads.
        path: how it committed: ``2pc``, ``by-region``, ``parallel``, ``async``, ``1pc``, ``group``; ""
            if unknown.
        version: if not 0, it read as of this older timestamp, and wrote nothing.
        read_from: ``stale`` if any replica could serve its reads; "" if not stated.
        primary: the key whose record decides whether it committed.
        for_update_ts: of each key that it locked until its commit, which leaves a record there (of kind
            lock if it wrote nothing).
        steps: its requests, in order.
        prewritten_ns: when the reply to the last prewrite arrived, on the client's clock.
        commit_asked_ns: when the commit timestamp was requested, on the same clock.
        group_ts: if not 0, it was to be committed with others as one transaction of the store, which
            has this start_ts and one primary and commit_ts for all of them.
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
    steps: list[Step] = []
    prewritten_ns: int = 0
    commit_asked_ns: int = 0
    group_ts: int = 0

    def ext(self) -> dict[str, Any]:
        """The footprint as it is stored in a history."""
        return dict(msgspec.to_builtins(self))

    @property
    def read_ts(self) -> int:
        """The timestamp of plain reads whose step has none."""
        return self.version or self.start_ts

    @property
    def record_ts(self) -> int:
        """The start_ts of its locks and records."""
        return self.group_ts or self.start_ts


class LockRecord(msgspec.Struct, frozen=True, array_like=True):
    """A lock that existed at the time of the dump.

    Attributes:
        value: of a put; None if it is missing.
        secondaries: on the primary of an async commit, all other keys that must be locked for it to be
            committed; None if unknown.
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
    """A commit or rollback record; a rollback's ``commit_ts`` is its start_ts.

    Attributes:
        value: of a put; None if it is missing.
        overlapped_rollback: the rollback record of another transaction has the same key and timestamp.
    """

    key: str
    commit_ts: int
    start_ts: int
    kind: Literal["put", "delete", "lock", "rollback"]
    value: Any = None
    overlapped_rollback: bool = False


class Part(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One replica of one range of keys.

    Attributes:
        region: the id of the range, which is from ``start`` to before ``end`` ("": unbounded).
        applied: the index that it has applied.
        fresh: it had applied all committed entries when it was dumped: it led, or asked the leader.
        safe_point: older versions may have been garbage-collected.
        archive: all commit records up to the safe point, including collected ones, as they were copied
            before the collection; None if nobody copied them.
        resolved_ts: if not 0, the locks of transactions that started until then were resolved before
            the dump.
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
        """The dump has every commit record above this timestamp."""
        return self.safe_point if self.archive is None else 0

    def holds(self, key: str) -> bool:
        return within(key, self.start, self.end)


class Dump(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The contents of one node."""

    node: str
    parts: tuple[Part, ...] = ()

    def plain(self) -> Mapping[str, Any]:
        """The dump as it is stored in a history."""
        return dict(msgspec.to_builtins(self))


def dumps_of(history: History) -> Iterator[tuple[int, Dump]]:
    """The last dump of each node with the index of its completion.

    Raises:
        ValueError: a dump does not have this format.
    """
    last: dict[str, tuple[int, Dump]] = {}
    for op in history:
        if op.f == "dump" and op.type == "ok":
            try:
                dump = msgspec.convert(op.value, Dump)
            except msgspec.ValidationError as error:
                raise ValueError(f"event {op.index}: no dump: {error}") from error
            last[dump.node] = (op.index, dump)
    yield from last.values()
