"""An in-memory transactional database with versions, locks, a timestamp counter and optional bugs.

It implements snapshot isolation, serializability by validation, two-phase locking and read
committed. Clients take one step at a time, in an order drawn from the seed. ``bugs`` names the
mistakes that it occasionally makes, and ``bug_counts`` counts them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import (
    Awaitable,
    Callable,
    Coroutine,
    Generator,
    Iterable,
    Iterator,
    Mapping,
)
from types import coroutine
from typing import Any

from splitbrain.checkers.transactions.evidence import (
    WRITES,
    Dump,
    Footprint,
    LockRecord,
    Part,
    TxnStep,
    WriteRecord,
)
from splitbrain.contracts.workload import TxnOptions
from splitbrain.env.random import Stream
from splitbrain.errors import Definite, Undetermined
from splitbrain.history.op import Op

LOCK_WAIT_STEPS_MAX = 200
"""The maximum number of steps that a transaction waits for a lock."""


@coroutine
def pause() -> Generator[None, None, None]:
    """Let other clients run."""
    yield


def interleave(clients: Iterable[Coroutine[Any, Any, None]], stream: Stream) -> None:
    """Run all clients to completion, one step of a random client at a time."""
    running = list(clients)
    while running:
        index = stream.randrange(len(running))
        try:
            running[index].send(None)
        except StopIteration:
            running.pop(index)


class Database:
    """Holds the versions, the locks and the timestamp counter."""

    def __init__(
        self,
        stream: Stream,
        *,
        bugs: Iterable[str] = (),
        bug_chance: float = 0.3,
        unknown_chance: float = 0.0,
        report_versions: bool = True,
    ) -> None:
        self.stream = stream
        self.bugs = frozenset(bugs)
        self.bug_chance = bug_chance
        self.unknown_chance = unknown_chance
        self.report_versions = report_versions
        self.bug_counts: Counter[str] = Counter()
        self.clock = 10
        self.records: dict[str, list[WriteRecord]] = {}
        self.locks: dict[str, Transaction] = {}
        self.waits_for: dict[int, int] = {}
        self.orphans: list[Transaction] = []
        self.unwritten_commits: dict[int, Transaction] = {}
        self.uncommitted: dict[str, Any] = {}
        self.group: list[Transaction] = []

    def bug(self, name: str) -> bool:
        """Decide whether to trigger the named bug now."""
        if name not in self.bugs or self.stream.random() >= self.bug_chance:
            return False
        self.bug_counts[name] += 1
        return True

    def now(self) -> int:
        """Return a new timestamp."""
        self.clock += 1
        return self.clock

    def read(self, key: str, at: int, *, past_locks: bool = False) -> tuple[Any, int]:
        """Return the latest value committed at or before ``at``, and its commit timestamp."""
        for record in reversed(self.records.get(key, ())):
            if past_locks and self.has_lock(record):
                continue
            if record.commit_ts <= at and record.kind != "lock":
                return (record.value, record.commit_ts) if record.kind == "put" else (None, 0)
        return None, 0

    def has_lock(self, record: WriteRecord) -> bool:
        """Return whether the record is still a lock, because its async commit is unresolved."""
        return (
            record.start_ts in self.unwritten_commits and record is self.records[record.key][-1]
        )

    def newest(self, key: str) -> int:
        """Return the commit timestamp of the key's newest record of any kind."""
        return self.records[key][-1].commit_ts if self.records.get(key) else 0

    def open(self, node: str = "n1") -> Session:
        return Session(self, node)

    def settle(self) -> None:
        """Finish a transaction whose client has disappeared, by committing or rolling it back."""
        if self.orphans:
            orphan = self.orphans.pop(self.stream.randrange(len(self.orphans)))
            if self.stream.random() < 0.5 and not orphan.has_outdated_reads():
                orphan.apply(orphan._commit_ts(sorted(orphan.buffer)))
            orphan.release()

    def dump(self, node: str) -> Dump:
        """Return all records and locks."""
        records = [record for key in sorted(self.records) for record in self.records[key]]
        locks = [
            LockRecord(key, "put", txn.foot.start_ts, txn.foot.primary or key, value=0)
            for key, txn in sorted(self.locks.items())
        ]
        locks += [
            self.unwritten_commits[r.start_ts].lock_of(r) for r in records if self.has_lock(r)
        ]
        writes = tuple(record for record in records if not self.has_lock(record))
        part = Part(fresh=True, applied=len(records), writes=writes, locks=tuple(locks))
        return Dump(node=node, parts=(part,))


