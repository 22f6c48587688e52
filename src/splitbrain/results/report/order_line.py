"""Routes the line that joins the linearization points of a diagram, so that it crosses no label.

The points lie between the rows, where there is no text. The line therefore runs horizontally, and
changes rows with one vertical step between each pair of points. If labels block every position for
that step, the line is interrupted, as if it passed behind them.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import NamedTuple

Position = tuple[float, float]


class LabelArea(NamedTuple):
    """The rectangle that a label and its margin cover, in pixels."""

    left: float
    right: float
    top: float
    bottom: float


def route(points: Sequence[Position], labels: Sequence[LabelArea]) -> str:
    """Return the SVG path through points that are ordered from left to right.

    >>> route([(0, 0), (50, 30)], [LabelArea(left=-9, right=20, top=10, bottom=20)])
    'M0.0 0.0H20.0V30.0H50.0'
    >>> route([(0, 30), (50, 0)], [LabelArea(left=-9, right=60, top=10, bottom=20)])
    'M0.0 30.0H0.0V20.0M0.0 10.0V0.0H50.0'
    """
    x, y = points[0]
    steps = (_step(start, end, labels) for start, end in itertools.pairwise(points))
    return f"M{x:.1f} {y:.1f}{''.join(steps)}"


def _step(start: Position, end: Position, labels: Sequence[LabelArea]) -> str:
    (start_x, start_y), (end_x, end_y) = start, end
    top, bottom = sorted((start_y, end_y))
    obstacles = [
        label
        for label in labels
        if top < label.top < bottom and label.left < end_x and label.right > start_x
    ]

    def blocked_spans(x: float) -> set[tuple[float, float]]:
        return {
            (label.top, label.bottom) for label in obstacles if label.left < x < label.right
        }

    label_ends = [label.right for label in obstacles if label.right < end_x]
    step_x = min((start_x, *label_ends, end_x), key=lambda x: len(blocked_spans(x)))
    is_upward = end_y < start_y
    path = f"H{step_x:.1f}"
    for span in sorted(blocked_spans(step_x), reverse=is_upward):
        before, after = sorted(span, reverse=is_upward)
        path += f"V{before:.1f}M{step_x:.1f} {after:.1f}"
    return f"{path}V{end_y:.1f}H{end_x:.1f}"
