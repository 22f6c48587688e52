"""Whether each read saw the version that its timestamp requires.

A read as of ``at`` must see the latest version committed at or before ``at``.  For a plain read this is
the start timestamp, or the requested older version; for a locking read its for_update_ts.  Under read
committed a store ignores locks, so a read may see any version committed by then, but never an
uncommitted one.  A key that the transaction itself wrote must be read as it was written.

A transaction with an unknown outcome may have written the latest version.  A read that this would
explain is *open* and no anomaly, unless a later dump shows all versions of the key and no lock there
that could still be committed.  ``supposed_commits`` infers when that transaction committed if the
read is right.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.result_text import anomaly, show
from splitbrain.checkers.time_text import when
from splitbrain.checkers.transactions.evidence import WRITES, Step, within
from splitbrain.checkers.transactions.timelines import Timelines, Version
from splitbrain.checkers.transactions.transactions import Gathered, Transaction
from splitbrain.checkers.verdict import Anomaly
from splitbrain.history.history import freeze

NOTHING = Version(0, -1, None)
"""The state of a key before its first version."""

FOREVER = 1 << 64


class BadRead(msgspec.Struct, frozen=True):
    """A read that returned the wrong version.

    Attributes:
        reader: the number of the transaction.
        step: the index of its step.
        at: the timestamp of the read.
        observed: the commit timestamp in the reply, or 0.
        due: the version that it should have returned; None if only the kind of the value is wrong.
        kind: ``internal``, ``insert``, or "" if the value decides.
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
    """The result of ``judge_reads``.

    Attributes:
        judged: how many reads of single keys were compared.
        open: (reader, step) of reads that a transaction with an unknown outcome would explain.
        writers: transactions that are the only explanation of an open read -> the lowest timestamp of
            such a read, and the first event by which such a reader had ended.
        ambiguous: an open read has several explanations, or one without a footprint.
        untimed: reads with an unknown timestamp.
        readers: the transactions that correctly read each version (key, commit_ts).
    """

    judged: int = 0
    bad: list[BadRead] = []
    open: list[tuple[int, int]] = []
    writers: dict[int, tuple[int, int]] = {}
    ambiguous: bool = False
    untimed: int = 0
    readers: dict[tuple[str, int], list[int]] = {}


def judge_reads(gathered: Gathered, lines: Timelines) -> Reads:
    """Compare every read with the versions; O(log n) each."""
    judge = _Judge(gathered, lines)
    for txn in gathered.transactions:
        judge.transaction(txn)
    return judge.reads


class _Judge:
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
        self, txn: Transaction, step_number: int, step: Step, writes: Mapping[str, Any]
    ) -> None:
        at = _read_at(txn, step)
        values = {key: freeze(value) for key, value in step.value or ()}
        start, end = step.scanned
        written_keys = {key for key in writes if within(key, start, end)}
        for key in sorted({*self.lines.keys_in(start, end), *values, *written_keys}):
            read = BadRead(txn.number, step_number, key, at, values.get(key), 0)
            self._compare(txn, read, writes)

    def _insert(self, txn: Transaction, step_number: int, step: Step) -> None:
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
        if txn.foot.isolation == "read-committed":  # any version committed by then
            versions = self.lines.between(key, 0, read.at)
            if read.value is None or any(version.value == read.value for version in versions):
                return
        elif read.value == due.value and read.observed in (0, due.commit_ts):
            self.reads.readers.setdefault((key, due.commit_ts), []).append(txn.number)
            return
        self._add_bad_read(txn, replace(read, due=due))

    def _add_bad_read(self, txn: Transaction, bad: BadRead) -> None:
        """Add a wrong read, unless a transaction with an unknown outcome explains it."""
        reads, lines, end = self.reads, self.lines, txn.ops[-1]
        # A version other than the one that was due may have a known writer.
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


