"""White-box invariants of Percolator, checked against final dumps and the clients' timestamps.

    I1   A key has at most one lock, unless all of its locks are shared.
    I2   start_ts < commit_ts, the commits of a key have distinct timestamps, and each writer in
         the history checked for conflicts after the previous commit of its key.
    I3   No key has both a commit and a rollback of the same transaction.
    I4   All commit records of a transaction have the timestamp that its client received. If a
         secondary has a record, the primary (if known) has a record or an async-commit lock.
    I5   Each put, and each lock for a put, holds the value that its transaction wrote.
    I6   No version was committed between the one that a snapshot read saw and the read's
         timestamp.
    I7   Plain two-phase commit requests the commit timestamp after the response to the last
         prewrite (checked if the client records both times).
    I8   Start timestamps and the results of ``timestamp`` operations are unique, and increase
         in real-time order.
    I9   Acknowledged commits are stored: the primary has a record or, for an async commit,
         every key has a record or a lock.
    I10  No lock remains after lock resolution (checked for dumps with ``resolved_ts``).
    I11  Replicas at the same applied index have the same locks and records.

I4, I6 and I9 use only *fresh* replicas, which had applied all committed entries. They ignore
records at or below the safe point, which some replicas may have garbage-collected. I10 holds only
after an explicit resolution pass, because locks that no reader encounters are never resolved.

For each invariant, ``stats`` counts the items checked and the violations. ``not_seen`` lists the
invariants for which the history had no evidence. If there is no evidence at all, the result is
trivially valid, and the timestamp replay decides whether that is acceptable.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import pairwise
from typing import Any, Final, Self

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.examples import with_kind_counts
from splitbrain.checkers.observations import all_nodes
from splitbrain.checkers.result_text import because, counted, process_step, show
from splitbrain.checkers.result_text import step as event_line
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.transactions.evidence import (
    Dump,
    LockRecord,
    Part,
    WriteRecord,
    dumps_of,
)
from splitbrain.checkers.transactions.order import overlap_kind
from splitbrain.checkers.transactions.transactions import Gathered, Transaction, gather
from splitbrain.checkers.verdict import INVALID, VALID, Anomaly, Observation, Result, Step
from splitbrain.errors import RequestError
from splitbrain.history.history import History, freeze

LISTED_MAX: Final = 50

NAMES: Final = {
    "I1": "two-locks",
    "I2": "commit-order",
    "I3": "committed-and-rolled-back",
    "I4": "torn-commit",
    "I5": "value-missing",
    "I6": "snapshot-changed",
    "I7": "commit-ts-too-early",
    "I8": "timestamp-order",
    "I9": "lost-write",
    "I10": "lock-left",
    "I11": "replicas-differ",
}
"""The anomaly kind for a violation of each invariant.

An anomaly that clients can also observe has the same kind in all checkers. If a client received a
commit timestamp that differs from the stored one, the kind is ``commit-ts-mistold``.
"""

_RULES: Final = {
    "I1": "a key may have only one exclusive lock",
    "I2": "each commit must follow its own start and the previous commit of its key",
    "I3": "a transaction must either commit or roll back",
    "I4": "a transaction must commit all of its keys, at the timestamp that its client receives",
    "I5": "the store must keep the value that a transaction wrote",
    "I6": "a snapshot must not change after it has been read",
    "I7": "the commit timestamp must be requested after all prewrites have completed",
    "I8": "timestamps must be unique and must increase over time",
    "I9": "an up-to-date replica must have every acknowledged commit",
    "I10": "no lock may remain after locks have been resolved",
    "I11": "replicas that applied the same log entries must have the same data",
}
"""Each invariant in a few words, for the last line of the evidence."""


@declare_scope(prefixes=True)
class InvariantChecker:
    """Checks that the stored locks, write records and timestamps obey Percolator's rules."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        try:
            inspection = Inspection.of(gather(history), dumps_of(history))
        except ValueError as error:
            raise RequestError(str(error)) from error
        inspection.inspect(history)
        stats: dict[str, Any] = {
            name: {"looked_at": inspection.checked[name], "broken": inspection.broken[name]}
            for name in NAMES
            if inspection.checked[name]
        }
        summary = "the history has no data on which to check the storage invariants"
        if inspection.anomalies:
            broken = sum(inspection.broken.values())
            summary = inspection.anomalies[0].explanation
            summary += f"; {broken} violations in total" if broken > 1 else ""
        elif stats:
            summary = f"the storage invariants hold ({', '.join(stats)})"
        return Result(
            verdict=INVALID if inspection.anomalies else VALID,
            summary=summary,
            anomalies=with_kind_counts(inspection.anomalies, inspection.counts),
            stats={
                **stats,
                "not_seen": [name for name in NAMES if not inspection.checked[name]],
            },
            kernel="invariants",
            observations=(_dumped_nodes(history),),
        )


