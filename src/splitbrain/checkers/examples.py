"""Choose the anomalies that a result lists, without losing a kind or its count.

>>> anomalies = [Anomaly(kind=kind, explanation="") for kind in ["stale-read"] * 9 + ["lost-write"]]
>>> [(example.kind, example.omitted) for example in keep_examples(anomalies, 2)]
[('stale-read', 7), ('stale-read', 0), ('lost-write', 0)]
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TypeVar

from msgspec.structs import replace

from splitbrain.checkers.verdict import Anomaly, WriteOutcome

T = TypeVar("T")
Group = tuple[str, WriteOutcome | None]
"""A kind of anomaly and the outcome of its write. Anomalies are counted by both."""


def group_of(anomaly: Anomaly) -> Group:
    return anomaly.kind, anomaly.write_outcome


def keep_examples(anomalies: Sequence[Anomaly], limit: int) -> tuple[Anomaly, ...]:
    """Keep the first ``limit`` anomalies and the earliest of each group, and count the others."""
    if len(anomalies) <= limit:
        return tuple(anomalies)
    earliest: dict[Group, Anomaly] = {}
    counts: Counter[Group] = Counter()
    for anomaly in anomalies:
        group = group_of(anomaly)
        counts[group] += 1 + anomaly.omitted
        if group not in earliest or anomaly.detected_at < earliest[group].detected_at:
            earliest[group] = anomaly
    kept = [
        anomaly
        for position, anomaly in enumerate(anomalies)
        if position < limit or anomaly is earliest[group_of(anomaly)]
    ]
    return with_counts(kept, counts)


def examples_of(
    violations: Iterable[T],
    classify: Callable[[T], Group],
    explain: Callable[[T], Anomaly],
    limit: int,
) -> tuple[Anomaly, ...]:
    """Count all violations, but explain only the first ``limit`` and the first of each group."""
    examples = []
    counts: Counter[Group] = Counter()
    for position, violation in enumerate(violations):
        group = classify(violation)
        counts[group] += 1
        if position < limit or counts[group] == 1:
            examples.append(explain(violation))
    return with_counts(examples, counts)


def with_counts(
    examples: Sequence[Anomaly], counts: Mapping[Group, int]
) -> tuple[Anomaly, ...]:
    """Set ``omitted`` on the first example of each group, so that the groups have these counts."""
    missing = Counter(counts)
    for example in examples:
        missing[group_of(example)] -= 1 + example.omitted
    counted = []
    for example in examples:
        number = missing.pop(group_of(example), 0)
        counted.append(
            replace(example, omitted=example.omitted + number) if number > 0 else example
        )
    return tuple(counted)


def with_kind_counts(
    examples: Sequence[Anomaly], counts: Mapping[str, int]
) -> tuple[Anomaly, ...]:
    """Call ``with_counts`` for a checker that does not record the outcomes of writes."""
    return with_counts(examples, {(kind, None): count for kind, count in counts.items()})


def represented(anomalies: Iterable[Anomaly]) -> int:
    """Count the anomalies, including the omitted ones for which they stand."""
    return sum(1 + anomaly.omitted for anomaly in anomalies)
