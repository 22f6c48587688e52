"""``write-skew``: at least one member of each pair is always on.

A transaction switches one member off only if it read that the other is on.  Two such transactions at
once, each with a snapshot of its own, switch both off.  Snapshot isolation allows that, and it is
only counted in ``stats.lawful``.  In a serializable system it is the anomaly ``write-skew``.

An ok ``read`` of a pair is [on, on].
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.result_text import acknowledged, anomaly, result
from splitbrain.checkers.time_text import when
from splitbrain.checkers.verdict import Result
from splitbrain.history.history import History


class WriteSkewChecker:
    """One member of each pair is on, unless the isolation level allows write skew.

    Args:
        lawful: whether the isolation level allows write skew.
    """

    def __init__(self, *, lawful: bool) -> None:
        self.lawful = lawful

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        reads = list(acknowledged(history, "read"))
        anomalies = []
        for invoke, end in reads:
            if not any(end.value):
                leaves = [
                    completion
                    for leave, completion in acknowledged(history, "leave")
                    if leave.key == invoke.key and completion.index < end.index
                ][-2:]
                text = f"pair {invoke.key}: process {end.process} at {when(end)} saw both off"
                anomalies.append(anomaly("write-skew", text, *leaves, end, key=invoke.key))
        stats: dict[str, Any] = {"reads": len(reads), "both_off": len(anomalies)}
        summary = f"{len(reads)} reads of pairs, none with both off"
        if self.lawful and anomalies:
            summary = (
                f"write skew was seen by {len(anomalies)} of {len(reads)} reads, which snapshot "
                "isolation allows"
            )
            stats["lawful"] = {"write-skew": len(anomalies)}
            anomalies = []
        return result("write-skew", anomalies, stats, summary)


CHECKERS = {"write-skew": WriteSkewChecker}
