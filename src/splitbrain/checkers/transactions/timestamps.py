"""The timestamp replay: judges transactions by their own timestamps.

If start and commit timestamps are known, no order has to be searched for: each read has one right
answer, and two writers either overlap or do not (Chronos, ICDE 2025; lock intervals as in TiKV).  The
replay takes O(n log n).  These are its rules:

1. each read returns the latest commit at or before its timestamp (:mod:`.reads`), also in transactions
   that failed or have an unknown outcome: a store answers them by the same rule;
2. no two writers of a key overlap, and no two commit at the same timestamp (:mod:`.order`);
3. the reads of a serializable transaction are still up to date when it commits;
4. a transaction that starts after another was acknowledged sees it;
5. on keys of the test, no store has a commit of a transaction that reportedly failed
   (``ghost-commit``), or that no client started (``foreign-commit``).

Each transaction is judged by its own level.  Anomalies that its level allows are listed under
``allowed``.  Without enough evidence the verdict is unknown with reason ``no-evidence``: some
transactions have no timestamps, or only a transaction with an unknown outcome explains a read, and no
commit time for it explains the whole history (``supposed_commits``).

``stats``: transactions, committed, aborted, unknown, resolved (unknown ones that evidently committed,
or are ``supposed`` to), levels, paths, reads, writes, allowed {kind: {count, ops}}, open_reads,
untimed_reads, untraced, bare.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.result_text import LISTED_MAX, anomaly
from splitbrain.checkers.transactions.evidence import dumps_of
from splitbrain.checkers.transactions.order import (
    late_starts,
    lawful,
    overlaps,
    overtaken,
    plain_reads,
    sentence,
)
from splitbrain.checkers.transactions.reads import FOREVER, Naming, Reads, judge_reads
from splitbrain.checkers.transactions.timelines import Timelines
from splitbrain.checkers.transactions.transactions import (
    Gathered,
    Transaction,
    gather,
    level_of,
)
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result
from splitbrain.errors import RequestError
from splitbrain.history.history import History

_ASSUMED: Final = (
    "keys begin absent, and only the history's clients write them",
    "clients report their timestamps correctly",
)
_SUPPOSED: Final = "a transaction with an unknown outcome committed if others read its writes"


class _Replay:
    """The result for one set of commit timestamps."""

    def __init__(self, gathered: Gathered, lines: Timelines) -> None:
        self.gathered, self.lines = gathered, lines
        self.reads = judge_reads(gathered, lines)
        rules = overlaps, overtaken, late_starts
        self.clashes = [clash for rule in rules for clash in rule(gathered, lines)]
        self.stray_records = [*_stray_records(gathered, lines)]
        self.anomaly_count = len(self.reads.bad) + len(self.clashes) + len(self.stray_records)

    def anomalies(self, end: int) -> Sequence[Anomaly]:
        """The first anomalies of each rule, sorted by their last event; ``end`` if one has no event."""
        transactions = self.gathered.transactions
        naming = Naming(transactions, self.lines, self.reads)
        anomalies = [naming.anomaly(bad) for bad in self.reads.bad[:LISTED_MAX]]
        for clash in self.clashes[:LISTED_MAX]:
            first, second = (transactions[n].ops for n in (clash.first, clash.second))
            text, key = sentence(clash, self.gathered, self.lines), clash.key or None
            ops = (*first, *second)
            anomalies.append(anomaly(clash.kind, text, *ops, key=key, culprit=second[-1]))
        anomalies += self.stray_records[:LISTED_MAX]
        return sorted(anomalies, key=lambda anomaly: max(anomaly.ops, default=end))


class TimestampChecker:
    """Each transaction read and wrote what its timestamps allow."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        try:
            gathered, dumps = gather(history), [*dumps_of(history)]
        except ValueError as error:
            raise RequestError(str(error)) from error
        replay, supposed = _Replay(gathered, Timelines(gathered, dumps)), None
        if not replay.anomaly_count:
            supposed = supposed_commits(gathered, replay.lines, replay.reads)
        if supposed:
            new_replay = _Replay(gathered, Timelines(gathered, dumps, supposed))
            if new_replay.anomaly_count or new_replay.reads.open:
                supposed = None
            else:
                replay = new_replay
        lines, reads, count = replay.lines, replay.reads, replay.anomaly_count
        anomalies = replay.anomalies(len(history))
        stats = _stats(gathered, lines, reads)
        stats |= {"anomalies": count, "supposed": len(supposed or ())}
        missing_evidence = {
            "acknowledged operations have no timestamp": stats["bare"],
            "acknowledged writers have no commit timestamp": stats["uncertain"],
            "reads may have seen a transaction with an unknown outcome": stats["open_reads"],
            "locking reads have no for_update_ts": stats["untimed_reads"],
        }
        undecided = tuple(
            f"{number} {text}" for text, number in missing_evidence.items() if number
        )
        verdict, reason = VALID, None
        summary = f"{stats['committed']} transactions, {reads.judged} reads by their timestamps"
        if stats["allowed"]:
            allowed = (f"{entry['count']} {kind}" for kind, entry in stats["allowed"].items())
            summary += f" ({' and '.join(allowed)}, which the level allows)"
        summary += " are right"
        if anomalies:
            verdict, summary = INVALID, f"{anomalies[0].explanation}; {count} anomalies"
        elif not gathered.transactions and not gathered.bare:
            verdict, reason, summary = UNKNOWN, "vacuous", "no transaction has a timestamp"
        elif undecided:
            verdict, reason, summary = UNKNOWN, "no-evidence", "; ".join(undecided)
        return Result(
            verdict=verdict,
            summary=summary,
            reason=reason,
            anomalies=tuple(anomalies[:LISTED_MAX]),
            stats=stats,
            kernel="timestamps",
            assumed=(*_ASSUMED, _SUPPOSED) if supposed else _ASSUMED,
            undecided=undecided,
        )


