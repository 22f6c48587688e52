"""The timestamp replay, which checks transactions against their own timestamps.

If the start and commit timestamps are known, there is no need to search for an order. Each read has
exactly one correct result, and two writers either overlap or do not (Chronos, ICDE 2025; lock
intervals as in TiKV). The replay takes O(n log n) and checks these rules:

1. Each read returns the latest commit at or before its timestamp (:mod:`.reads`). This includes
   reads in transactions that failed or have an unknown outcome, because the store serves them in
   the same way.
2. No two writers of a key overlap or commit at the same timestamp (:mod:`.order`).
3. The reads of a serializable transaction are still up to date when it commits.
4. A transaction sees every transaction that was acknowledged before it started.
5. On the test's keys, no store has a commit of a transaction that reported a failure
   (``ghost-commit``) or that no client started (``foreign-commit``).

Each transaction is checked against its own isolation level, and anomalies that this level allows
are listed under ``allowed``. The verdict is unknown, with reason ``no-evidence``, if some
transactions have no timestamps. It is also unknown if a read can only be explained by a transaction
with an unknown outcome, and no commit timestamp for that transaction explains the whole history
(see ``supposed_commits``).

``stats`` contains transactions, committed, aborted, unknown, resolved (transactions with an unknown
outcome that are known or assumed to have committed), levels, paths, reads, writes, allowed {kind:
{count, ops}}, open_reads, untimed_reads, untraced and bare.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.examples import Group, examples_of, keep_examples
from splitbrain.checkers.observations import at_least_one, require_observed
from splitbrain.checkers.result_text import LISTED_MAX, because
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import in_detail, summarize
from splitbrain.checkers.transactions.evidence import dumps_of
from splitbrain.checkers.transactions.order import (
    Clash,
    allowed_clashes,
    clash_anomaly,
    late_starts,
    overlaps,
    overtaken,
    plain_reads,
)
from splitbrain.checkers.transactions.reads import FOREVER, ReadClassifier, Reads, check_reads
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
    "all keys are initially absent, and only the clients in the history write them",
    "clients report their timestamps correctly",
)
_SUPPOSED: Final = (
    "a transaction with an unknown outcome committed if another transaction read its writes"
)


class _Replay:
    """The result of the replay for one set of commit timestamps."""

    def __init__(self, gathered: Gathered, lines: Timelines) -> None:
        self.gathered, self.lines = gathered, lines
        self.reads = check_reads(gathered, lines)
        rules = overlaps, overtaken, late_starts
        self.clashes = [clash for rule in rules for clash in rule(gathered, lines)]
        self.stray_records = [*_stray_records(gathered, lines)]
        self.anomaly_count = len(self.reads.bad) + len(self.clashes) + len(self.stray_records)

    def anomalies(self, end: int) -> Sequence[Anomaly]:
        """Return examples of each kind, sorted by last event (``end`` if there is none)."""
        transactions = self.gathered.transactions
        classifier = ReadClassifier(transactions, self.lines, self.reads)
        explain_clash = partial(clash_anomaly, gathered=self.gathered, lines=self.lines)
        anomalies = [
            *examples_of(self.reads.bad, classifier.group, classifier.anomaly, LISTED_MAX),
            *examples_of(self.clashes, _clash_group, explain_clash, LISTED_MAX),
            *keep_examples(self.stray_records, LISTED_MAX),
        ]
        return sorted(anomalies, key=lambda anomaly: max(anomaly.ops, default=end))


@declare_scope(prefixes=True)
class TimestampChecker:
    """Checks that each transaction read and wrote only what its timestamps allow."""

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
        summary = summarize("all reads and commits are consistent with their timestamps")
        if stats["allowed"]:
            allowed = (f"{entry['count']} {kind}" for kind, entry in stats["allowed"].items())
            summary = summary.with_detail(
                f"the isolation level allows the anomalies found ({', '.join(allowed)})"
            )
        if anomalies:
            verdict, summary = INVALID, in_detail(anomalies[0].explanation)
            if count > 1:
                summary = summary.with_detail(f"{count} anomalies in total")
        elif undecided:
            verdict, reason, summary = UNKNOWN, "no-evidence", in_detail(*undecided)
        result = Result.of(
            verdict,
            summary,
            reason=reason,
            anomalies=keep_examples(anomalies, LISTED_MAX),
            stats=stats,
            kernel="timestamps",
            assumed=(*_ASSUMED, _SUPPOSED) if supposed else _ASSUMED,
            undecided=undecided,
        )
        problem = "no transaction has a timestamp"
        return require_observed(
            result, at_least_one("transactions", stats["transactions"], problem)
        )


def _clash_group(clash: Clash) -> Group:
    return clash.kind, None


def _stray_records(gathered: Gathered, lines: Timelines) -> Iterator[Anomaly]:
    """Yield an anomaly for each commit record in a dump that should not exist."""
    for number, record in lines.ghosts:
        txn = gathered.transactions[number]
        reason = f"the store has a record of its commit at timestamp {record.commit_ts}"
        steps = (
            txn.line(
                f"received a failure for its {txn.invoke.f} (start_ts {txn.foot.start_ts})"
            ),
            because(f"a failed transaction must have no effect, but {reason}"),
        )
        text = f"key {record.key}: {txn.name} failed, but {reason}"
        yield Anomaly(
            kind="ghost-commit", explanation=text, ops=txn.ops, key=record.key, steps=steps
        )
    if gathered.untraced or gathered.bare:
        return
    touched_keys = {key for txn in gathered.transactions for key in (*txn.writes, *txn.locked)}
    for record in lines.foreign:
        if record.key in touched_keys:
            found = (
                f"the store has a commit at timestamp {record.commit_ts} by a transaction with "
                f"start_ts {record.start_ts}"
            )
            reason = "no client started that transaction"
            yield Anomaly(
                kind="foreign-commit",
                explanation=f"key {record.key}: {found}, but {reason}",
                key=record.key,
                steps=(because(found), because(reason)),
            )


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
    """Return the count of each allowed anomaly, and the operations of its first occurrence."""
    allowed: dict[str, dict[str, Any]] = {}
    for clash in allowed_clashes(gathered, lines):
        pair = (gathered.transactions[clash.first], gathered.transactions[clash.second])
        ops = sorted({index for txn in pair for index in txn.ops})
        entry = allowed.setdefault(clash.kind, {"count": 0, "ops": ops, "key": clash.key})
        entry["count"] += 1
    return allowed


# --- commits with an unknown outcome ----------------------------------------------------------


def supposed_commits(gathered: Gathered, lines: Timelines, reads: Reads) -> Mapping[int, int]:
    """Guess commit timestamps for the transactions that open reads saw.

    Return an empty mapping if they cannot explain all open reads.

    Even if no dump shows a commit, a read of the transaction's value proves that it committed no
    later than the timestamp of that read. The best guess is the latest timestamp that its readers
    and the following writers allow, because any reads that missed it have earlier timestamps.

        T7  start 10, put x 5, no response          unknown
        T8  at 12: x is absent                      so T7 committed after 12
        T9  at 14: x is 5                           and no later than 14

    The guess counts only if a second replay shows that it explains the whole history.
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
    """Yield upper bounds on the commit timestamp, from later writers of the same keys."""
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
    """Yield the last timestamp at which each read of a serializable transaction was current."""
    if txn.foot.isolation == "serializable":
        for key, at in plain_reads(txn, lines):
            next_version = next(lines.between(key, at, FOREVER), None)
            if next_version is not None:
                yield next_version.commit_ts - 1


def _refuted(txn: Transaction, lines: Timelines, commit_ts: int, index: int) -> bool:
    """Return whether a dump taken after event ``index`` should contain the commit but does not."""
    return any(
        lines.complete(key, commit_ts, index) and not lines.undecided(txn, key, index)
        for key in txn.writes
    )


CHECKERS = {"timestamps": TimestampChecker}
