"""Client-side measurements of one run, and the figures and curves derived from them.

Only the main phase is measured, and times are relative to its start, so that several runs can share
a chart. Two optional kinds of events provide further figures:

    {"kind": "load", "bucket_ms": 100, "counts": [4, 7, ...]}
    {"kind": "gauge", "name": "stored-bytes", "value": 1234.0}

A ``load`` event counts the requests that all clients sent in each bucket since the test began. A
``gauge`` event is a value measured by the system itself; the last one of each name is used.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec
import numpy as np
import numpy.typing as npt

from splitbrain.checkers.bands import fault_bands, merge, phase_marks
from splitbrain.history.excerpt import overview_of
from splitbrain.history.history import History

Ints = npt.NDArray[np.int64]
Floats = npt.NDArray[np.float64]

GAUGE: Final = "gauge."
"""The prefix of figures that the system measured itself."""
BYTES: Final = "bytes"
"""The unit of values that are formatted as sizes."""
_SECOND_NS: Final = 1_000_000_000
_TENTH_NS: Final = _SECOND_NS // 10
_RECOVERED_SHARE: Final = 0.9
"""The service has recovered when throughput returns to this fraction of the baseline."""


class Figure(msgspec.Struct, frozen=True):
    """The definition of a figure: its title, description and unit, and whether larger is better."""

    title: str
    words: str
    unit: str = ""
    larger: bool = False


FIGURES: Final[Mapping[str, Figure]] = {
    "throughput": Figure("throughput", "successful operations per second", "/s", larger=True),
    "p50-ms": Figure("p50", "median latency of successful operations", "ms"),
    "p99-ms": Figure("p99", "99th percentile of the latency of successful operations", "ms"),
    "failed": Figure("failures", "operations that failed without taking effect"),
    "unknown": Figure("unknown outcomes", "operations whose outcome is unknown"),
    "tries": Figure("attempts", "requests sent per successful operation"),
    "peak-load": Figure("peak load", "highest request rate in any 100 ms interval", "/s"),
    "outage-s": Figure("outage", "longest time without a successful operation", "s"),
    "kept": Figure(
        "relative throughput",
        "throughput during faults, as a fraction of the throughput before the first fault",
        larger=True,
    ),
    "halved-s": Figure(
        "degraded time",
        "time during which throughput was less than half of what it was before the first fault",
        "s",
    ),
    "recovery-s": Figure(
        "recovery",
        "time from the end of a fault until throughput is back to 90% of its earlier level",
        "s",
    ),
}
"""All figures except gauges, in column order."""


_UNITS: Final = {"ms": "ms", "s": "s", "percent": "%", "bytes": BYTES}
"""Maps the last word of a gauge's name to its unit."""


def figure_of(name: str) -> Figure:
    """Return the definition of a figure. For a gauge, it is derived from the name.

    >>> figure_of("gauge.old-read-p99-ms").title, figure_of("gauge.old-read-p99-ms").unit
    ('old read p99', 'ms')
    """
    if name in FIGURES:
        return FIGURES[name]
    *words, last = name.removeprefix(GAUGE).split("-")
    unit = _UNITS.get(last, "") if words else ""
    title = " ".join(words if unit else [*words, last])
    return Figure(title, f"{title}, as last reported by the system", unit)