class Session:
    """A session for the ``txn`` vocabulary."""

    def __init__(self, database: Database, node: str) -> None:
        self.database = database
        self.node = node
        self.closed = False

    async def transact(
        self,
        body: Callable[[Transaction], Awaitable[Any]],
        options: TxnOptions,
        footprint: Footprint,
    ) -> Any:
        database = self.database
        await pause()
        database.settle()
        database.now()  # reserved in case this transaction becomes the oldest member of a group
        start_ts = database.now()
        if database.bug("old-start"):
            start_ts = max(1, start_ts - 1 - database.stream.randrange(12))
        footprint.start_ts = start_ts
        footprint.mode, footprint.isolation = options.mode, options.isolation
        footprint.version = options.version
        txn = Transaction(database, options, footprint)
        try:
            result = await body(txn)
            await pause()
            await txn.commit()
        except BaseException:
            txn.release()
            raise
        txn.release()
        return result

    async def timestamp(self) -> int:
        await pause()
        return self.database.now()

    async def dump(self) -> Mapping[str, Any]:
        await pause()
        return self.database.dump(self.node).plain()

    async def close(self) -> None:
        self.closed = True


class Transaction:
    """One running transaction."""

    def __init__(self, database: Database, options: TxnOptions, foot: Footprint) -> None:
        self.database = database
        self.options = options
        self.foot = foot
        self.buffer: dict[str, Any] = {}
        self.inserted: set[str] = set()
        self.orphaned = False
        self.verdict: Exception | None = None

    # --- reads ------------------------------------------------------------------------------------

    async def get(self, key: str) -> Any:
        database = self.database
        if key in self.buffer and not database.bug("forgets-own"):
            self._record_step("get", key, self.buffer[key])
            return self.buffer[key]
        await pause()
        at, step_ts = self._read_ts()
        read_ts = at
        if database.bug("stale"):
            read_ts = max(0, database.read(key, at)[1] - 1)
        elif database.bug("future"):
            read_ts = database.clock + 1
        is_read_committed = self.options.isolation == "read-committed"
        value, commit_ts = database.read(key, read_ts, past_locks=is_read_committed)
        if key in database.uncommitted and database.bug("dirty"):
            value, commit_ts = database.uncommitted[key], 0
        self._record_step(
            "get", key, value, step_ts, commit_ts if database.report_versions else 0
        )
        return value

    async def scan(self, start: str, end: str, limit: int = 0) -> list[tuple[str, Any]]:
        database = self.database
        await pause()
        at, step_ts = self._read_ts()
        is_read_committed = self.options.isolation == "read-committed"
        values = {
            key: database.read(key, at, past_locks=is_read_committed)[0]
            for key in database.records
        }
        if values and database.bug("scan-misses"):
            values.pop(database.stream.choice(sorted(values)))
        values |= self.buffer
        pairs = [
            (key, value)
            for key, value in sorted(values.items())
            if value is not None and start <= key and (not end or key < end)
        ]
        pairs = pairs[:limit] if limit else pairs
        self._record_step("scan", [start, end, limit], [list(pair) for pair in pairs], step_ts)
        return pairs

    async def get_for_update(self, key: str) -> Any:
        await self._lock(key)
        if key in self.buffer:
            self._record_step("lock", key, self.buffer[key])
            return self.buffer[key]
        at = self.foot.for_update_ts[key]
        is_stale = self.database.bug("stale-lock-read")
        value, commit_ts = self.database.read(key, self.foot.start_ts if is_stale else at)
        self._record_step(
            "lock", key, value, at, commit_ts if self.database.report_versions else 0
        )
        return value

    def _read_ts(self) -> tuple[int, int]:
        """Return the timestamp to read at, and the one to record in the step."""
        if self.options.isolation == "read-committed":
            at = self.database.now()
            return at, at
        return self.foot.read_ts, 0

    # --- writes -----------------------------------------------------------------------------------

    async def put(self, key: str, value: Any) -> None:
        await self._write("put", key, value)

    async def delete(self, key: str) -> None:
        await self._write("delete", key, None)

    async def insert(self, key: str, value: Any) -> None:
        if self.buffer.get(key) is not None:
            raise Definite("already-exists")
        if key not in self.buffer:
            self.inserted.add(key)
        await self._write("insert", key, value)
        if self.options.mode == "pessimistic":
            self._check_absent(key)

    async def _write(self, kind: str, key: str, value: Any) -> None:
        if self.options.mode == "pessimistic":
            await self._lock(key)
        self.buffer[key] = value
        self.database.uncommitted[key] = value
        self._record_step(kind, key, value)

    def _check_absent(self, key: str) -> None:
        exists = key in self.inserted and self.database.read(key, 1 << 60)[0] is not None
        if exists and not self.database.bug("blind-insert"):
            raise Definite("already-exists")

    # --- locks ------------------------------------------------------------------------------------

    async def _lock(self, key: str) -> None:
        database, start_ts = self.database, self.foot.start_ts
        if database.locks.get(key) is self:
            if not database.bug("lock-reacquired"):
                return
            del database.locks[key]
            for _ in range(12):
                await pause()
        await self._wait_for_lock(key)
        if self.foot.primary is None:
            self.foot.primary = key
        database.locks[key] = self
        self.foot.for_update_ts[key] = database.now()
        assert start_ts < self.foot.for_update_ts[key]

    async def _wait_for_lock(self, key: str) -> None:
        """Wait until no other transaction holds a lock on the key."""
        database, start_ts = self.database, self.foot.start_ts
        for _ in range(LOCK_WAIT_STEPS_MAX):
            holder = database.locks.get(key)
            if holder is None or holder is self or database.bug("locks-shared"):
                database.waits_for.pop(start_ts, None)
                return
            database.waits_for[start_ts] = holder.foot.start_ts
            if self._has_deadlock():
                database.waits_for.pop(start_ts, None)
                raise Definite("deadlock")
            await pause()
            database.settle()
        database.waits_for.pop(start_ts, None)
        raise Definite("lock-timeout")

    def _has_deadlock(self) -> bool:
        waiting: int | None = self.foot.start_ts
        for _ in range(len(self.database.waits_for) + 1):
            waiting = self.database.waits_for.get(waiting) if waiting is not None else None
            if waiting == self.foot.start_ts:
                return True
        return False

    def release(self) -> None:
        """Release all locks."""
        if self.orphaned and self in self.database.orphans:
            return
        for key in [key for key, holder in self.database.locks.items() if holder is self]:
            del self.database.locks[key]
        self.database.waits_for.pop(self.foot.start_ts, None)
        for key in self.buffer:
            self.database.uncommitted.pop(key, None)

    # --- the commit -------------------------------------------------------------------------------

    async def commit(self) -> None:
        database, stream = self.database, self.database.stream
        keys = sorted(self.buffer)
        if not keys and not self.foot.for_update_ts:
            return
        # A group member cannot see the keys that other members insert into a range it scanned.
        has_scans = self.foot.isolation == "serializable" and any(
            step.kind == "scan" for step in self.foot.steps
        )
        is_grouped = self.options.path == "group" and self.foot.mode == "optimistic"
        is_grouped = is_grouped and not has_scans
        if is_grouped and await _commit_together(self):
            return
        early_ts = database.now() if database.bug("early-commit-ts") else 0
        if early_ts:
            for _ in range(6):
                await pause()
        self.foot.primary = self.foot.primary or keys[0]
        while not all(database.locks.get(key) in (None, self) for key in keys):
            for key in keys:
                await self._wait_for_lock(key)
            if "locks-shared" in database.bugs:
                break
        self._check_conflicts(keys)
        for key in keys:
            self._check_absent(key)
            database.locks[key] = self
        if stream.random() < database.unknown_chance:
            await self._lose_client()
        self.foot.path = stream.choice(("2pc", "async"))
        commit_ts = early_ts or self._commit_ts(keys)
        if database.bug("lost-ack"):
            self.foot.commit_ts = commit_ts
            return
        self.apply(commit_ts)
        self._keep_locks()
        if database.bug("ghost"):
            self.foot.commit_ts = 0
            raise Definite("write-conflict")

    def _keep_locks(self) -> None:
        """Sometimes leave the locks of an async commit in place, as if the client had disappeared."""
        database = self.database
        if self.foot.path == "async" and database.stream.random() < database.unknown_chance:
            database.unwritten_commits[self.foot.start_ts] = self

    def _commit_ts(self, keys: list[str]) -> int:
        """Return a new timestamp or, for an async commit, one that the next start_ts may equal."""
        database = self.database
        newest = max(database.newest(key) for key in [*keys, *self.foot.for_update_ts])
        if self.foot.path == "async" and newest <= database.clock:
            return database.clock + 1
        while True:
            commit_ts = database.now()
            if commit_ts > newest:
                return commit_ts

    async def _lose_client(self) -> None:
        """Simulate a lost client, whose writes are committed now, later or never."""
        kind = self.database.stream.choice(("before", "after", "locked", "late"))
        if kind in ("after", "locked"):
            self.apply(self._commit_ts(sorted(self.buffer)))
            if kind == "locked":
                self.database.unwritten_commits[self.foot.start_ts] = self
        elif kind == "late":
            self.orphaned = True
            self.database.orphans.append(self)
        self.foot.commit_ts = 0
        raise Undetermined("timeout", kind)

    def _check_conflicts(self, keys: list[str]) -> None:
        database, foot = self.database, self.foot
        if self.has_outdated_reads() and not database.bug("no-validation"):
            raise Definite("write-conflict")
        if foot.mode == "pessimistic" or database.bug("no-conflict-check"):
            return
        if foot.isolation == "read-committed" and database.stream.random() < 0.5:
            return
        for key in keys:
            if database.newest(key) > foot.start_ts:
                raise Definite("write-conflict")

    def has_outdated_reads(self) -> bool:
        """Return whether the transaction is serializable and something that it read has changed."""
        foot = self.foot
        return foot.isolation == "serializable" and (
            any(self.database.newest(key) > foot.read_ts for key in self.unlocked_reads())
            or any(
                self._has_phantoms(step, written_keys)
                for step, written_keys in self._plain_reads()
                if step.kind == "scan"
            )
        )

    def _plain_reads(self) -> Iterator[tuple[TxnStep, set[str]]]:
        """Yield each plain read, with the keys that the transaction had written before it."""
        written_keys: set[str] = set()
        for step in self.foot.steps:
            if step.kind in ("get", "scan"):
                yield step, {*written_keys}
            elif step.kind in WRITES:
                written_keys.add(step.key)

    def _has_phantoms(self, step: TxnStep, written_keys: set[str]) -> bool:
        """Return whether a scanned range now contains a key that the scan did not return."""
        start, end, _ = step.key
        found_keys = {key for key, _ in step.value}
        return any(
            self.database.read(key, 1 << 60)[0] is not None
            for key in self.database.records.keys() - found_keys - written_keys
            if start <= key and (not end or key < end)
        )

    def unlocked_reads(self) -> list[str]:
        """Return the keys that the transaction read without a lock."""
        return [
            key
            for step, written_keys in self._plain_reads()
            for key in ([step.key] if step.kind == "get" else dict(step.value))
            if key not in written_keys
        ]

    def apply(self, commit_ts: int) -> None:
        """Make the writes visible."""
        database, foot = self.database, self.foot
        foot.commit_ts = commit_ts
        keys = sorted(self.buffer)
        if len(keys) > 1 and database.bug("half"):
            keys = keys[1:]
        for key in keys:
            value = self.buffer[key]
            put_values = [
                s.value for s in foot.steps if s.key == key and s.kind in ("put", "insert")
            ]
            if len(put_values) > 1 and value is not None and database.bug("intermediate"):
                value = put_values[0]
            kind = "delete" if value is None else "put"
            record = WriteRecord(key, commit_ts, foot.record_ts, kind, value)  # type: ignore[arg-type]
            self._add_record(record)
        for key in sorted(foot.for_update_ts.keys() - self.buffer.keys()):
            self._add_record(WriteRecord(key, commit_ts, foot.start_ts, "lock"))

    def lock_of(self, record: WriteRecord) -> LockRecord:
        """Return the lock that stands in for an async commit's record until it is written."""
        primary, *others = sorted({*self.buffer, *self.foot.for_update_ts})
        return LockRecord(
            record.key,
            record.kind,  # type: ignore[arg-type]
            record.start_ts,
            primary,
            min_commit_ts=record.commit_ts if record.key == primary else 0,
            async_commit=True,
            value=record.value,
            secondaries=tuple(others) if record.key == primary else (),
        )

    def _add_record(self, record: WriteRecord) -> None:
        records = self.database.records.setdefault(record.key, [])
        records.append(record)
        records.sort(key=lambda version: version.commit_ts)

    def _record_step(
        self, kind: str, key: Any, value: Any = None, at: int = 0, commit_ts: int = 0
    ) -> None:
        self.foot.steps.append(TxnStep(kind, key, value, at, commit_ts))  # type: ignore[arg-type]


