"""``monotonic``: a counter's values ascend with its commit timestamps and with real time.

Each ok ``inc`` returns the new value and, in ``ext``, its commit timestamp.  Anomalies:

- ``duplicate-value``: two increments set the same value, so one of them is lost;
- ``value-order``: the later commit set the smaller value;
- ``value-went-back``: an increment that began after another had ended set a smaller value.

Where the isolation level allows lost updates, all three are counted and are no anomalies.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.result_text import acknowledged, anomaly, result
from splitbrain.checkers.time_text import when
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op

Increment = tuple[Op, Op]


class MonotonicChecker:
    """Counters ascend with commit timestamps and with real time.

    Args:
        lawful: whether the isolation level allows lost updates.
    """

    def __init__(self, *, lawful: bool = False) -> None:
        self.lawful = lawful

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        counters: dict[Any, list[Increment]] = {}
        for invoke, end in acknowledged(history, "inc"):
            counters.setdefault(invoke.key, []).append((invoke, end))
        anomalies = [
            violation
            for key, increments in counters.items()
            for violation in _violations(key, increments)
        ]
        count = sum(map(len, counters.values()))
        stats = {"counters": len(counters), "increments": count, "wrong": len(anomalies)}
        summary = f"{count} increments of {len(counters)} counters in order"
        if self.lawful and anomalies:
            stats["lawful"] = len(anomalies)
            summary = f"{len(anomalies)} of {count} increments out of order, which is allowed"
            anomalies = []
        return result("monotonic", anomalies, stats, summary)


def _violations(key: Any, increments: list[Increment]) -> Iterator[Anomaly]:
    first: dict[int, Op] = {}
    for _, end in increments:
        other = first.setdefault(end.value, end)
        if other is not end:
            text = (
                f"counter {key}: process {other.process} at {when(other)} and process "
                f"{end.process} at {when(end)} both set it to {end.value}"
            )
            yield anomaly("duplicate-value", text, other, end, key=key)
    commits = [((end.ext or {}).get("commit_ts"), end) for _, end in increments]
    timed = sorted((ts, end.index, end) for ts, end in commits if ts)
    for (earlier_ts, _, earlier), (later_ts, _, later) in pairwise(timed):
        if later.value < earlier.value:
            text = (
                f"counter {key}: the commit at timestamp {earlier_ts} set it to {earlier.value}, the "
                f"later one at {later_ts} to {later.value}"
            )
            yield anomaly("value-order", text, earlier, later, key=key)
    begins = [(invoke.index, False, end) for invoke, end in increments]
    highest: Op | None = None
    for _, is_completion, end in sorted(
        begins + [(end.index, True, end) for _, end in increments]
    ):
        if is_completion:
            highest = end if highest is None or end.value > highest.value else highest
        elif highest is not None and end.value < highest.value:
            text = (
                f"counter {key}: process {highest.process} had set it to {highest.value} by "
                f"{when(highest)}, but process {end.process}, which began later, set it to {end.value}"
            )
            yield anomaly("value-went-back", text, highest, end, key=key)


CHECKERS = {"monotonic": MonotonicChecker}
