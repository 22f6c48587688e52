"""Measure the age of the versions used by stale reads, which any replica may serve.

The timestamp checker verifies that such a read returned the right value for its version.  This
checker measures how far the version lagged.  A version is *certainly outdated* once a client has
received a larger timestamp:

    txn   |-----| start 90                       90 was allocated by the end of it, so a read at 80
    read               |--| version 80           here lags by at least the time in between

The age is a lower bound on the true lag.

If a bound is set, an older read is a ``stale-beyond-bound`` anomaly, unless it was *hindered* by a
fault that was active or had been healed for less time than the bound.  A partitioned replica may
lag without limit, but it must not return wrong values.

``stats`` contains reads, hindered, bound_s, beyond_bound, worst_s (over all reads), ages_s
(quantiles for unhindered reads), not_ready (reads that failed because no replica was ready) and
nodes (each node's reads and worst age).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import accumulate
from typing import Any, Final

import msgspec

from splitbrain.checkers.bands import fault_bands, inside, merge
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import (
    all_of,
)
from splitbrain.checkers.result_text import (
    anomaly_from_steps,
    because,
    counted,
    process_step,
    quantiles,
    result,
    seconds,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import Statement
from splitbrain.checkers.time_text import TimeFormat
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History
from splitbrain.history.op import Op

QUANTILES: Final = (0.5, 0.95, 0.99, 1.0)
NOT_READY: Final = "data-not-ready"


class StaleVersion(msgspec.Struct, frozen=True):
    """A read at a past version.

    Attributes:
        invoke: the invocation of the read.
        end: the completion of the read.
        past: the first completion with a larger timestamp, or None if there was none before the
            read.
    """

    invoke: Op
    end: Op
    past: Op | None

    @property
    def age_ns(self) -> int:
        """How long the version had certainly been outdated when the read began."""
        return 0 if self.past is None else max(0, self.invoke.time_ns - self.past.time_ns)


@declare_scope(prefixes=True)
class VersionAgeChecker:
    """Measures the age of the versions of stale reads, and compares it with an optional bound.

    Args:
        bound_s: the maximum age in seconds of an unhindered read, or None for no limit.
    """

    def __init__(self, *, bound_s: float | None = None) -> None:
        self.bound_s = bound_s

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        reads = stale_versions(history)
        bound_ns = None if self.bound_s is None else int(self.bound_s * 1e9)
        end_ns = history[-1].time_ns if len(history) else 0
        spans = merge(fault_bands(history), recovery_ns=bound_ns or 0, end_ns=end_ns)
        begins = [(read, (read.past or read.invoke).time_ns) for read in reads]
        unhindered = [read for read, ns in begins if not inside(spans, ns, read.end.time_ns)]
        beyond_bound = [
            read for read in unhindered if bound_ns is not None and read.age_ns > bound_ns
        ]
        beyond_bound.sort(key=lambda read: -read.age_ns)
        nodes: dict[str, dict[str, Any]] = {}
        for read in reads:
            node_stats = nodes.setdefault(read.invoke.node or "", {"reads": 0, "worst_s": 0.0})
            node_stats["reads"] += 1
            node_stats["worst_s"] = max(node_stats["worst_s"], seconds(read.age_ns))
        worst_s = max((node_stats["worst_s"] for node_stats in nodes.values()), default=0.0)
        ages_s = quantiles(sorted(read.age_ns for read in unhindered), QUANTILES)
        stats = {
            "reads": len(reads),
            "hindered": len(reads) - len(unhindered),
            "worst_s": worst_s,
            "ages_s": ages_s,
            "nodes": dict(sorted(nodes.items())),
            "bound_s": self.bound_s,
            "beyond_bound": len(beyond_bound),
            "not_ready": sum(
                op.type == "fail" and (op.error or "").startswith(NOT_READY) for op in history
            ),
        }
        summary = f"{counted(len(reads), 'stale read')} used versions up to {worst_s:.3f} s old"
        if len(unhindered) < len(reads) and ages_s:
            summary += f" (up to {ages_s['1']:.3f} s old while no fault was active)"
        anomalies = [_beyond_bound(read, self.bound_s) for read in beyond_bound]
        observed = [
            all_of(
                "stale reads",
                len(reads),
                0 if bound_ns is None else len(reads) - len(unhindered),
                "overlapped a fault, so their age was not limited",
            )
        ]
        return result(
            "version-age",
            anomalies,
            stats,
            Statement(headline=summary, has_counts=True),
            observations=observed,
        )


def stale_versions(history: History) -> Sequence[StaleVersion]:
    """Return the successful stale reads with their ages, in O(n log n) time."""
    timestamps: list[tuple[int, Op]] = []
    reads: list[tuple[Op, Op, int]] = []
    for invoke, end in history.invocations():
        ext = (end.ext if end is not None else None) or {}
        if end is None or not ext.get("start_ts"):
            continue
        if not ext.get("version"):
            timestamps.append((ext["start_ts"], end))
        elif ext.get("read_from") == "stale" and end.type == "ok":
            reads.append((invoke, end, ext["version"]))
    timestamps.sort(key=lambda pair: pair[0])
    # For each timestamp, the earliest completion with that timestamp or a larger one.
    first_completed = partial(min, key=lambda op: op.index)
    next_completions = list(
        accumulate((end for _, end in reversed(timestamps)), first_completed)
    )[::-1]
    versions = []
    for invoke, end, version in reads:
        position = bisect_right(timestamps, version, key=lambda pair: pair[0])
        past = next_completions[position] if position < len(next_completions) else None
        was_outdated = past is not None and past.index < invoke.index
        versions.append(StaleVersion(invoke, end, past if was_outdated else None))
    return versions


def _beyond_bound(read: StaleVersion, bound: Any) -> Anomaly:
    assert read.past is not None, "only an outdated version has an age"
    bound_ns = int(float(bound) * 1e9)
    times = TimeFormat([read.past.time_ns, read.invoke.time_ns, read.age_ns, bound_ns])
    steps = [
        process_step(
            read.past,
            "completed an operation at a certain timestamp",
        ),
        process_step(
            read.invoke,
            "started a read at an older timestamp than that operation",
        ),
        because(
            f"the version was stale by {times.seconds(read.age_ns)}, but the maximum allowed "
            f"staleness is {times.seconds(bound_ns)}"
        ),
    ]
    return anomaly_from_steps(
        "stale-beyond-bound",
        steps,
        read.past,
        read.invoke,
        read.end,
        key=read.invoke.key,
        times=times,
    )


CHECKERS = {"version-age": VersionAgeChecker}
