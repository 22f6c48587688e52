"""Line charts that overlay several runs: the arms of an experiment, or two compared runs.

Lines differ in color and dash pattern. The page's script (``curves.js``) shows the values under the
pointer and toggles lines.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import numpy as np

from splitbrain.results.report.strips import (
    Floats,
    Label,
    LogAxis,
    Strip,
    grid,
    ms,
    nice_step,
    number,
    svg_markup,
)
from splitbrain.results.text import count, span

HEIGHT: Final = 132.0
_TITLES: Final = {
    "throughput": "Successful operations per second",
    "load": "Requests sent per second",
    "latency": "99th percentile latency, by invocation time",
}
_STEPS: Final = 60


def step_of(length_ns: int) -> int:
    """Return a step length that divides a run of this length into about 60 steps."""
    return max(1, round(nice_step(length_ns / _STEPS / 1e9) * 1e9))


def line_class(index: int) -> str:
    """Return the CSS classes for a line's color and dash pattern, unique for 32 lines.

    >>> line_class(0), line_class(8)
    ('curve a0 f0 d0', 'curve a8 f0 d1')
    """
    return f"curve a{index} f{index % 8} d{(index + index // 8) % 4}"


class CurveCharts:
    """One chart per kind of figure, with a line for each run or arm that has the figure.

    Args:
        curves: the value at each step (NaN if missing), by line name and then by kind of figure.
        step_ns: the length of a step.
        backdrop: SVG elements to draw behind the lines, such as faults.
    """

    def __init__(
        self,
        curves: Mapping[str, Mapping[str, Floats]],
        step_ns: int,
        backdrop: Sequence[str] = (),
    ) -> None:
        self._curves = curves
        self._step_ns = step_ns
        self._backdrop = backdrop
        self._steps = max(
            (len(curve) for line_curves in curves.values() for curve in line_curves.values()),
            default=0,
        )
        self.end_ms = max(ms(self._steps * step_ns), 0.001)

    def strips(self) -> list[Strip]:
        """Return a chart for each kind of figure that at least one line has."""
        if not self._steps:
            return []
        kinds = [
            kind
            for kind in _TITLES
            if any(kind in line_curves for line_curves in self._curves.values())
        ]
        return [self._strip(kind) for kind in kinds]

    def _strip(self, kind: str) -> Strip:
        curves = {
            name: line_curves[kind]
            for name, line_curves in self._curves.items()
            if kind in line_curves
        }
        values = np.concatenate(list(curves.values()))
        heights, labels = (_logarithmic if kind == "latency" else _linear)(
            values[~np.isnan(values)]
        )
        indexes = {name: index for index, name in enumerate(self._curves)}
        return Strip(
            name=kind,
            title=f"{_TITLES[kind]} ({span(self._step_ns)} intervals)",
            height=HEIGHT,
            svg=svg_markup([
                *self._backdrop,
                *grid((label.top for label in labels), round(self.end_ms * 1e6)),
                *(
                    f'<path class="{line_class(indexes[name])}" d="{self._path(heights(curve))}"/>'
                    for name, curve in curves.items()
                ),
            ]),
            gutter=labels,
            attributes={"kind": "figures"},
        )  # fmt: skip

    def _path(self, heights: Floats) -> str:
        """Draw a line through the midpoints of the steps, with gaps for missing values."""
        parts, pen = [], "M"
        for step, y in enumerate(heights.tolist()):
            if np.isnan(y):
                pen = "M"
                continue
            parts.append(f"{pen}{number(ms(self._step_ns) * (step + 0.5))} {number(y)}")
            pen = "L"
        return "".join(parts)

    def data(self) -> object:
        """Return the curves for the script, with three significant digits and null for gaps."""
        return {
            "step": ms(self._step_ns),
            "arms": list(self._curves),
            "curves": {
                kind: [
                    [
                        None if np.isnan(value) else float(f"{value:.3g}")
                        for value in line_curves[kind]
                    ]
                    if kind in line_curves
                    else None
                    for line_curves in self._curves.values()
                ]
                for kind in _TITLES
            },
        }


Axis = tuple[Callable[[Floats], Floats], list[Label]]
"""A function from values to pixels from the top, and the labels of the gutter."""


def _linear(values: Floats) -> Axis:
    peak = float(values.max()) if len(values) else 0.0
    tick = nice_step(max(peak, 1e-9) / 4)
    ticks = max(1, int(-(-peak // tick)))
    scale = (HEIGHT - 4) / (tick * ticks)
    labels = [Label(count(tick * i), HEIGHT - tick * i * scale) for i in range(ticks + 1)]
    return (lambda curve: HEIGHT - curve * scale), labels


def _logarithmic(values: Floats) -> Axis:
    """Return a logarithmic axis for values in milliseconds, as in the report."""
    latencies_ns = np.round((values if len(values) else np.ones(1)) * 1e6).astype(np.int64)
    axis = LogAxis(latencies_ns, HEIGHT)
    return (lambda curve: axis.heights(curve * 1e6)), axis.labels()
