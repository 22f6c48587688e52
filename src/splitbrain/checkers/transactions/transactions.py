"""The transactions of a history, with their outcomes, reads and writes.

    completion                          fate
    ok                                  committed
    fail                                aborted (it definitely had no effect)
    info, or none                       unknown

An operation is treated as a transaction if its completion has a footprint (:mod:`.evidence`). A
successful operation without a start timestamp is called *bare*. One with an unknown outcome and no
start timestamp is called *untraced*, and may have written anything.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal

import msgspec

from splitbrain.checkers import verdict
from splitbrain.checkers.result_text import process_step, show
from splitbrain.checkers.transactions.evidence import WRITES, Footprint, TxnStep, within
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

OTHER: Final = frozenset({"dump", "timestamp"})
"""Functions that are not transactions."""

Level = Literal["snapshot", "read-committed", "serializable", "locking", "mixed"]

Fate = Literal["committed", "aborted", "unknown"]
FATES: Final[Mapping[str, Fate]] = {"ok": "committed", "fail": "aborted"}


class Transaction(msgspec.Struct, frozen=True, eq=False):
    """One transaction.

    Attributes:
        number: its index among the transactions, in invocation order.
        writes: the last value that it wrote to each key, in hashable form, or None for a deletion.
        passing: the intermediate values that it wrote to each key and then overwrote.
        locked: the keys that it locked until its commit but did not write.
        lock_read_ts: the timestamp of its first locking read of each key.
    """

    number: int
    invoke: Op
    end: Op | None
    fate: Fate
    foot: Footprint
    writes: Mapping[str, Any]
    passing: Mapping[str, tuple[Any, ...]]
    locked: frozenset[str]
    lock_read_ts: Mapping[str, int]

    @property
    def name(self) -> str:
        """A description of the transaction for messages."""
        return (
            f"process {self.invoke.process}'s {self.invoke.f} (start_ts {self.foot.start_ts})"
        )

    @property
    def ops(self) -> tuple[int, ...]:
        return (self.invoke.index,) if self.end is None else (self.invoke.index, self.end.index)

    def line(self, action: str) -> verdict.Step:
        """Return a line of evidence at the transaction's last event, such as "process 3 read 5"."""
        return process_step(self.end or self.invoke, action)

    def named_line(self, op: Op, action: str) -> verdict.Step:
        """Return a line of evidence that identifies the transaction by its start timestamp."""
        return process_step(
            op, f"(start_ts {self.foot.start_ts}) {action}", request=self.invoke.f
        )

    def outcome_text(self, commit_ts: int = 0) -> str:
        """Describe the outcome as a clause.  ``commit_ts`` is the commit timestamp, if known."""
        at = f" at timestamp {commit_ts}" if commit_ts else ""
        if self.fate == "committed":
            return f"committed{at}"
        if self.fate == "aborted":
            return f"committed{at} but reported a failure" if at else "failed"
        return f"committed{at} without an acknowledgment" if at else "has an unknown outcome"

    def write_line(self, key: str, value: Any, commit_ts: int = 0) -> verdict.Step:
        """Return a line of evidence for one of its writes.  A value of None is a deletion."""
        action = f"deleted key {key}" if value is None else f"wrote {show(value)} to key {key}"
        return self.line(f"{action} in a transaction that {self.outcome_text(commit_ts)}")

    def holds_from(self, key: str) -> int:
        """Return the timestamp from which the transaction owns the key, until it commits.

        If it locked the key twice and read it under the first lock, the first lock counts, because
        that read missed anything committed between the two.
        """
        last = self.foot.for_update_ts.get(key, self.foot.start_ts)
        return self.lock_read_ts.get(key, last)

    def touches(self, key: str) -> bool:
        """Return whether its commit leaves a record on the key."""
        return key in self.writes or key in self.locked or self.guards(key)

    def guards(self, key: str) -> bool:
        """Return whether it is serializable and read the key without an explicit lock.

        The store may have locked such a key implicitly.
        """
        return self.foot.isolation == "serializable" and any(
            step.key == key if step.kind == "get" else key in dict(step.value or ())
            for _, step in self.outside_reads()
            if step.kind != "lock"
        )

    def outside_reads(self) -> Iterator[tuple[int, TxnStep]]:
        """Yield (step index, step) for each read of a key that it had not yet written itself.

        All scans are included. Use ``written_before`` to exclude the keys in a scan that it had
        written.
        """
        written_keys: set[Any] = set()
        for number, step in enumerate(self.foot.steps):
            if step.kind in WRITES:
                written_keys.add(step.key)
            elif step.kind == "scan" or (
                step.kind in ("get", "lock") and step.key not in written_keys
            ):
                yield number, step

    def read_outside(self, key: str) -> bool:
        """Return whether it read the key, or scanned a range containing it, before writing it."""
        return any(
            within(key, *step.scanned) and key not in self.written_before(number)
            if step.kind == "scan"
            else step.key == key
            for number, step in self.outside_reads()
        )

    def written_before(self, place: int) -> frozenset[str]:
        """Return the keys written before the given step, for which it reads its own values."""
        return frozenset(step.key for step in self.foot.steps[:place] if step.kind in WRITES)


