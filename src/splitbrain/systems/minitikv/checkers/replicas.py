"""Are the replicas of each region equal?  An operation ``replicas`` compares their hashes.

Its ok value is a list with an entry for each region: ``region``, ``index`` of the log entry at which
all replicas hashed, ``roots`` by node, ``skipped`` (node: why it made no hash) and, if roots differ,
``diff``:  for each ``column``, ``key`` and ``version`` what each node ``held``, None for nothing.

Two different roots at one index are an anomaly.  Replicas that skipped are only counted; if fewer
than two replicas of a region were compared, the verdict is unknown.

An operation that waits for recovery also reports what is ``unfinished`` in a region: texts such as "has
a learner".  It is repeated until nothing is unfinished and no replica skipped.  If a region does not
get there, the verdict is unknown, because it may still recover.  Regions may be split, merged and moved
without end, as long as each of them makes progress.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.kinds import NOT_RECOVERED, REPLICAS
from splitbrain.checkers.result_text import anomaly, result, unknown
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op

DIVERGENCE: Final = "replica-divergence"
KEYS_SHOWN: Final = 5


def is_complete(value: Any) -> bool:
    """Whether every replica of every region was compared."""
    return bool(value) and all(
        region["roots"] and not region["skipped"] and not region.get("unfinished")
        for region in value
    )


class ReplicaChecker:
    """All replicas of a region were equal whenever they were compared (not with ``--check none``)."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        checks = [op for op in history if op.f == REPLICAS and op.type == "ok"]
        anomalies = [
            _anomaly(op, region)
            for op in checks
            for region in op.value
            if len(set(region["roots"].values())) > 1
        ]
        regions = checks[-1].value if checks else []
        stats = {
            "checks": len(checks),
            "regions": len(regions),
            "compared": sum(len(region["roots"]) for region in regions),
            "skipped": sum(len(region["skipped"]) for region in regions),
            "keys": sum(region.get("keys", 0) for region in regions),
        }
        missing_recovery = _missing_recovery(history)
        if not anomalies and missing_recovery:
            return unknown(NOT_RECOVERED, missing_recovery, stats=stats, kernel=REPLICAS)
        regions_not_compared = [
            f"of region {region['region']} " for region in regions if len(region["roots"]) < 2
        ]
        if not anomalies and missing_recovery is None and (regions_not_compared or not regions):
            text = f"fewer than two replicas {''.join(regions_not_compared[:1])}were compared"
            return unknown("not-compared", text, stats=stats, kernel=REPLICAS)
        summary = (
            f"{stats['compared']} replicas of {len(regions)} regions have the same "
            f"{stats['keys']} keys; {stats['skipped']} skipped"
        )
        return result(REPLICAS, anomalies, stats, summary)


def _missing_recovery(history: History) -> str | None:
    """What the first region that has not recovered still lacks.

    Empty if all regions have recovered and were compared.  None if no operation waited for that, or if
    no single region remained unrecovered.
    """
    waiting = [
        op.index for op in history if op.f == REPLICAS and op.type == "invoke" and op.value
    ]
    if not waiting:
        return None
    comparisons = [
        op.value
        for op in history
        if op.f == REPLICAS and op.type == "ok" and op.index > waiting[0]
    ]
    if not comparisons or not comparisons[-1]:
        return "after the last heal the replicas could not be compared"
    recent = comparisons[len(comparisons) // 2 :]
    region = next(
        (
            r
            for r in comparisons[-1]
            if all(_lacked_recovery(value, r["region"]) for value in recent)
        ),
        None,
    )
    if region is None:
        return "" if is_complete(comparisons[-1]) else None
    lagging = f"has replicas that lag behind, on {' and '.join(region['skipped'])}"
    texts = region.get("unfinished") or [lagging]
    return f"after the last heal region {region['region']} still {', '.join(texts)}"


def _lacked_recovery(regions: Sequence[Mapping[str, Any]], number: int) -> bool:
    """Whether this region had not recovered yet."""
    return not regions or any(
        region["region"] == number and not is_complete([region]) for region in regions
    )


def _anomaly(op: Op, region: Mapping[str, Any]) -> Anomaly:
    diff = region.get("diff") or []
    differences = (
        "; ".join(map(_difference_text, diff[:KEYS_SHOWN])) or f"roots {region['roots']}"
    )
    count = len(diff) + region.get("more", 0)
    rest = f"; {count} differences" if count > KEYS_SHOWN else ""
    where = f"region {region['region']} differ at index {region['index']}"
    key = diff[0]["key"] if diff else None
    picture = {"region": region["region"], "diff": diff[:KEYS_SHOWN]}
    return anomaly(
        DIVERGENCE, f"replicas of {where}: {differences}{rest}", op, key=key, **picture
    )


def _difference_text(difference: Mapping[str, Any]) -> str:
    at = f" at {difference['version']}" if difference["version"] else ""
    nodes_of_value: dict[Any, list[str]] = {}
    for node, value in difference["held"].items():
        nodes_of_value.setdefault(value, []).append(node)
    values = ", ".join(
        f"{' '.join(nodes)}: {'nothing' if value is None else value}"
        for value, nodes in nodes_of_value.items()
    )
    return f"{difference['column']} {difference['key']}{at} ({values})"


CHECKERS = {"replicas": ReplicaChecker}