def _read_at(txn: Transaction, step: Step) -> int:
    """The timestamp of a read; 0 if unknown."""
    if step.at:
        return step.at
    if step.kind == "lock":
        return txn.foot.for_update_ts.get(step.key, 0)
    return FOREVER if txn.foot.isolation == "read-committed" else txn.foot.read_ts


# --- kinds of wrong reads ---------------------------------------------------------------------


COMPARED_MAX: Final = 2000
"""How many wrong reads are compared to classify one."""

Classification = tuple[str, str, Sequence[int]]
"""A kind, the reason, and the operations that show it besides the reader's."""


class Naming:
    """Classifies wrong reads by everything that is known about the history.

    The kind is the first of these that applies:

        internal              the read contradicts an earlier write of its own transaction
        insert-over-value     an insert succeeded although the key existed
        intermediate-read     the writer of the value overwrote it before it committed
        aborted-read          the writer of the value never committed, as the stores show
        failed-write-visible  the same, but no dump shows it: the reported failure may be wrong
        future-read           the value was committed after the read's timestamp
        fractured-read        the reader saw other writes of a transaction, but not this one
        half-transaction      this write of an acknowledged transaction is lost; others of it exist
        lost-write            the write that should have been visible is lost
        commit-below-read     the write was committed after the read began, with an older timestamp
        stale-read            the value was overwritten before
        garbage-read          nobody wrote the value

    A write is **lost** if the final dump misses it, or if two reads missed it that began after it was
    acknowledged, unless a later read saw it.

    **Commit below a read.**  If the writer was still running when a read began, and nobody had seen
    any of its writes, the read was correct when it was made.  The commit broke the snapshot: its
    timestamp was too low, or the read ignored a lock that it had to wait for.

    **Past or future?**  A value may have been committed twice, before and after the read's timestamp.
    Other wrong reads, first those of the same transaction, decide which version was read.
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
                # An aborted writer is named only if no other one wrote that value.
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

    def anomaly(self, bad: BadRead) -> Anomaly:
        reader = self._transactions[bad.reader]
        kind, why, ops = self._classify(bad)
        at = when(reader.end or reader.invoke)
        text = f"{reader.name} saw {show(bad.value)} at {at}"
        if bad.at:
            text += f", reading as of {bad.at}"
        if kind == "insert-over-value":
            text = f"{reader.name} inserted key {bad.key} at {at}"
        # The picture shows the versions around the read's timestamp.
        versions = self._lines.versions.get(bad.key, ())
        nearby = [v for v in versions if v.commit_ts <= bad.at][-3:]
        nearby += [v for v in versions if v.commit_ts > bad.at][:2]
        return anomaly(
            kind,
            f"key {bad.key}: {text}; {why}",
            *reader.ops,
            *ops,
            key=bad.key,
            culprit=reader.ops[-1],
            at=bad.at,
            seen=show(bad.value),
            versions=[[v.commit_ts, show(v.value)] for v in nearby],
        )

    def _classify(self, bad: BadRead) -> Classification:
        if bad.kind == "internal":
            written_value = show(None if bad.due is None else bad.due.value)
            return "internal", f"it had itself written {written_value}", ()
        if bad.kind == "insert":
            return "insert-over-value", f"but the key held {self._version_text(bad.due)}", ()
        past, future = self._candidates(bad)
        reads_future = (self._future_votes[bad.reader] or self._future_votes.total()) > 0
        if past is not None and (future is None or not reads_future):
            return self._missed_version(bad)
        if future is not None:
            why = f"that was committed only at {future.commit_ts}"
            return "future-read", why, self._ops(future)
        return self._uncommitted_value(bad)

    def _candidates(self, bad: BadRead) -> tuple[Version | None, Version | None]:
        """The versions that it may have read: the last one up to its timestamp, and the next one."""
        versions = self._lines.versions.get(bad.key, ())
        matching = [version for version in versions if version.value == bad.value]
        if bad.observed:
            matching = [version for version in matching if version.commit_ts == bad.observed]
        elif bad.value is None:
            matching.insert(0, NOTHING)
        past = [version for version in matching if version.commit_ts <= bad.at]
        end = self._transactions[bad.reader].end
        for version in matching:
            # Its writer must have begun before the reader ended.
            if version.commit_ts > bad.at and (
                version.writer < 0
                or end is None
                or self._transactions[version.writer].invoke.index < end.index
            ):
                return past[-1] if past else None, version
        return past[-1] if past else None, None

    def _missed_version(self, bad: BadRead) -> Classification:
        """Classify a read of a version older than the one that was due."""
        due = bad.due or NOTHING
        why = f"but the key held {self._version_text(due)}"
        if due.writer < 0:
            return "stale-read", why, ()
        writer, ops = self._transactions[due.writer], self._ops(due)
        other_keys = [key for key in writer.writes if key != bad.key]
        for key in other_keys:
            if bad.reader in self._readers.get((key, due.commit_ts), ()):
                return "fractured-read", f"{why}, whose write of key {key} it saw", ops
        if self._is_lost(bad, due):
            if any(self._is_present(key, due) for key in other_keys):
                return "half-transaction", f"{why}, and of its writes this one is lost", ops
            return "lost-write", f"{why}, and that write is lost", ops
        if self._committed_below(bad, due):
            why = (
                f"that was correct when it was read, but then {writer.name} committed "
                f"{show(due.value)} at the older timestamp {due.commit_ts}"
            )
            return "commit-below-read", why, ops
        return "stale-read", why, ops

    def _readers_of(self, key: str, version: Version) -> list[Transaction]:
        """The transactions that correctly read a version."""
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
        """Whether another write of the version's transaction was read or is stored."""
        if (key, version.commit_ts) in self._readers:
            return True
        record_ts = self._transactions[version.writer].foot.record_ts
        latest = self._lines.latest(key, version.commit_ts) or version
        return self._lines.is_stored(key, latest, record_ts) is True

    def _committed_below(self, bad: BadRead, due: Version) -> bool:
        """Whether, as far as clients knew, the commit was outstanding when the read was requested."""
        reader, writer = self._transactions[bad.reader], self._transactions[due.writer]
        requested = reader.invoke.index
        if bad.at > reader.foot.read_ts and reader.end is not None:
            requested = reader.end.index  # requested at some moment until then
        readers = self._readers_of(bad.key, due)
        visible = any(txn.end is not None and txn.end.index < requested for txn in readers)
        return not visible and (writer.end is None or writer.end.index > requested)

    def _uncommitted_value(self, bad: BadRead) -> Classification:
        overwriter = self._passing.get((bad.key, bad.value))
        if overwriter is not None:
            why = f"a value that {overwriter.name} overwrote before it committed"
            return "intermediate-read", why, overwriter.ops
        writer = self._writers.get((bad.key, bad.value))
        if writer is None:
            return "garbage-read", "nobody wrote this value", ()
        why = f"it was written by {writer.name}"
        if writer.fate == "aborted":
            end = self._transactions[bad.reader].ops[-1]
            is_complete = self._lines.complete(bad.key, writer.foot.start_ts, end)
            kind = "aborted-read" if is_complete else "failed-write-visible"
            return kind, f"{why}, which failed", writer.ops
        if writer.foot.start_ts >= bad.at:
            return "future-read", f"{why}, which began later", writer.ops
        return "aborted-read", f"{why}, and no store has its commit", writer.ops

    def _version_text(self, version: Version | None) -> str:
        if version is None or not version.commit_ts:
            return "nothing yet"
        has_writer = version.writer >= 0
        by = f" by {self._transactions[version.writer].name}" if has_writer else ""
        return f"{show(version.value)}, committed at {version.commit_ts}{by}"

    def _ops(self, version: Version) -> Sequence[int]:
        return self._transactions[version.writer].ops if version.writer >= 0 else ()


def _was_acknowledged_before(writer: Transaction, index: int) -> bool:
    """Whether the commit was acknowledged to its client before an event."""
    return writer.fate == "committed" and writer.end is not None and writer.end.index < index
