"""Strips are stacked charts that share a time axis. This module has the drawing helpers.

A strip consists of a gutter with labels, and an SVG whose x coordinate is test time in
milliseconds. The SVG uses ``preserveAspectRatio="none"`` and non-scaling strokes, so the script can
zoom by changing only the view box. Without the script, it shows the whole run. Text is HTML placed
beside or over the SVG, so that it is never stretched.

>>> ticks_s(60.0, 6)
[0.0, 10.0, 20.0, 30.0, 40.0, 50.0, 60.0]
>>> nice_step(0.37)
0.5
>>> number(1250.5), number(3.0)
('1250.5', '3')
>>> steps_path([3.0, 3.0, 5.0], [0.0, 1.0, 2.0, 3.0], None)
'M0 3V3H2V5H3'
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Literal

import msgspec
import numpy as np
import numpy.typing as npt
from markupsafe import Markup

from splitbrain.results.bands import Application, target_label
from splitbrain.results.report.size_limits import cut
from splitbrain.results.text import count, plural, visible

Ints = npt.NDArray[np.int64]
Floats = npt.NDArray[np.float64]

ROW = 20
"""Height of a row in pixels."""


class Label(msgspec.Struct, frozen=True):
    """A label in the gutter at ``top`` pixels, or in the plot from ``start`` to ``stop`` ms.

    Attributes:
        link: an anchor in the page that the label links to.
        kind: ``span`` covers a period and is hidden if the period is too narrow on screen. ``at``
            marks a point in time. ``proof`` also marks a point in time, but is placed before it.
            ``gap`` is a hatched period.
    """

    text: str
    top: float = 0.0
    start: float = 0.0
    stop: float = 0.0
    link: str = ""
    kind: Literal["span", "at", "proof", "gap"] = "span"
    title: str = ""


class Strip(msgspec.Struct, frozen=True, kw_only=True):
    """One chart on the shared time axis.

    Attributes:
        name: its ID in the page, such as ``faults``, ``leaders``, ``rate`` or ``latency-0``.
        summary: a description of its content, also used by screen readers.
        warning: what may make the chart misleading.
        height: the height in pixels.
        svg: the content of its SVG element.
        gutter: the labels to its left.
        labels: the labels drawn over it.
        attributes: data attributes for the script.
    """

    name: str
    title: str
    summary: str = ""
    warning: str = ""
    height: float
    svg: Markup
    gutter: Sequence[Label] = ()
    labels: Sequence[Label] = ()
    attributes: Mapping[str, str] = {}


# --- axes and lines -----------------------------------------------------------------------------


def nice_step(least: float) -> float:
    """Round ``least`` up to 1, 2 or 5 times a power of ten."""
    if least <= 0 or not math.isfinite(least):
        return 1.0
    power = 10.0 ** math.floor(math.log10(least))
    return next(step * power for step in (1, 2, 5, 10) if step * power >= least * 0.999999)


def ticks_s(length_s: float, count: int) -> list[float]:
    """About ``count`` round times from 0 to ``length_s``."""
    step = nice_step(length_s / max(1, count))
    return [round(i * step, 9) for i in range(int(length_s / step + 1e-9) + 1)]


def ms(time_ns: int) -> float:
    """Convert nanoseconds to milliseconds, the unit of the charts."""
    return time_ns / 1e6


def number(value: float) -> str:
    """Format a coordinate with at most three decimals."""
    text = f"{value:.3f}"
    return text.rstrip("0").rstrip(".") if "." in text else text


class LogAxis:
    """A logarithmic axis of ``height`` pixels, from 10 ** ``low`` to 10 ** ``high`` microseconds.

    Its ends are powers of ten, so that its ticks are 1, 10, 100 ms and the like.
    """

    def __init__(self, latencies_ns: Ints, height: float) -> None:
        low_us, high_us = (
            max(1.0, float(ns) / 1e3) for ns in (latencies_ns.min(), latencies_ns.max())
        )
        self.low = math.floor(math.log10(low_us))
        self.high = max(self.low + 1, math.ceil(math.log10(high_us)))
        self.height = height

    def heights(self, latencies_ns: Ints) -> Floats:
        """Convert latencies to pixels from the top."""
        position = (np.log10(np.maximum(1.0, latencies_ns / 1e3)) - self.low) / (
            self.high - self.low
        )
        heights: Floats = self.height * (1 - np.clip(position, 0.0, 1.0))
        return heights

    def labels(self) -> list[Label]:
        """A label at each power of ten."""
        powers = range(self.low, self.high + 1)
        units = [(1e6, "s") if p >= 6 else (1e3, "ms") if p >= 3 else (1, "µs") for p in powers]
        heights = self.heights(np.asarray([10 ** (power + 3) for power in powers])).tolist()
        return [
            Label(f"{10.0**power / size:g} {unit}", y)
            for power, (size, unit), y in zip(powers, units, heights, strict=True)
        ]


class Bins:
    """Divides time into about ``target_count`` bins of a round length, or into bins of ``step_ns``."""

    def __init__(self, horizon_ns: int, target_count: int, *, step_ns: int = 0) -> None:
        self.step_ns = step_ns or max(
            1, round(nice_step(horizon_ns / target_count / 1e9) * 1e9)
        )
        self.count = max(1, -(-horizon_ns // self.step_ns))
        ends = range(0, (self.count + 1) * self.step_ns, self.step_ns)
        self.edges = [ms(min(horizon_ns, end)) for end in ends]

    def indexes_of(self, moments_ns: Ints) -> Ints:
        """Return the bin of each time. Times out of range go to the nearest bin."""
        return np.clip(moments_ns // self.step_ns, 0, self.count - 1)

    def counts_of(self, moments_ns: Ints) -> Ints:
        """Count the times in each bin."""
        return np.bincount(self.indexes_of(moments_ns), minlength=self.count).astype(np.int64)


def steps_path(
    heights: Sequence[float | None], edges: Sequence[float], base: float | None
) -> str:
    """Return a step line as an SVG path. Heights that are None or equal to ``base`` are skipped.

    Otherwise, several lines on the baseline would hide each other.
    """
    parts: list[str] = []
    last: float | None = None
    down = "" if base is None else f"V{number(base)}"
    for index, y in enumerate(heights):
        if y is None or (base is not None and y == base):
            if last is not None:
                parts.append(f"H{number(edges[index])}" + down)
            last = None
        elif last is None:
            from_y = y if base is None else base
            parts.append(f"M{number(edges[index])} {number(from_y)}V{number(y)}")
            last = y
        elif y != last:
            parts.append(f"H{number(edges[index])}V{number(y)}")
            last = y
    if last is not None:
        parts.append(f"H{number(edges[-1])}{down}")
    return "".join(parts)


def svg_markup(parts: Iterable[str]) -> Markup:
    """Join SVG fragments that contain only numbers and constants, and so need no escaping."""
    return Markup("".join(parts))  # noqa: S704 - see above


def grid(heights: Iterable[float], horizon_ns: int) -> list[str]:
    end = number(ms(horizon_ns))
    return [f'<path class="grid" d="M0 {number(y)}H{end}"/>' for y in heights]


# --- faults and anomalies ------------------------------------------------------------------------


def fault_names(bands: Iterable[Application]) -> tuple[str, ...]:
    """Return the fault names in order of first use. A fault's index determines its color."""
    return tuple(dict.fromkeys(band.fault for band in bands))


