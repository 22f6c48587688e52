r"""The diagram of conflicting transactions, which shows why they cannot be ordered.

    T1  [read x -> []]   [append y 7]        one row per transaction, with its micro-operations
              \ rw        ^
               v         / rw                an arrow points to what must come later
    T2  [append x 5]   [read y -> []]

    x   empty -- 5                           the versions of each key, and their readers
       read by T1

The data comes from ``checkers.isolation.picture``. The transactions of a cycle are listed in cycle
order, so each arrow leads to the next row, except for the last, which loops back around the rows in
between.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec
from markupsafe import Markup, escape

from splitbrain.checkers.isolation.picture import Box, Lane, Picture, PictureEdge, Version
from splitbrain.results.text import count, shorten, visible

_ROWS_MAX: Final = 8
"""For a longer cycle, only the first and last transactions are drawn."""
_MICROS_MAX: Final = 12
_VERSIONS_MAX: Final = 40
_TEXT_MAX: Final = 60

_HEAD: Final = 130
_CLIENT_MAX: Final = 14
"""The number of characters that fit between the name of a transaction and its operations."""
"""Width of the label before the micro-operations."""
_ROW: Final = 46
_MICRO: Final = 26
_GAPS: Final = (10, 54, 80)
"""The gap between two rows that have zero, one, or several arrows between them."""
_DETOUR_HEIGHT: Final = 32
"""Space above and below the rows for an arrow that goes around them."""
_ARROW_DISTANCE: Final = 16
"""The spacing of arrows that end at the same micro-operation, or loop around the rows."""
_VERSION: Final = 22
_NOTE: Final = 13

_ARROW_MEANINGS: Final = {
    "ww": "means that the target overwrote the source's write",
    "wr": "means that the target read the source's write",
    "rw": "means that the source did not see the target's write",
    "process": "means that the same client ran the source and then the target",
    "realtime": "means that the source completed before the target began",
}
_MORE: Final = "more"
"""The kind of a step that represents omitted transactions."""
_LABEL_SHARES: Final = (0.5, 0.28, 0.36, 0.64, 0.72, 0.2, 0.8)
"""Candidate positions of a label along its arrow. The first is only used for a lone arrow."""


class _ArrowEnd(NamedTuple):
    """One end of an arrow, at the top or bottom edge of a micro-operation or a transaction."""

    row: int
    micro: int | None
    lower: bool


class _LabelPosition(NamedTuple):
    """The center and width of a label."""

    x: float
    y: float
    width: float

    def overlaps(self, other: _LabelPosition) -> bool:
        gap = abs(self.x - other.x) - (self.width + other.width) / 2
        return gap < 6 and abs(self.y - other.y) < 16


def draw_transactions(data: Any) -> Markup | None:
    """Draw the diagram with its caption, or return None if ``data`` has a different format."""
    try:
        picture = msgspec.convert(data, Picture)
    except msgspec.ValidationError:
        return None
    transaction_count, half = len(picture.transactions), _ROWS_MAX // 2
    if not transaction_count:
        return None
    drawn_indexes = [
        index
        for index in range(transaction_count)
        if transaction_count <= _ROWS_MAX or not half <= index < transaction_count - half
    ]
    rows = {index: row for row, index in enumerate(drawn_indexes)}
    steps = [
        msgspec.structs.replace(step, source=rows[step.source], target=rows[step.target])
        for step in picture.steps
        if step.source in rows and step.target in rows and step.source != step.target
    ]
    if transaction_count > len(rows):
        left_out_text = f"{count(transaction_count - len(rows))} more in between"
        steps.append(
            PictureEdge(
                kind=_MORE, source=half - 1, target=half, note=left_out_text, why=left_out_text
            )
        )
    layout = _Layout({index: picture.transactions[index] for index in rows}, steps)
    parts = [*layout.transactions(), *layout.arrows(), *layout.versions(picture.versions)]
    return Markup(  # noqa: S704  # all text was escaped
        '<figure class="between"><div class="scroll"><svg xmlns="http://www.w3.org/2000/svg" '
        f'width="{layout.width:.0f}" height="{layout.height:.0f}" role="img" '
        f'aria-label="The transactions, and which must come before which">{"".join(parts)}'
        f"</svg></div><figcaption>{_legend(steps, picture.versions)}</figcaption></figure>"
    )


def _legend(steps: Sequence[PictureEdge], lanes: Sequence[Lane]) -> str:
    """Write the caption, which explains the arrows that appear and the versions."""
    versions_text = " The versions of each key are shown below the transactions, in order."
    if any(lane.forks for lane in lanes):
        versions_text = (
            " The versions of the key are shown below them. The reads disagree after the fork."
        )
    if not steps:
        return f"Each row is a transaction with its operations.{versions_text if lanes else ''}"
    meanings = [
        f'<b class="{kind}">{kind}</b> {meaning}'
        for kind, meaning in _ARROW_MEANINGS.items()
        if any(step.kind == kind for step in steps)
    ]
    is_cycle = {step.source for step in steps} == {step.target for step in steps}
    return (
        f"Each arrow points to a transaction that must come later: {'; '.join(meanings)}."
        f"{' The arrows form a cycle, so no order is possible.' if is_cycle else ''}"
        f"{versions_text if lanes else ''}"
    )


class _Layout:
    """Computes the pixel positions of a diagram's elements, and draws them."""

    def __init__(self, rows: Mapping[int, Box], steps: Sequence[PictureEdge]) -> None:
        self._rows = rows
        self._steps = steps
        detour_count = sum(not _joins_neighbors(step) for step in steps)
        self._top = _DETOUR_HEIGHT if detour_count else 2
        self._micros: dict[tuple[int, int | None], tuple[float, float]] = {}
        row_width = 0.0
        for row, box in enumerate(rows.values()):
            x = float(_HEAD)
            self._micros[row, None] = 4, 60
            for micro in box.micros[:_MICROS_MAX]:
                width = _width(micro.text) + 16
                self._micros[row, micro.place] = x, width
                x += width + 10
            row_width = max(row_width, x + (30 if _left_out(box) else 0))
        self._row_width = row_width
        self._arrow_counts = Counter(
            min(s.source, s.target) for s in steps if _joins_neighbors(s)
        )
        self.width = row_width + (_ARROW_DISTANCE * (detour_count + 1) if detour_count else 2)
        self.height = self._y(len(rows) - 1) + _ROW + self._top

    def _y(self, row: int) -> float:
        gaps = sum(_GAPS[min(self._arrow_counts[above], 2)] for above in range(row))
        return self._top + row * _ROW + gaps

    # --- transactions -------------------------------------------------------------------------

    def transactions(self) -> Iterator[str]:
        for row, (number, box) in enumerate(self._rows.items()):
            y = self._y(row)
            yield (
                f'<rect class="row" x="1" y="{y:.0f}" width="{self._row_width - 1:.0f}" '
                f'height="{_ROW}" rx="7"/>'
            )
            yield _text(11, y + 19, f"T{number + 1}", "name")
            client = shorten(box.client, _CLIENT_MAX) or f"process {box.process}"
            if box.client.isdecimal():
                client = f"process {client}"
            yield _text(27 + 8 * len(str(number + 1)), y + 19, client, "soft")
            yield _text(11, y + 36, _time_text(box), "soft")
            for micro in box.micros[:_MICROS_MAX]:
                x, width = self._micros[row, micro.place]
                class_suffix = "" if micro.aside else " own"
                yield (
                    f'<rect class="micro{class_suffix}" x="{x:.1f}" y="{y + 10:.0f}" '
                    f'width="{width:.1f}" height="{_MICRO}" rx="4"/>'
                )
                yield _text(x + 8, y + 27.5, micro.text, f"what{class_suffix}")
            if _left_out(box):
                yield _text(self._row_width - 32, y + 27.5, f"+{_left_out(box)}", "soft")

    # --- arrows -------------------------------------------------------------------------------

    def arrows(self) -> Iterator[str]:
        taken_positions: list[_LabelPosition] = []
        corridor = self._row_width
        points = self._points()
        for number, step in enumerate(self._steps):
            (x, y), (to_x, to_y) = points[number]
            kind = "" if step.kind == _MORE else step.kind
            label = f"{kind} {visible(step.note)}"
            width = _width(label) + 8
            if _joins_neighbors(step):
                middle = (y + to_y) / 2
                path = f"C{x:.1f} {middle:.1f} {to_x:.1f} {middle:.1f} {to_x:.1f} {to_y:.1f}"
                positions = [
                    _LabelPosition(
                        x + (to_x - x) * (3 - 2 * share) * share**2,
                        y + (to_y - y) * (1.5 - 1.5 * share + share**2) * share,
                        width,
                    )
                    for share in _LABEL_SHARES[
                        self._arrow_counts[min(step.source, step.target)] > 1 :
                    ]
                ]
            else:
                corridor += _ARROW_DISTANCE
                path, positions = self._detour(step, (x, to_x, corridor), to_y, width)
            fitting = [
                position._replace(x=max(position.x, width / 2 + 2)) for position in positions
            ]
            free_positions = (
                position
                for position in fitting
                if not any(map(position.overlaps, taken_positions))
            )
            position = next(free_positions, fitting[0])
            taken_positions.append(position)
            tip = 7 if _ends(step)[1].lower else -7
            yield (
                f'<g class="arrow {escape(step.kind)}"><title>{escape(visible(step.why))}</title>'
                f'<path d="M{x:.1f} {y:.1f}{path}"/>'
                f'<path class="point" d="M{to_x:.1f} {to_y:.1f}l-4.5 {tip}h9z"/>'
                f'<rect x="{position.x - width / 2:.1f}" y="{position.y - 8:.1f}" width="{width:.1f}" '
                f'height="16" rx="3"/>'
                f'<text class="middle" x="{position.x:.1f}" y="{position.y + 4:.1f}">'
                f"<tspan>{escape(kind)}</tspan> {escape(visible(step.note))}</text></g>"
            )

    def _points(self) -> list[tuple[tuple[float, float], tuple[float, float]]]:
        """Return the end points of each arrow, spread out so that they do not cross at an edge."""
        arrows_by_end: defaultdict[_ArrowEnd, list[tuple[float, int, int]]] = defaultdict(list)
        for number, step in enumerate(self._steps):
            ends = _ends(step)
            for side, end in enumerate(ends):
                arrows_by_end[end].append((self._middle(ends[1 - side]), number, side))
        points: dict[tuple[int, int], tuple[float, float]] = {}
        for end, arrows in arrows_by_end.items():
            y = self._y(end.row) + (_ROW if end.lower else 0)
            if end.micro is not None:
                y += -10 if end.lower else 10
            for position, (_, number, side) in enumerate(sorted(arrows)):
                x = self._middle(end) + _ARROW_DISTANCE * (position - (len(arrows) - 1) / 2)
                points[number, side] = x, y
        return [(points[number, 0], points[number, 1]) for number in range(len(self._steps))]

    def _middle(self, end: _ArrowEnd) -> float:
        x, width = self._micros.get((end.row, end.micro), self._micros[end.row, None])
        return x + width / 2

    def _detour(
        self, step: PictureEdge, across: tuple[float, float, float], to_y: float, width: float
    ) -> tuple[str, list[_LabelPosition]]:
        """Route an arrow around the right of all rows. Return its path and label position."""
        x, to_x, corridor = across
        low, high = self._y(step.source) + _ROW + 16, self._y(step.target) - 16
        turn = 8 if low > high else -8
        path = (
            f"V{low - 8:.1f}q0 8 8 8H{corridor - 8:.1f}q8 0 8 {-turn}V{high + turn:.1f}"
            f"q0 {-turn} -8 {-turn}H{to_x + 8:.1f}q-8 0 -8 8V{to_y:.1f}"
        )
        longer = max((corridor - x, low), (corridor - to_x, high))
        return path, [_LabelPosition(corridor - longer[0] / 2, longer[1], width)]

    # --- versions -----------------------------------------------------------------------------

    def versions(self, lanes: Sequence[Lane]) -> Iterator[str]:
        """Draw a lane for each key below the transactions, and an extra lane for each fork."""
        for lane in lanes:
            if not any(
                map(self._notes, (*lane.line, *(v for f in lane.forks for v in f.line)))
            ):
                continue
            y = self.height = self.height + 16
            yield _text(11, y + 15, f"key {shorten(visible(lane.key), 14)}", "name")
            positions, elements = self._version_line(lane.line, _HEAD)
            yield from elements
            for fork in lane.forks:
                if not 0 <= fork.after < len(positions) - 1:
                    continue
                x = positions[fork.after + 1]
                self.height += 6
                yield (
                    f'<path class="fork" d="M{x - 10:.1f} {y + 11:.0f}V{self.height + 3:.0f}'
                    f'q0 8 8 8h2"/>'
                )
                yield from self._version_line(fork.line, x, "astray")[1]

    def _notes(self, version: Version) -> list[str]:
        """Describe which of the drawn transactions wrote this version and which read it."""
        writer = version.by
        notes = [f"by T{writer + 1}"] if writer is not None and writer in self._rows else []
        readers = [f"T{reader + 1}" for reader in version.read_by if reader in self._rows]
        notes += [f"read by {', '.join(readers)}"] if readers else []
        return [*notes, "never read"] if version.unread else notes

    def _version_line(
        self, versions: Sequence[Version], x: float, kind: str = ""
    ) -> tuple[list[float], list[str]]:
        """Draw a row of versions at the bottom. Return their positions and the elements."""
        y = self.height
        positions: list[float] = []
        elements = []
        for version in versions[:_VERSIONS_MAX]:
            text = visible(version.text) or "empty"
            if version.skipped:
                text = f"\u2026 {count(version.skipped)} more"
            notes = self._notes(version)
            style = "skipped" if version.skipped or version.unread else kind
            width = max(_width(text) + 14, *(_width(note) * 0.92 for note in notes), 0)
            if positions:
                elements.append(
                    f'<path class="next {style}" d="M{x - 18:.1f} {y + 11:.0f}h16"/>'
                )
            elements.append(
                f'<rect class="version {style}" x="{x:.1f}" y="{y:.0f}" width="{width:.1f}" '
                f'height="{_VERSION}" rx="11"/>'
            )
            elements.append(_text(x + width / 2, y + 15, text, "what middle"))
            for line, note in enumerate(notes, start=1):
                elements.append(
                    _text(x + width / 2, y + _VERSION + _NOTE * line, note, "soft middle")
                )
            positions.append(x)
            x += width + 20
            self.height = max(self.height, y + _VERSION + _NOTE * len(notes) + 4)
        self.width = max(self.width, x)
        return positions, elements