class Measurements(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """Measurements of the main phase of one run. All times are in ns since the phase began.

    Attributes:
        ok_start_ns: the invocation time of each successful operation, ascending.
        ok_latency_ns: the latency of each successful operation.
        start_ns: the invocation time of each completed operation, whatever its outcome, ascending.
        latency_ns: the latency of each completed operation, including time spent waiting for a
            timeout.
        outages: the intervals in which a fault was active, disjoint and ascending.
        request_counts: the number of requests sent in each ``request_step_ns``, or None if unknown.
    """

    length_ns: int
    ok_start_ns: Ints
    ok_latency_ns: Ints
    failed: int = 0
    unknown: int = 0
    start_ns: Ints = msgspec.field(default_factory=lambda: np.empty(0, np.int64))
    latency_ns: Ints = msgspec.field(default_factory=lambda: np.empty(0, np.int64))
    outages: Sequence[tuple[int, int]] = ()
    request_counts: Ints | None = None
    request_step_ns: int = _TENTH_NS
    gauges: Mapping[str, float] = {}

    @property
    def succeeded_ns(self) -> Ints:
        """When the successful operations completed, ascending."""
        return np.sort(self.ok_start_ns + self.ok_latency_ns)


def measure(history: History, events: Iterable[Mapping[str, Any]] = ()) -> Measurements:
    """Measure the main phase of a run."""
    phase_starts = phase_marks(history)
    last = history[-1].time_ns if len(history) else 0
    begin = phase_starts.get("main", 0)
    end = max(begin, phase_starts.get("heal", last))
    successes, operations, failures = [], [], {"fail": 0, "info": 0}
    for invoke, completion in history.invocations():
        if not begin <= invoke.time_ns <= end:
            continue
        if completion is not None:
            operations.append((invoke.time_ns - begin, completion.time_ns - invoke.time_ns))
        if completion is not None and completion.type == "ok":
            successes.append(operations[-1])
        else:
            failures["info" if completion is None else completion.type] += 1
    ok_columns, columns = (
        np.array(rows, dtype=np.int64).reshape(-1, 2) for rows in (successes, operations)
    )
    fault_times = merge(fault_bands(history), recovery_ns=0, end_ns=end)
    typed_events = [event for event in events if isinstance(event.get("kind"), str)]
    request_counts, step_ns = _request_counts(typed_events, begin, end)
    return Measurements(
        length_ns=end - begin,
        ok_start_ns=ok_columns[:, 0],
        ok_latency_ns=ok_columns[:, 1],
        start_ns=columns[:, 0],
        latency_ns=columns[:, 1],
        failed=failures["fail"],
        unknown=failures["info"],
        outages=[
            (max(a, begin) - begin, min(b, end) - begin)
            for a, b in fault_times
            if begin <= b and a < end
        ],
        request_counts=request_counts,
        request_step_ns=step_ns,
        gauges={
            str(event.get("name")): float(value)
            for event in typed_events
            if event["kind"] == "gauge"
            and isinstance(value := event.get("value"), int | float)
            and math.isfinite(value)
        },
    )


def _request_counts(
    events: Sequence[Mapping[str, Any]], begin: int, end: int
) -> tuple[Ints | None, int]:
    """Return the request count of each bucket in the main phase, and the length of a bucket.

    The bucket in which the main phase ends is omitted, because clients send faster afterwards.
    """
    loads = (event for event in events if event["kind"] == "load")
    load = next(
        (event for event in loads if event.get("bucket_ms") and "counts" in event), None
    )
    if load is None:
        return None, _TENTH_NS
    step = round(load["bucket_ms"] * 1e6)
    counts: Ints = np.array(load["counts"], dtype=np.int64)
    return counts[begin // step : end // step], step


def figures_of(run: Measurements) -> dict[str, float]:
    """Compute the figures of a run, in the order of ``FIGURES``, followed by the gauges."""
    seconds, success_count = run.length_ns / _SECOND_NS, len(run.ok_start_ns)
    figures: dict[str, float] = {"failed": run.failed, "unknown": run.unknown}
    if seconds > 0:
        figures["throughput"] = success_count / seconds
        moments = np.concatenate(([0], run.succeeded_ns, [run.length_ns]))
        figures["outage-s"] = (
            float(np.diff(np.minimum(moments, run.length_ns)).max()) / _SECOND_NS
        )
    if success_count:
        p50, p99 = np.percentile(run.ok_latency_ns, (50, 99), method="inverted_cdf") / 1e6
        figures |= {"p50-ms": float(p50), "p99-ms": float(p99)}
    if run.request_counts is not None and len(run.request_counts):
        figures["peak-load"] = (
            float(run.request_counts.max()) * _SECOND_NS / run.request_step_ns
        )
        if success_count:
            figures["tries"] = float(run.request_counts.sum()) / success_count
    baseline = _baseline(run)
    if baseline:
        figures["kept"] = _fault_throughput(run) / baseline
        figures["halved-s"] = _halved_ns(run, baseline) / _SECOND_NS
        recovery = _recovery_ns(run, baseline)
        if recovery is not None:
            figures["recovery-s"] = recovery / _SECOND_NS
    sorted_figures = {name: round(figures[name], 4) for name in FIGURES if name in figures}
    return sorted_figures | {GAUGE + name: value for name, value in sorted(run.gauges.items())}


def run_figures(history: History, events: Iterable[Mapping[str, Any]]) -> dict[str, float]:
    """Compute the figures of a run. An excerpt has none that need the time of every operation."""
    overview = overview_of(history)
    if overview is None:
        return figures_of(measure(history, events))
    run = measure(
        history.filter(lambda op: op.type != "invoke" or op.index in overview.sampled), events
    )
    ok, failed, unknown = (
        overview.count(phase="main", outcome=outcome) for outcome in ("ok", "fail", "info")
    )
    ends = np.concatenate([[0], *(times[1::2] for times in overview.successes.values())])
    ends = np.clip(np.sort(ends) - phase_marks(history).get("main", 0), 0, run.length_ns)
    figures = figures_of(msgspec.structs.replace(run, outages=(), request_counts=None))
    return figures | {
        "throughput": round(ok * _SECOND_NS / run.length_ns, 4),
        "failed": failed,
        "unknown": unknown,
        "outage-s": round(int(np.diff(ends, append=run.length_ns).max()) / _SECOND_NS, 4),
    }


def _baseline(run: Measurements) -> float:
    """Return the throughput before the first fault; 0 if there is none or it began within 1 s."""
    first_outage_ns = run.outages[0][0] if run.outages else 0
    if first_outage_ns < _SECOND_NS:
        return 0.0
    return (
        int(np.searchsorted(run.succeeded_ns, first_outage_ns)) * _SECOND_NS / first_outage_ns
    )


def _fault_throughput(run: Measurements) -> float:
    """Return the average throughput while a fault was active."""
    success_counts = np.searchsorted(run.succeeded_ns, run.outages)
    length_ns = int(np.diff(run.outages).sum())
    return int(np.diff(success_counts).sum()) * _SECOND_NS / max(1, length_ns)


def _halved_ns(run: Measurements, baseline: float) -> int:
    """Return how long throughput was below half of the baseline, measured in half-second steps."""
    half_ns = _SECOND_NS // 2
    edges = np.arange(run.outages[0][0], run.length_ns + 1, half_ns)
    success_counts = np.diff(np.searchsorted(run.succeeded_ns, edges))
    return int((success_counts < baseline / 4).sum()) * half_ns


def _recovery_ns(run: Measurements, baseline: float) -> int | None:
    """Return the longest recovery time after a fault.

    Recovery lasts from the end of the fault until the start of the first second with 90% of the
    baseline throughput, or until the end of the main phase if there is no such second. The result
    is None unless a fault ends at least one second before the main phase does.
    """
    last_second_ns, success_ns = run.length_ns - _SECOND_NS, run.succeeded_ns
    outage_ends = np.array(
        [stop for _, stop in run.outages if stop <= last_second_ns], dtype=np.int64
    )
    if not len(outage_ends):
        return None

    def has_recovered(starts: Ints) -> npt.NDArray[np.bool_]:
        success_counts = np.searchsorted(success_ns, starts + _SECOND_NS) - np.searchsorted(
            success_ns, starts
        )
        return success_counts >= _RECOVERED_SHARE * baseline

    recovered_ns = np.append(
        success_ns[has_recovered(success_ns) & (success_ns <= last_second_ns)], run.length_ns
    )
    recovery_ns = np.where(
        has_recovered(outage_ends),
        outage_ends,
        recovered_ns[np.searchsorted(recovered_ns, outage_ends)],
    )
    return int((recovery_ns - outage_ends).max())


def curves_of(run: Measurements, step_ns: int, steps: int) -> dict[str, Floats]:
    """Compute figures over time, with one value per step, or NaN for a step without data.

    A successful operation counts toward throughput in the step in which it completed. Its latency
    counts in the step in which it was invoked, because that is when the caller began to wait.
    """
    per_second = _SECOND_NS / step_ns
    successes = np.bincount(run.succeeded_ns // step_ns, minlength=steps)[:steps] * per_second
    latency = latency_curve(run.ok_start_ns, run.ok_latency_ns, step_ns, steps)
    curves = {"throughput": successes.astype(np.float64), "latency": latency}
    if run.request_counts is not None:
        # Buckets and steps need not align, so spread each bucket's requests evenly over its length.
        cumulated = np.concatenate(([0], np.cumsum(run.request_counts)))
        counted_ns = np.arange(len(cumulated)) * run.request_step_ns
        by_step = np.interp(np.arange(steps + 1) * step_ns, counted_ns, cumulated)
        curves["load"] = np.diff(by_step) * per_second
    return curves


def latency_curve(start_ns: Ints, latency_ns: Ints, step_ns: int, steps: int) -> Floats:
    """Return the p99 latency in ms of the operations invoked in each step, or NaN if none were."""
    latency = np.full(steps, np.nan)
    bounds = np.searchsorted(start_ns // step_ns, np.arange(steps + 1))
    for step in np.flatnonzero(np.diff(bounds)):
        step_latencies = latency_ns[bounds[step] : bounds[step + 1]]
        latency[step] = np.percentile(step_latencies, 99, method="inverted_cdf") / 1e6
    return latency
