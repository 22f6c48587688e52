"""The diagram of an anomaly: its operations and their neighbors on a time axis.

    process 0   |--- write 3 --o---|
    process 1          |-o- write 9 -|                 points in the order write 9, write 3, read 3
    process 2                              |-- read 3 o-|
    value       ...  9 |   3

Each process has a row, and each operation is a bar from its invocation to its completion. Active
faults are shaded in the background, and other operations on the same key are gray.

If the checker found an order that explains everything up to the offending operation, a line joins
its linearization points, and a lane at the bottom shows the value after each point. An operation
can take effect at any time between its invocation and its completion. Its point is drawn halfway
between the earliest and the latest time that the order allows, so that the line never goes back in
time.

Other labels are truncated to fit, but the label of the offending operation is always drawn in full,
on extra lines below its bar if necessary.

The diagram is a complete SVG, so it can be copied out of the page. Each bar links to its operation.
"""

from __future__ import annotations

import itertools
import re
import unicodedata
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from markupsafe import Markup, escape

from splitbrain.history.named_process import name_of
from splitbrain.results.bands import Application, target_label
from splitbrain.results.report.frame import Interval
from splitbrain.results.report.order_line import LabelArea, route
from splitbrain.results.report.size_limits import NAME_MAX, abbreviate, fits
from splitbrain.results.report.strips import fault_names, nice_step
from splitbrain.results.text import key_text, plural, shorten, value_text, visible

WIDTH = 1000
GUTTER = 132
_ROW_LABEL_MAX = 20
ROW = 30
BAR = 20
TOP = 8
LANE = 26
_CHAR_PX = 6.7
_ROWS_MAX = 24
_FAULTS_MAX = 60
_TITLE_MAX = 400
_CELL_PX = 7.25
"""The width of a character in a full label, which is set in a monospace font."""
_LABEL_CELLS = 44
"""Full labels wrap at this many characters, so that they fit on a phone without scrolling."""
_LABEL_LINE = 16
_LABEL_VALUE_MAX = 600
"""In a full label, a value of more bytes than this is described instead of shown."""
_LABEL_ITEMS_MAX = 6
_FULL_LABELS_MAX = 6
"""If an anomaly has at most this many operations, all of them get full labels."""
_SVG_LABEL = (
    'xmlns="http://www.w3.org/2000/svg" aria-label="Timeline of the operations in this anomaly"'
)


def bar_text(interval: Interval, value_max: int = _TITLE_MAX) -> str:
    """Return a bar's label, such as ``read → 3``. Values are cut to ``value_max`` bytes."""
    name = visible(interval.begin.f)
    return _operation_text(
        interval, name, lambda value: value_text(abbreviate(value, value_max))
    )


def full_label(interval: Interval) -> str:
    """Return a label without any ellipsis.  Huge values are described by their size."""
    name = interval.begin.f
    return _operation_text(
        interval, visible(name) if len(name) <= NAME_MAX else "operation", _whole_value
    )


def _operation_text(interval: Interval, name: str, text_of: Callable[[Any], str]) -> str:
    argument, end = interval.begin.value, interval.end
    text = name if argument is None else f"{name} {text_of(argument)}"
    if interval.outcome != "ok" or end is None:
        return text + {"fail": " (failed)", "info": " (unknown)"}.get(interval.outcome, "")
    if argument is not None and end.value in (argument, None):
        return text
    if interval.begin.f == "txn":  # the result repeats every micro-operation of the argument
        return f"{name} {text_of(end.value)}"
    return f"{text} \u2192 {text_of(end.value)}"


def _whole_value(value: Any, budget: int = _LABEL_VALUE_MAX, depth: int = 2) -> str:
    """Format a value in full, replacing any part that is too large with a description.

    >>> _whole_value([["r", 3, list(range(900))], ["w", 4, "x" * 5000]])
    '[["r", 3, <list of 900 items>], ["w", 4, <string of 5,000 characters>]]'
    """
    if fits(value, budget):
        return value_text(value)
    if isinstance(value, str):
        return f"<string of {plural(len(value), 'character')}>"
    if not isinstance(value, list | tuple):
        return "<large value>"
    if not depth or len(value) > _LABEL_ITEMS_MAX:
        return f"<list of {plural(len(value), 'item')}>"
    item_budget = budget // max(1, len(value))
    return f"[{', '.join(_whole_value(item, item_budget, depth - 1) for item in value)}]"


