"""A naive reference implementation of the rules of the timestamp replay."""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.transactions.evidence import TxnStep
from splitbrain.checkers.transactions.timelines import Timelines
from splitbrain.checkers.transactions.transactions import Gathered, Transaction
from splitbrain.history.history import freeze


def commits_of(gathered: Gathered, lines: Timelines, key: str) -> list[tuple[int, int, Any]]:
    """Return (commit_ts, writer, value) for every commit of a key."""
    known_commits = [
        (commit_ts, number, gathered.transactions[number].writes[key])
        for number, commit_ts in lines.commits.items()
        if key in gathered.transactions[number].writes
    ]
    foreign_commits = [
        (version.commit_ts, -1, version.value)
        for version in lines.versions.get(key, ())
        if version.writer < 0
    ]
    return known_commits + foreign_commits


def latest(commits: list[tuple[int, int, Any]], at: int, *, before: bool = False) -> Any:
    best: tuple[int, Any] = (0, None)
    for commit_ts, _, value in sorted(commits, key=lambda c: (c[0], c[1])):
        if (commit_ts < at if before else commit_ts <= at) and commit_ts >= best[0]:
            best = (commit_ts, value)
    return best


def wrong_reads(gathered: Gathered, lines: Timelines) -> set[tuple[int, int, str]]:
    """Return (transaction, step, key) for each read of a wrong version, including open reads."""
    wrong = set()
    for txn in gathered.transactions:
        writes: dict[str, Any] = {}
        for step_number, step in enumerate(txn.foot.steps):
            if step.kind in ("put", "insert", "delete"):
                if step.kind == "insert" and step.key not in writes and txn.fate == "committed":
                    commit_ts = lines.commits.get(txn.number)
                    due = latest(
                        commits_of(gathered, lines, step.key), commit_ts or 0, before=True
                    )
                    if commit_ts and due[1] is not None:
                        wrong.add((txn.number, step_number, step.key))
                writes[step.key] = None if step.kind == "delete" else freeze(step.value)
            elif step.kind in ("get", "lock"):
                if not _is_right(gathered, lines, txn, writes, step.key, step.value, step):
                    wrong.add((txn.number, step_number, step.key))
            elif step.kind == "scan":
                values = dict(step.value)
                start, end, _ = step.key
                keys = {*lines.versions, *values, *writes}
                for key in keys:
                    in_range = start <= key and (not end or key < end)
                    if in_range and not _is_right(
                        gathered, lines, txn, writes, key, values.get(key), step
                    ):
                        wrong.add((txn.number, step_number, key))
    return wrong


def _is_right(
    gathered: Gathered,
    lines: Timelines,
    txn: Transaction,
    writes: Any,
    key: str,
    observed: Any,
    step: Any,
) -> bool:
    value = freeze(observed)
    if key in writes:
        return bool(value == writes[key])
    at = step.at or (txn.foot.for_update_ts[key] if step.kind == "lock" else txn.foot.read_ts)
    commits = commits_of(gathered, lines, key)
    if txn.foot.isolation == "read-committed":
        return value is None or any(c <= at and value == v for c, _, v in commits)
    due = latest(commits, at)
    reported_ts = step.commit_ts if step.kind != "scan" else 0
    return bool(value == due[1] and reported_ts in (0, due[0]))


def overlapping(gathered: Gathered, lines: Timelines) -> set[tuple[int, str]]:
    """Return (transaction, key) wherever another commit lies inside the transaction's interval."""
    overlaps = set()
    for a, first_ts in lines.commits.items():
        for b, second_ts in lines.commits.items():
            if a == b:
                continue
            first_txn, second_txn = gathered.transactions[a], gathered.transactions[b]
            for key in {*first_txn.writes, *first_txn.locked} & {
                *second_txn.writes,
                *second_txn.locked,
            }:
                reads = [
                    s.at for s in second_txn.foot.steps if (s.kind, s.key) == ("lock", key)
                ]
                lock_ts = second_txn.foot.for_update_ts.get(key, second_txn.foot.start_ts)
                begin = min(filter(None, reads), default=lock_ts)
                if first_ts == second_ts:
                    overlaps.add((max(a, b), key))
                elif (
                    begin < first_ts < second_ts
                    and second_txn.foot.isolation != "read-committed"
                ):
                    overlaps.add((b, key))
    return overlaps


def unserializable(gathered: Gathered, lines: Timelines) -> set[int]:
    """Return the serializable transactions whose reads changed before they committed."""
    numbers = set()
    for number, commit_ts in lines.commits.items():
        txn = gathered.transactions[number]
        if txn.foot.isolation != "serializable":
            continue
        written_keys: set[str] = set()
        for step in txn.foot.steps:
            if step.kind in ("put", "insert", "delete"):
                written_keys.add(step.key)
            read_keys = (
                [step.key] if step.kind == "get" and step.key not in written_keys else []
            )
            if read_keys and step.value is None:  # treat it as an empty scan
                step, read_keys = TxnStep("scan", [step.key, f"{step.key}\0", 0], []), []
            if step.kind == "scan":
                read_keys = [key for key, _ in step.value if key not in written_keys]
                if _has_phantoms(gathered, lines, txn, step, written_keys):
                    numbers.add(number)
            for key in read_keys:
                for changed_ts, writer, _ in commits_of(gathered, lines, key):
                    if writer not in (-1, number) and txn.foot.read_ts < changed_ts < commit_ts:
                        numbers.add(number)
    return numbers


def _has_phantoms(
    gathered: Gathered, lines: Timelines, txn: Transaction, step: Any, written_keys: set[str]
) -> bool:
    """Return whether another transaction added a key to the range that still exists at the commit."""
    start, end, _ = step.key
    commit_ts = lines.commits[txn.number]
    for key in {*lines.versions} - {key for key, _ in step.value} - written_keys:
        commits = commits_of(gathered, lines, key)
        if any(c[0] == commit_ts and c[1] != txn.number and c[2] is None for c in commits):
            continue  # deleted at the same timestamp, so possibly earlier
        earlier_commits = [c for c in commits if c[0] < commit_ts]
        changed_ts, writer, value = max(
            earlier_commits, default=(0, -1, None), key=lambda c: c[:2]
        )
        is_foreign = writer not in (-1, txn.number) and value is not None
        if (
            is_foreign
            and changed_ts > txn.foot.read_ts
            and start <= key
            and (not end or key < end)
        ):
            return True
    return False


def late_starts(gathered: Gathered, lines: Timelines) -> set[int]:
    """Return the transactions whose start_ts is older than an already acknowledged commit."""
    return {
        later.number
        for later in gathered.transactions
        for earlier in gathered.transactions
        if earlier.fate == "committed"
        and earlier.end is not None
        and earlier.end.index < later.invoke.index
        and lines.commits.get(earlier.number, 0) > later.foot.start_ts
        and not later.foot.version
    }
