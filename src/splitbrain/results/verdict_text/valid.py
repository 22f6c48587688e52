"""The headline of a valid verdict, and the list of what was checked."""

from __future__ import annotations

import re
from typing import Final

from splitbrain.checkers.runs.pod_events import EVENT_COUNTS
from splitbrain.checkers.verdict import Result
from splitbrain.results.anomalies import leaves
from splitbrain.results.verdict_text.lines import Line, clauses_of, labeled, take_headline

_ROUTINE_CHECKERS: Final = frozenset(
    {"availability", "earned", "final-reads", "node-crash", "stats", "undecodable", "unhandled"}
)
"""Checkers that every run has.  A valid verdict lists only those of the workload."""
_OLD_LINEARIZABLE: Final = re.compile(r"^linearizable: \d+ operations on \d+ keys?")
"""The summary in results of earlier versions, whose count differs from the one in the totals."""


def valid_opening(result: Result) -> tuple[str, list[Line]]:
    summaries = [
        _OLD_LINEARIZABLE.sub("the history is linearizable", inner.summary)
        for name, inner in leaves(result)
        if name not in _ROUTINE_CHECKERS and EVENT_COUNTS not in inner.stats
    ]
    clauses = clauses_of(summaries[0]) if summaries else []
    title, rest = take_headline(clauses, "all checks passed")
    others = (text.removesuffix(f"; {rest[-1]}") if rest else text for text in summaries[1:])
    return title, labeled("checked", dict.fromkeys(filter(None, [*rest, *others])))
