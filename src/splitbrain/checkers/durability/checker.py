"""Decides whether the writes that final reads are missing are lost, or only late.

The harness repeats such reads on every node until they stop changing for ``catch_up_s``.  A write that
is still missing then is

- *lost* if no node returns it;
- *lost* if a node is missing it but returns a write that began after it was acknowledged, because that
  node is not simply behind;
- otherwise on a *lagging* replica, which is no anomaly.

If the history ends before the replicas had that much time, the verdict is unknown.  The exception is a
system of one node that returns a later write, as it has no replica to wait for.
"""

from __future__ import annotations

import collections
from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.durability.ledger import Durability, FinalRead, Ledger, Write
from splitbrain.checkers.result_text import LISTED_MAX, anomaly, result, unknown
from splitbrain.checkers.time_text import when
from splitbrain.checkers.verdict import Anomaly, Checker, Result
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS

DURABILITY: Final = "durability"
"""The name of the checker in a run's result."""


class _MissingWrite(NamedTuple):
    """An acknowledged write, and the final read that best shows that it is missing.

    Attributes:
        present_on: the nodes whose final reads contain it.
    """

    status: Literal["lost", "lagging", "undecided"]
    key: Any
    write: Write
    read: FinalRead
    present_on: list[str | None]


class DurabilityChecker:
    """Every acknowledged write must be in the final reads."""

    def __init__(self, durability: Durability) -> None:
        self._durability = durability

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        ledger = _ledger_of(history, self._durability)
        missing = list(_missing_writes(ledger))
        lost = [entry for entry in missing if entry.status == "lost"]
        undecided = sum(entry.status == "undecided" for entry in missing)
        lagging = collections.Counter(str(m.read.invoke.node) for m in missing if m.status == "lagging")
        acknowledged = sum(bool(w.end) for key in ledger.keys.values() for w in key.writes)
        unread = ledger.unread_keys()
        stats: dict[str, Any] = {"acknowledged": acknowledged}
        if lost or not (undecided or unread):
            stats["lost_count"] = len(lost)
        if lagging:
            stats["lagging"] = dict(sorted(lagging.items()))
        if not lost and undecided:
            text = (
                f"the final reads are missing {undecided:,} of {acknowledged:,} acknowledged writes, "
                f"but not every node was read for {self._durability.catch_up_s:g} s, so replicas may "
                "only be lagging; run the test again"
            )
            return unknown("unread", text, stats=stats)
        if not lost and unread:
            text = (
                f"no final read of {self._durability.name_key(unread[0])} succeeded, so its writes "
                f"may be lost ({len(unread):,} of {len(ledger.keys):,} keys were not read)"
            )
            return unknown("unread", text, stats=stats)
        summary = f"none of {acknowledged:,} acknowledged writes is lost"
        if lagging:
            summary += f" (still lagging: {', '.join(sorted(lagging))})"
        lost.sort(key=lambda entry: entry.write.acknowledged_at)
        return result(
            DURABILITY,
            [_lost_write(ledger, entry) for entry in lost[:LISTED_MAX]],
            stats,
            summary,
            more=f"; at least {len(lost):,} of {acknowledged:,} acknowledged writes are lost",
            count=len(lost),
        )


class WithoutLaggingNodes:
    """Hides the reads of lagging replicas from a checker that would report their writes as lost."""

    def __init__(self, checker: Checker, durability: Durability) -> None:
        self.inner = checker
        self._durability = durability

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        ledger = _ledger_of(history, self._durability)
        if {entry.status for entry in _missing_writes(ledger)} == {"lagging"}:
            lagging = {
                (node, key)
                for key, reads in ledger.reads.items()
                for node, read in reads.items()
                if read.missing
            }
            history = history.filter(
                lambda op: (
                    op.process == NEMESIS or op.f != "read" or (op.node, op.key) not in lagging
                )
            )
        return self.inner.check(history, options, budget)


def _ledger_of(history: History, durability: Durability) -> Ledger:
    ledger = Ledger(durability)
    for op in history:
        ledger.observe(op)
    return ledger


def _missing_writes(ledger: Ledger) -> Iterator[_MissingWrite]:
    for key, reads in ledger.reads.items():
        missed_by: dict[int, tuple[Write, list[FinalRead]]] = {}
        for read in reads.values():
            for write in read.missing:
                missed_by.setdefault(id(write), (write, []))[1].append(read)
        for write, missing_reads in missed_by.values():
            yield _classify(ledger, key, write, missing_reads)


def _classify(ledger: Ledger, key: Any, write: Write, reads: list[FinalRead]) -> _MissingWrite:
    """Decide what became of a write, given the final reads that are missing it."""
    catch_up_ns = ledger.durability.catch_up_s * 1e9
    missing_on = {read.invoke.node for read in reads}
    present_on = [node for node in ledger.reads[key] if node not in missing_on]
    settled = [read for read in reads if read.invoke.time_ns - read.since_ns >= catch_up_ns]
    if len(settled) == len(ledger.nodes):
        return _MissingWrite("lost", key, write, settled[0], present_on)
    for read in reads if len(ledger.nodes) == 1 else settled:
        newest = ledger.newest_present.get(read.invoke.node)
        if newest is not None and newest.invoke.index > write.acknowledged_at:
            return _MissingWrite("lost", key, write, read, present_on)
    return _MissingWrite(
        "lagging" if present_on else "undecided", key, write, reads[0], present_on
    )


def _lost_write(ledger: Ledger, entry: _MissingWrite) -> Anomaly:
    _, key, write, read, present_on = entry
    assert write.end is not None
    durability = ledger.durability
    read_text = f"the final read on {read.invoke.node} at {when(read.end)}"
    explanation = durability.data_type.explain(ledger.keys[key], write, read_text, read.value)
    text = f"{durability.name_key(key)}: {explanation}"
    if present_on:
        text += f"; {present_on[0]} has the write, and {read.invoke.node} has later writes"
    anomaly_key = key[0] if isinstance(key, tuple) else key
    return anomaly(
        "lost-write", text, write.invoke, write.end, read.invoke, read.end, key=anomaly_key
    )
