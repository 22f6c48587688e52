"""Checks which transactions may commit concurrently, and lists the anomalies that a level allows.

**Writers.** A writer owns a key from its conflict check to its commit, which is the interval
(start_ts, commit_ts], or (for_update_ts, commit_ts] if it locked the key. If it locked the key
several times, the first lock under which it read the key counts. The interval is open on the left,
because the commit timestamp of an async or one-phase commit often equals the next transaction's
start timestamp. A lock without a write counts as a write. If two writers overlap, the later commit
should have been rejected, except under read committed.

    T1   (3 ---------- 9]            If T2 read the key, it lost T1's update,
    T2         (5 ---------- 12]     which was not visible at 5.

**Serializable.** The versions that a serializable transaction read or scanned must still be the
latest ones when it commits. A new key in a scanned range is a phantom, unless it was deleted again
before the commit. Commits on different keys can have equal timestamps. A cycle of such
transactions, each of which had to commit before the next, is also a violation.

**Allowed anomalies** are reported by name but do not affect the verdict. They are write skew under
snapshot isolation, and lost updates either under read committed or by a pessimistic transaction
that read a key without locking it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import pairwise

import msgspec

from splitbrain.checkers.result_text import anomaly, because, process_step
from splitbrain.checkers.transactions.timelines import Timelines, Version
from splitbrain.checkers.transactions.transactions import Gathered, Transaction, level_of
from splitbrain.checkers.verdict import ACKNOWLEDGED, Anomaly, Step


class Clash(msgspec.Struct, frozen=True):
    """Two conflicting transactions. The second should have aborted or had a later start_ts.

    Attributes:
        kind: ``lost-update``, ``write-overlap``, ``duplicate-commit-ts``, ``write-skew``,
            ``phantom``, ``not-serializable`` or ``stale-snapshot``.
    """

    kind: str
    first: int
    second: int
    key: str


def plain_reads(txn: Transaction, lines: Timelines) -> Iterator[tuple[str, int]]:
    """Yield the keys that a transaction read without a lock, with the timestamp of each read."""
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
    """Yield consecutive writers of a key that overlap. Any overlap implies such a pair."""
    for key, writers in lines.writers.items():
        for (earlier_ts, first), (commit_ts, second) in pairwise(writers):
            later = gathered.transactions[second]
            if earlier_ts == commit_ts:
                yield Clash("duplicate-commit-ts", first, second, key)
            elif later.holds_from(key) < earlier_ts and level_of(later) != "read-committed":
                yield Clash(overlap_kind(later, key), first, second, key)


def overlap_kind(later: Transaction, key: str) -> str:
    """Return the anomaly kind for a writer that missed another writer of the key."""
    return "lost-update" if key in later.writes and later.read_outside(key) else "write-overlap"


def overtaken(gathered: Gathered, lines: Timelines) -> Iterator[Clash]:
    """Yield the serializable transactions whose reads were outdated when they committed."""
    # Maps a shared commit timestamp and a transaction to those that had to commit after it.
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
                # The key was inserted and deleted again, provided that the deletion came first.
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
    """Yield the versions committed between a transaction's unlocked reads and its commit."""
    for key, at in plain_reads(txn, lines):
        for version in lines.between(key, at, end):
            if version.writer not in (-1, txn.number):
                yield key, version


def _returned_key(txn: Transaction, key: str, *, with_value: bool = False) -> bool:
    """Return whether a read or scan returned the key (with a value, if ``with_value``)."""
    return any(
        key in dict(step.value or ()) and key not in txn.written_before(step_number)
        if step.kind == "scan"
        else step.kind == "get" and step.key == key and not (with_value and step.value is None)
        for step_number, step in txn.outside_reads()
    )


def _is_present(lines: Timelines, key: str, version: Version, commit_ts: int) -> bool:
    """Return whether a version of a key that was read as absent is live at or just before a commit."""
    previous = lines.latest(key, commit_ts, before=True)
    return version.value is not None and (version.commit_ts == commit_ts or version == previous)


def _deleter(lines: Timelines, key: str, commit_ts: int) -> int | None:
    """Return the transaction that deleted the key at exactly this timestamp.

    Return -1 if the transaction is unknown, and None if there was no such deletion.
    """
    latest = lines.latest(key, commit_ts)
    is_deleted = latest is not None and latest.commit_ts == commit_ts and latest.value is None
    return latest.writer if latest is not None and is_deleted else None


def _cycles(edges: Mapping[int, set[int]]) -> Iterator[Clash]:
    """Yield a clash for each transaction on a cycle. They all share a commit timestamp."""
    for start in sorted(edges):
        reached, stack = set[int](), [start]
        while stack:
            new = edges.get(stack.pop(), set()) - reached
            reached |= new
            stack += new
        if start in reached:
            yield Clash("write-skew", min(edges[start]), start, "")


def late_starts(gathered: Gathered, lines: Timelines) -> Iterator[Clash]:
    """Yield transactions whose start_ts is older than an already acknowledged commit."""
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


def allowed_clashes(gathered: Gathered, lines: Timelines) -> Iterator[Clash]:
    """Yield the lost updates and write skews that the transactions' levels allow."""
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


def clash_anomaly(clash: Clash, gathered: Gathered, lines: Timelines) -> Anomaly:
    """Explain a clash.  The evidence calls its transactions T1 and T2."""
    first, second = gathered.transactions[clash.first], gathered.transactions[clash.second]
    first_ts, second_ts = (lines.commits.get(txn.number, 0) for txn in (first, second))
    key = clash.key
    first_line = _commit_line(first, "T1", key, first_ts)
    second_line = _commit_line(second, "T2", key, second_ts)
    stated_outcome = None
    if clash.kind == "stale-snapshot":
        text = f"began T2, which got the older start timestamp {second.foot.start_ts}"
        second_line = process_step(second.invoke, text)
        stated_outcome = ACKNOWLEDGED
        reason = "T1 was acknowledged before T2 began, so T2's snapshot must include it"
    elif clash.kind == "duplicate-commit-ts":
        reason = "two commits of the same key must have different timestamps"
    elif clash.kind in ("write-skew", "phantom", "not-serializable"):
        reason = (
            "T2 is serializable, so it should have aborted after T1 changed what it had read"
        )
    else:
        reason = (
            f"T1 committed between T2's conflict check at timestamp {second.holds_from(key)} and "
            "T2's commit, so T2 should have aborted"
        )
    explanation = (
        f"{f'key {key}: ' if key else ''}{first_line.text}; {second_line.text}; {reason}"
    )
    return anomaly(
        clash.kind,
        explanation,
        *first.ops,
        *second.ops,
        key=key or None,
        culprit=second.ops[-1],
        steps=(first_line, second_line, because(reason, stated_outcome=stated_outcome)),
    )


def _commit_line(txn: Transaction, name: str, key: str, commit_ts: int) -> Step:
    """Return a line of evidence with a transaction's accesses to a key, and its outcome."""
    accesses = {
        "read": bool(key) and txn.read_outside(key),
        "wrote": key in txn.writes,
        "locked": key in txn.locked,
    }
    verbs = " and ".join(verb for verb, happened in accesses.items() if happened)
    actions = f"{verbs} key {key}, then " if verbs else ""
    return txn.line(
        f"ran {name} (start_ts {txn.foot.start_ts}), which {actions}{txn.outcome_text(commit_ts)}"
    )
