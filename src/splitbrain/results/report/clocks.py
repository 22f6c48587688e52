"""The chart of clock offsets: how far clock faults moved each node's wall clock.

Clocks are not sampled during a test, and a fault only reads a clock when it sets it. The chart
therefore shows the intended effect of each fault, unless its probe found no effect:

    jump     a step, until the clock is reset
    strobe   the range between the clock's two values
    drift    a slope

Stopping any clock fault resets the clocks of its targets, and ``heal-all`` resets the clocks of all
nodes. A killed minitikv node restarts with correct clocks, whereas other programs keep their skew.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.bands import Application
from splitbrain.results.report.strips import Label, Strip, backdrop, ms, number, svg_markup
from splitbrain.results.text import span, visible

LANE = 34
_FAULTS = ("clock-jump", "clock-strobe", "clock-drift", "clock-beyond-lease")
_LEAST_MS = 1.0


class Segment(NamedTuple):
    """A period in which a node's clock offset starts at ``offset_ms`` and changes at ``rate``.

    ``flip_ms`` is the additional offset during the other half of a strobe.
    """

    node: str
    start_ns: int
    end_ns: int
    offset_ms: float
    rate: float = 0.0
    flip_ms: float = 0.0

    @property
    def last_ms(self) -> float:
        return self.offset_ms + self.rate * (self.end_ns - self.start_ns) / 1e6

    @property
    def flipped_ms(self) -> float:
        return self.offset_ms + self.flip_ms


def segments_of(
    bands: Sequence[Application], nemesis: Sequence[Op], horizon_ns: int
) -> dict[str, list[Segment]]:
    """Return the segments of each node that had a clock fault, in order."""
    clock_faults = [b for b in bands if b.fault in _FAULTS and b.effect != "no-effect"]
    heal_times = [op.time_ns for op in nemesis if op.f == "heal-all" and op.process == NEMESIS]
    nodes = sorted({target for band in clock_faults for target in band.targets})
    return {
        node: _segments(node, bands, clock_faults, heal_times[-1:], horizon_ns)
        for node in nodes
    }


def _segments(
    node: str,
    bands: Sequence[Application],
    clock_faults: Sequence[Application],
    heal_times: Sequence[int],
    horizon_ns: int,
) -> list[Segment]:
    node_faults = [band for band in clock_faults if node in band.targets]
    kills = [b for b in bands if b.is_crash and node in b.targets]
    if any(band.parameters.get("survives_restart") for band in node_faults):
        kills = []
    ends = [band.end_ns for band in (*node_faults, *kills) if not band.single]
    reset_times = {moment for moment in (*ends, *heal_times) if moment is not None}
    faults_by_start = {_effective_ns(band): band for band in node_faults}
    moments = sorted({0, horizon_ns, *faults_by_start, *reset_times})
    segments: list[Segment] = []
    offset = 0.0
    for start_ns, end_ns in itertools.pairwise(moments):
        if start_ns in reset_times:
            offset = 0.0
        band = faults_by_start.get(start_ns)
        if band is not None and band.fault == "clock-jump":
            offset += _amount(band.parameters, "delta_ms")
        active_faults = [
            b for b in node_faults if _effective_ns(b) <= start_ns < b.until_ns(horizon_ns)
        ]
        segment = Segment(
            node, start_ns, end_ns, offset,
            rate=sum(_amount(b.parameters, "rate") for b in active_faults),
            flip_ms=sum(
                _amount(b.parameters, "delta_ms") for b in active_faults if b.fault == "clock-strobe"
            ),
        )  # fmt: skip
        segments.append(segment)
        offset = segment.last_ms
    return segments


def _effective_ns(band: Application) -> int:
    """Return the time from which a fault is known to be active: when injection completed."""
    return band.applied_ns if band.applied_ns is not None else band.start_ns


def _amount(parameters: Mapping[str, object], name: str) -> float:
    value = parameters.get(name)
    usable = isinstance(value, int | float) and math.isfinite(value)
    return float(value) if usable else 0.0  # type: ignore[arg-type]


def clock_strip(
    segments: Mapping[str, Sequence[Segment]], bands: Sequence[Application], horizon_ns: int
) -> Strip | None:
    """Draw a lane for each node that had a clock fault, with zero offset in the middle."""
    if not segments or horizon_ns <= 0:
        return None
    all_segments = [segment for line in segments.values() for segment in line]
    ends = [
        abs(end)
        for segment in all_segments
        for end in (segment.offset_ms, segment.last_ms, segment.flipped_ms)
    ]
    largest_ms = max(ends, default=1.0)
    clock_faults = [band for band in bands if band.fault in _FAULTS]
    elements, labels = backdrop(clock_faults, horizon_ns, len(segments) * LANE), []
    for row, line in enumerate(segments.values()):
        elements += _lane(line, row * LANE, largest_ms, horizon_ns)
        labels += _labels(line, row * LANE)
    return Strip(
        name="clocks",
        title="Clock offsets (log scale; up is ahead)",
        summary="as set by the faults, not measured; "
        + "; ".join(_farthest_text(line) for line in segments.values()),
        height=len(segments) * LANE,
        svg=svg_markup(elements),
        gutter=[
            Label(visible(n), row * LANE + LANE / 2 - 10) for row, n in enumerate(segments)
        ],
        labels=labels,
    )


def _height(offset_ms: float, largest_ms: float) -> float:
    """Convert an offset to pixels from the top, on a symmetric log scale for 1 ms to 100 s."""
    top = math.log10(max(largest_ms, 10.0) / _LEAST_MS) + 0.15
    size = max(0.0, math.log10(max(abs(offset_ms), _LEAST_MS) / _LEAST_MS)) / top
    return LANE / 2 - math.copysign(size, offset_ms) * (LANE / 2 - 2)


def _lane(line: Sequence[Segment], top: float, largest_ms: float, horizon_ns: int) -> list[str]:
    path = ""
    elements = [
        f'<path class="grid" d="M0 {number(top + LANE / 2)}H{number(ms(horizon_ns))}"/>'
    ]
    for segment in line:
        first, last, flipped = (
            top + _height(offset, largest_ms)
            for offset in (segment.offset_ms, segment.last_ms, segment.flipped_ms)
        )
        start, end = number(ms(segment.start_ns)), number(ms(segment.end_ns))
        path += f"{'L' if path else 'M'}{start} {number(first)}L{end} {number(last)}"
        if segment.flip_ms:
            width, height = ms(segment.end_ns - segment.start_ns), abs(first - flipped)
            elements.append(
                f'<rect class="strobe" x="{start}" y="{number(min(first, flipped))}" '
                f'width="{number(width)}" height="{number(height)}"/>'
            )
    return [*elements, f'<path class="offset" d="{path}"/>']


def _labels(line: Sequence[Segment], top: float) -> list[Label]:
    labels = []
    for segment in line:
        if segment.flip_ms:
            text = f"strobes by {_signed(segment.flip_ms)}"
        elif segment.rate:
            text = f"drifts {segment.rate * 100:+.1f}%"
        elif segment.offset_ms:
            text = _signed(segment.offset_ms)
        else:
            continue
        # Put the label on the opposite side of zero from the line.
        is_ahead = segment.flipped_ms + segment.rate > 0
        label_top = top + (LANE / 2 - 3 if is_ahead else -1)
        labels.append(Label(text, label_top, ms(segment.start_ns), ms(segment.end_ns)))
    return labels


def _signed(offset_ms: float) -> str:
    sign = "+" if offset_ms > 0 else "\u2212"
    return f"{sign}{span(abs(offset_ms) * 1e6)}"


def _farthest_text(line: Sequence[Segment]) -> str:
    farthest = max(
        (end for segment in line for end in (segment.flipped_ms, segment.last_ms)), key=abs
    )
    return f"{visible(line[0].node)} up to {_signed(farthest)}"
