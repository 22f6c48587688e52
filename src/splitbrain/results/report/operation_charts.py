"""Charts of operations: throughput, latency, availability, and the timeline by worker.

Throughput, percentiles and availability cover every operation of the run, even those that are not
embedded in the page.

In the charts of individual operations, several operations may fall on one pixel. Each small cell
then gets one mark, for the operation with the worst outcome, so a failure is never hidden behind a
success. If a chart would still have too many marks, its cells are enlarged. When the reader zooms
in, the script redraws these charts from the embedded operations.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from splitbrain.results.bands import Application
from splitbrain.results.report.frame import FAIL, INFO, OK, OUTCOMES, Frame
from splitbrain.results.report.strips import (
    ROW,
    Bins,
    Ints,
    Label,
    LogAxis,
    Strip,
    backdrop,
    grid,
    ms,
    nice_step,
    number,
    steps_path,
    svg_markup,
)
from splitbrain.results.text import clock, count, plural, span, visible

Mask = npt.NDArray[np.bool_]

_BINS = 240
_LATENCY_BINS_MAX = 120
_LATENCY_BIN_OPS = 40
_GAPS_MAX = 60
_GAP_MIN_NS = 500_000_000
_NODES_MAX = 24
PERCENTILES = (("p50", 50.0), ("p95", 95.0), ("p99", 99.0), ("max", 100.0))


def rate_strip(
    frame: Frame, bands: Sequence[Application], horizon_ns: int, height: float = 120
) -> Strip | None:
    """Chart completions per second by outcome. Operations that never completed are ignored."""
    if not len(frame) or horizon_ns <= 0:
        return None
    bins = Bins(horizon_ns, _BINS)
    is_completed, stop_ns = frame.end >= 0, frame.start_ns + frame.latency_ns
    completed = [bins.counts_of(stop_ns[is_completed & (frame.outcome == o)]) for o in range(3)]
    if frame.overview is not None:
        steps = frame.overview.completions.items()
        for outcome, counts in zip(OUTCOMES, completed, strict=True):
            rows = np.array([(ns, n) for (ns, o), n in steps if o == outcome] or [(0, 0)])
            counts[:] = np.bincount(bins.indexes_of(rows[:, 0]), rows[:, 1], bins.count)
    invoked = sum(frame.outcome_counts())
    return completions_strip(completed, bins, bands, horizon_ns, invoked, height)


def completions_strip(
    completed: Sequence[Ints],
    bins: Bins,
    bands: Sequence[Application],
    horizon_ns: int,
    invoked: int,
    height: float = 120,
) -> Strip:
    """Chart throughput from counts. ``completed`` has the count in each bin for each outcome."""
    rates = [counted * (1e9 / bins.step_ns) for counted in completed]
    peak = max(float(rate.max()) for rate in rates)
    tick = nice_step(max(peak, 1e-9) / 4)
    ticks = max(1, round(-(-peak // tick)))
    scale = (height - 4) / (tick * ticks)
    ok, fail, info = ((height - rate * scale).tolist() for rate in rates)
    line = steps_path(ok, bins.edges, None)
    paths = {
        "area ok": f"{line}V{number(height)}H0Z",
        "line ok": line,
        f"line {OUTCOMES[FAIL]}": steps_path(fail, bins.edges, height),
        f"line {OUTCOMES[INFO]}": steps_path(info, bins.edges, height),
    }
    labels = [Label(count(t), height - t * scale) for t in (tick * i for i in range(ticks + 1))]
    return Strip(
        name="rate",
        title=f"Operations per second ({span(bins.step_ns)} intervals)",
        summary=f"peak {count(round(float(rates[OK].max()), 1))} successful per second; average "
        f"{count(round(invoked / (horizon_ns / 1e9), 1))} invoked per second",
        height=height,
        svg=svg_markup([
            *backdrop(bands, horizon_ns, height),
            *grid((label.top for label in labels), horizon_ns),
            *(f'<path class="{kind}" d="{path}"/>' for kind, path in paths.items()),
        ]),
        gutter=labels,
        attributes={"step": number(bins.step_ns / 1e6), "kind": "figures"},
    )  # fmt: skip


def percentile_strip(
    frame: Frame, bands: Sequence[Application], horizon_ns: int, height: float = 112
) -> Strip | None:
    """Chart the p50, p95, p99 and maximum latency in each bin.

    All outcomes count, because callers also wait for timeouts. Bins are as short as possible while
    holding about 40 operations each.
    """
    completed_rows = np.flatnonzero(
        (frame.end >= 0) & (frame.end != frame.begin) & frame.is_sampled
    )
    if len(completed_rows) < 2 or horizon_ns <= 0:
        return None
    bins = Bins(
        horizon_ns, min(_LATENCY_BINS_MAX, max(4, len(completed_rows) // _LATENCY_BIN_OPS))
    )
    latencies_ns = frame.latency_ns[completed_rows]
    bin_indexes = bins.indexes_of(frame.start_ns[completed_rows] + latencies_ns)
    order = np.lexsort((latencies_ns, bin_indexes))
    latencies_ns = latencies_ns[order]
    bounds = np.searchsorted(bin_indexes[order], np.arange(bins.count + 1)).tolist()
    slices = [*itertools.pairwise(bounds)]
    sorted_latencies = np.sort(latencies_ns)
    return quantiles_strip(
        {
            name: [None if a == b else int(latencies_ns[_rank(a, b, share)]) for a, b in slices]
            for name, share in PERCENTILES
        },
        {
            name: int(sorted_latencies[_rank(0, len(sorted_latencies), share)])
            for name, share in PERCENTILES
        },
        (int(sorted_latencies[0]), int(sorted_latencies[-1])),
        bins,
        bands,
        horizon_ns,
        height,
    )


def quantiles_strip(
    by_bin: Mapping[str, Sequence[int | None]],
    run_quantiles: Mapping[str, int],
    extremes_ns: tuple[int, int],
    bins: Bins,
    bands: Sequence[Application],
    horizon_ns: int,
    height: float = 112,
) -> Strip:
    """Chart latency from precomputed percentiles in ns, for each bin and for the whole run."""
    axis = LogAxis(np.asarray(extremes_ns), height)
    labels = axis.labels()
    elements = [
        *backdrop(bands, horizon_ns, height),
        *grid((x.top for x in labels), horizon_ns),
    ]
    for name, latencies in by_bin.items():
        heights = iter(
            axis.heights(np.asarray([ns for ns in latencies if ns is not None])).tolist()
        )
        steps = [None if ns is None else next(heights) for ns in latencies]
        elements.append(
            f'<path class="quantile {name}" d="{steps_path(steps, bins.edges, None)}"/>'
        )
    return Strip(
        name="percentiles",
        title=f"Latency: p50 \u2501, p95 \u254d, p99 \u2505, max \u2500 ({span(bins.step_ns)} "
        "intervals)",
        summary="including failed operations; whole run: "
        + ", ".join(f"{name} {span(ns)}" for name, ns in run_quantiles.items()),
        height=height,
        svg=svg_markup(elements),
        gutter=labels,
        attributes={"kind": "figures"},
    )


def _rank(first: int, stop: int, share: float) -> int:
    """The index of a percentile in the sorted slice [first, stop), by nearest rank."""
    return first + max(0, int(np.ceil(share / 100 * (stop - first))) - 1)


class Gap(NamedTuple):
    """A period without a successful operation."""

    start_ns: int
    end_ns: int

    @property
    def length_ns(self) -> int:
        return self.end_ns - self.start_ns


def gaps_of(frame: Frame, horizon_ns: int) -> list[Gap]:
    """Return the periods in which no operation succeeded, longest first.

    A gap lasts from one success to the next, between the first invocation and the last event of any
    operation. Gaps whose length is normal for this run are omitted.
    """
    stops = frame.start_ns + np.maximum(frame.latency_ns, 0)
    first, last = int(frame.start_ns.min()), int(stops.max())
    success_ns = np.sort(stops[frame.outcome == OK])
    if frame.overview is not None:
        ends = (times[1::2] for times in frame.overview.successes.values())
        success_ns = np.sort(np.concatenate([success_ns, *ends]))
    moments = np.concatenate([[first], success_ns, [max(first, last)]])
    lengths = np.diff(moments)
    median_ns = float(np.median(lengths)) if len(success_ns) else 0.0
    shortest_ns = max(median_ns * 20, _GAP_MIN_NS, horizon_ns / 600)
    gaps = [
        Gap(int(moments[index]), int(moments[index + 1]))
        for index in np.flatnonzero(lengths >= shortest_ns)
    ]
    return sorted(gaps, key=lambda gap: (-gap.length_ns, gap.start_ns))


def availability_strip(
    frame: Frame, answers: Collection[str], nodes: Sequence[str], horizon_ns: int
) -> Strip | None:
    """Chart availability, with one lane for the whole system and its gaps, and one per node.

    The height of a lane is the fraction of operations that were served, by invocation time. Nothing
    is drawn where no operation was invoked. An operation was served if it succeeded, or failed with
    one of the error codes in ``answers``, which the workload expects.
    """
    if not len(frame) or horizon_ns <= 0:
        return None
    is_answered = frame.outcome == OK
    if answers:
        is_answered[frame.outcome == FAIL] = [word in answers for word in frame.failure_codes()]
    gaps = gaps_of(frame, horizon_ns)
    names = [visible(name) for name in nodes]
    names = [*names, *(name for name in frame.nodes if name not in names)][:_NODES_MAX]
    bins = Bins(horizon_ns, _BINS // 2)
    all_rows = frame.is_sampled
    node_codes = [frame.nodes.index(name) if name in frame.nodes else None for name in names]
    masks = [
        all_rows,
        *(None if code is None else all_rows & (frame.node == code) for code in node_codes),
    ]
    return Strip(
        name="availability",
        title=f"Availability: fraction of operations served, by node ({span(bins.step_ns)} intervals)",
        summary=_gaps_summary(gaps),
        height=len(masks) * ROW,
        svg=svg_markup(
            _share_path(frame.start_ns[mask], is_answered[mask], row * ROW, bins)
            for row, mask in enumerate(masks)
            if mask is not None
        ),
        gutter=[Label(name, row * ROW) for row, name in enumerate(["all", *names])],
        labels=[
            Label(span(gap.length_ns), 0, ms(gap.start_ns), ms(gap.end_ns), kind="gap")
            for gap in gaps[:_GAPS_MAX]
        ],
    )


def _gaps_summary(gaps: Sequence[Gap]) -> str:
    if not gaps:
        return "no outages"
    if len(gaps) == 1:
        return f"no operation succeeded for {span(gaps[0].length_ns)} from {clock(gaps[0].start_ns)}"
    return (
        f"{plural(len(gaps), 'outage')} with no successful operation, "
        f"{span(sum(gap.length_ns for gap in gaps))} in total; the longest lasted "
        f"{span(gaps[0].length_ns)} from {clock(gaps[0].start_ns)}"
    )


def _share_path(starts_ns: Ints, is_answered: Mask, top: float, bins: Bins) -> str:
    """Draw the filled area of a lane, over a background where operations were invoked."""
    attempted, answered = bins.counts_of(starts_ns), bins.counts_of(starts_ns[is_answered])
    base, fill_px = top + ROW - 2, ROW - 5
    shares = zip(attempted.tolist(), answered.tolist(), strict=True)
    heights = [None if not a else base - fill_px * f / a for a, f in shares]
    ground = [None if y is None else base - fill_px for y in heights]
    return (
        f'<path class="asked" d="{steps_path(ground, bins.edges, base)}"/>'
        f'<path class="answered" d="{steps_path(heights, bins.edges, base)}"/>'
    )


# --- charts of individual operations --------------------------------------------------------------


_FUNCTIONS_MAX = 5
_COLUMNS = 640
_CELL_PX = 3.0
_CELL_SCALES = (1, 2, 4, 8)
"""Cells are enlarged by these factors until there are few enough marks."""

_MARKS_MAX = 24_000
_ROWS_MAX = 64
_SUSPECTS_MAX = 3_000
LANE = 14


def latency_strips(
    frame: Frame, bands: Sequence[Application], horizon_ns: int, height: float = 112
) -> list[Strip]:
    """A scatter plot for each of the most common functions, all on the same scale."""
    completed_rows = np.flatnonzero((frame.end >= 0) & (frame.end != frame.begin))
    if not len(completed_rows) or horizon_ns <= 0:
        return []
    axis = LogAxis(frame.latency_ns[completed_rows], height)
    counts = np.bincount(frame.f[completed_rows], minlength=len(frame.functions))
    functions = sorted(np.flatnonzero(counts), key=lambda f: (-counts[f], frame.functions[f]))
    rows_by_f = [
        completed_rows[frame.f[completed_rows] == f] for f in functions[:_FUNCTIONS_MAX]
    ]
    heights = [axis.heights(frame.latency_ns[rows]) for rows in rows_by_f]

    def thin_out(scale: int) -> list[Ints]:
        cells = ((y / (_CELL_PX * scale)).astype(np.int64) for y in heights)
        return [
            _thin_out(frame, rows, horizon_ns, scale, y)
            for rows, y in zip(rows_by_f, cells, strict=True)
        ]  # fmt: skip

    drawn, _ = _coarsen(thin_out)
    labels = axis.labels()
    background = [
        *backdrop(bands, horizon_ns, height),
        *grid((x.top for x in labels), horizon_ns),
    ]
    return [
        Strip(
            name=f"latency-{index}",
            title=f"Latency of {frame.functions[f]}",
            summary=plural(int(counts[f]), "operation"),
            height=height,
            svg=svg_markup([*background, *_dots(frame, rows[indexes], y[indexes].tolist())]),
            gutter=labels,
            attributes={
                "kind": "latency", "f": frame.functions[f],
                "low": str(axis.low), "high": str(axis.high),
            },
        )
        for index, (f, rows, y, indexes) in enumerate(
            zip(functions, rows_by_f, heights, drawn, strict=False)
        )
    ]  # fmt: skip


def _coarsen(
    thin_out: Callable[[int], list[Ints]], marks_max: int = _MARKS_MAX
) -> tuple[list[Ints], int]:
    """Find the smallest cell scale with at most ``marks_max`` marks. Return the marks and scale."""
    for scale in _CELL_SCALES:
        indexes = thin_out(scale)
        if sum(map(len, indexes)) <= marks_max:
            break
    return indexes, scale


def _thin_out(frame: Frame, rows: Ints, horizon_ns: int, scale: int, lanes: Ints) -> Ints:
    """Pick the first operation with the worst outcome in each cell, as indexes into ``rows``."""
    column_ns = max(1.0, horizon_ns / _COLUMNS) * scale
    cells = lanes * 4096 + (frame.start_ns[rows] / column_ns).astype(np.int64)
    order = np.lexsort((np.arange(len(cells)), -frame.outcome[rows], cells))
    chosen = np.ones(len(order), np.bool_)
    chosen[1:] = cells[order][1:] != cells[order][:-1]
    return np.sort(order[chosen])


def _dots(frame: Frame, rows: Ints, y: Sequence[float]) -> list[str]:
    times = (frame.start_ns[rows] / 1e6).tolist()
    marks = [f"M{number(x)} {v:.1f}h0" for x, v in zip(times, y, strict=True)]
    paths = _paths("dots", frame.outcome[rows].tolist(), marks)
    # Draw a core on top of indeterminate operations, which turns their dots into rings.
    return [*paths, paths[INFO].replace("info", "info core", 1)]


def _paths(kind: str, outcomes: Iterable[int], pieces: Iterable[str]) -> list[str]:
    """One path for each outcome."""
    pieces_by_outcome: list[list[str]] = [[], [], []]
    for outcome, piece in zip(outcomes, pieces, strict=True):
        pieces_by_outcome[outcome].append(piece)
    return [
        f'<path class="{kind} {name}" d="{"".join(parts)}"/>'
        for name, parts in zip(OUTCOMES, pieces_by_outcome, strict=True)
    ]


def timeline_strip(
    frame: Frame,
    workers: Ints,
    bands: Sequence[Application],
    horizon_ns: int,
    suspects: Sequence[int] = (),
) -> Strip | None:
    """Chart each worker's operations in a lane, from invocation to completion.

    Args:
        frame: the operations.
        workers: the worker of each operation.
        bands: the faults, which are drawn in the background.
        horizon_ns: the end of the time axis.
        suspects: the rows of operations that are involved in an anomaly.
    """
    if not len(frame) or horizon_ns <= 0:
        return None
    names, lanes = np.unique(workers, return_inverse=True)
    lanes_drawn = min(len(names), _ROWS_MAX)

    def coarsen(rows: Ints, marks_max: int) -> tuple[Ints, int]:
        (indexes,), scale = _coarsen(
            lambda c: [_thin_out(frame, rows, horizon_ns, c, lanes[rows])], marks_max
        )
        return rows[indexes], scale

    drawn_rows, scale = coarsen(np.flatnonzero(lanes < lanes_drawn), _MARKS_MAX)
    suspect_rows = np.asarray(suspects, np.int64)
    suspect_rows = suspect_rows[lanes[suspect_rows] < lanes_drawn]
    if len(suspect_rows) > _SUSPECTS_MAX:
        suspect_rows, _ = coarsen(suspect_rows, _SUSPECTS_MAX)
    stops, starts = frame.stop_ns(horizon_ns), frame.start_ns[drawn_rows]
    widths = np.maximum(
        stops[drawn_rows] - starts, max(1.0, horizon_ns / _COLUMNS) * scale * 0.9
    )
    heights = [number(lane * LANE + LANE / 2) for lane in range(lanes_drawn)]
    segments = (
        f"M{number(x)} {heights[lane]}h{number(width)}"
        for x, lane, width in zip(
            (starts / 1e6).tolist(), lanes[drawn_rows].tolist(), (widths / 1e6).tolist(), strict=True
        )
    )  # fmt: skip
    ends = zip((stops[suspect_rows] / 1e6).tolist(), lanes[suspect_rows].tolist(), strict=True)
    marks = "".join(f"M{number(x)} {heights[lane]}h0" for x, lane in ends)
    drawn_clause = (
        f"; only the first {count(lanes_drawn)} are shown" if lanes_drawn < len(names) else ""
    )
    return Strip(
        name="timeline",
        title="Operations by worker",
        summary=f"{plural(len(names), 'worker')}{drawn_clause}",
        height=lanes_drawn * LANE,
        svg=svg_markup([
            *backdrop(bands, horizon_ns, lanes_drawn * LANE),
            *_paths("segments", frame.outcome[drawn_rows].tolist(), segments),
            f'<path class="suspects" d="{marks}"/>',
        ]),
        gutter=[
            Label(visible(str(name)), lane * LANE)
            for lane, name in enumerate(names[:lanes_drawn].tolist())
        ],
        attributes={"kind": "timeline", "lane": str(LANE)},
    )  # fmt: skip