class Recorder:
    """Records the events that clients observe, in order."""

    def __init__(self) -> None:
        self.ops: list[Op] = []

    def add(self, op: Op) -> None:
        self.ops.append(op)

    def event(self, process: int, kind: str, f: str, **fields: Any) -> None:
        index = len(self.ops)
        self.ops.append(
            Op(index=index, time_ns=index * 10**6, process=process, type=kind, f=f, **fields)  # type: ignore[arg-type]
        )


# --- group commit: members with disjoint keys share one store transaction
# ---------------------------


async def _commit_together(txn: Transaction) -> bool:
    """Commit with others that arrive within a few steps. Return False if they share a key."""
    database = txn.database
    if any(_owned_keys(txn) & _owned_keys(other) for other in database.group):
        return False
    database.group.append(txn)
    if database.group[0] is not txn:
        while txn in database.group:
            await pause()
        return _raise_verdict(txn)
    for _ in range(12):
        await pause()
    members, database.group = database.group, []
    _commit_group(members)
    return _raise_verdict(txn)


def _owned_keys(txn: Transaction) -> set[str]:
    """Return the keys that must not change before the commit: writes and serializable reads."""
    return {
        *txn.buffer,
        *(txn.unlocked_reads() if txn.foot.isolation == "serializable" else ()),
    }