class Gathered(msgspec.Struct, frozen=True):
    """The result of ``gather``.

    Attributes:
        transactions: the transactions, in invocation order.
        bare: successful completions without timestamps.
        untraced: invocations with an unknown outcome and no start timestamp.
    """

    transactions: tuple[Transaction, ...]
    bare: tuple[Op, ...]
    untraced: tuple[Op, ...]

    def by_record(self) -> dict[int, list[Transaction]]:
        """Group the transactions by the start_ts of their records.

        Readers of an older version are omitted, because they leave no records and their version may
        equal a writer's start_ts.
        """
        by_record: dict[int, list[Transaction]] = {}
        for txn in self.transactions:
            if not txn.foot.version:
                by_record.setdefault(txn.foot.record_ts, []).append(txn)
        return by_record


def gather(history: History) -> Gathered:
    """Collect the transactions of a history.

    Raises:
        ValueError: a footprint is malformed.
    """
    transactions: list[Transaction] = []
    bare: list[Op] = []
    untraced: list[Op] = []
    for invoke, end in history.invocations():
        if invoke.f in OTHER:
            continue
        foot = _footprint(end)
        if foot is not None and foot.start_ts:
            transactions.append(_transaction(len(transactions), invoke, end, foot))
        elif end is None or end.type == "info":
            untraced.append(invoke)
        elif end.type == "ok":
            bare.append(end)
    return Gathered(tuple(transactions), tuple(bare), tuple(untraced))


def level_of(transaction: Transaction) -> Level:
    """Return the effective level of a transaction, based on what it did.

    ``locking`` means that it is pessimistic and all of its reads take locks, which makes it
    serializable. ``mixed`` means that it is pessimistic but has some plain reads. That level allows
    an update to be lost if it falls between a plain read and a write of the same key.
    """
    foot = transaction.foot
    if foot.isolation != "snapshot":
        return foot.isolation
    if foot.mode == "optimistic":
        return "snapshot"
    has_plain_reads = any(
        step.kind in ("get", "scan") for _, step in transaction.outside_reads()
    )
    return "mixed" if has_plain_reads else "locking"


def _footprint(end: Op | None) -> Footprint | None:
    if end is None or not end.ext or "start_ts" not in end.ext:
        return None
    try:
        return msgspec.convert(end.ext, Footprint)
    except msgspec.ValidationError as error:
        raise ValueError(
            f"event {end.index}: invalid transaction details (timestamps, reads and writes) in "
            f"the field ext: {error}"
        ) from error


def _transaction(number: int, invoke: Op, end: Op | None, foot: Footprint) -> Transaction:
    writes: dict[str, Any] = {}
    passing: dict[str, tuple[Any, ...]] = {}
    lock_read_ts: dict[str, int] = {}
    for step in foot.steps:
        if step.kind == "lock" and step.at:
            lock_read_ts[step.key] = min(step.at, lock_read_ts.get(step.key, step.at))
        elif step.kind in WRITES:
            if step.key in writes:
                passing[step.key] = (*passing.get(step.key, ()), writes[step.key])
            writes[step.key] = None if step.kind == "delete" else freeze(step.value)
    fate = FATES.get("" if end is None else end.type, "unknown")
    locked = frozenset(foot.for_update_ts.keys() - writes.keys())
    return Transaction(number, invoke, end, fate, foot, writes, passing, locked, lock_read_ts)