def _joins_neighbors(step: PictureEdge) -> bool:
    return abs(step.target - step.source) == 1


def _ends(step: PictureEdge) -> tuple[_ArrowEnd, _ArrowEnd]:
    down = step.target > step.source or not _joins_neighbors(step)
    return _ArrowEnd(step.source, step.from_micro, down), _ArrowEnd(
        step.target, step.to_micro, not down
    )


def _left_out(box: Box) -> int:
    return box.left_out + max(0, len(box.micros) - _MICROS_MAX)


def _time_text(box: Box) -> str:
    outcome_text = (
        ""
        if box.outcome == "ok"
        else ", failed"
        if box.outcome == "fail"
        else ", outcome unknown"
    )
    if box.begin_ns < 0 or box.end_ns is None or outcome_text:
        begin_text = f"event {box.op}" if box.begin_ns < 0 else f"{box.begin_ns / 1e9:,.3f} s"
        return begin_text + outcome_text
    return f"{box.begin_ns / 1e9:,.3f} to {box.end_ns / 1e9:,.3f} s"


def _width(text: str) -> float:
    """Estimate the width of text in a 12-pixel font."""
    return sum(12.0 if char > "\u2e80" else 6.7 for char in text[:_TEXT_MAX])


def _text(x: float, y: float, text: str, kind: str) -> str:
    words = escape(shorten(visible(text), _TEXT_MAX))
    return f'<text class="{kind}" x="{x:.1f}" y="{y:.1f}">{words}</text>'