def _dumped_nodes(history: History) -> Observation:
    """Count the nodes whose records were read, unless the system cannot dump any."""
    ends = [op for op in history if op.f == "dump" and op.type != "invoke"]
    is_supported = any(not (op.error or "").startswith("no-dump") for op in ends)
    nodes = {op.node for op in ends if is_supported}
    missed = nodes - {op.node for op in ends if op.type == "ok"}
    return all_nodes("nodes", len(nodes), len(missed), "did not return their stored records")


class Replica(msgspec.Struct, frozen=True):
    """One key range on one node, with the index of its dump in the history."""

    node: str
    index: int
    part: Part

    def lines(self) -> Mapping[str, Sequence[WriteRecord]]:
        """Return the write records by key, sorted by commit timestamp."""
        lines: dict[str, list[WriteRecord]] = {}
        for record in self.part.writes:
            lines.setdefault(record.key, []).append(record)
        for line in lines.values():
            line.sort(key=lambda record: record.commit_ts)
        return lines


class Inspection:
    """The data on which the invariants are checked, and the results.

    Attributes:
        by_record: the transactions by the start_ts of their records. Each entry is a single
            transaction or the members of a group. Other transactions that share a timestamp are
            omitted.
        checked: the number of items checked, by invariant.
        broken: the number of violations, by invariant.
    """

    def __init__(
        self,
        transactions: Sequence[Transaction],
        by_record: Mapping[int, Sequence[Transaction]],
        replicas: Sequence[Replica],
    ) -> None:
        self.checked, self.broken = dict.fromkeys(NAMES, 0), dict.fromkeys(NAMES, 0)
        self.anomalies: list[Anomaly] = []
        self.counts = Counter[str]()
        self.transactions, self.by_record, self.replicas = transactions, by_record, replicas
        self.fresh = [replica for replica in replicas if replica.part.fresh]
        self._history = History()

    @classmethod
    def of(cls, gathered: Gathered, dumps: Iterable[tuple[int, Dump]]) -> Self:
        unambiguous = {
            start_ts: members
            for start_ts, members in gathered.by_record().items()
            if len(members) == 1 or all(txn.foot.group_ts for txn in members)
        }
        replicas = [Replica(dump.node, index, p) for index, dump in dumps for p in dump.parts]
        return cls(gathered.transactions, unambiguous, replicas)

    def inspect(self, history: History) -> None:
        self._history = history
        for replica in self.replicas:
            self._check_single_locks(replica)
            self._check_commit_order(replica)
            self._check_rollbacks(replica)
            self._check_values(replica)
            self._check_leftover_locks(replica)
        self._check_atomicity()
        self._check_acknowledged_timestamps()
        self._check_durability()
        self._check_replicas()
        self._check_snapshots()
        self._check_commit_requests()
        self._check_oracle(history)

    def writer(self, start_ts: int, key: str) -> Transaction | None:
        """Return the transaction that left a record, if known.

        In a group, this is the member that accessed the key.
        """
        members = self.by_record.get(start_ts, ())
        if len(members) == 1 and not members[0].foot.group_ts:
            return members[0]
        return next((txn for txn in members if txn.touches(key)), None)

    def primary(self, start_ts: int) -> str | None:
        """Return the primary key of the transaction with this start_ts, if known."""
        primaries = (txn.foot.primary for txn in self.by_record.get(start_ts, ()))
        return next((key for key in primaries if key is not None), None)

    def breach(self, name: str, text: str, key: str | None, *ops: int, kind: str = "") -> None:
        self.broken[name] += 1
        kind = kind or NAMES[name]
        self.counts[kind] += 1
        if self.broken[name] <= LISTED_MAX or self.counts[kind] == 1:
            key_text = "" if key is None else f"key {key}: "
            self.anomalies.append(
                Anomaly(
                    kind=kind,
                    explanation=f"{key_text}{text} (invariant {name})",
                    ops=tuple(sorted(set(ops))),
                    key=key,
                    steps=(
                        *self._events(name, ops),
                        because(text),
                        because(f"{_RULES[name]} (invariant {name})"),
                    ),
                )
            )

    @cached_property
    def _by_event(self) -> Mapping[int, Transaction]:
        return {index: txn for txn in self.transactions for index in txn.ops}

    def _events(self, name: str, indexes: Iterable[int]) -> Iterator[Step]:
        """Yield a line of evidence for each event that matters to an invariant."""
        if not self._history:
            return
        for index in sorted(set(indexes)):
            op, txn = self._history.at(index), self._by_event.get(index)
            if op.f == "dump":
                yield event_line(op, f"the records on {op.value['node']} were dumped")
            elif txn is None:
                action = "requested a timestamp"
                action = action if op.type == "invoke" else f"received timestamp {op.value}"
                yield process_step(op, action)
            elif index == txn.ops[-1]:
                commit_ts = txn.foot.commit_ts if txn.fate == "committed" else 0
                yield txn.named_line(op, txn.outcome_text(commit_ts))
            elif name == "I8":  # only this invariant depends on when a transaction began
                yield txn.named_line(op, "began")

    def ops(self, start_ts: int, index: int, key: str) -> tuple[int, ...]:
        """Return the event indexes of the operation that left a record (if known) and of a dump."""
        txn = self.writer(start_ts, key)
        return (index,) if txn is None else (*txn.ops, index)

    def _report_record(
        self,
        name: str,
        text: str,
        replica: Replica,
        record: WriteRecord | LockRecord,
        kind: str = "",
    ) -> None:
        """Report that a record on a replica violates an invariant."""
        ops = self.ops(record.start_ts, replica.index, record.key)
        self.breach(name, text, record.key, *ops, kind=kind)

    def _check_single_locks(self, replica: Replica) -> None:
        self.checked["I1"] += len(replica.part.locks)
        first_locks: dict[str, LockRecord] = {}
        for lock in replica.part.locks:
            first = first_locks.setdefault(lock.key, lock)
            if first is not lock and {first.kind, lock.kind} != {"shared"}:
                text = (
                    f"{replica.node} holds two locks on the key, with start_ts "
                    f"{first.start_ts} and {lock.start_ts}"
                )
                self.breach("I1", text, lock.key, replica.index)

    def _check_commit_order(self, replica: Replica) -> None:
        for key, records in replica.lines().items():
            commits = [record for record in records if record.kind != "rollback"]
            self.checked["I2"] += len(commits)
            for record in commits:
                if record.start_ts >= record.commit_ts:
                    text = (
                        f"{replica.node} has a commit record with start_ts {record.start_ts} "
                        f"and commit_ts {record.commit_ts}"
                    )
                    self._report_record("I2", text, replica, record)
            for previous, record in pairwise(commits):
                writer = self.writer(record.start_ts, key)
                if previous.commit_ts == record.commit_ts:
                    text = (
                        f"{replica.node} has two commit records with commit_ts "
                        f"{record.commit_ts}"
                    )
                    self._report_record("I2", text, replica, record, "duplicate-commit-ts")
                elif (
                    writer is not None
                    and writer.foot.isolation != "read-committed"
                    and writer.holds_from(key) < previous.commit_ts
                ):
                    text = (
                        f"the transaction with start_ts {record.start_ts} checked for "
                        f"conflicts at timestamp {writer.holds_from(key)} and committed at "
                        f"{record.commit_ts}, but another transaction committed in between, "
                        f"at {previous.commit_ts}"
                    )
                    self._report_record("I2", text, replica, record, overlap_kind(writer, key))

    def _check_rollbacks(self, replica: Replica) -> None:
        self.checked["I3"] += len(replica.part.writes)
        for records in replica.lines().values():
            committed = {
                record.start_ts: record for record in records if record.kind != "rollback"
            }
            rolled_back = {record.start_ts for record in records if record.kind == "rollback"}
            # A rollback at the timestamp of another transaction's commit is stored as a flag on it.
            rolled_back |= {
                record.commit_ts for record in records if record.overlapped_rollback
            }
            for start_ts in sorted(rolled_back & committed.keys()):
                record = committed[start_ts]
                text = (
                    f"{replica.node} has both a rollback and a commit (commit_ts "
                    f"{record.commit_ts}) of the transaction with start_ts {start_ts}"
                )
                self._report_record("I3", text, replica, record)

    def _check_values(self, replica: Replica) -> None:
        part = replica.part
        self.checked["I5"] += sum(w.kind != "rollback" for w in part.writes) + len(part.locks)
        records: list[WriteRecord | LockRecord] = [*part.writes, *part.locks]
        for record in records:
            if record.kind != "put":
                continue
            state_text = f"the lock with start_ts {record.start_ts}"
            if isinstance(record, WriteRecord):
                state_text = f"the commit record with commit_ts {record.commit_ts}"
            writer = self.writer(record.start_ts, record.key)
            value, writes = freeze(record.value), {} if writer is None else writer.writes
            if value is None:
                text = f"{replica.node} has no value for {state_text}"
                self._report_record("I5", text, replica, record)
            elif writes.get(record.key, value) != value:
                text = (
                    f"{replica.node} has the value {show(value)} for {state_text}, but the "
                    f"transaction wrote {show(writes[record.key])}"
                )
                self._report_record("I5", text, replica, record, "garbage-read")

    def _check_leftover_locks(self, replica: Replica) -> None:
        if replica.part.resolved_ts:
            self.checked["I10"] += len(replica.part.locks) + 1
        for lock in replica.part.locks:
            if lock.start_ts <= replica.part.resolved_ts:
                text = f"{replica.node} still holds a lock with start_ts {lock.start_ts}"
                self._report_record("I10", text, replica, lock)

    def _check_atomicity(self) -> None:
        """I4: compare the commit records of each transaction across all key ranges."""
        commits: dict[int, dict[str, int]] = {}
        commit_timestamps: dict[int, set[int]] = {}
        for replica in sorted(self.fresh, key=lambda replica: replica.index):
            for record in replica.part.writes:
                if record.kind != "rollback" and record.commit_ts > replica.part.safe_point:
                    commits.setdefault(record.start_ts, {}).setdefault(
                        record.key, replica.index
                    )
                    commit_timestamps.setdefault(record.start_ts, set()).add(record.commit_ts)
        self.checked["I4"] += len(commits)
        for start_ts, keys in sorted(commits.items()):
            timestamps = sorted(commit_timestamps[start_ts])
            first_index = min(keys.values())
            ops = self.ops(start_ts, first_index, min(keys))
            if len(timestamps) > 1:
                text = (
                    f"the transaction with start_ts {start_ts} has commit records at both "
                    f"{timestamps[0]} and {timestamps[1]}"
                )
                self.breach("I4", text, min(keys), *ops)
            primary = self.primary(start_ts)
            if primary is None or primary in keys:
                continue
            # Look for a replica of the primary, dumped no earlier than the secondary, that is missing
            # it.
            if any(
                replica.index >= first_index
                and replica.part.holds(primary)
                and replica.part.safe_point < timestamps[0]
                and not any(
                    (lock.key, lock.start_ts) == (primary, start_ts) and lock.async_commit
                    for lock in replica.part.locks
                )
                for replica in self.fresh
            ):
                text = (
                    f"committed this key at {timestamps[0]}, but did not commit its primary "
                    f"key {primary}"
                )
                self.breach(
                    "I4", f"the transaction with start_ts {start_ts} {text}", min(keys), *ops
                )

    def _check_acknowledged_timestamps(self) -> None:
        """I4: compare the commit timestamps that clients received with the stored ones."""
        stored: dict[int, dict[int, tuple[str, int]]] = {}
        for replica in self.replicas:
            for record in (*replica.part.writes, *(replica.part.archive or ())):
                txn = self.writer(record.start_ts, record.key)
                if record.kind == "rollback" or txn is None or txn.fate != "committed":
                    continue
                if txn.foot.commit_ts:
                    commits = stored.setdefault(txn.number, {})
                    commits.setdefault(record.commit_ts, (record.key, replica.index))
        self.checked["I4"] += len(stored)
        for number, commits in sorted(stored.items()):
            txn = self.transactions[number]
            if txn.foot.commit_ts not in commits:
                commit_ts, (key, index) = min(commits.items())
                text = (
                    f"the transaction with start_ts {txn.foot.start_ts} is stored with "
                    f"commit_ts {commit_ts}, but process {txn.invoke.process} received "
                    f"commit_ts {txn.foot.commit_ts}"
                )
                self.breach("I4", text, key, *txn.ops, index, kind="commit-ts-mistold")

    def _check_durability(self) -> None:
        """I9: check that fresh replicas have all acknowledged commits."""
        stored = [
            {(w.key, w.start_ts) for w in replica.part.writes if w.kind != "rollback"}
            | {(lock.key, lock.start_ts) for lock in replica.part.locks if lock.async_commit}
            for replica in self.fresh
        ]
        for txn in self.transactions:
            foot = txn.foot
            if txn.fate != "committed" or not foot.commit_ts or foot.primary is None:
                continue
            for key in sorted(txn.writes) if foot.path == "async" else [foot.primary]:
                for replica, stored_keys in zip(self.fresh, stored, strict=True):
                    part = replica.part
                    if not part.holds(key) or part.safe_point >= foot.commit_ts:
                        continue
                    self.checked["I9"] += 1
                    if (key, foot.record_ts) not in stored_keys:
                        text = (
                            f"the acknowledged commit at timestamp {foot.commit_ts} is "
                            "missing on "
                        )
                        is_partial = any(
                            (other, foot.record_ts) in stored_keys for other in txn.writes
                        )
                        kind = "half-transaction" if is_partial else "lost-write"
                        ops = (*txn.ops, replica.index)
                        self.breach("I9", text + replica.node, key, *ops, kind=kind)

    def _check_replicas(self) -> None:
        """I11: compare the replicas of each key range that have the same applied index."""
        groups: dict[tuple[int, int], list[Replica]] = {}
        for replica in self.replicas:
            groups.setdefault((replica.part.region, replica.part.applied), []).append(replica)
        for (region, _), (first, *others) in sorted(groups.items()):
            safe_point = max(replica.part.safe_point for replica in (first, *others))
            for other in others:
                self.checked["I11"] += 1
                contents = _contents(first.part, safe_point) ^ _contents(other.part, safe_point)
                differences = sorted(contents, key=repr)
                if differences:
                    record_type, key, timestamp, _ = differences[0]
                    text = (
                        f"{first.node} and {other.node} are at the same applied index in region "
                        f"{region}, but differ in {counted(len(differences), 'record')}, including "
                        f"the {record_type} of key {key} at timestamp {timestamp}"
                    )
                    self.breach("I11", text, key, first.index, other.index)

    def _check_snapshots(self) -> None:
        """I6: check that no version lies between the one a snapshot read saw and its timestamp."""
        versions_by_key: dict[str, list[tuple[int, int, int]]] = {}
        safe_points: dict[str, int] = {}
        for replica in self.fresh:
            for key, records in replica.lines().items():
                versions_by_key.setdefault(key, []).extend(
                    (record.commit_ts, record.start_ts, replica.index)
                    for record in records
                    if record.kind in ("put", "delete")
                )
                safe_points[key] = max(safe_points.get(key, 0), replica.part.safe_point)
        for versions in versions_by_key.values():
            versions.sort()
        for txn in self.transactions:
            at = txn.foot.read_ts
            plain_reads = [step for _, step in txn.outside_reads() if step.kind == "get"]
            if txn.foot.isolation == "read-committed":
                continue
            for step in plain_reads:
                if not step.commit_ts or step.commit_ts < safe_points.get(step.key, 0):
                    continue
                self.checked["I6"] += 1
                versions = versions_by_key.get(step.key, [])
                position = bisect_right(
                    versions, step.commit_ts, key=lambda version: version[0]
                )
                if position < len(versions) and versions[position][0] <= at:
                    commit_ts, start_ts, index = versions[position]
                    text = (
                        f"a read at timestamp {at} returned the version committed at "
                        f"{step.commit_ts}, but a newer version was committed at {commit_ts}"
                    )
                    writer = self.writer(start_ts, step.key)
                    kind = ""
                    if writer is not None:  # use the same kinds as ``ReadClassifier``
                        committed_below = (
                            writer.end is None or writer.end.index > txn.invoke.index
                        )
                        kind = "commit-below-read" if committed_below else "stale-read"
                    ops = (*txn.ops, *self.ops(start_ts, index, step.key))
                    self.breach("I6", text, step.key, *ops, kind=kind)

    def _check_commit_requests(self) -> None:
        """I7: check that the commit timestamp is requested after the last prewrite."""
        for txn in self.transactions:
            foot = txn.foot
            has_times = foot.prewritten_ns and foot.commit_asked_ns
            if foot.path in ("async", "1pc") or not has_times:
                continue
            self.checked["I7"] += 1
            if foot.commit_asked_ns < foot.prewritten_ns:
                text = (
                    "the transaction requested its commit timestamp "
                    f"{(foot.prewritten_ns - foot.commit_asked_ns) / 1e6:g} ms before its last "
                    "prewrite completed"
                )
                self.breach("I7", text, foot.primary, *txn.ops)

    def _check_oracle(self, history: History) -> None:
        """I8: check that timestamps are unique and increasing, by sweeping over the events."""
        intervals: list[tuple[int, int, int]] = [
            (invoke.index, end.index, end.value)
            for invoke, end in history.invocations()
            if invoke.f == "timestamp" and end is not None and end.type == "ok"
        ]
        intervals += [
            (txn.ops[0], txn.ops[-1], txn.foot.start_ts)
            for txn in self.transactions
            if not txn.foot.version
        ]
        self.checked["I8"] += len(intervals)
        first_intervals: dict[int, tuple[int, int]] = {}
        for begin, end, ts in sorted(intervals):
            first = first_intervals.setdefault(ts, (begin, end))
            if first != (begin, end):
                text = f"timestamp {ts} was issued twice"
                self.breach("I8", text, None, *first, begin, end)
        events = sorted(
            [(begin, 0, end, ts) for begin, end, ts in intervals]
            + [(end, 1, begin, ts) for begin, end, ts in intervals if end != begin]
        )
        latest_ts, ops = 0, (0, 0)
        for index, is_end, other_index, ts in events:
            if is_end and ts > latest_ts:
                latest_ts, ops = ts, (other_index, index)
            elif not is_end and ts < latest_ts:
                text = (
                    f"timestamp {ts} was issued for a request made after {latest_ts} had "
                    "been issued"
                )
                self.breach("I8", text, None, *ops, index, other_index)


def _contents(part: Part, safe_point: int) -> set[tuple[str, str, int, str]]:
    locks = {("lock", lock.key, lock.start_ts, repr(lock)) for lock in part.locks}
    writes = {
        ("write", write.key, write.commit_ts, repr(write))
        for write in part.writes
        if write.commit_ts > safe_point
    }
    return locks | writes


CHECKERS = {"invariants": InvariantChecker}