def _raise_verdict(txn: Transaction) -> bool:
    if txn.verdict is not None:
        raise txn.verdict
    return True


def _commit_group(members: list[Transaction]) -> None:
    """Validate and commit all members atomically."""
    database = members[0].database
    group_ts = min(member.foot.start_ts for member in members) - 1
    for member in members:
        member.foot.group_ts, member.foot.path = group_ts, "group"
        member.verdict = _member_conflict(member, group_ts)
    committing = [member for member in members if member.verdict is None]
    if not committing:
        return
    for member in committing:
        member.foot.primary = min(committing[0].buffer)
    is_client_lost = database.stream.random() < database.unknown_chance
    if not is_client_lost or database.stream.random() < 0.5:
        newest_ts = max(database.newest(key) for member in committing for key in member.buffer)
        commit_ts = database.now()
        while commit_ts <= newest_ts:
            commit_ts = database.now()
        # Report a failure to one member, although it commits.
        if len(committing) > 1 and database.bug("torn-group"):
            committing[0].verdict = Definite("write-conflict")
        for member in committing:
            member.apply(commit_ts)
    if is_client_lost:
        for member in committing:
            member.foot.commit_ts = 0
            member.verdict = Undetermined("timeout", "its group")


def _member_conflict(member: Transaction, group_ts: int) -> Exception | None:
    """Return a conflict that arose since the group's start, which precedes the member's."""
    database = member.database
    is_locked = any(database.locks.get(key) not in (None, member) for key in member.buffer)
    has_newer = any(database.newest(key) > group_ts for key in member.buffer)
    if database.bug("no-conflict-check"):
        has_newer = False
    if (
        is_locked
        or has_newer
        or (member.has_outdated_reads() and not database.bug("no-validation"))
    ):
        return Definite("write-conflict")
    try:
        for key in member.buffer:
            member._check_absent(key)
    except Definite as error:
        return error
    return None
