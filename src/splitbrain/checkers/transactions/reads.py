"""Checks that each read returned the version that its timestamp requires.

A read at timestamp ``at`` must return the latest version committed at or before ``at``. For a plain
read, ``at`` is the start timestamp or the requested older version. For a locking read, it is the
for_update_ts. Under read committed the store ignores locks, so a read may return any version
committed by then, but never an uncommitted one. A key that the transaction has written itself must
be read as it was written.

The latest version may come from a transaction with an unknown outcome. A read that such a
transaction would explain is called *open* and is not an anomaly, unless a later dump contains all
versions of the key and no lock that could still commit. ``supposed_commits`` infers when that
transaction must have committed for the read to be correct.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from splitbrain.checkers import verdict
from splitbrain.checkers.examples import Group
from splitbrain.checkers.result_text import anomaly, because, process_step, show
from splitbrain.checkers.time_text import when
from splitbrain.checkers.transactions.evidence import WRITES, TxnStep, within
from splitbrain.checkers.transactions.timelines import Timelines, Version
from splitbrain.checkers.transactions.transactions import Gathered, Transaction
from splitbrain.checkers.verdict import Anomaly, WriteOutcome
from splitbrain.checkers.write_outcomes import outcome_of
from splitbrain.history.history import freeze

NOTHING = Version(0, -1, None)
"""The state of a key before its first version."""

FOREVER = 1 << 64


class BadRead(msgspec.Struct, frozen=True):
    """A read that returned the wrong version.

    Attributes:
        reader: the number of the transaction.
        step: the index of the read among the transaction's steps.
        at: the timestamp of the read.
        observed: the commit timestamp in the response, or 0.
        due: the version that it should have returned, or None if only the type of the value is
            wrong.
        kind: ``internal``, ``insert``, or "" if the kind depends on the value.
    """

    reader: int
    step: int
    key: str
    at: int
    value: Any
    observed: int
    due: Version | None = None
    kind: str = ""


class Reads(msgspec.Struct):
    """The result of ``check_reads``.

    Attributes:
        judged: the number of single-key reads that were checked.
        open: the (reader, step) pairs of reads that a transaction with an unknown outcome would
            explain.
        writers: for each transaction that is the only explanation of some open reads, the lowest
            timestamp of those reads and the earliest event at which one of their transactions
            ended.
        ambiguous: whether an open read has several explanations, or one without a footprint.
        untimed: the number of reads with an unknown timestamp.
        readers: the transactions that correctly read each version, by (key, commit_ts).
    """

    judged: int = 0
    bad: list[BadRead] = []
    open: list[tuple[int, int]] = []
    writers: dict[int, tuple[int, int]] = {}
    ambiguous: bool = False
    untimed: int = 0
    readers: dict[tuple[str, int], list[int]] = {}


def check_reads(gathered: Gathered, lines: Timelines) -> Reads:
    """Compare every read with the committed versions, in O(log n) per read."""
    checker = _ReadChecker(gathered, lines)
    for txn in gathered.transactions:
        checker.transaction(txn)
    return checker.reads


class _ReadChecker:
    def __init__(self, gathered: Gathered, lines: Timelines) -> None:
        self.lines = lines
        self.transactions = gathered.transactions
        self.first_untraced = min((op.index for op in gathered.untraced), default=None)
        self.reads = Reads()

    def transaction(self, txn: Transaction) -> None:
        writes: dict[str, Any] = {}
        for step_number, step in enumerate(txn.foot.steps):
            if step.kind in WRITES:
                if step.kind == "insert" and step.key not in writes:
                    self._insert(txn, step_number, step)
                writes[step.key] = None if step.kind == "delete" else freeze(step.value)
            elif step.kind == "scan":
                self._scan(txn, step_number, step, writes)
            elif step.kind != "guard":
                at, value = _read_at(txn, step), freeze(step.value)
                if at or step.key in writes:
                    read = BadRead(txn.number, step_number, step.key, at, value, step.commit_ts)
                    self._compare(txn, read, writes)
                else:
                    self.reads.untimed += 1

    def _scan(
        self, txn: Transaction, step_number: int, step: TxnStep, writes: Mapping[str, Any]
    ) -> None:
        at = _read_at(txn, step)
        values = {key: freeze(value) for key, value in step.value or ()}
        start, end = step.scanned
        written_keys = {key for key in writes if within(key, start, end)}
        for key in sorted({*self.lines.keys_in(start, end), *values, *written_keys}):
            read = BadRead(txn.number, step_number, key, at, values.get(key), 0)
            self._compare(txn, read, writes)

    def _insert(self, txn: Transaction, step_number: int, step: TxnStep) -> None:
        """Check that the key of a committed insert was absent just before its commit."""
        commit_ts = self.lines.commits.get(txn.number)
        if txn.fate != "committed" or not commit_ts:
            return
        self.reads.judged += 1
        due = self.lines.latest(step.key, commit_ts, before=True)
        if due is not None and due.value is not None:
            bad = BadRead(txn.number, step_number, step.key, commit_ts, None, 0, due, "insert")
            self._add_bad_read(txn, bad)

    def _compare(self, txn: Transaction, read: BadRead, writes: Mapping[str, Any]) -> None:
        """Compare a read with the version that it should have returned."""
        self.reads.judged += 1
        key, replace = read.key, msgspec.structs.replace
        if key in writes:
            if read.value != writes[key]:
                due = Version(0, txn.number, writes[key])
                self.reads.bad.append(replace(read, at=0, observed=0, due=due, kind="internal"))
            return
        due = self.lines.latest(key, read.at) or NOTHING
        if txn.foot.isolation == "read-committed":  # any version committed by then is allowed
            versions = self.lines.between(key, 0, read.at)
            if read.value is None or any(version.value == read.value for version in versions):
                return
        elif read.value == due.value and read.observed in (0, due.commit_ts):
            self.reads.readers.setdefault((key, due.commit_ts), []).append(txn.number)
            return
        self._add_bad_read(txn, replace(read, due=due))

    def _add_bad_read(self, txn: Transaction, bad: BadRead) -> None:
        """Record a wrong read, unless a transaction with an unknown outcome explains it."""
        reads, lines, end = self.reads, self.lines, txn.ops[-1]
        # The version that was read, although not the expected one, may have a known writer.
        has_known_writer = bad.observed and any(
            lines.between(bad.key, bad.observed - 1, bad.observed)
        )
        is_complete = lines.complete(bad.key, (bad.due or NOTHING).commit_ts, end)
        writers = [
            number
            for number in lines.unresolved.get((bad.key, bad.value), ())
            if not has_known_writer
            and number != txn.number
            and self.transactions[number].foot.start_ts < bad.at
            and (not is_complete or lines.undecided(self.transactions[number], bad.key, end))
        ]
        has_untraced = self.first_untraced is not None and self.first_untraced < end
        if not writers and (has_known_writer or is_complete or not has_untraced):
            reads.bad.append(bad)
            return
        reads.open.append((bad.reader, bad.step))
        if len(writers) != 1:
            reads.ambiguous = True
            return
        at, first_end = reads.writers.get(writers[0], (FOREVER, end))
        reads.writers[writers[0]] = min(at, bad.at), min(first_end, end)


def _read_at(txn: Transaction, step: TxnStep) -> int:
    """Return the timestamp of a read, or 0 if it is unknown."""
    if step.at:
        return step.at
    if step.kind == "lock":
        return txn.foot.for_update_ts.get(step.key, 0)
    return FOREVER if txn.foot.isolation == "read-committed" else txn.foot.read_ts


# --- kinds of wrong reads ---------------------------------------------------------------------


COMPARED_MAX: Final = 2000
"""The maximum number of wrong reads that are taken into account when classifying one."""


class Classification(NamedTuple):
    """The kind of a wrong read, and why it is wrong.

    Attributes:
        writer: the other transaction involved, if any.
        write: the line of evidence for that transaction's write.
    """

    kind: str
    reason: str
    writer: Transaction | None = None
    write: verdict.Step | None = None


class ReadClassifier:
    """Classifies wrong reads, using everything that is known about the history.

    The first kind that applies is used:

        internal              the read contradicts an earlier write of its own transaction
        insert-over-value     an insert succeeded although the key existed
        intermediate-read     the writer overwrote the value before it committed
        aborted-read          the dumps show that the writer never committed
        failed-write-visible  the writer reported a failure, but no dump confirms it
        future-read           the value was committed after the read's timestamp
        fractured-read        the reader saw other writes of a transaction, but not this one
        half-transaction      one write of an acknowledged transaction is lost, but others exist
        lost-write            the write that should have been visible is lost
        commit-below-read     the write was committed after the read began, at an older timestamp
        stale-read            the value had already been overwritten
        garbage-read          no transaction wrote the value

    A write is **lost** if no later read saw it, and it is missing either from the final dump or
    from two reads that began after it was acknowledged.

    **Commit below a read.** If the writer was still running when a read began, and none of its
    writes had been seen, the read was correct at the time. It was the commit that changed the
    snapshot: either its timestamp was too low, or the read ignored a lock that it should have
    waited for.

    **Past or future.** The same value may have been committed both before and after the read's
    timestamp. Other wrong reads then decide which version was read, with priority for those of the
    same transaction.
    """

    def __init__(
        self, transactions: Sequence[Transaction], lines: Timelines, reads: Reads
    ) -> None:
        self._transactions = transactions
        self._lines = lines
        self._readers = reads.readers
        self._writers: dict[tuple[str, Any], Transaction] = {}
        for txn in transactions:
            for key, value in txn.writes.items():
                # Blame an aborted writer only if no other transaction wrote the same value.
                if txn.fate != "aborted" or (key, value) not in self._writers:
                    self._writers[key, value] = txn
        self._passing = {
            (key, value): txn
            for txn in transactions
            for key, values in txn.passing.items()
            for value in values
        }
        self._missed_by: dict[tuple[str, int], list[int]] = {}
        self._future_votes: Counter[int] = Counter()
        for bad in reads.bad[:COMPARED_MAX]:
            if bad.due is not None:
                self._missed_by.setdefault((bad.key, bad.due.commit_ts), []).append(bad.reader)
            past, future = self._candidates(bad)
            if not (past and future):
                self._future_votes[bad.reader] += (future is not None) - (past is not None)

    def group(self, bad: BadRead) -> Group:
        """Return the kind of a wrong read, and the outcome of the write that it is about."""
        kind, _, writer, _ = self._classify(bad)
        return kind, _write_outcome(writer)

    def anomaly(self, bad: BadRead) -> Anomaly:
        reader = self._transactions[bad.reader]
        kind, reason, writer, write = self._classify(bad)
        action = f"read key {bad.key} as {show(bad.value)}"
        if kind == "insert-over-value":
            action = f"inserted key {bad.key} and committed at timestamp {bad.at}"
        elif 0 < bad.at < FOREVER:
            action += f" at timestamp {bad.at}"
        read = reader.line(action)
        if kind == "commit-below-read":  # the read's start shows that it preceded the commit
            read = process_step(reader.invoke, f"began a transaction that {action}")
        events = sorted(filter(None, (write, read)), key=lambda line: line.op)
        text = f"{reader.name}, which ended at {when(reader.end or reader.invoke)}, {action}"
        source = "" if writer is None else f"; the writer was {writer.name}"
        # The picture shows the versions around the read's timestamp.
        versions = self._lines.versions.get(bad.key, ())
        nearby = [v for v in versions if v.commit_ts <= bad.at][-3:]
        nearby += [v for v in versions if v.commit_ts > bad.at][:2]
        return anomaly(
            kind,
            f"key {bad.key}: {text}; {reason}{source}",
            *reader.ops,
            *(() if writer is None else writer.ops),
            steps=(*events, because(reason)),
            key=bad.key,
            culprit=reader.ops[-1],
            write_outcome=_write_outcome(writer),
            at=bad.at,
            seen=show(bad.value),
            versions=[[v.commit_ts, show(v.value)] for v in nearby],
        )

    def _classify(self, bad: BadRead) -> Classification:
        due = bad.due or NOTHING
        if bad.kind == "internal":
            reason = f"the same transaction had just written {show(due.value)} to that key"
            return Classification("internal", reason)
        if bad.kind == "insert":
            reason = f"the insert had to fail, as the key already held {_version_text(due)}"
            return self._blame("insert-over-value", reason, bad.key, due)
        past, future = self._candidates(bad)
        reads_future = (self._future_votes[bad.reader] or self._future_votes.total()) > 0
        if past is not None and (future is None or not reads_future):
            return self._missed_version(bad)
        if future is not None:
            reason = (
                f"that value was not committed until the later timestamp {future.commit_ts}"
            )
            return self._blame("future-read", reason, bad.key, future)
        return self._uncommitted_value(bad)

    def _blame(self, kind: str, reason: str, key: str, version: Version) -> Classification:
        """Return a classification that cites the write of a version, if its writer is known."""
        if version.writer < 0:
            return Classification(kind, reason)
        writer = self._transactions[version.writer]
        write = writer.write_line(key, version.value, version.commit_ts)
        return Classification(kind, reason, writer, write)

    def _candidates(self, bad: BadRead) -> tuple[Version | None, Version | None]:
        """Return the versions that a read may have returned: the nearest past and future ones."""
        versions = self._lines.versions.get(bad.key, ())
        matching = [version for version in versions if version.value == bad.value]
        if bad.observed:
            matching = [version for version in matching if version.commit_ts == bad.observed]
        elif bad.value is None:
            matching.insert(0, NOTHING)
        past = [version for version in matching if version.commit_ts <= bad.at]
        end = self._transactions[bad.reader].end
        for version in matching:
            # The writer must have begun before the reader ended.
            if version.commit_ts > bad.at and (
                version.writer < 0
                or end is None
                or self._transactions[version.writer].invoke.index < end.index
            ):
                return past[-1] if past else None, version
        return past[-1] if past else None, None

    def _missed_version(self, bad: BadRead) -> Classification:
        """Classify a read that returned an older version than it should have."""
        due = bad.due or NOTHING
        reason = f"the read had to return {_version_text(due)}"
        if due.writer < 0:
            return Classification("stale-read", reason)
        other_keys = [key for key in self._transactions[due.writer].writes if key != bad.key]
        seen_keys = [
            key
            for key in other_keys
            if bad.reader in self._readers.get((key, due.commit_ts), ())
        ]
        kind = "stale-read"
        if seen_keys:
            kind = "fractured-read"
            reason += f", as the reader did see that transaction's write to key {seen_keys[0]}"
        elif self._is_lost(bad, due):
            kind, reason = "lost-write", f"{reason}, but that write is lost"
            if any(self._is_present(key, due) for key in other_keys):
                kind = "half-transaction"
                reason += ", while other writes of its transaction survived"
        elif self._committed_below(bad, due):
            kind = "commit-below-read"
            reason = (
                f"the read was correct when it was made, but {show(due.value)} was committed "
                f"afterward at timestamp {due.commit_ts}, which changed the reader's snapshot"
            )
        return self._blame(kind, reason, bad.key, due)

    def _readers_of(self, key: str, version: Version) -> list[Transaction]:
        """Return the transactions that correctly read a version."""
        return [self._transactions[n] for n in self._readers.get((key, version.commit_ts), ())]

    def _is_lost(self, bad: BadRead, due: Version) -> bool:
        reader, writer = self._transactions[bad.reader], self._transactions[due.writer]
        readers = self._readers_of(bad.key, due)
        if any(txn.end is None or txn.end.index > reader.invoke.index for txn in readers):
            return False
        is_stored = self._lines.is_stored(bad.key, due, writer.foot.record_ts)
        if is_stored is not None:
            return not is_stored
        if not _was_acknowledged_before(writer, reader.invoke.index):
            return False
        witnesses = {
            number
            for number in self._missed_by.get((bad.key, due.commit_ts), ())
            if _was_acknowledged_before(writer, self._transactions[number].invoke.index)
        }
        return len(witnesses) > 1 or not readers

    def _is_present(self, key: str, version: Version) -> bool:
        """Return whether another write of the version's transaction was read or is stored."""
        if (key, version.commit_ts) in self._readers:
            return True
        record_ts = self._transactions[version.writer].foot.record_ts
        latest = self._lines.latest(key, version.commit_ts) or version
        return self._lines.is_stored(key, latest, record_ts) is True

    def _committed_below(self, bad: BadRead, due: Version) -> bool:
        """Return whether the commit still appeared to be pending when the read was requested."""
        reader, writer = self._transactions[bad.reader], self._transactions[due.writer]
        requested = reader.invoke.index
        if bad.at > reader.foot.read_ts and reader.end is not None:
            requested = reader.end.index  # the read was requested no later than this
        readers = self._readers_of(bad.key, due)
        visible = any(txn.end is not None and txn.end.index < requested for txn in readers)
        return not visible and (writer.end is None or writer.end.index > requested)

    def _uncommitted_value(self, bad: BadRead) -> Classification:
        overwriter = self._passing.get((bad.key, bad.value))
        writer = overwriter or self._writers.get((bad.key, bad.value))
        if writer is None:
            return Classification("garbage-read", "no transaction wrote that value")
        if overwriter is not None:
            kind, reason = (
                "intermediate-read",
                "the writer overwrote that value before it committed",
            )
        elif writer.fate == "aborted":
            end = self._transactions[bad.reader].ops[-1]
            is_complete = self._lines.complete(bad.key, writer.foot.start_ts, end)
            kind = "aborted-read" if is_complete else "failed-write-visible"
            reason = "the writes of a failed transaction must never be visible"
        elif writer.foot.start_ts >= bad.at:
            kind = "future-read"
            reason = f"the writer did not begin until timestamp {writer.foot.start_ts}"
        else:
            kind, reason = "aborted-read", "no store has a record of that transaction's commit"
        return Classification(kind, reason, writer, writer.write_line(bad.key, bad.value))


def _write_outcome(writer: Transaction | None) -> WriteOutcome | None:
    return None if writer is None else outcome_of([writer.end])


def _version_text(version: Version) -> str:
    if not version.commit_ts:
        return "nil (nothing had been committed yet)"
    return f"{show(version.value)} (committed at timestamp {version.commit_ts})"


def _was_acknowledged_before(writer: Transaction, index: int) -> bool:
    """Return whether the commit was acknowledged to its client before the given event."""
    return writer.fate == "committed" and writer.end is not None and writer.end.index < index