def _stray_records(gathered: Gathered, lines: Timelines) -> Iterator[Anomaly]:
    """Records in a dump that should not exist."""
    for number, record in lines.ghosts:
        txn = gathered.transactions[number]
        text = f"key {record.key}: {txn.name} failed, but was committed at {record.commit_ts}"
        yield Anomaly(kind="ghost-commit", explanation=text, ops=txn.ops, key=record.key)
    if gathered.untraced or gathered.bare:
        return
    touched_keys = {key for txn in gathered.transactions for key in (*txn.writes, *txn.locked)}
    for record in lines.foreign:
        if record.key in touched_keys:
            text = (
                f"key {record.key}: committed at {record.commit_ts} by start {record.start_ts}, which "
                "no client started"
            )
            yield Anomaly(kind="foreign-commit", explanation=text, key=record.key)


def _stats(gathered: Gathered, lines: Timelines, reads: Reads) -> dict[str, Any]:
    fates = Counter(txn.fate for txn in gathered.transactions)
    committed = [txn for txn in gathered.transactions if txn.fate == "committed"]
    with_commit_ts = (txn for txn in gathered.transactions if txn.number in lines.commits)
    paths = Counter(txn.foot.path for txn in committed if txn.foot.path)
    without_commit_ts = (
        txn for txn in committed if txn.writes and txn.number not in lines.commits
    )
    return {
        "transactions": len(gathered.transactions),
        "committed": fates["committed"],
        "aborted": fates["aborted"],
        "unknown": fates["unknown"],
        "resolved": sum(txn.fate == "unknown" for txn in with_commit_ts),
        "levels": dict(sorted(Counter(map(level_of, committed)).items())),
        "paths": dict(sorted(paths.items())),
        "reads": reads.judged,
        "writes": sum(len(txn.writes) for txn in committed),
        "allowed": _allowed(gathered, lines),
        "open_reads": len(reads.open),
        "untimed_reads": reads.untimed,
        "untraced": len(gathered.untraced),
        "bare": len(gathered.bare),
        "uncertain": len(list(without_commit_ts)),
    }


def _allowed(gathered: Gathered, lines: Timelines) -> dict[str, Any]:
    """How often each allowed anomaly occurred, and the operations of the first one."""
    allowed: dict[str, dict[str, Any]] = {}
    for clash in lawful(gathered, lines):
        pair = (gathered.transactions[clash.first], gathered.transactions[clash.second])
        ops = sorted({index for txn in pair for index in txn.ops})
        entry = allowed.setdefault(clash.kind, {"count": 0, "ops": ops, "key": clash.key})
        entry["count"] += 1
    return allowed


# --- commits of unknown outcome ---------------------------------------------------------------


def supposed_commits(gathered: Gathered, lines: Timelines, reads: Reads) -> Mapping[int, int]:
    """Commit timestamps of the transactions that open reads saw; empty if they cannot explain all.

    If no store shows the commit, clients may: a read of the transaction's value proves that it
    committed, at the latest at the timestamp of that read.  The best guess is the latest timestamp
    that its readers and the next writers allow, because reads that missed it have earlier timestamps.

        T7  start 10, put x 5, no reply             unknown
        T8  as of 12: x is absent                   so not until 12,
        T9  as of 14: x is 5                        and by 14

    A guess proves nothing; the replay must show that it explains the whole history.
    """
    if reads.ambiguous:
        return {}
    commits: dict[int, int] = {}
    latest_first = sorted(reads.writers.items(), key=lambda item: (-item[1][0], item[0]))
    for number, (at, index) in latest_first:
        txn = gathered.transactions[number]
        bounds = (*_next_writers(txn, gathered, lines, commits), *_next_versions(txn, lines))
        commit_ts = min(at, *bounds) if bounds else at
        if commit_ts <= txn.foot.start_ts or _refuted(txn, lines, commit_ts, index):
            return {}
        commits[number] = commit_ts
    return commits


def _next_writers(
    txn: Transaction, gathered: Gathered, lines: Timelines, commits: Mapping[int, int]
) -> Iterator[int]:
    """Until when the transaction could own each of its keys, as others committed them afterwards."""
    for key in (*txn.writes, *txn.locked):
        writers = [*lines.writers.get(key, ())]
        writers += [
            (ts, n) for n, ts in commits.items() if key in gathered.transactions[n].writes
        ]
        for commit_ts, number in writers:
            other = gathered.transactions[number]
            if commit_ts > txn.holds_from(key):
                checks_conflicts = level_of(other) != "read-committed"
                yield other.holds_from(key) if checks_conflicts else commit_ts - 1


def _next_versions(txn: Transaction, lines: Timelines) -> Iterator[int]:
    """Until when each read of a serializable transaction was up to date."""
    if txn.foot.isolation == "serializable":
        for key, at in plain_reads(txn, lines):
            next_version = next(lines.between(key, at, FOREVER), None)
            if next_version is not None:
                yield next_version.commit_ts - 1


def _refuted(txn: Transaction, lines: Timelines, commit_ts: int, index: int) -> bool:
    """Whether a store that was dumped after event ``index`` should have the commit and does not."""
    return any(
        lines.complete(key, commit_ts, index) and not lines.undecided(txn, key, index)
        for key in txn.writes
    )


CHECKERS = {"timestamps": TimestampChecker}
