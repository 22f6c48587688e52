"""Checks that the replicas of each region are identical, using the hashes from ``replicas``.

A successful ``replicas`` operation returns a list with one entry per region:

    region    the ID of the region
    index     the log index at which all replicas computed their hashes
    roots     the root hash of each node
    skipped   for each node that computed no hash, the reason
    diff      if the roots differ: each ``column``, ``key`` and ``version`` that differs, with
              the value that each node ``held`` (None if absent)

Different roots at the same index are an anomaly. Skipped replicas are only counted, but the verdict
is unknown if fewer than two replicas of a region were compared.

An operation that waits for recovery also reports what is ``unfinished`` in each region, as phrases
such as "has a learner". It is repeated until nothing is unfinished and no replica is skipped. If a
region never reaches that state, the verdict is unknown, because it might still recover. Regions may
keep splitting, merging and moving, as long as each one makes progress.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.kinds import NOT_RECOVERED, REPLICAS
from splitbrain.checkers.observations import all_of
from splitbrain.checkers.result_text import anomaly, because, result, step, unknown
from splitbrain.checkers.runs.replica_comparison import DIVERGENCE, values_text
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op

KEYS_SHOWN: Final = 5
_KEYS_IN_STEPS: Final = 3


def is_complete(value: Any) -> bool:
    """Return whether every replica of every region was compared."""
    return bool(value) and all(
        region["roots"] and not region["skipped"] and not region.get("unfinished")
        for region in value
    )


@declare_scope("excerpt", prefixes=True)
class ReplicaChecker:
    """Checks that all replicas of a region were identical whenever they were compared.

    It does not run with ``--check none``.
    """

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
        summary = "all compared replicas are identical"
        total = stats["compared"] + stats["skipped"]
        observed = all_of("replicas", total, stats["skipped"], "could not be compared")
        return result(REPLICAS, anomalies, stats, summary, observations=[observed])


def _missing_recovery(history: History) -> str | None:
    """Describe what is still unfinished in the first region that has not recovered.

    Return "" if all regions have recovered and were compared. Return None if no operation waited
    for recovery, or if no single region stayed unrecovered throughout.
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
        return "the replicas could not be compared after the last fault was healed"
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
    lagging = f"has lagging replicas on {' and '.join(region['skipped'])}"
    texts = region.get("unfinished") or [lagging]
    return (
        f"after the last fault was healed, region {region['region']} still {', '.join(texts)}"
    )


def _lacked_recovery(regions: Sequence[Mapping[str, Any]], number: int) -> bool:
    """Return whether the given region had not yet recovered in this comparison."""
    return not regions or any(
        region["region"] == number and not is_complete([region]) for region in regions
    )


def _anomaly(op: Op, region: Mapping[str, Any]) -> Anomaly:
    diff = region.get("diff") or []
    differences = [_difference_text(difference) for difference in diff[:KEYS_SHOWN]]
    differences = differences or [f"the root hash is {values_text(region['roots'])}"]
    count = len(diff) + region.get("more", 0)
    total = [f"{count} entries differ in total"] if count > KEYS_SHOWN else []
    replicas = f"the replicas of region {region['region']}"
    index = f"log index {region['index']}"
    steps = (
        step(op, f"{replicas} were compared at {index}"),
        *(because(text) for text in differences[:_KEYS_IN_STEPS]),
        because("replicas that applied the same log entries must have the same data"),
    )
    return anomaly(
        DIVERGENCE,
        f"{replicas} differ at {index}: {'; '.join([*differences, *total])}",
        op,
        key=diff[0]["key"] if diff else None,
        steps=steps,
        region=region["region"],
        diff=diff[:KEYS_SHOWN],
    )


def _difference_text(difference: Mapping[str, Any]) -> str:
    version = f" at version {difference['version']}" if difference["version"] else ""
    entry = f"key {difference['key']}{version} in column {difference['column']}"
    return f"{entry} is {values_text(difference['held'])}"


CHECKERS = {"replicas": ReplicaChecker}
