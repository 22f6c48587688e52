"""Collects the anomalies of a change feed."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

from splitbrain.checkers.result_text import anomaly_from_steps, because
from splitbrain.checkers.verdict import Anomaly, Step
from splitbrain.history.op import Op

_LISTED_PER_KIND: Final = 10


class Findings:
    """Counts all anomalies, and keeps the first few of each kind."""

    def __init__(self) -> None:
        self.anomalies: list[Anomaly] = []
        self.counts = Counter[str]()

    def add(
        self, kind: str, culprit: Op, key: Any, reason: str, *steps: Step, **picture: Any
    ) -> None:
        """Record an anomaly that became visible in ``culprit``."""
        self.counts[kind] += 1
        if self.counts[kind] <= _LISTED_PER_KIND:
            lines = [*dict.fromkeys(steps), because(reason)]
            ops = (line.op for line in steps)
            self.anomalies.append(
                anomaly_from_steps(kind, lines, *ops, key=key, culprit=culprit.index, **picture)
            )
