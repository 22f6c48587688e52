"""Which transactions may commit concurrently: overlapping writers, validation, allowed anomalies.

**Writers.**  A writer owns a key from its conflict check to its commit: (start_ts, commit_ts], or
(for_update_ts, commit_ts] if it locked the key; of several locks the first one under which it read the
key counts.  The interval is open on the left: the commit timestamp of an async or one-phase commit is
often the next transaction's start timestamp, which is no overlap.  Locks without a write count as
writes.  If two writers overlap, the later commit should have been refused, except under read committed.

    T1   (3 ---------- 9]            T2 lost T1's update, if it had read the key:
    T2         (5 ---------- 12]     at 5 it cannot have seen it

**Serializable.**  The versions that a serializable transaction read, by reads or scans, must still be
the latest ones when it commits.  If another key exists in a scanned range by then, that is a phantom;
a key that was inserted and deleted in between is none.  Commits can have equal timestamps on different
keys; then a cycle of transactions that had to commit before each other is a violation, too.

**Lawful** anomalies are those that the level allows.  They are reported by name: the lost update of a
pessimistic transaction that read a key without locking it, or of one under read committed; and write
skew between transactions under snapshot isolation.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import pairwise

import msgspec

from splitbrain.checkers.transactions.timelines import Timelines, Version
from splitbrain.checkers.transactions.transactions import Gathered, Transaction, level_of


class Clash(msgspec.Struct, frozen=True):
    """Two transactions; the second should not have committed, or not started with its timestamp.

    Attributes:
        kind: ``lost-update``, ``write-overlap``, ``duplicate-commit-ts``, ``write-skew``, ``phantom``,
            ``not-serializable`` or ``stale-snapshot``.
    """

    kind: str
    first: int
    second: int
    key: str


def plain_reads(txn: Transaction, lines: Timelines) -> Iterator[tuple[str, int]]:
    """The keys that a transaction read without a lock, with the timestamps of the reads."""
    for step_number, step in txn.outside_reads():
        at = step.at or txn.foot.read_ts
        if step.kind == "get":
            yield step.key, at
        elif step.kind == "scan":
            written_keys = txn.written_before(step_number)
            yield from (
                (key, at) for key in lines.keys_in(*step.scanned) if key not in written_keys
            )


def overlaps(gathered: Gathered, lines: Timelines) -> Iterator[Clash]:
    """Adjacent writers of a key that overlap; if none do, no others overlap."""
    for key, writers in lines.writers.items():
        for (earlier_ts, first), (commit_ts, second) in pairwise(writers):
            later = gathered.transactions[second]
            if earlier_ts == commit_ts:
                yield Clash("duplicate-commit-ts", first, second, key)
            elif later.holds_from(key) < earlier_ts and level_of(later) != "read-committed":
                yield Clash(overlap_kind(later, key), first, second, key)


def overlap_kind(later: Transaction, key: str) -> str:
    """The kind of anomaly if a writer of a key missed another writer."""
    return "lost-update" if key in later.writes and later.read_outside(key) else "write-overlap"


def overtaken(gathered: Gathered, lines: Timelines) -> Iterator[Clash]:
    """Serializable transactions with a read that was outdated when they committed."""
    # For each shared commit timestamp: transaction -> those that had to commit after it.
    required_orders: dict[int, dict[int, set[int]]] = defaultdict(lambda: defaultdict(set))
    for txn in gathered.transactions:
        commit_ts = lines.commits.get(txn.number)
        if not commit_ts or txn.foot.isolation != "serializable":
            continue
        reported: set[tuple[str, int]] = set()
        for key, version in _missed_versions(txn, lines, commit_ts):
            was_absent = not _returned_key(txn, key, with_value=True)
            if (key, version.writer) in reported or (
                was_absent and not _is_present(lines, key, version, commit_ts)
            ):
                continue
            reported.add((key, version.writer))
            deleter = _deleter(lines, key, commit_ts) if was_absent else None
            if version.commit_ts == commit_ts:
                required_orders[commit_ts][txn.number].add(version.writer)
            elif deleter not in (None, txn.number):
                # It was inserted and deleted in between, if the deletion came first.
                required_orders[commit_ts][deleter].add(txn.number)
            else:
                other = gathered.transactions[version.writer]
                mutual = any(read in txn.writes for read, _ in plain_reads(other, lines))
                kind = "write-skew" if mutual else "not-serializable"
                phantom = was_absent and not _returned_key(txn, key)
                yield Clash("phantom" if phantom else kind, version.writer, txn.number, key)
    for edges in required_orders.values():
        yield from _cycles(edges)


def _missed_versions(
    txn: Transaction, lines: Timelines, end: int
) -> Iterator[tuple[str, Version]]:
    """Newer versions of keys that a transaction read without a lock, committed before it committed."""
    for key, at in plain_reads(txn, lines):
        for version in lines.between(key, at, end):
            if version.writer not in (-1, txn.number):
                yield key, version


def _returned_key(txn: Transaction, key: str, *, with_value: bool = False) -> bool:
    """Whether a read or scan returned the key; with ``with_value`` only if it had a value."""
    return any(
        key in dict(step.value or ()) and key not in txn.written_before(step_number)
        if step.kind == "scan"
        else step.kind == "get" and step.key == key and not (with_value and step.value is None)
        for step_number, step in txn.outside_reads()
    )


def _is_present(lines: Timelines, key: str, version: Version, commit_ts: int) -> bool:
    """Whether a version of a key that was read as absent has a value just before, or at, a commit."""
    previous = lines.latest(key, commit_ts, before=True)
    return version.value is not None and (version.commit_ts == commit_ts or version == previous)


def _deleter(lines: Timelines, key: str, commit_ts: int) -> int | None:
    """The transaction that deleted the key at exactly this time, -1 if unknown; None if none did."""
    latest = lines.latest(key, commit_ts)
    is_deleted = latest is not None and latest.commit_ts == commit_ts and latest.value is None
    return latest.writer if latest is not None and is_deleted else None


def _cycles(edges: Mapping[int, set[int]]) -> Iterator[Clash]:
    """A clash for each transaction on a cycle; all of them have the same commit timestamp."""
    for start in sorted(edges):
        reached, stack = set[int](), [start]
        while stack:
            new = edges.get(stack.pop(), set()) - reached
            reached |= new
            stack += new
        if start in reached:
            yield Clash("write-skew", min(edges[start]), start, "")


def late_starts(gathered: Gathered, lines: Timelines) -> Iterator[Clash]:
    """Transactions that started after another was acknowledged, with an older timestamp."""
    events = []
    for txn in gathered.transactions:
        if not txn.foot.version:
            events.append((txn.invoke.index, 0, txn))
        if txn.end is not None and txn.fate == "committed" and txn.number in lines.commits:
            events.append((txn.end.index, 1, txn))
    latest_ts, latest_number = 0, -1
    for _, is_end, txn in sorted(events, key=lambda event: event[:2]):
        if is_end and lines.commits[txn.number] > latest_ts:
            latest_ts, latest_number = lines.commits[txn.number], txn.number
        elif not is_end and txn.foot.start_ts < latest_ts:
            yield Clash("stale-snapshot", latest_number, txn.number, "")


def lawful(gathered: Gathered, lines: Timelines) -> Iterator[Clash]:
    """Anomalies that the levels allow and stricter ones would not: lost updates and write skew."""
    for txn in gathered.transactions:
        commit_ts = lines.commits.get(txn.number)
        level = level_of(txn)
        if not commit_ts or level in ("locking", "serializable"):
            continue
        for key, version in _missed_versions(txn, lines, commit_ts):
            other = gathered.transactions[version.writer]
            if key in txn.writes:
                if level != "snapshot":
                    yield Clash("lost-update", version.writer, txn.number, key)
            elif any(
                read in txn.writes and read not in other.writes
                for read, _ in plain_reads(other, lines)
            ):
                yield Clash("write-skew", version.writer, txn.number, key)


def sentence(clash: Clash, gathered: Gathered, lines: Timelines) -> str:
    first, second = gathered.transactions[clash.first], gathered.transactions[clash.second]
    key_text = f"key {clash.key}: " if clash.key else ""
    beginning = f"{key_text}{first.name} committed at {lines.commits.get(clash.first, 0)}"
    commit_ts = lines.commits.get(clash.second, 0)
    if clash.kind == "stale-snapshot":
        return f"{beginning} and was acknowledged before {second.name} began with an older timestamp"
    if clash.kind == "duplicate-commit-ts":
        return f"{beginning}, and {second.name} at the same timestamp"
    if clash.kind in ("write-skew", "phantom", "not-serializable"):
        return (
            f"{beginning}; this changed what {second.name} had read, which still committed as "
            f"serializable at {commit_ts}"
        )
    return (
        f"{beginning}, inside the interval ({second.holds_from(clash.key)}, {commit_ts}] of "
        f"{second.name}, which still committed"
    )
