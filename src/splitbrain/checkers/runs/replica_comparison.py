"""Check that the replicas of a real system have the same data at the end of a run.

The harness reads all nodes in rounds, until they agree. A recorded round contains only the nodes
that have passed its barrier, and so have applied every earlier write. A write with an unknown outcome
can still take effect between the reads of two nodes, but the next round then differs. An entry has
therefore diverged only if every node kept its own value through several rounds.

The history's end marker contains the rounds, in a ``ComparisonRecord``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import all_nodes
from splitbrain.checkers.result_text import (
    anomaly_from_steps,
    because,
    counted,
    name_list,
    result,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.verdict import Anomaly, Observation, Result, Step
from splitbrain.history.history import History
from splitbrain.history.op import Op

REPLICA_COMPARISON: Final = "replica-comparison"
"""The name of the checker in a run's result, and of its record in the history's end marker."""
DIVERGENCE: Final = "replica-divergence"
ROUNDS_MIN: Final = 3
_ENTRIES_SHOWN: Final = 3


class Round(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One read of all nodes.

    Attributes:
        entries, differing: the number of entries that were compared, and of those that differ.
        differences: each node's value of the first entries that differ. None means absent.
        errors: the reason for each node that could not be read, or had not caught up.
    """

    time_ns: int
    entries: int = 0
    differing: int = 0
    differences: dict[str, dict[str, str | None]] = {}
    errors: dict[str, str] = {}


class ComparisonRecord(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The rounds of a comparison, and any reason why there are none or they prove nothing."""

    nodes: int
    stable_s: float = 0.0
    rounds: list[Round] = []
    why_not: str = ""
    skipped_keys: int = 0

    def diverged(self) -> list[str]:
        """Return the entries whose difference has not changed for ``stable_s``."""
        if not self.rounds:
            return []
        last = self.rounds[-1]
        names = list(last.differences)
        for count, earlier in enumerate(reversed(self.rounds), 1):
            names = [n for n in names if earlier.differences.get(n) == last.differences[n]]
            if count >= ROUNDS_MIN and last.time_ns - earlier.time_ns >= self.stable_s * 1e9:
                return names
        return []

    def dissenters(self) -> tuple[str, ...]:
        """Return the nodes that are not part of a majority in some diverged entry."""
        values = [self.rounds[-1].differences[name] for name in self.diverged()]
        return tuple(sorted({node for each in values for node in _dissenters(each) or each}))


def key_entry(key: object) -> str:
    """Return the name of the entry that has the value of a workload's key."""
    return f"key {key}"


def has_comparison(history: History) -> bool:
    last = history[-1] if len(history) else None
    return last is not None and last.f == "phase" and REPLICA_COMPARISON in value_of(last)


@declare_scope("excerpt")
class ComparisonChecker:
    """The nodes that have caught up have the same data."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        end = history[-1]
        record = msgspec.convert(value_of(end)[REPLICA_COMPARISON], ComparisonRecord)
        if record.why_not:
            skipped = _shortfall(f"the replicas were not compared, because {record.why_not}")
            stats = {"inconclusive": bool(record.rounds)}
            return result(REPLICA_COMPARISON, [], stats, "", observations=[skipped])
        last, diverged = record.rounds[-1], record.diverged()
        example = next((f"{node}: {error}" for node, error in last.errors.items()), "")
        problem = f"could not be compared ({example})"
        observations = [all_nodes("replicas", record.nodes, len(last.errors), problem)]
        if last.differences and not diverged:
            observations.append(_shortfall("the replicas differed, but were still changing"))
        if record.skipped_keys:
            keys = counted(record.skipped_keys, "written key")
            observations.append(_shortfall(f"the comparison of the replicas left out {keys}"))
        return result(
            REPLICA_COMPARISON,
            [_anomaly(record, diverged, end)] if diverged else [],
            {
                "compared": record.nodes - len(last.errors),
                "entries": last.entries,
                "inconclusive": bool(last.errors or last.differences) and not diverged,
            },
            "",
            observations=observations,
        )


def _shortfall(problem: str) -> Observation:
    return Observation(
        subject="replica comparisons", expected=1, observed=0, problem=problem, reason=None
    )


def _anomaly(record: ComparisonRecord, names: list[str], end: Op) -> Anomaly:
    last = record.rounds[-1]
    steps = [
        Step(end.index, last.time_ns, f"{name} is {values_text(last.differences[name])}")
        for name in names[:_ENTRIES_SHOWN]
    ]
    reason = f"these nodes had caught up, and the difference did not change for {record.stable_s:g} s"
    if last.differing > len(steps):
        reason += f"; {last.differing:,} of {last.entries:,} entries differ"
    dissent = [(node, name) for name in names for node in _dissenters(last.differences[name])]
    picture: dict[str, Any] = {"differing": names}
    if dissent:
        ((node, _),) = Counter(node for node, _ in dissent).most_common(1)
        picture |= {"node": node, "entries": [name for each, name in dissent if each == node]}
    return anomaly_from_steps(DIVERGENCE, [*steps, because(reason)], end, **picture)


def _dissenters(values: Mapping[str, Any]) -> list[str]:
    """Return the nodes that differ from the majority, or none if there is no majority."""
    held = list(values.values())
    if 2 * max(map(held.count, held)) <= len(held):
        return []
    return [node for node, value in values.items() if 2 * held.count(value) <= len(held)]


def values_text(values: Mapping[str, Any]) -> str:
    """Format the value on each node, as in ``5 on n1 and n2, but absent on n3``."""
    nodes_of_value: dict[Any, list[str]] = {}
    for node, value in values.items():
        nodes_of_value.setdefault(value, []).append(node)
    return ", but ".join(
        f"{'absent' if value is None else value} on {name_list(nodes)}"
        for value, nodes in nodes_of_value.items()
    )
