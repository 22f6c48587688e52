"""A comparison for the terminal: the summary, then tables with the details."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from splitbrain.results.compare.fault_effects import FIGURES, QUIET
from splitbrain.results.compare.record import Comparison, FigureDifference
from splitbrain.results.compare.summary import amount_text
from splitbrain.results.text import and_list, kind_text, shorten, visible

Row = Sequence[str]
_NAMES: Final = ("first", "second")
_CELL_MAX: Final = 60
_KEYS_MAX: Final = 8
_COLUMNS: Final = ("outage-s", "p99-ms", "throughput")
"""The figures that fit into a terminal; the page has the others, and the range of values."""


def lines_of(comparison: Comparison) -> list[str]:
    """The lines above the tables."""
    lines = [*comparison.summary, ""]
    for name, run in zip(_NAMES, (comparison.first, comparison.second), strict=True):
        lines += [f"{name:6}  {run.run}", f"        {run.sentence}"]
        lines += [f"        note: {note}" for note in run.notes]
    return [visible(line) for line in lines]


def tables_of(comparison: Comparison) -> list[list[Row]]:
    """Settings, anomalies and figures; empty tables are left out."""
    tables = [
        [("setting", *_NAMES), *_setting_rows(comparison)],
        [("anomalies", *_NAMES), *anomaly_rows(comparison)],
        [
            ("", "faults", *(FIGURES[name].title for name in _COLUMNS)),
            *_figure_rows(comparison),
        ],
    ]
    return [table for table in tables if table[1:]]


def unshared_fault_lines(comparison: Comparison) -> list[str]:
    """For each run a line with the faults that only this run had."""
    lines = []
    for index, name in enumerate(_NAMES):
        unshared = [
            f"{visible(kind.kind)} ({number})"
            for kind in comparison.faults
            if kind.kind != QUIET
            and (number := (kind.first, kind.second)[index])
            and not (kind.second, kind.first)[index]
        ]
        if unshared:
            lines.append(f"only in the {name} run: {', '.join(unshared)}")
    return lines


def _setting_rows(comparison: Comparison) -> list[Row]:
    return [
        (visible(setting.name), *(shorten(visible(text), _CELL_MAX) for text in sides))
        for setting in comparison.settings
        for sides in [[text or "default" for text in (setting.first, setting.second)]]
    ]


def anomaly_rows(comparison: Comparison) -> list[Row]:
    """A row for each kind of anomalies that differs."""
    return [
        (
            visible(kind_text(anomaly.kind)),
            _anomaly_cell(anomaly.first, anomaly.only_first),
            _anomaly_cell(anomaly.second, anomaly.only_second),
        )
        for anomaly in comparison.anomalies
    ]


def _anomaly_cell(number: int, keys: Sequence[str]) -> str:
    """The number of anomalies, and the keys that only this run has."""
    more_keys = ["others"] if keys[_KEYS_MAX:] else []
    keys_text = and_list([*(shorten(key, _CELL_MAX) for key in keys[:_KEYS_MAX]), *more_keys])
    noun = "key" if len(keys) == 1 else "keys"
    return f"{number} ({noun} {keys_text})" if keys_text else str(number) if number else "none"


def _figure_rows(comparison: Comparison) -> list[Row]:
    """A row with both medians for each kind of fault that both runs had."""
    rows: list[Row] = []
    for kind in comparison.faults:
        if kind.first and kind.second:
            figures = {difference.figure: difference for difference in kind.figures}
            number = "" if kind.kind == QUIET else f"{kind.first}, {kind.second}"
            cells = (_cell(figures.get(name)) for name in _COLUMNS)
            rows.append((visible(kind.kind), number, *cells))
    return rows


def _cell(difference: FigureDifference | None) -> str:
    if difference is None:
        return "-"
    sides = (difference.first, difference.second)
    first, second = (
        "-" if side is None else amount_text(difference.figure, side.median) for side in sides
    )
    return f"{first} \u2192 {second}{' *' if difference.differs == 'clearly' else ''}"