def backdrop(bands: Sequence[Application], horizon_ns: int, height: float) -> list[str]:
    """Shade the fault intervals behind a chart."""
    names = fault_names(bands)
    elements = []
    for band in bands:
        color, start = f"f{names.index(band.fault) % 8}", number(ms(band.start_ns))
        width = ms(band.until_ns(horizon_ns)) - ms(band.start_ns)
        if width <= 0 or band.single:
            elements.append(f'<path class="moment {color}" d="M{start} 0V{number(height)}"/>')
        else:
            size = f'width="{number(width)}" height="{number(height)}"'
            elements.append(f'<rect class="band {color}" x="{start}" {size}/>')
    return elements


_CHAR_PX = 7.5
_PLOT_PX = 1000.0
_MARK_ROWS_MAX = 6


def anomaly_strip(moments: Sequence[tuple[int, str, int]], horizon_ns: int) -> Strip | None:
    """Mark when each anomaly was observed. ``moments`` holds (card number, kind, time).

    Marks that would overlap go in separate rows. If all rows are taken, a mark has no text.
    """
    if not moments:
        return None
    labels, busy_until = [], [-1.0] * _MARK_ROWS_MAX
    for card, kind, time_ns in sorted(moments, key=lambda moment: moment[2]):
        text = f"\u25c6 {visible(kind)}"
        start = ms(time_ns)
        stop = start + ms(horizon_ns) * len(text) * _CHAR_PX / _PLOT_PX
        row = next((r for r, until in enumerate(busy_until) if until < start), None)
        if row is None:
            row, text = _MARK_ROWS_MAX - 1, "\u25c6"
        busy_until[row] = max(busy_until[row], stop)
        labels.append(Label(text, row * ROW, start, start, f"#anomaly-{card}", "at"))
    height = ROW * (1 + max(int(label.top) // ROW for label in labels))
    lines = "".join(f"M{number(label.start)} 0V{height}" for label in labels)
    svg = svg_markup([f'<path class="when" d="{lines}"/>'])
    return Strip(name="anomalies", title="Anomalies", height=height, svg=svg, labels=labels)


_EFFECTS = {
    "effective": ("\u2713", "confirmed effective"),
    "no-effect": ("\u2715", "had no effect"),
    "masked": ("\u25d0", "masked by another fault"),
    "unproven": ("?", "not confirmed"),
}
_NOT_TRIGGERED = ("\u25cb", "not triggered")
_LANES_MAX = 4
_LABEL_MAX = 120


def fault_strip(
    bands: Sequence[Application], horizon_ns: int, total: int | None = None
) -> Strip | None:
    """Draw lanes for each kind of fault, with its targets and a tick where it was probed.

    Overlapping injections go in separate lanes, and those without an effect are hollow. ``total``
    is the number of injections if ``bands`` holds only some of them.
    """
    if not bands:
        return None
    names = fault_names(bands)
    lanes, first_lanes, height = _stack_lanes(bands, names, horizon_ns)
    elements, labels = [], []
    for band, lane in zip(bands, lanes, strict=True):
        top, start = lane * ROW, ms(band.start_ns)
        width = max(ms(band.until_ns(horizon_ns)) - start, ms(horizon_ns) / 400)
        elements.append(
            f'<rect class="fault f{names.index(band.fault) % 8} {band.effect}" '
            f'x="{number(start)}" y="{top + 3}" width="{number(width)}" height="{ROW - 6}"/>'
        )
        applied = ms(band.applied_ns) if band.applied_ns is not None else start
        label, (mark, meaning) = (
            cut(visible(target_label(band)), _LABEL_MAX),
            _NOT_TRIGGERED if band.missed else _EFFECTS[band.effect],
        )
        labels.append(Label(label, top, min(applied, start + width), start + width))
        labels.append(Label(mark, top, applied, applied, "", "proof", meaning))
        elements.append(f'<path class="seen" d="M{number(applied)} {top + 3}v{ROW - 6}"/>')
    effects = [band.effect for band in bands if not band.missed]
    effect_texts = [
        f"{effects.count(effect)} {meaning} ({mark})"
        for effect, (mark, meaning) in _EFFECTS.items()
        if effect in ("effective", *effects)
    ]
    if missed := len(bands) - len(effects):
        effect_texts.append(f"and {count(missed)} more that no event triggered")
    subject = f"{plural(len(effects), 'fault')} injected"
    if total and total > len(bands):
        subject = f"the {count(len(bands))} longest of {count(total)} faults"
    return Strip(
        name="faults",
        title="Faults and affected nodes",
        summary=f"{subject}: {', '.join(effect_texts)}",
        height=height * ROW,
        svg=svg_markup(elements),
        gutter=[
            Label(visible(n), row * ROW) for n, row in zip(names, first_lanes, strict=True)
        ],
        labels=labels,
    )


def _stack_lanes(
    bands: Sequence[Application], names: Sequence[str], horizon_ns: int
) -> tuple[list[int], list[int], int]:
    """Return the lane of each interval, the first lane of each name, and the number of lanes."""
    inner_lanes: list[int] = []
    lane_ends: dict[str, list[int]] = {name: [] for name in names}
    for band in bands:
        ends = lane_ends[band.fault]
        lane = next(
            (index for index, end in enumerate(ends) if end <= band.start_ns), len(ends)
        )
        if lane == len(ends) and lane < _LANES_MAX:
            ends.append(0)
        lane = min(lane, len(ends) - 1)
        ends[lane] = max(ends[lane], band.until_ns(horizon_ns))
        inner_lanes.append(lane)
    first_lanes = [0, *itertools.accumulate(len(lane_ends[name]) for name in names)]
    lanes = [
        first_lanes[names.index(b.fault)] + lane
        for b, lane in zip(bands, inner_lanes, strict=True)
    ]
    return lanes, first_lanes[:-1], first_lanes[-1]