def _cells(text: str) -> int:
    """Return the width of text in monospace cells."""
    return sum(2 if unicodedata.east_asian_width(char) in "WF" else 1 for char in text)


def _wrap(text: str) -> list[str]:
    """Break a full label into lines, after a space if possible, without dropping any character."""
    lines = [""]
    for word in re.findall(r"[^ ]+ *| +", text):
        parts = [word] if _cells(word) <= _LABEL_CELLS else list(word)
        for part in parts:
            if _cells(lines[-1] + part) > _LABEL_CELLS:
                lines.append("")
            lines[-1] += part
    return lines


def window_of(evidence: Sequence[Interval], horizon_ns: int) -> tuple[int, int]:
    """Return the time window that covers the evidence, with a margin of 10% on each side."""
    starts = [i.start_ns for i in evidence]
    # For an operation that never completed, use its start, or the window would span the whole run.
    stops = [i.end.time_ns if i.end is not None else i.start_ns for i in evidence]
    first, last = min(starts), max([*stops, *starts])
    pad = max((last - first) // 10, 1_000_000)
    return max(0, first - pad), min(max(horizon_ns, last), last + pad)


def in_window(
    neighbors: Sequence[Interval], evidence: Sequence[Interval], horizon_ns: int
) -> list[Interval]:
    """Return the other operations that overlap the time window of the evidence."""
    start_ns, stop_ns = window_of(evidence, horizon_ns)
    evidence_indexes = {interval.begin.index for interval in evidence}
    return [
        interval
        for interval in neighbors
        if interval.begin.index not in evidence_indexes
        and interval.start_ns < stop_ns
        and interval.until_ns(horizon_ns) > start_ns
    ]


class Point(NamedTuple):
    """A linearization point: when an operation takes effect, and the state after it."""

    op: int
    time_ns: int
    state: str


def points_of(
    line: Sequence[tuple[int, str]], intervals: Mapping[int, Interval], limit_ns: int
) -> list[Point]:
    """Return a linearization point, no later than ``limit_ns``, for each known operation.

    Args:
        line: the order, as pairs of an invocation's index and the state after it.
        intervals: the operations, by the index of their invocation.
        limit_ns: when the offending operation completed. Operations that completed later are
            treated as still open.
    """
    points = [(index, state, intervals[index]) for index, state in line if index in intervals]
    earliest = itertools.accumulate((i.start_ns for _, _, i in points), max)
    ends = (min(limit_ns, i.could_act_until_ns(limit_ns)) for _, _, i in reversed(points))
    latest = reversed([*itertools.accumulate(ends, min)])
    return [
        Point(index, (first + max(first, last)) // 2, state)
        for (index, state, _), first, last in zip(points, earliest, latest, strict=True)
    ]


class _Layout(NamedTuple):
    """The time window of a diagram, and the vertical extent of its rows in pixels."""

    start_ns: int
    stop_ns: int
    horizon_ns: int
    top: float
    bottom: float

    def x(self, time_ns: int) -> float:
        part = (time_ns - self.start_ns) / max(1, self.stop_ns - self.start_ns)
        return GUTTER + min(1.0, max(0.0, part)) * (WIDTH - GUTTER - 12)


class _Emphasis(NamedTuple):
    """The operations that stand out in a diagram.

    Attributes:
        evidence: the invocations of the operations involved in the anomaly.
        culprit: an event of the operation that the checker blames, if any.
        offender: the invocation of the operation that revealed the anomaly.
        full_labels: the invocations whose labels are never truncated.
    """

    evidence: set[int]
    culprit: int | None
    offender: int
    full_labels: set[int]


class _Drawing(NamedTuple):
    """A label or a row, with the areas of its text and the height that it adds to the diagram."""

    svg: str = ""
    label_areas: Sequence[LabelArea] = ()
    height: int = 0


def draw(
    evidence: Sequence[Interval],
    neighbours: Sequence[Interval],
    bands: Sequence[Application],
    horizon_ns: int,
    culprit: int | None = None,
    *,
    showed_ns: int = -1,
    unit: str = " s",
    order: Sequence[tuple[int, str]] = (),
    order_operations: Mapping[int, Interval] | None = None,
    title_max: int = _TITLE_MAX,
) -> Markup | None:
    """Draw the diagram as SVG, or return None if there is no evidence.

    Args:
        evidence: the operations involved in the anomaly.
        neighbours: other operations on the same object.
        bands: the fault intervals.
        horizon_ns: the end of the run.
        culprit: the index of an event of the offending operation.
        showed_ns: when the anomaly was observed, used to mark the faults that caused it.
        unit: the unit of the axis labels.
        order: an order that explains everything before the offending operation, as pairs of an
            invocation's index and the state after it.
        order_operations: the operations in that order, by the index of their invocation.
        title_max: the maximum size in bytes of a value in a tooltip.
    """
    if not evidence:
        return None
    start_ns, stop_ns = window_of(evidence, horizon_ns)
    evidence_indexes = {i.begin.index for i in evidence}
    shown_neighbors = in_window(neighbours, evidence, horizon_ns)
    intervals = sorted([*evidence, *shown_neighbors], key=lambda i: (i.start_ns, i.begin.index))
    failing_call = next((i for i in evidence if i.has_event(culprit)), None)
    # If the checker blames no operation, the one that ended last revealed the anomaly.
    offender = failing_call or max(evidence, key=lambda i: (i.end or i.begin).index)
    full_labels = (
        evidence_indexes if len(evidence) <= _FULL_LABELS_MAX else {offender.begin.index}
    )
    processes = list(dict.fromkeys(i.begin.process for i in [*evidence, *intervals]))
    if offender.begin.process in processes[_ROWS_MAX:]:
        processes[_ROWS_MAX - 1] = offender.begin.process
    limit_ns = failing_call.until_ns(horizon_ns) if failing_call is not None else horizon_ns
    points = points_of(order, order_operations or {}, limit_ns)
    faults = [b for b in bands if b.start_ns < stop_ns and b.until_ns(horizon_ns) > start_ns]
    faults = faults[:_FAULTS_MAX]
    lanes = fault_names(faults)
    top = TOP + len(lanes) * 20 + (6 if lanes else 0)
    layout = _Layout(start_ns, stop_ns, horizon_ns, top, top)
    emphasis = _Emphasis(evidence_indexes, culprit, offender.begin.index, full_labels)
    rows, dot_ys, y = [], {}, top
    for process in processes[:_ROWS_MAX]:
        line = [i for i in intervals if i.begin.process == process]
        row = _process(layout, line, y, emphasis, title_max)
        rows.append(row)
        # Dots are on the upper edge of the bars, where they cover no label.
        dot_ys.update({i.begin.index: y + 3.5 for i in line})
        y += row.height
    bottom = y + (LANE if points else 0) + 4
    layout = layout._replace(bottom=bottom)
    elements = [
        f'<svg class="picture" viewBox="0 0 {WIDTH} {bottom + 26}" role="img" {_SVG_LABEL}>',
        *_axis(layout, unit),
        *_faults(layout, faults, lanes, fault_names(bands), showed_ns),
        *(row.svg for row in rows),
    ]
    if points:
        label_areas = [area for row in rows for area in row.label_areas]
        elements += _order_line(layout, points, dot_ys, label_areas)
        elements += _value_lane(layout, points, failing_call)
    return Markup("".join([*elements, "</svg>"]))  # noqa: S704  # all text was escaped


def _row_label(label: str, y: float) -> str:
    return (
        f'<text class="row" x="{GUTTER - 10}" y="{y:.0f}" text-anchor="end">'
        f"{escape(shorten(visible(label), _ROW_LABEL_MAX))}</text>"
    )


def _process(
    layout: _Layout, line: Sequence[Interval], y: int, emphasis: _Emphasis, title_max: int
) -> _Drawing:
    """Draw the row of one process."""
    node = next((i.node for i in line if i.node), None)
    process = line[0].begin.process
    row_label = f"process {process}" + (f" \u00b7 {node}" if node else "")
    if name_of(process) and len(row_label) > _ROW_LABEL_MAX:
        row_label = row_label.removeprefix("process ")
    elements, left, height = [_row_label(row_label, y + 19)], float(GUTTER), ROW
    label_areas: list[LabelArea] = []
    for interval, next_interval in itertools.zip_longest(line, line[1:]):
        index = interval.begin.index
        text = tooltip = bar_text(interval, title_max)
        right = layout.x(layout.stop_ns if next_interval is None else next_interval.start_ns)
        x, width = _extent(layout, interval, right, is_evidence=index in emphasis.evidence)
        if index in emphasis.full_labels:
            text = full_label(interval)
            label = _full_label(text, (x, width, right), y, y + height)
        else:
            label = _short_label(text, x, width, y, (left, right))
        height += label.height
        label_areas += label.label_areas
        # A label after this bar leaves less room for a label before the next one.
        left = min(right, x + width + _cells(text) * _CELL_PX + 12)
        kind = "own" if index in emphasis.evidence else "other"
        kind += " offender" if index == emphasis.offender else ""
        kind += " culprit" if interval.has_event(emphasis.culprit) else ""
        key = "" if interval.key is None else f"key {shorten(key_text(interval.key), 40)}, "
        name = escape(f"{key}operation #{index}, process {interval.begin.process}: {tooltip}")
        elements.append(
            f'<a href="#op={index}" class="bar {interval.outcome} {kind}" aria-label="{name}">'
            f"<title>{name}</title>"
            f'<rect x="{x:.1f}" y="{y + 5}" width="{width:.1f}" height="{BAR}" rx="3"/>'
            f"{label.svg}</a>"
        )
    return _Drawing("".join(elements), label_areas, height)


def _extent(
    layout: _Layout, interval: Interval, right: float, *, is_evidence: bool
) -> tuple[float, float]:
    """Return the position and width of a bar.  ``right`` is where the next bar starts."""
    until_ns = interval.could_act_until_ns if is_evidence else interval.until_ns
    x, stop = layout.x(interval.start_ns), layout.x(until_ns(layout.horizon_ns))
    if interval.outcome == "info":
        stop = min(stop, right - 3)
    return x, max(3.0, stop - x)


def _full_label(text: str, bar: tuple[float, float, float], y: int, below: int) -> _Drawing:
    """Draw a label inside or after its bar if it fits, or else from ``below`` down.

    ``bar`` holds the bar's position and width, and the position of the next bar. Each line has a
    ``textLength``, so that it stays inside the diagram whichever font the browser uses.
    """
    x, width, right = bar
    lines = _wrap(text)
    lengths = [_cells(line) * _CELL_PX for line in lines]
    if len(lines) == 1 and lengths[0] + 10 <= width:
        left, baseline, height = x + 5, y + 19.5, 0
    elif len(lines) == 1 and lengths[0] + 12 <= right - x - width:
        left, baseline, height = x + width + 7, y + 19.5, 0
    else:
        left, baseline = min(x, WIDTH - 9 - max(lengths)), below + 9.0
        height = len(lines) * _LABEL_LINE
    texts = (
        f'<text x="{left:.1f}" y="{baseline + number * _LABEL_LINE:.1f}" '
        f'textLength="{length:.1f}" lengthAdjust="spacingAndGlyphs">{escape(line)}</text>'
        for number, (line, length) in enumerate(zip(lines, lengths, strict=True))
    )
    area = _label_area(left, max(lengths), baseline, len(lines))
    return _Drawing(f'<g class="label">{"".join(texts)}</g>', [area], height)


def _short_label(
    text: str, x: float, width: float, y: int, free_range: tuple[float, float]
) -> _Drawing:
    """Draw a label inside, after or before its bar, truncated to the room that is available."""
    length = len(text) * _CHAR_PX + 8
    space_before, space_after = x - free_range[0], free_range[1] - x - width
    if width > length:
        text_x, space_px, anchor = x + 5, width, ""
    elif space_after > length or space_after > space_before:
        text_x, space_px, anchor = x + width + 5, space_after, ""
    else:
        text_x, space_px, anchor = x - 5, space_before, ' text-anchor="end"'
    characters = int((space_px - 8) / _CHAR_PX)
    if characters < min(len(text), 6):
        return _Drawing()
    text, baseline = shorten(text, characters), y + 19.5
    text_px = _cells(text) * _CELL_PX  # a generous estimate, because the font is proportional
    area = _label_area(text_x - text_px if anchor else text_x, text_px, baseline)
    return _Drawing(
        f'<text x="{text_x:.1f}" y="{baseline:.1f}"{anchor}>{escape(text)}</text>', [area]
    )


def _label_area(left: float, width: float, baseline: float, lines: int = 1) -> LabelArea:
    last_baseline = baseline + (lines - 1) * _LABEL_LINE
    return LabelArea(left - 3, left + width + 3, top=baseline - 12, bottom=last_baseline + 4)


def _order_line(
    layout: _Layout,
    points: Sequence[Point],
    dot_ys: Mapping[int, float],
    label_areas: Sequence[LabelArea],
) -> list[str]:
    """Draw the order as a line with a dot at each visible linearization point."""
    drawn_points = [
        (point, layout.x(point.time_ns), dot_ys[point.op])
        for point in points
        if point.op in dot_ys and layout.start_ns <= point.time_ns <= layout.stop_ns
    ]
    dots = [
        f'<circle class="point" cx="{x:.1f}" cy="{y:.1f}" r="3.5">'
        f"<title>{number}. #{point.op}, then {escape(visible(point.state))}</title></circle>"
        for number, (point, x, y) in enumerate(drawn_points, start=1)
    ]
    if len(dots) < 2:
        return dots
    path = route([(x, y) for _, x, y in drawn_points], label_areas)
    return [f'<path class="path" d="{path}"/>', *dots]


def _value_lane(
    layout: _Layout, points: Sequence[Point], failing_call: Interval | None
) -> list[str]:
    """Draw a lane with the object's value after each point, up to the offending operation."""
    y = layout.bottom - LANE + 2
    stop_ns = min(
        layout.stop_ns,
        failing_call.until_ns(layout.stop_ns) if failing_call is not None else layout.stop_ns,
    )
    elements = [_row_label("expected value", y + 14)]
    changes = [
        next(group) for _, group in itertools.groupby(points, key=lambda point: point.state)
    ]
    for point, next_point in itertools.zip_longest(changes, changes[1:]):
        until_ns = next_point.time_ns if next_point is not None else stop_ns
        start, width = layout.x(point.time_ns), layout.x(until_ns) - layout.x(point.time_ns)
        if until_ns > layout.start_ns and point.time_ns < stop_ns and width > 0.5:
            state, characters = visible(point.state), int((width - 8) / _CHAR_PX)
            text = (
                escape(shorten(state, characters))
                if characters >= min(len(point.state), 3)
                else ""
            )
            label = (
                f'<text class="valuetext" x="{start + 5:.1f}" y="{y + 14:.1f}">{text}</text>'
            )
            elements.append(
                f'<g class="value"><title>{escape(state)}</title>'
                f'<rect x="{start:.1f}" y="{y:.1f}" width="{width:.1f}" height="20"/>'
                f"{label if text else ''}</g>"
            )
    if failing_call is not None:
        elements.append(
            f'<path class="cross" d="M{layout.x(stop_ns) - 5:.1f} {y + 5:.0f}l10 10m0 -10l-10 10">'
            "<title>No valid order continues past this point</title></path>"
        )
    return elements


def _axis(layout: _Layout, unit: str) -> list[str]:
    step = nice_step((layout.stop_ns - layout.start_ns) / 1e9 / 7)
    digits = next(
        (n for n, least in ((0, 1), (1, 0.1), (2, 0.01), (3, 0.001)) if step >= least), 6
    )
    tick = -(-(layout.start_ns / 1e9) // step) * step
    elements = []
    while tick <= layout.stop_ns / 1e9:
        x = layout.x(int(tick * 1e9))
        elements.append(
            f'<path class="tick" d="M{x:.1f} {layout.top:.0f}V{layout.bottom:.0f}"/>'
        )
        if x < WIDTH - 30:
            elements.append(
                f'<text class="axis" x="{x:.1f}" y="{layout.bottom + 17:.0f}" text-anchor="middle">'
                f"{tick:,.{digits}f}{unit}</text>"
            )
        tick += step
    return elements


def _faults(
    layout: _Layout,
    faults: Sequence[Application],
    lanes: Sequence[str],
    names: Sequence[str],
    showed_ns: int,
) -> list[str]:
    """Draw a lane for each kind of fault, and shade the rows while a fault is active."""
    elements = []
    for band in faults:
        y, color = TOP + lanes.index(band.fault) * 20, names.index(band.fault) % 8
        x = layout.x(band.start_ns)
        width = max(2.0, layout.x(band.until_ns(layout.horizon_ns)) - x)
        is_cause = band.caused(showed_ns)
        style = "band cause" if is_cause else "band"
        prefix = "cause: " if is_cause else ""
        elements.append(
            f'<rect class="{style} f{color}" x="{x:.1f}" y="{layout.top:.0f}" '
            f'width="{width:.1f}" '
            f'height="{layout.bottom - layout.top:.0f}"/><rect class="fault f{color}" x="{x:.1f}" '
            f'y="{y}" width="{width:.1f}" height="14" rx="2"/>'
        )
        label = shorten(prefix + visible(target_label(band)), int(width / _CHAR_PX))
        if len(label) > 1:
            elements.append(
                f'<text class="infault" x="{x + 4:.1f}" y="{y + 11}">{escape(label)}</text>'
            )
    return elements + [
        _row_label(name, TOP + lane * 20 + 11) for lane, name in enumerate(lanes)
    ]
