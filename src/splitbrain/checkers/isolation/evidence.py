"""What a history shows about isolation levels, and the verdict for one level."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from typing import Any

import msgspec

from splitbrain.checkers.isolation.levels import FORBIDS, LEVELS, strongest, weaker, weakest
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result


class Evidence(msgspec.Struct, kw_only=True):
    """What a history shows, whichever level was asked for.

    Attributes:
        operations: committed transactions that are not empty.
        counts: how many anomalies of each kind there are.
        anomalies: the first few of each kind.
        by_level: an anomaly for each level that forbids only some anomalies of a kind.
        lost: the first few acknowledged writes that are gone; levels without real time allow that, but
            where a level is violated, lost writes are the most useful explanation.
        lost_count: how many there are.
        missing_count: how many acknowledged writes the last reads are missing; None if not counted.
        ruled_out: levels that the history violates.
        proven: levels that hold.
    """

    operations: int = 0
    counts: Counter[str] = msgspec.field(default_factory=Counter)
    anomalies: list[Anomaly] = []
    by_level: dict[str, Anomaly] = {}
    lost: list[Anomaly] = []
    lost_count: int = 0
    missing_count: int | None = None
    ruled_out: set[str] = set()
    proven: set[str] = set()

    def decides(self, levels: Collection[str]) -> bool:
        """Whether each of the levels is proven or ruled out."""
        return self.proven | self.ruled_out >= set(levels)

    def against(self, level: str) -> tuple[list[Anomaly], Counter[str]]:
        """The anomalies that violate a level, the worst first, and the count of each kind."""
        kinds = {kind for kind in self.counts if not weaker(level).isdisjoint(FORBIDS[kind])}
        anomalies = [anomaly for anomaly in self.anomalies if anomaly.kind in kinds]
        counts = Counter({kind: self.counts[kind] for kind in kinds})
        if not anomalies:
            levels = weakest(weaker(level) & self.by_level.keys())
            anomalies = [self.by_level[name] for name in levels]
            counts = Counter(anomaly.kind for anomaly in anomalies)
        anomalies.sort(key=lambda anomaly: (_severity(anomaly.kind)[0], len(anomaly.ops)))
        return anomalies, counts


def merge_evidence(parts: Mapping[Any, Evidence]) -> Evidence:
    """Combine the evidence of independent databases, which is given by their names."""
    proven = set(LEVELS).intersection(*(part.proven for part in parts.values()))
    merged = Evidence(proven=proven)
    for name, part in parts.items():
        merged.operations += part.operations
        merged.counts += part.counts
        merged.ruled_out |= part.ruled_out
        merged.anomalies += [_with_key(name, anomaly) for anomaly in part.anomalies]
        merged.lost += [_with_key(name, anomaly) for anomaly in part.lost]
        merged.lost_count += part.lost_count
        for level, anomaly in part.by_level.items():
            merged.by_level.setdefault(level, _with_key(name, anomaly))
    return merged


def _with_key(name: Any, anomaly: Anomaly) -> Anomaly:
    return msgspec.structs.replace(anomaly, explanation=f"key {name}: {anomaly.explanation}")


def result_of(
    evidence: Evidence,
    level: str,
    assumed: tuple[str, ...],
    *,
    advice: str | None = "check another level",
) -> Result:
    """The verdict for a level.

    ``advice`` says what to do if it is undecided; None: the budget was spent.
    """
    holds, counts = strongest(evidence.proven), evidence.counts
    stats = {
        "operations": evidence.operations,
        "level": level,
        "holds": list(holds),
        "ruled_out": list(weakest(evidence.ruled_out)),
        **({"kinds": dict(sorted(counts.items()))} if counts else {}),
    }
    anomalies: list[Anomaly] = []
    allowed = f", which allows what was found: {_counts_text(counts)}" if counts else ""
    verdict, summary, reason = VALID, f"{level} holds{allowed}", None
    if level in evidence.ruled_out:
        anomalies, forbidden = evidence.against(level)
        if forbidden.total() > len(anomalies):
            stats["anomalies"] = forbidden.total()
        best = f"; what holds is {' and '.join(holds)}" if holds else ""
        verdict, summary = INVALID, f"{level} does not hold: {_counts_text(forbidden)}{best}"
        if evidence.lost:
            anomalies = [*evidence.lost, *anomalies]
            stats["lost_count"] = evidence.lost_count
            summary += f"; {evidence.lost_count:,} acknowledged writes are lost"
    elif level not in evidence.proven:
        verdict, reason = UNKNOWN, "undecided"
        summary = f"no anomaly violates {level}, but it could not be proven; {advice}"
        if advice is None:
            reason = "budget"
            summary = f"{level} was not decided within the budget: allow more, or check a weaker level"
    if evidence.missing_count is not None:
        stats["missing_writes"] = evidence.missing_count
    if evidence.missing_count and verdict == VALID:
        writes = "write" if evidence.missing_count == 1 else "writes"
        missing = f"{evidence.missing_count:,} acknowledged {writes}"
        summary += f", although the last reads are missing {missing}"
    return Result(
        verdict=verdict,
        summary=summary,
        reason=reason,
        anomalies=tuple(anomalies),
        stats=stats,
        kernel="isolation",
        assumed=assumed,
    )


def _severity(kind: str) -> tuple[int, str]:
    return min(LEVELS.index(level) for level in FORBIDS[kind]), kind


def _counts_text(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{counts[kind]:,} {kind}" for kind in sorted(counts, key=_severity))


together = merge_evidence
