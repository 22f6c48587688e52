"""``monotonic``: a counter's values increase with commit timestamps and with real time.

Each successful ``inc`` returns the new value, and its commit timestamp in ``ext``.  The anomalies
are:

- ``duplicate-value``: two increments set the same value, so one of them is lost.
- ``value-order``: the later of two commits set the smaller value.
- ``value-went-back``: an increment that began after another had ended set a smaller value.

If the isolation level allows lost updates, all three are only counted.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import (
    at_least_one,
)
from splitbrain.checkers.result_text import (
    acknowledged,
    anomaly_from_steps,
    counted,
    process_step,
    result,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op

Increment = tuple[Op, Op]


@declare_scope("key", prefixes=True)
class MonotonicChecker:
    """Counters increase with commit timestamps and with real time.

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
            anomaly
            for key, increments in counters.items()
            for anomaly in _violations(key, increments)
        ]
        count = sum(map(len, counters.values()))
        stats = {"counters": len(counters), "increments": count, "wrong": len(anomalies)}
        summary = summarize(
            "all increments were in order",
            f"{counted(count, 'increment')} of {counted(len(counters), 'counter')}",
        )
        if self.lawful and anomalies:
            stats["lawful"] = len(anomalies)
            summary = summarize(
                "updates were lost, which the isolation level allows",
                f"{len(anomalies):,} of {counted(count, 'increment')} were out of order",
            )
            anomalies = []
        observed = [at_least_one("increments", count, "no inc operation succeeded")]
        return result("monotonic", anomalies, stats, summary, observations=observed)


def _violations(key: Any, increments: list[Increment]) -> Iterator[Anomaly]:
    def violation(kind: str, *lines: tuple[Op, str]) -> Anomaly:
        steps = [
            process_step(op, f"incremented the counter to {op.value}{remark}")
            for op, remark in lines
        ]
        return anomaly_from_steps(
            kind, steps, *(op for op, _ in lines), key=key, noun="counter"
        )

    first: dict[int, Op] = {}
    for _, end in increments:
        other = first.setdefault(end.value, end)
        if other is not end:
            yield violation("duplicate-value", (other, ""), (end, ""))
    commits = [((end.ext or {}).get("commit_ts"), end) for _, end in increments]
    timed = sorted((ts, end.value, end.index, end) for ts, end in commits if ts)
    for (earlier_ts, _, _, earlier), (later_ts, _, _, later) in pairwise(timed):
        if later.value < earlier.value:
            yield violation(
                "value-order",
                (earlier, f" with commit timestamp {earlier_ts}"),
                (later, f" with the higher commit timestamp {later_ts}"),
            )
    begins = [(invoke.index, False, end) for invoke, end in increments]
    highest: Op | None = None
    for _, is_completion, end in sorted(
        begins + [(end.index, True, end) for _, end in increments]
    ):
        if is_completion:
            highest = end if highest is None or end.value > highest.value else highest
        elif highest is not None and end.value < highest.value:
            remark = f", although it started after the counter had reached {highest.value}"
            yield violation("value-went-back", (highest, ""), (end, remark))


CHECKERS = {"monotonic": MonotonicChecker}
